//! The rules that both the matrix and the random faults check, and the form of their exceptions.

use std::ops::Range;

use crate::Millis;

/// What "at once" allows.
pub const SOON: Millis = 250;

/// How long before its limit a call may give up, because no further request could succeed in time.
pub const EARLY: Millis = 100;

/// The options that decide how long a lock lasts.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The lock's `expiry`.
    pub expiry: Millis,
    /// The longest work: the expiry without renewal, or `max_hold`.
    pub cap: Option<Millis>,
    /// `hold_at_least`, or zero.
    pub at_least: Millis,
    /// `lock_delay`, or zero.
    pub lock_delay: Millis,
}

/// How the work under a lock has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It has returned, and the caller has released the lock.
    Released,
    /// Its future was dropped.
    Cancelled,
    /// The lock was lost.
    Lost,
}

impl Terms {
    /// Returns when the cap may end a lock whose work began at `began`.
    pub fn capped_between(self, began: Millis) -> Option<Range<Millis>> {
        self.cap
            .map(|cap| began + cap - self.expiry / 8..began + cap)
    }

    /// Returns until when no other caller may get the lock after `work`.
    pub fn closed_until(self, work: &Range<Millis>, ending: Ending) -> Millis {
        let minimum_hold = work.end.max(work.start + self.at_least);
        match ending {
            Ending::Released => minimum_hold,
            Ending::Cancelled => minimum_hold.max(work.end + self.lock_delay),
            Ending::Lost => work.end + self.lock_delay,
        }
    }

    /// Returns how long a restarted node does not vote.
    pub fn quarantine(self) -> Millis {
        let longest = self.at_least.max(self.expiry + self.lock_delay);
        longest + longest / 100
    }
}

/// Returns a broken promise, as a formatted text, unless the condition holds.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $($fault:tt)*) => {
        if !$condition {
            return Err(format!($($fault)*));
        }
    };
}
