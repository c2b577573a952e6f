//! A clock that shows a wrong date, but measures durations correctly.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use redsync::clock::{Clock, Instant, Sleep};

/// Shifts the wall time of another clock. Its clones share the shift.
#[derive(Clone, Debug)]
pub(crate) struct WrongClock<C> {
    right: C,
    ahead_micros: Arc<AtomicI64>,
}

impl<C> WrongClock<C> {
    pub(crate) fn new(right: C, ahead_micros: i64) -> Self {
        Self {
            right,
            ahead_micros: Arc::new(ahead_micros.into()),
        }
    }

    pub(crate) fn set_ahead(&self, micros: i64) {
        self.ahead_micros.store(micros, Ordering::SeqCst);
    }
}

impl<C: Clock> Clock for WrongClock<C> {
    fn now(&self) -> Instant {
        self.right.now()
    }

    fn wall_micros(&self) -> u64 {
        let ahead = self.ahead_micros.load(Ordering::SeqCst);
        self.right.wall_micros().saturating_add_signed(ahead)
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        self.right.sleep_until(deadline)
    }
}

pub(crate) const YEAR_MICROS: i64 = 365 * 86_400 * 1_000_000;
