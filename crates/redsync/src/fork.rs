//! Keeps the library working in a forked process. `fork` does not copy helper threads, so a child
//! must start its own. It does copy the state of random generators, so a child must not draw the
//! same tokens as its parent.
//!
//! A fork is detected by a changed process id. Reading it is a system call, so only the creation of
//! a client does that. All other code reads a cached count of forks.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Detects a fork since the last call. If there was one, reseeds the generator and counts it. Call
/// this before creating a client.
pub(crate) fn notice() {
    let known = PROCESS.load(Ordering::Acquire);
    let pid = u64::from(std::process::id());
    if known >> 32 == pid {
        return;
    }

    // Reseeds at the first call too, because a parent without a client may have used the generator.
    // If the system's generator fails, the process id still distinguishes this process from its
    // siblings.
    let salt = rand::rng().reseed().map_or(pid, |()| rand::random());
    SALT.store(salt, Ordering::Relaxed);

    let forks = if known == 0 {
        0
    } else {
        u64::from(known as u32) + 1
    };
    _ = PROCESS.compare_exchange(
        known,
        (pid << 32) | forks,
        Ordering::AcqRel,
        Ordering::Acquire,
    );
}

/// Makes `random` differ from what the same generator gives in the parent and in its other
/// children.
///
/// SAFETY RULE (protocol §1): no two clients have the same token. The thread that forked keeps its
/// parent's generator, and [`notice`] may reseed that of another thread.
pub(crate) fn salt(random: &mut [u8]) {
    if let Some(first) = random.first_chunk_mut() {
        *first = (u64::from_ne_bytes(*first) ^ SALT.load(Ordering::Relaxed)).to_ne_bytes();
    }
}

/// A static value that each forked process initialises again. A child never uses its parent's
/// value, whose mutexes may stay locked forever.
pub(crate) struct PerProcess<T> {
    value: OnceLock<T>,
    child: OnceLock<Box<Self>>,
}

impl<T> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self {
            value: OnceLock::new(),
            child: OnceLock::new(),
        }
    }

    pub(crate) fn get(&self) -> Option<&T> {
        self.generation(forks()).get()
    }

    pub(crate) fn get_or_init(&self, make: impl FnOnce() -> T) -> &T {
        if let Some(value) = self.get() {
            return value;
        }

        // Records this process's id, so that a child can detect that the value belongs to its
        // parent.
        notice();
        self.generation(forks()).get_or_init(make)
    }

    /// Returns the cell of the process that is `forks` generations below the first one.
    fn generation(&self, forks: u32) -> &OnceLock<T> {
        let mut current = self;
        for _ in 0..forks {
            current = current.child.get_or_init(|| Box::new(Self::new()));
        }
        &current.value
    }
}

fn forks() -> u32 {
    PROCESS.load(Ordering::Acquire) as u32
}

/// The process id in the upper half, and the number of forks that led to it in the lower half. Zero
/// before the first call of [`notice`].
static PROCESS: AtomicU64 = AtomicU64::new(0);

static SALT: AtomicU64 = AtomicU64::new(0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_does_not_get_the_value_of_its_parent() {
        let values = PerProcess::new();
        values.generation(0).get_or_init(|| "parent");

        assert_eq!(values.generation(1).get_or_init(|| "child"), &"child");
        assert_eq!(values.generation(2).get(), None);
        assert_eq!(values.generation(0).get(), Some(&"parent"));
    }
}
