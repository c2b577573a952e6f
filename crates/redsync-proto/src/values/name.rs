//! Defines lock names, and the names derived from them: the locks of a semaphore, and names with a
//! client's prefix.

use alloc::format;
use alloc::sync::Arc;
use core::fmt;

use crate::InvalidOption;

/// The name of a lock: any non-empty text of up to 1 KiB without a [reserved
/// part](LockName::RESERVED). A server uses it unchanged as the key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockName(Arc<str>);

impl LockName {
    /// The longest name, in bytes.
    pub const MAX_BYTES: usize = 1024;

    /// Substrings that no name may contain. Servers store a lock's queue and fence counter under
    /// keys that contain them, so a lock with such a name would overwrite those. Only the locks of
    /// a [semaphore](LockName::slot) have such names.
    pub const RESERVED: [&'static str; 2] = ["}:redsync:", ":redsync:tagged:"];

    /// Creates a lock name.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] when it is empty, longer than [`LockName::MAX_BYTES`], or contains one of
    /// [`LockName::RESERVED`].
    pub fn new(name: impl AsRef<str>) -> Result<Self, InvalidOption> {
        let name = name.as_ref();
        let reserved = Self::RESERVED.iter().find(|part| name.contains(**part));
        if let Some(part) = reserved
            && semaphore_suffix(name).is_none()
        {
            let reason = format!(
                "it contains {part:?}, which is reserved for the keys of queues and fence counters"
            );
            return Err(InvalidOption::new("name", reason).with_fix("choose another name"));
        }

        match name.len() {
            0 => Err(InvalidOption::new("name", "it is empty")),
            bytes if bytes > Self::MAX_BYTES => {
                Err(InvalidOption::too_long("name", bytes, Self::MAX_BYTES))
            }
            _ => Ok(Self(name.into())),
        }
    }

    /// Returns the name's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns true if only a part of the name determines its slot in a Redis Cluster; the text
    /// between the first `{` and the next `}`.
    pub fn has_hash_tag(&self) -> bool {
        has_hash_tag(&self.0)
    }
}

/// # For custom nodes
///
/// The locks of the semaphore with this name. All their keys have the same hash tag.
impl LockName {
    /// Returns the lock name of slot `number`, counted from 0.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the name leaves no room for it.
    pub fn slot(&self, number: u32) -> Result<Self, InvalidOption> {
        self.part(&format!("{SLOT}{number}"))
    }

    /// Returns the name of the capacity lease, which records how many slots the semaphore has.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the name leaves no room for it.
    pub fn slots_mark(&self) -> Result<Self, InvalidOption> {
        self.part(CAPACITY)
    }

    /// Returns the number of the slot, if this is the lock of one.
    pub fn slot_number(&self) -> Option<u32> {
        semaphore_suffix(self.as_str())?
            .strip_prefix(SLOT)?
            .parse()
            .ok()
    }

    /// Returns the semaphore's name, if this is the lock of a slot.
    #[doc(hidden)]
    pub fn semaphore_of_slot(&self) -> Option<&str> {
        self.slot_number()?;
        split_semaphore_lock(self.as_str()).map(|(semaphore, _)| semaphore)
    }

    fn part(&self, part: &str) -> Result<Self, InvalidOption> {
        let text = if self.has_hash_tag() {
            format!("{self}{AFTER_TAGGED}{part}")
        } else {
            format!("{{{self}{AFTER_NAME}{part}")
        };
        self.derive(text, "for a semaphore")
    }

    /// Makes a name of `text`, which contains this name. If it is too long, the error gives the
    /// limit for this name, and mentions the `purpose`.
    ///
    /// # Errors
    ///
    /// As [`new`](Self::new).
    #[doc(hidden)]
    pub fn derive(&self, text: impl AsRef<str>, purpose: &str) -> Result<Self, InvalidOption> {
        let bytes = self.0.len();
        match text.as_ref().len().checked_sub(Self::MAX_BYTES) {
            Some(excess @ 1..) => {
                let reason = format!(
                    "it has {bytes} bytes; {purpose}, the maximum is {}",
                    bytes.saturating_sub(excess)
                );
                Err(InvalidOption::new("name", reason))
            }
            _ => Self::new(text),
        }
    }
}

// The names under which nodes keep the locks of a client with a prefix.
impl LockName {
    /// Prepends `prefix` to this name. For a semaphore's lock, the prefix comes before the
    /// semaphore's name.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the two together are too long, or contain a reserved part.
    #[doc(hidden)]
    pub fn with_prefix(&self, prefix: &str) -> Result<Self, InvalidOption> {
        const PURPOSE: &str = "with this prefix";
        if let Some((semaphore, part)) = split_semaphore_lock(&self.0) {
            return self
                .derive(format!("{prefix}{semaphore}"), PURPOSE)?
                .part(part);
        }

        let key = self.derive(format!("{prefix}{self}"), PURPOSE)?;
        match semaphore_suffix(&key.0) {
            Some(_) => Err(InvalidOption::new(
                "name",
                "with this prefix, the name is reserved for a semaphore",
            )),
            None => Ok(key),
        }
    }

    /// Reverses [`with_prefix`](Self::with_prefix). Returns `None` for a lock outside the prefix.
    #[doc(hidden)]
    pub fn without_prefix(&self, prefix: &str) -> Option<Self> {
        match split_semaphore_lock(&self.0) {
            Some((semaphore, part)) => Self::new(semaphore.strip_prefix(prefix)?)
                .ok()?
                .part(part)
                .ok(),
            None => Self::new(self.0.strip_prefix(prefix)?).ok(),
        }
    }
}

// The leases that ask a holder to release its lock.
impl LockName {
    /// Returns the name of the request to the holder of this lock whose token has this hash.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the name leaves no room for it.
    #[doc(hidden)]
    pub fn release_request(&self, token_hash: u64) -> Result<Self, InvalidOption> {
        self.derive(
            format!("{self}{RELEASE_REQUEST}{token_hash:016x}"),
            "for a request to release",
        )
    }

    /// Returns true if this has the form of a [`release_request`](Self::release_request).
    #[doc(hidden)]
    pub fn is_release_request(&self) -> bool {
        self.0
            .rsplit_once(RELEASE_REQUEST)
            .is_some_and(|(_, hash)| is_hash(hash))
    }
}

/// Returns the suffix (`slot:3`, `slots`) if `name` is one of a semaphore's locks, or a request to
/// release one of its slots.
fn semaphore_suffix(name: &str) -> Option<&str> {
    split_semaphore_lock(name).map(|(_, part)| part)
}

/// Splits such a name into the semaphore's name and the suffix.
fn split_semaphore_lock(name: &str) -> Option<(&str, &str)> {
    let untagged = name
        .strip_prefix('{')
        .and_then(|name| name.split_once(AFTER_NAME));
    let untagged = untagged.filter(|(semaphore, _)| !has_hash_tag(semaphore));
    let tagged = name
        .split_once(AFTER_TAGGED)
        .filter(|(semaphore, _)| has_hash_tag(semaphore));

    let is_part = |(semaphore, part): &(&str, &str)| {
        let slot = match part.split_once(RELEASE_REQUEST) {
            Some((slot, hash)) if is_hash(hash) => slot,
            _ => *part,
        };
        let number = slot
            .strip_prefix(SLOT)
            .and_then(|number| number.parse::<u32>().ok());
        // Formatting the number again rejects other spellings, such as `03` and `+3`.
        let is_slot = number.is_some_and(|number| slot == format!("{SLOT}{number}"));

        let is_valid_name = !semaphore.is_empty()
            && !LockName::RESERVED
                .iter()
                .any(|reserved| semaphore.contains(reserved));
        is_valid_name && (is_slot || *part == CAPACITY)
    };

    untagged.into_iter().chain(tagged).find(is_part)
}

fn is_hash(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

const AFTER_NAME: &str = LockName::RESERVED[0];
const AFTER_TAGGED: &str = LockName::RESERVED[1];
const SLOT: &str = "slot:";
const CAPACITY: &str = "slots";
/// Between a lock's name and the hash of its holder's token, in the name of a request to release
/// the lock.
const RELEASE_REQUEST: &str = ":asked:";

/// Returns true if only a part of the key determines its slot: the text between the first `{` and
/// the next `}`, unless it is empty. Redis Cluster specification, "Hash tags".
fn has_hash_tag(key: &str) -> bool {
    // A plain loop, because names are short and this runs for each request.
    let mut rest = key.bytes().skip_while(|byte| *byte != b'{').skip(1);
    let is_empty = rest.next().is_none_or(|first| first == b'}');
    !is_empty && rest.any(|byte| byte == b'}')
}

/// Writes the name without quotes.
impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&crate::words::quoted(&self.0), f)
    }
}

impl AsRef<str> for LockName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_neither_empty_nor_longer_than_a_kibibyte() {
        assert_eq!(
            LockName::new("").unwrap_err().to_string(),
            "invalid name: it is empty"
        );
        let message = LockName::new("n".repeat(1025)).unwrap_err().to_string();
        assert_eq!(
            message,
            "invalid name: it has 1025 bytes; the maximum is 1024"
        );
        assert!(LockName::new("n".repeat(1024)).is_ok());
    }

    #[test]
    fn a_name_that_other_locks_use_for_their_own_keys_is_refused_with_the_reason() {
        for (name, part) in [
            ("{x}:redsync:line", "}:redsync:"),
            ("{x}:redsync:fence", "}:redsync:"),
            ("{a}:1:redsync:tagged:line", ":redsync:tagged:"),
            ("{x}:redsync:redsync:grants:1", "}:redsync:"),
        ] {
            let message = LockName::new(name).unwrap_err().to_string();
            let said = format!(
                "invalid name: it contains {part:?}, which is reserved for the keys of queues and \
                 fence counters; choose another name"
            );
            assert_eq!(message, said, "{name}");
        }
        for name in [
            "redsync:line",
            "x:redsync:fence",
            "{x}:redsync",
            "redsync:tagged:line",
            "redsync:grants:x",
        ] {
            assert!(LockName::new(name).is_ok(), "{name}");
        }
    }

    #[test]
    fn each_slot_is_a_lock_with_a_name_of_its_own() {
        for (semaphore, slot, mark) in [
            (
                "render",
                "{render}:redsync:slot:3",
                "{render}:redsync:slots",
            ),
            ("a}b", "{a}b}:redsync:slot:3", "{a}b}:redsync:slots"),
            (
                "{x}",
                "{x}:redsync:tagged:slot:3",
                "{x}:redsync:tagged:slots",
            ),
            (
                "{x}:1",
                "{x}:1:redsync:tagged:slot:3",
                "{x}:1:redsync:tagged:slots",
            ),
        ] {
            let semaphore = LockName::new(semaphore).unwrap();
            assert_eq!(semaphore.slot(3).unwrap().as_str(), slot);
            assert_eq!(semaphore.slots_mark().unwrap().as_str(), mark);
            assert_eq!(semaphore.slot(3).unwrap().slot_number(), Some(3));
            assert_eq!(
                (
                    semaphore.slot_number(),
                    semaphore.slots_mark().unwrap().slot_number()
                ),
                (None, None)
            );
        }
        let request = LockName::new("{render}:redsync:slot:3:asked:0123456789abcdef").unwrap();
        assert_eq!(request.slot_number(), None);
        let long = LockName::new("n".repeat(LockName::MAX_BYTES)).unwrap();
        assert!(long.slot(3).is_err());
    }

    #[test]
    fn no_other_name_with_a_reserved_part_is_a_lock() {
        for name in [
            "{x}:redsync:slot:03",
            "{x}:redsync:slot:+3",
            "{x}:redsync:slot:",
            "{x}:redsync:slots:1",
            "{x}:redsync:slot:1:asked:line",
            "{x}:redsync:slots:asked:0123456789abcdef",
            "{}:redsync:slot:1",
            "x:redsync:tagged:slot:1",
            "{{x}:redsync:slot:1}:redsync:slot:1",
            "{x}:redsync:slot:1:redsync:tagged:slot:1",
            "{x}:redsync:slot:1:redsync:tagged:line",
        ] {
            assert!(LockName::new(name).is_err(), "{name}");
        }
    }
}
