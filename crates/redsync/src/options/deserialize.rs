//! Reads [`LockOptions`] from a service's configuration.
//!
//! A derived implementation would not name the key of a bad value, so this one reads the map itself.

use std::fmt;
use std::time::Duration;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error, MapAccess, Visitor};

use super::LockOptions;
use crate::protocol::words::{Message, duration, shortened};
use crate::protocol::{InvalidOption, OwnerLabel, Payload};
use crate::wait::Wait;

/// Reads the options from a map whose keys are the names of their setters. The two that take a function
/// have no key. An option that is missing or null keeps its default.
///
/// A duration is text in the syntax of the `redsync` command, such as `"8s"` or `"1m30s"`. As there, a `wait`
/// of `"0s"` means a single try, and a `wait` without a unit means seconds. Other durations need a unit.
///
/// An unknown key or a bad value is an error that names the key. Under `#[serde(flatten)]`, an unknown key is
/// ignored, unless the parent has `deny_unknown_fields`.
///
/// The crate envy cannot read the options as a field of another struct. Read them on their own,
/// with `envy::prefixed("LOCK_").from_env::<LockOptions>()`. You can then set variables such as
/// `LOCK_EXPIRY=10s` and `LOCK_RESTART_GUARD=true`.
///
/// ```
/// let text = r#"{ "expiry": "30s", "wait": "1m30s", "restart_guard": true }"#;
/// let options: redsync::LockOptions = serde_json::from_str(text)?;
/// # Ok::<(), serde_json::Error>(())
/// ```
impl<'de> Deserialize<'de> for LockOptions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct("LockOptions", KEYS, OptionsVisitor)
    }
}

struct OptionsVisitor;

impl<'de> Visitor<'de> for OptionsVisitor {
    type Value = LockOptions;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of lock options")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<LockOptions, M::Error> {
        let mut options = LockOptions::new();
        while let Some(key) = map.next_key::<String>()? {
            let entry = Entry {
                map: &mut map,
                key: &key,
                options,
            };
            options = match key.as_str() {
                "wait" => entry.parse(parse_wait, LockOptions::wait),
                "expiry" => entry.parse(duration::parse_or_zero, LockOptions::expiry),
                "max_hold" => entry.parse(duration::parse_or_zero, LockOptions::max_hold),
                "hold_at_least" => entry.parse(duration::parse_or_zero, LockOptions::hold_at_least),
                "lock_delay" => entry.parse(duration::parse_or_zero, LockOptions::lock_delay),
                "fence_retention" => {
                    entry.parse(duration::parse_or_zero, LockOptions::fence_retention)
                }
                "owner" => entry.set::<String>(LockOptions::owner),
                "payload" => entry.set::<String>(LockOptions::payload),
                "renew" => entry.set(LockOptions::renew),
                "barging" => entry.set(LockOptions::barging),
                "restart_guard" => entry.set(LockOptions::restart_guard),
                "confirm_grants" => entry.set(LockOptions::confirm_grants),
                "repair_on_extend" => entry.set(LockOptions::repair_on_extend),
                "fail_fast" => entry.set(LockOptions::fail_fast),
                "drift_factor" => entry.set(LockOptions::drift_factor),
                "timeout_factor" => entry.set(LockOptions::timeout_factor),
                _ => Err(Error::unknown_field(&key, KEYS)),
            }?;
        }

        check(&options).map_err(Error::custom)?;
        Ok(options)
    }
}

/// A key whose value comes next in `map`, and the options that were read before it.
struct Entry<'a, M> {
    map: M,
    key: &'a str,
    options: LockOptions,
}

type Setter<T> = fn(LockOptions, T) -> LockOptions;

impl<'de, M: MapAccess<'de>> Entry<'_, M> {
    fn set<T: DeserializeOwned>(mut self, setter: Setter<T>) -> Result<LockOptions, M::Error> {
        Ok(self.value()?.into_iter().fold(self.options, setter))
    }

    fn parse<T>(
        mut self,
        parser: fn(&str) -> Result<T, Message>,
        setter: Setter<T>,
    ) -> Result<LockOptions, M::Error> {
        let Some(DurationText(text)) = self.value()? else {
            return Ok(self.options);
        };
        let value = parser(&text).map_err(|reason| bad_value(self.key, reason))?;
        Ok(setter(self.options, value))
    }

    fn value<T: DeserializeOwned>(&mut self) -> Result<Option<T>, M::Error> {
        self.map
            .next_value()
            .map_err(|error| bad_value(self.key, error))
    }
}

/// A string whose error for another type shows how to write a duration.
struct DurationText(String);

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_string(DurationVisitor)
    }
}

struct DurationVisitor;

impl Visitor<'_> for DurationVisitor {
    type Value = DurationText;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string with a unit, such as \"15s\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<DurationText, E> {
        Ok(DurationText(text.to_owned()))
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<DurationText, E> {
        self.visit_str(&String::from_utf8_lossy(bytes))
    }
}

fn parse_wait(text: &str) -> Result<Wait, Message> {
    Ok(match duration::parse_wait(text)? {
        Duration::ZERO => Wait::tries(1),
        limit => Wait::up_to(limit),
    })
}

/// Checks the ranges now, so that a service fails when it starts and not at its first lock.
fn check(options: &LockOptions) -> Result<(), InvalidOption> {
    options.checked_timing()?;
    options.owner.as_ref().map(OwnerLabel::new).transpose()?;
    options.payload.as_ref().map(Payload::new).transpose()?;
    Ok(())
}

/// Shortens `reason`, which may quote a value of any length.
fn bad_value<E: Error>(key: &str, reason: impl fmt::Display) -> E {
    let reason = shortened(&reason.to_string(), 200);
    E::custom(format_args!("invalid {key}: {reason}"))
}

const KEYS: &[&str] = &[
    "wait",
    "expiry",
    "max_hold",
    "hold_at_least",
    "lock_delay",
    "fence_retention",
    "owner",
    "payload",
    "renew",
    "barging",
    "restart_guard",
    "confirm_grants",
    "repair_on_extend",
    "fail_fast",
    "drift_factor",
    "timeout_factor",
];
