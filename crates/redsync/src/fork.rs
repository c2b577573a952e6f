//! What a process must not share with the one that it was forked from: helper threads, which `fork` does not copy, and the state of
//! random generators, which it does.
//!
//! Asking for the process id is a system call. So only a new client does that, and all else reads the count of forks.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Finds out whether this process is a fork of the last one that asked. Call this before making a client.
pub(crate) fn notice() {
    let (known, pid) = (PROCESS.load(Ordering::Acquire), u64::from(std::process::id()));
    if known >> 32 == pid {
        return;
    }
    // Also at the first look: a parent without a client may have used the generator. Without the system's generator, the process id
    // still tells this process from its siblings.
    SALT.store(rand::rng().reseed().map_or(pid, |()| rand::random()), Ordering::Relaxed);
    let forks = if known == 0 { 0 } else { u64::from(known as u32) + 1 };
    _ = PROCESS.compare_exchange(known, (pid << 32) | forks, Ordering::AcqRel, Ordering::Acquire);
}

/// Makes `random` differ from what the same generator gives in the parent and in its other children.
///
/// SAFETY RULE (protocol §1): no two clients have one token. The thread that forked has its parent's generator, and need not be
/// the one that [`notice`] reseeds.
pub(crate) fn salt(random: &mut [u8]) {
    if let Some(first) = random.first_chunk_mut() {
        *first = (u64::from_ne_bytes(*first) ^ SALT.load(Ordering::Relaxed)).to_ne_bytes();
    }
}

/// A static value that each forked process makes anew. It never touches its parent's, whose locks may be taken for ever.
pub(crate) struct PerProcess<T> {
    value: OnceLock<T>,
    of_child: OnceLock<Box<Self>>,
}

impl<T> PerProcess<T> {
    pub(crate) const fn new() -> Self {
        Self { value: OnceLock::new(), of_child: OnceLock::new() }
    }

    pub(crate) fn get_or_init(&self, make: impl FnOnce() -> T) -> &T {
        if let Some(value) = self.after(forks()).get() {
            return value;
        }
        // Otherwise a child could not tell that the value is its parent's.
        notice();
        self.after(forks()).get_or_init(make)
    }

    fn after(&self, forks: u32) -> &OnceLock<T> {
        &(0..forks).fold(self, |parent, _| parent.of_child.get_or_init(|| Box::new(Self::new()))).value
    }
}

fn forks() -> u32 {
    PROCESS.load(Ordering::Acquire) as u32
}

/// The process id in the upper half, and the number of forks that led to it in the lower half. Zero before the first look.
static PROCESS: AtomicU64 = AtomicU64::new(0);

static SALT: AtomicU64 = AtomicU64::new(0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_does_not_get_the_value_of_its_parent() {
        let values = PerProcess::new();
        values.after(0).get_or_init(|| "parent");

        assert_eq!(values.after(1).get_or_init(|| "child"), &"child");
        assert_eq!(values.after(2).get(), None);
        assert_eq!(values.after(0).get(), Some(&"parent"));
    }
}
