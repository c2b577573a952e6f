//! Remembers for which lock names the user has all permissions, so that they need no further check.

use std::collections::HashSet;

use crate::protocol::LockName;

/// The prefixes of lock names that have passed a check. A prefix ends with the name's last colon.
/// Names without and with a hash tag are kept apart, because their keys have different forms.
#[derive(Default)]
pub(crate) struct CheckedPrefixes([HashSet<String>; 2]);

impl CheckedPrefixes {
    pub(crate) fn contains(&self, name: &LockName) -> bool {
        self.0[usize::from(name.has_hash_tag())].contains(prefix(name))
    }

    pub(crate) fn insert(&mut self, name: &LockName) {
        let prefixes = &mut self.0[usize::from(name.has_hash_tag())];
        if prefixes.len() >= MAX_PREFIXES {
            prefixes.clear();
        }
        prefixes.insert(prefix(name).to_owned());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(HashSet::is_empty)
    }
}

fn prefix(name: &LockName) -> &str {
    let name = name.as_str();
    name.rfind(':').map_or(name, |at| &name[..=at])
}

/// How many prefixes the node remembers.
const MAX_PREFIXES: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_the_same_prefix_share_their_permissions() {
        let of = |name: &str| prefix(&LockName::new(name).unwrap()).to_owned();
        assert_eq!(of("orders:42"), "orders:");
        assert_eq!(of("shop:orders:42"), "shop:orders:");
        assert_eq!(of("nightly"), "nightly");
        assert_eq!(of("{orders:42}"), "{orders:");
    }
}
