//! Implements the resource's side of fencing, for a resource within one process. Two atomic
//! counters keep the largest fences seen.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::debug_error;
use crate::protocol::Fence;

/// Tracks the largest fencing token that a resource has seen. It refuses reads and writes with
/// smaller fencing tokens, because they come from former holders.
///
/// The check is lock-free and may be used from any number of threads. It is kept only in memory. If
/// the resource outlives the process, store the fencing token with it, and restore it with
/// [`resumed_at`](FenceCheck::resumed_at).
///
/// The check and the write are not atomic. A write may be delayed after its check, and a later
/// holder's write may overtake it. If that can happen, compare the fencing tokens in the write
/// itself: under the resource's own lock, in the thread that owns it, or in the database statement.
/// For SQL, see `docs/reference/fencing.md` in [the manual](crate#the-manual), and for other
/// resources, `recipes/fencing.md`. The example `paused_holder` shows a late write that is refused.
///
/// ```
/// use redsync::{Fence, FenceCheck};
///
/// let check = FenceCheck::new();
/// let (paused, present) = (Fence::new(7)?, Fence::new(8)?);
/// assert!(check.admit(paused).is_ok());
/// assert!(check.admit(present).is_ok());
/// assert_eq!(check.admit(paused).unwrap_err().to_string(), "fence 7 is stale: 8 was seen before");
/// # Ok::<(), redsync::InvalidOption>(())
/// ```
#[derive(Debug, Default)]
pub struct FenceCheck {
    highest: AtomicU64,
    /// The largest fence of a holder that may have written. Readers of an
    /// [`RwMutex`](crate::RwMutex) may have larger ones.
    written: AtomicU64,
}

impl FenceCheck {
    /// Creates a check that has seen no fencing token.
    pub const fn new() -> Self {
        Self {
            highest: AtomicU64::new(0),
            written: AtomicU64::new(0),
        }
    }

    /// Creates a check that has seen `fence`.
    pub const fn resumed_at(fence: Fence) -> Self {
        Self {
            highest: AtomicU64::new(fence.as_u64()),
            written: AtomicU64::new(fence.as_u64()),
        }
    }

    /// Admits a holder with `fence` and stores the fencing token if it is the largest.
    ///
    /// # Errors
    ///
    /// [`StaleFence`] if the check has seen a larger fencing token.
    pub fn admit(&self, fence: Fence) -> Result<(), StaleFence> {
        let before = self.highest.fetch_max(fence.as_u64(), Ordering::AcqRel);
        match Fence::new(before) {
            Ok(highest) if fence < highest => Err(StaleFence { fence, highest }),
            // The same holder again, a later one, or the first.
            _ => {
                self.written.fetch_max(fence.as_u64(), Ordering::AcqRel);
                Ok(())
            }
        }
    }

    /// Admits a reader of an [`RwMutex`](crate::RwMutex) with `fence`, and stores the fencing token
    /// if it is the largest. Readers that hold the lock together may have different fencing tokens,
    /// so only a writer's fencing token can make a reader stale.
    ///
    /// # Errors
    ///
    /// [`StaleFence`] if the check has [admitted](Self::admit) a larger fencing token.
    pub fn admit_reader(&self, fence: Fence) -> Result<(), StaleFence> {
        self.highest.fetch_max(fence.as_u64(), Ordering::AcqRel);
        match Fence::new(self.written.load(Ordering::Acquire)) {
            Ok(highest) if fence < highest => Err(StaleFence { fence, highest }),
            _ => Ok(()),
        }
    }

    /// Returns the largest fencing token so far.
    pub fn highest(&self) -> Option<Fence> {
        Fence::new(self.highest.load(Ordering::Acquire)).ok()
    }
}

/// The error for a former holder: its fencing token is smaller than an earlier one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct StaleFence {
    fence: Fence,
    highest: Fence,
}

impl StaleFence {
    /// Returns the refused fencing token.
    pub const fn fence(&self) -> Fence {
        self.fence
    }

    /// Returns the largest fencing token so far.
    pub const fn highest(&self) -> Fence {
        self.highest
    }
}

impl fmt::Display for StaleFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "fence {} is stale: {} was seen before",
            self.fence, self.highest
        )
    }
}

impl fmt::Debug for StaleFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_error(
            f,
            self,
            "StaleFence",
            &[("fence", &self.fence), ("highest", &self.highest)],
        )
    }
}

impl std::error::Error for StaleFence {}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(number: u64) -> Fence {
        Fence::new(number).unwrap()
    }

    #[test]
    fn a_holder_is_admitted_until_a_later_one_comes() {
        let check = FenceCheck::new();
        assert_eq!(check.highest(), None);
        assert!(check.admit(fence(5)).is_ok() && check.admit(fence(5)).is_ok());
        assert!(check.admit(fence(9)).is_ok());
        let stale = check.admit(fence(5)).unwrap_err();
        assert_eq!((stale.fence(), stale.highest()), (fence(5), fence(9)));
        assert!(check.admit(fence(9)).is_ok());
    }

    #[test]
    fn readers_make_only_writers_stale() {
        let check = FenceCheck::new();
        assert!(check.admit(fence(5)).is_ok());
        assert!(check.admit_reader(fence(8)).is_ok() && check.admit_reader(fence(7)).is_ok());
        assert_eq!(
            check.admit(fence(7)).unwrap_err().highest(),
            fence(8),
            "a reader has seen the present"
        );
        assert!(check.admit(fence(9)).is_ok());
        assert_eq!(
            check.admit_reader(fence(8)).unwrap_err().highest(),
            fence(9)
        );
    }

    #[test]
    fn a_resumed_check_refuses_smaller_fences() {
        let check = FenceCheck::resumed_at(fence(9));
        assert!(check.admit(fence(8)).is_err());
        assert_eq!(check.highest(), Some(fence(9)));
    }

    #[test]
    fn no_thread_is_admitted_after_a_larger_fence() {
        let check = FenceCheck::new();
        std::thread::scope(|scope| {
            for thread in 0..4_u64 {
                let check = &check;
                scope.spawn(move || {
                    for round in 0..10_000 {
                        let mine = fence(1 + round * 4 + thread);
                        let before = check.highest();
                        if check.admit(mine).is_ok() {
                            assert!(before.is_none_or(|before| before <= mine));
                        }
                        assert!(check.highest() >= Some(mine));
                    }
                });
            }
        });
        assert_eq!(check.highest(), Some(fence(40_000)));
    }
}
