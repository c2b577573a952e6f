//! Remembers what a node has seen of its locks, so that it can choose the cheapest request. A wrong
//! hint never makes a lock unsafe.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use crate::protocol::LockName;

#[derive(Default)]
pub(crate) struct Hints {
    /// True once the value under a lock's name was too large for a reply.
    pub(super) has_large_values: AtomicBool,
    pub(super) recently_queued: RecentlyQueued,
    /// How many locks in a row were free.
    free_in_a_row: AtomicU32,
    /// True once a release without a script has found a waiter, or was refused.
    pub(super) needs_release_script: AtomicBool,
}

impl Hints {
    /// Records whether a request found the lock `name` free of other clients.
    pub(crate) fn record_attempt(&self, name: &LockName, is_free: bool) {
        if is_free {
            self.recently_queued.remove(name);
        }

        let count = |streak| {
            if is_free {
                (streak < FREE_IN_A_ROW).then_some(streak + 1)
            } else {
                Some(0)
            }
        };
        _ = self.free_in_a_row.try_update(Relaxed, Relaxed, count);
    }

    /// Returns true if a release may do without a script, because no waiter is likely.
    pub(super) fn is_uncontended(&self) -> bool {
        self.free_in_a_row.load(Relaxed) == FREE_IN_A_ROW
            && !self.needs_release_script.load(Relaxed)
    }
}

/// The locks that this client has queued for since it last found them free: a direct-mapped cache
/// of the hashes of their names. A wrong answer only makes a release slower.
///
/// It is allocated at the first entry into a queue, so a client without waiters never computes a
/// hash.
#[derive(Default)]
pub(crate) struct RecentlyQueued(OnceLock<Box<[AtomicU64]>>);

impl RecentlyQueued {
    const CAPACITY: usize = 1024;

    pub(crate) fn insert(&self, name: &LockName) {
        let hashes = self
            .0
            .get_or_init(|| (0..Self::CAPACITY).map(|_| AtomicU64::new(0)).collect());
        let hash = Self::hash(name);
        hashes[hash as usize % Self::CAPACITY].store(hash, Relaxed);
    }

    pub(crate) fn remove(&self, name: &LockName) {
        let Some(hashes) = self.0.get() else { return };
        let hash = Self::hash(name);
        let entry = &hashes[hash as usize % Self::CAPACITY];
        if entry.load(Relaxed) == hash {
            entry.store(0, Relaxed);
        }
    }

    pub(crate) fn contains(&self, name: &LockName) -> bool {
        let Some(hashes) = self.0.get() else {
            return false;
        };
        let hash = Self::hash(name);
        hashes[hash as usize % Self::CAPACITY].load(Relaxed) == hash
    }

    fn hash(name: &LockName) -> u64 {
        let mut hasher = DefaultHasher::new();
        name.as_str().hash(&mut hasher);
        hasher.finish()
    }
}

/// How many locks in a row must be free before we release without Lua. Short-lived processes never
/// get there; busy services do at once.
const FREE_IN_A_ROW: u32 = 100;
