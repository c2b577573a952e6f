//! Defines the keys of a lock on a server. All of them are in one slot of a cluster.
//!
//! All keys but the lease contain a part that no lock's name may contain ([`LockName::RESERVED`]).
//! So no lock's name is the key of another lock's queue or counter.

use super::slots::{hashed, slot_tag};
use crate::node::ClientId;
use crate::protocol::LockName;

/// The keys of one lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys<'a> {
    name: &'a str,
    is_tagged: bool,
}

/// A key in three parts. They are joined directly in the command's buffer, which saves each request
/// an allocation.
pub(crate) type Key<'a> = [&'a str; 3];

impl<'a> Keys<'a> {
    pub(crate) fn new(name: &'a LockName) -> Self {
        Self {
            name: name.as_str(),
            is_tagged: name.has_hash_tag(),
        }
    }

    /// Returns the keys of the lock whose lease key is `name`.
    pub(crate) fn from_lease_key(name: &'a str) -> Self {
        Self {
            name,
            is_tagged: hashed(name.as_bytes()).len() < name.len(),
        }
    }

    /// Returns the lease key, which is the lock's name.
    pub(crate) const fn lease(self) -> Key<'a> {
        [self.name, "", ""]
    }

    /// Returns the queue key: a sorted set with two members for each waiter; see
    /// `scripts/lib/queue.lua`.
    pub(crate) const fn queue(self) -> Key<'a> {
        self.sibling("}:redsync:line", ":redsync:tagged:line")
    }

    /// Returns the fence counter's key.
    pub(crate) const fn fence(self) -> Key<'a> {
        self.sibling("}:redsync:fence", ":redsync:tagged:fence")
    }

    /// Returns the key of the readers' leases: a sorted set; see `scripts/lib/readers.lua`.
    pub(crate) const fn readers(self) -> Key<'a> {
        self.sibling("}:redsync:readers", ":redsync:tagged:readers")
    }

    /// Returns the keys that scripts take: the lease, the queue, the fence counter and the readers'
    /// leases.
    pub(crate) const fn all(self) -> [Key<'a>; 4] {
        [self.lease(), self.queue(), self.fence(), self.readers()]
    }

    /// Returns the key that a connection writes before `WAIT`.
    pub(crate) const fn replicated(self) -> Key<'a> {
        self.sibling("}:redsync:replicated", ":redsync:tagged:replicated")
    }

    /// Returns a key in the same slot that never exists.
    pub(crate) const fn none(self) -> Key<'a> {
        self.sibling("}:redsync:none", ":redsync:tagged:none")
    }

    /// Returns a key in the same slot as the lease.
    ///
    /// A name with a hash tag keeps it. Any other name becomes a hash tag. The two kinds have
    /// different endings; otherwise the locks `{a}` and `a` would share a queue.
    ///
    /// A name with a `}` but no hash tag, such as `a}b`, cannot become one; see [`is_split`].
    const fn sibling(self, suffix: &'static str, tagged_suffix: &'static str) -> Key<'a> {
        if self.is_tagged {
            ["", self.name, tagged_suffix]
        } else {
            ["{", self.name, suffix]
        }
    }
}

/// Returns the key of the fence counter of the lock `name`, for messages.
pub fn fence_key(name: &LockName) -> String {
    Keys::new(name).fence().concat()
}

/// Returns `count` keys of different slots that no lock uses. They begin as the lock `name` does,
/// so that the user's key patterns fit.
pub(crate) fn spread(name: &LockName, count: usize) -> Vec<String> {
    // The keys of a semaphore have its name in braces.
    let name = name.as_str();
    let name = name.trim_prefix('{');
    let prefix = name.split(['{', '}']).next().unwrap_or_default();
    let own = rand::random::<u64>();

    (0..count)
        .map(|number| format!("{{{prefix}{number}}}:redsync:{own:x}"))
        .collect()
}

/// The marker key, which stores the epoch of a primary that may fail over. No lock can have this
/// name.
pub(crate) const MARKER: &str = "{}:redsync:marker";

/// Where a client without the failover guard stores the date of a promotion.
pub(crate) struct MarkerPlace {
    pub(crate) marker: String,
    /// The key for a date that is older than the marker's.
    pub(crate) since: String,
}

impl MarkerPlace {
    /// Returns the places of a client with this `prefix`, the preferred one first. It writes the first one
    /// that its user may write, and reads them all.
    ///
    /// All prefixes share the failover guard's marker, so that only the first of them waits. The documented
    /// ACL rules do not cover that key. They cover the place of a prefix, and the last one.
    pub(crate) fn all(prefix: &str) -> Vec<Self> {
        let mut places = vec![Self::at(MARKER.to_owned())];
        if !prefix.is_empty() {
            places.push(Self::at(format!("{{{prefix}}}:redsync:marker")));
        }
        let [marker, since] = MARKER_AMONG_LEDGERS.map(str::to_owned);
        places.push(Self { marker, since });
        places
    }

    fn at(marker: String) -> Self {
        let since = format!("{marker}:since");
        Self { marker, since }
    }
}

/// The keys of the last [`MarkerPlace`]. They are no ledgers, but are named so that the ACL pattern for
/// ledgers covers them. The tag of a real ledger is empty or a number.
pub(crate) const MARKER_AMONG_LEDGERS: [&str; 2] =
    ["{marker}:redsync:ledger", "{marker:since}:redsync:ledger"];

/// Returns the marker key for a cluster member that serves `slot`.
pub(crate) fn marker_in_slot(slot: u16) -> String {
    format!("{{{}}}:redsync:marker", slot_tag(slot))
}

/// Returns the channel for a client's grants.
pub(crate) fn channel(client: &ClientId) -> String {
    format!("{CHANNELS}{client}")
}

/// Returns the channel for a client's grants from one of its nodes.
pub(crate) fn node_channel(client: &ClientId, node: u64) -> String {
    format!("{CHANNELS}{client}{NODE}{node:x}")
}

/// Returns the channel for a client's grants in a cluster. A script's messages stay in the lock's
/// slot there, so each slot needs its own channel.
pub(crate) fn channel_in_slot(client: &ClientId, slot: u16) -> String {
    format!("{{{}}}:redsync:{CHANNELS}{client}", slot_tag(slot))
}

/// Returns the client whose channel this is.
pub(crate) fn parse_client(channel: &str) -> Option<&str> {
    channel.rsplit_once(CHANNELS)?.1.split(NODE).next()
}

const NODE: &str = ":node:";
const CHANNELS: &str = "redsync:grants:";

/// Returns true if a cluster would keep the lease and the other keys in different slots.
pub(crate) fn is_split(name: &LockName) -> bool {
    name.as_str().as_bytes().contains(&b'}') && !name.has_hash_tag()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::node::redis::dialect::slots::{hashed, slot_of};

    fn queue(name: &str) -> String {
        Keys::new(&LockName::new(name).unwrap()).queue().concat()
    }

    #[test]
    fn all_keys_of_a_lock_are_in_one_slot() {
        let slots = [
            "{orders}:redsync:slot:3",
            "a{b}c:redsync:tagged:slot:3",
            "{a{b}:redsync:slots",
        ];
        for name in ["orders", "{orders}", "a{b}c", "{", "a{b", "{x}{y}", "{a}{}"]
            .into_iter()
            .chain(slots)
        {
            let named = LockName::new(name).unwrap();
            let keys = Keys::new(&named);
            assert_eq!(keys.lease().concat(), name);
            for key in [keys.queue(), keys.fence(), keys.readers(), keys.none()] {
                assert_eq!(
                    hashed(key.concat().as_bytes()),
                    hashed(name.as_bytes()),
                    "{name}"
                );
            }
            let slot = slot_of(name.as_bytes());
            assert_eq!(
                slot_of(channel_in_slot(&ClientId::random(), slot).as_bytes()),
                slot,
                "{name}"
            );
        }
    }

    #[test]
    fn names_that_cannot_become_hash_tags_are_recognised() {
        for (name, split) in [
            ("a}b", true),
            ("job:{}", true),
            ("a", false),
            ("{a}}", false),
            ("a{b", false),
        ] {
            let name = LockName::new(name).unwrap();
            assert_eq!(is_split(&name), split, "{name:?}");
            let queue = queue(name.as_str());
            assert_eq!(
                hashed(queue.as_bytes()) != hashed(name.as_str().as_bytes()),
                split,
                "{name:?}"
            );
        }
    }

    #[test]
    fn no_two_locks_share_a_queue() {
        assert_ne!(queue("a"), queue("{a}"));
    }

    /// Names that consist of parts of keys.
    fn names() -> impl Strategy<Value = String> {
        const PARTS: &[&str] = &[
            "a",
            "b",
            "{",
            "}",
            ":",
            "redsync",
            ":redsync:",
            "}:redsync:",
            ":redsync:tagged:",
            "tagged",
            "line",
            "fence",
            "readers",
            "grants",
            "slot:1",
            "slots",
        ];
        prop::collection::vec(prop::sample::select(PARTS), 1..8).prop_map(|parts| parts.concat())
    }

    /// The lock's other keys, and its channel.
    fn sibling(name: &LockName) -> [String; 4] {
        let keys = Keys::new(name);
        let channel = channel_in_slot(&ClientId::random(), slot_of(name.as_str().as_bytes()));
        [
            keys.queue().concat(),
            keys.fence().concat(),
            keys.readers().concat(),
            channel,
        ]
    }

    proptest! {
        #[test]
        fn no_name_that_is_accepted_is_a_key_beside_another_lock((one, other) in (names(), names())) {
            let Ok(one) = LockName::new(one) else { return Ok(()) };
            for key in sibling(&one) {
                prop_assert!(LockName::new(&key).is_err(), "{key} is beside {one}");
                if let Ok(other) = LockName::new(&other)
                    && other != one
                {
                    prop_assert!(!sibling(&other).contains(&key), "{key} is beside {one} and {other}");
                }
            }
        }
    }

    #[test]
    fn keys_contain_the_name_of_their_lock() {
        let name = LockName::new("orders:42").unwrap();
        let plain = Keys::new(&name);
        assert_eq!(plain.queue().concat(), "{orders:42}:redsync:line");
        assert_eq!(plain.fence().concat(), "{orders:42}:redsync:fence");
        assert_eq!(plain.readers().concat(), "{orders:42}:redsync:readers");
        assert_eq!(queue("{orders}:42"), "{orders}:42:redsync:tagged:line");
    }

    #[test]
    fn a_channel_names_its_client() {
        let client = ClientId::random();
        assert_eq!(parse_client(&channel(&client)), Some(client.as_str()));
        assert_eq!(
            parse_client(&channel_in_slot(&client, 7)),
            Some(client.as_str())
        );
    }
}
