//! Since when a server remembers all leases, if another server may take its place.
//!
//! The marker is a key on the server, so it shares the fate of the leases: a promoted replica shows its predecessor's, and FLUSHALL
//! removes it. A script reads it when the client connects, and stamps it anew if it is missing or foreign. After each request that
//! may grant or extend a lease, the client reads it again in the same write (`exchange`, `together`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::{Clock, SystemClock};
use crate::node::redis::client::Command;
use crate::node::redis::connect::account::Account;
use crate::node::redis::keys::{MARKER, marker_in_slot};
use crate::node::redis::servers::facts::earliest;
use crate::node::redis::servers::sentinel::{LEFT_WITHIN, Sentinels};
use crate::node::redis::servers::slots::SlotMap;
use crate::node::redis::wire::{Broken, Value};
use crate::node::{NodeFault, Remedy, Uptime};
use crate::protocol;
use crate::sync::Mutex;

/// What one connection knows of its server's marker.
pub(crate) struct Marker {
    key: String,
    /// Present if sentinels name this server, and may name another.
    pub(crate) sentinels: Option<Arc<Sentinels>>,
    /// How long a former primary that is cut off may go on granting.
    cut_off: Duration,
    /// `None` if the server did not show it.
    known: Mutex<Option<Stamp>>,
}

#[derive(Debug)]
struct Stamp {
    text: Vec<u8>,
    /// The latest instant at which the marker can have been stamped.
    at: Instant,
    /// When the script last ran. This clock also counts while the machine sleeps.
    checked: protocol::Instant,
}

impl Stamp {
    /// The time in the marker. The rest changes if the server's counters are reset.
    fn time(&self) -> Option<&[u8]> {
        self.text.rsplit(|byte| *byte == b' ').next()
    }
}

impl Marker {
    /// Finds the key of a server's marker, and for how long a former primary may go on granting. `ask` sends a command. `cut_off`
    /// overrides the server's configuration.
    pub(crate) async fn on<F: Future<Output = Result<Value, Broken>>>(
        ask: impl Fn(Command) -> F,
        is_cluster: bool,
        cut_off: Option<Duration>,
    ) -> Self {
        const SECOND: Duration = Duration::from_secs(1);
        let (key, setting, unit, usual, margin) = match is_cluster {
            // The server looks once a second, and counts whole seconds.
            false => (MARKER.to_owned(), "min-replicas-max-lag", SECOND, 10, 2 * SECOND),
            true => {
                let id = ask(Command::new("CLUSTER").arg("MYID")).await;
                let map = ask(Command::new("CLUSTER").arg("SLOTS")).await;
                let slot = match (id, map) {
                    (Ok(Value::Text(id)), Ok(map)) => {
                        SlotMap::read(&map, "").and_then(|map| map.home_slot(&String::from_utf8_lossy(&id)))
                    }
                    _ => None,
                };
                // A server without slots grants nothing, so it needs no marker.
                let key = marker_in_slot(slot.unwrap_or_default());
                (key, "cluster-node-timeout", Duration::from_millis(1), 15_000, SECOND)
            }
        };
        let cut_off = match cut_off {
            Some(cut_off) => cut_off,
            None => {
                let shown = ask(Command::new("CONFIG").arg("GET").arg(setting)).await;
                unit * number_in(&shown).unwrap_or(usual) + margin
            }
        };
        Self::new(key, cut_off)
    }

    /// The marker of a server that these sentinels name. Their clients may stay with a former primary for a while, although it is not cut
    /// off.
    pub(crate) fn named_by(self, sentinels: Sentinels) -> Self {
        Self { cut_off: self.cut_off.max(LEFT_WITHIN), sentinels: Some(Arc::new(sentinels)), ..self }
    }

    const fn new(key: String, cut_off: Duration) -> Self {
        Self { key, sentinels: None, cut_off, known: Mutex::new(None) }
    }

    /// Returns another key in the marker's slot.
    pub(crate) fn beside(&self, word: &str) -> String {
        self.key.replace("marker", word)
    }

    /// The fault if the user may not use the marker.
    pub(crate) fn denied(&self, account: &Account) -> NodeFault {
        let (user, key, all) = (account.user(), &self.key, self.beside("*"));
        let message = format!(
            "user {user} may not use the key {key}, which shows failovers (NOPERM); add: ACL SETUSER {user} ~{all}"
        );
        NodeFault::refused("NOPERM", message).with_remedy(Remedy::Access)
    }

    /// The script that reads the marker, and stamps it if necessary.
    pub(crate) fn stamping(&self) -> Command {
        let script = Command::new("EVAL").arg(include_str!("../scripts/marker.lua")).number(1);
        // In whole seconds, so a replica may have been silent for one more.
        script.arg(&self.key).number(self.cut_off.as_secs().saturating_sub(1).max(1))
    }

    /// The command that only reads it.
    pub(crate) fn question(&self) -> Command {
        Command::new("GET").arg(&self.key)
    }

    /// Records the reply to [`stamping`](Self::stamping), which was sent at `asked`.
    ///
    /// The machine may have slept between the server's answer and now, so the answer is as old as the question.
    pub(crate) fn stamped(&self, reply: &Value, asked: protocol::Instant) {
        let (now, mut known) = (Instant::now(), self.known.lock());
        *known = match (stamp(reply, now, asked), known.take()) {
            // The age comes from the server's clock. If that clock is set ahead, the marker is no older for it.
            (Some(new), Some(old)) if old.time() == new.time() => {
                Some(Stamp { at: new.at.max(old.at), ..new })
            }
            // Replies may be handled in another order than they came. A marker is only ever replaced by a later one.
            (Some(new), Some(old)) if old.at > new.at => Some(old),
            (new, _) => new,
        };
    }

    /// True if the script must run before the next request.
    ///
    /// SAFETY RULE (protocol §10): a primary that was frozen, or cut off, does not notice at once that another has taken its place. The
    /// marker does not show it either, but the script does. No failover is over within [`CHECKED_EVERY`].
    pub(crate) fn is_stale(&self) -> bool {
        self.known
            .lock()
            .as_ref()
            .is_none_or(|stamp| SystemClock.now().saturating_since(stamp.checked) >= CHECKED_EVERY)
    }

    /// True if the reply to [`question`](Self::question) is the known marker. Otherwise the script must run again.
    pub(crate) fn is_known_by<E>(&self, reply: &Result<Value, E>) -> bool {
        match reply {
            Ok(Value::Text(text)) => self.known.lock().as_ref().is_some_and(|stamp| stamp.text == *text),
            _ => false,
        }
    }

    /// Returns how long the server has certainly remembered every lease.
    ///
    /// SAFETY RULE (protocol §10): a former primary that is cut off may grant for a while. That time does not count.
    pub(crate) fn uptime(&self) -> Uptime {
        match self.age() {
            None => Uptime::Unknown,
            Some(age) if age < self.cut_off => Uptime::Contested(self.cut_off.saturating_sub(age)),
            Some(age) => Uptime::AtLeast(age.saturating_sub(self.cut_off)),
        }
    }

    /// Returns for how long a former primary may go on granting leases.
    pub(crate) const fn cut_off(&self) -> Duration {
        self.cut_off
    }

    /// Returns for how much longer a former primary may grant leases. `None` if it cannot.
    pub(crate) fn contested(&self) -> Option<Duration> {
        let left = self.cut_off.saturating_sub(self.age().unwrap_or_default());
        (!left.is_zero()).then_some(left)
    }

    fn age(&self) -> Option<Duration> {
        self.known.lock().as_ref().map(|stamp| stamp.at.elapsed())
    }
}

/// Reads the only setting in a reply to `CONFIG GET`. `None` if the server does not show it.
fn number_in(reply: &Result<Value, Broken>) -> Option<u32> {
    let Ok(Value::Array(parts)) = reply else { return None };
    let Value::Text(text) = parts.get(1)? else { return None };
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Reads `{the marker's text, its age in microseconds}`, which arrived at `now`.
fn stamp(reply: &Value, now: Instant, asked: protocol::Instant) -> Option<Stamp> {
    let Value::Array(parts) = reply else { return None };
    let [Value::Text(text), Value::Int(micros)] = parts.as_slice() else { return None };
    // The reply took some time, so the marker is at least this old.
    let age = Duration::from_micros(u64::try_from(*micros).ok()?);
    let at = now.checked_sub(age).unwrap_or_else(|| earliest(now));
    Some(Stamp { text: text.clone(), at, checked: asked })
}

/// How often the script runs at most.
const CHECKED_EVERY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(text: &str, age: Duration) -> Value {
        let micros = i64::try_from(age.as_micros()).unwrap();
        Value::Array(vec![Value::Text(text.into()), Value::Int(micros)])
    }

    fn get(text: &str) -> Result<Value, NodeFault> {
        Ok(Value::Text(text.into()))
    }

    #[test]
    fn only_the_known_marker_counts_and_a_former_primary_s_time_does_not() {
        let marker = Marker::new("{}:redsync:marker".into(), Duration::from_secs(5));
        assert_eq!((marker.uptime(), marker.is_known_by(&get("a 1"))), (Uptime::Unknown, false));
        assert!(marker.contested().is_some());

        marker.stamped(&reply("a 1", Duration::from_secs(60)), SystemClock.now());
        assert!(marker.is_known_by(&get("a 1")) && !marker.is_known_by(&get("b 2")) && !marker.is_stale());
        assert!(!marker.is_known_by(&Ok::<_, NodeFault>(Value::Nil)), "the server has lost it");
        assert!(matches!(marker.uptime(), Uptime::AtLeast(uptime) if uptime >= Duration::from_secs(55)));
        assert_eq!(marker.contested(), None);

        marker.stamped(&reply("b 2", Duration::from_secs(1)), SystemClock.now());
        assert!(matches!(marker.uptime(), Uptime::Contested(left) if left <= Duration::from_secs(4)));
        assert!(marker.contested().unwrap() <= Duration::from_secs(4));
    }

    #[tokio::test]
    async fn a_former_primary_may_go_on_for_two_seconds_more_than_its_replicas_may_be_silent() {
        let shown = Value::Array(["min-replicas-max-lag", "1"].map(|text| Value::Text(text.into())).into());
        let marker = Marker::on(|_| std::future::ready(Ok(shown.clone())), false, None).await;
        assert_eq!(marker.contested(), Some(Duration::from_secs(3)));
    }

    #[test]
    fn a_marker_is_as_old_as_before_if_only_its_counter_differs() {
        let marker = Marker::new(String::new(), Duration::ZERO);
        marker.stamped(&reply("a:1 7", Duration::from_secs(60)), SystemClock.now());
        // This reply was faster, so the marker seems to be older.
        marker.stamped(&reply("a:0 7", Duration::from_secs(61)), SystemClock.now());
        assert!(marker.is_known_by(&get("a:0 7")) && !marker.is_stale());
        assert!(marker.age().unwrap() < Duration::from_secs(61));
    }

    #[test]
    fn a_reply_that_is_handled_late_brings_no_older_marker_back() {
        let marker = Marker::new(String::new(), Duration::ZERO);
        marker.stamped(&reply("b 2", Duration::ZERO), SystemClock.now());
        marker.stamped(&reply("a 1", Duration::from_secs(60)), SystemClock.now());
        assert!(matches!(marker.uptime(), Uptime::AtLeast(uptime) if uptime < Duration::from_secs(1)));
        marker.stamped(&Value::Nil, SystemClock.now());
        assert_eq!((marker.uptime(), marker.is_stale()), (Uptime::Unknown, true));
    }
}
