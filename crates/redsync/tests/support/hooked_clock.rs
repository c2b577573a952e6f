//! A clock that lets a test hold up its readers, as a busy machine would.

use std::fmt;
use std::sync::Arc;

use redsync::clock::{Clock, Instant, Sleep};

/// Calls its function before each reading of the inner clock.
#[derive(Clone)]
pub(crate) struct HookedClock<C>(pub(crate) C, pub(crate) Arc<dyn Fn() + Send + Sync>);

impl<C: Clock> Clock for HookedClock<C> {
    fn now(&self) -> Instant {
        self.1();
        self.0.now()
    }

    fn wall_micros(&self) -> u64 {
        self.0.wall_micros()
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        self.0.sleep_until(deadline)
    }
}

impl<C> fmt::Debug for HookedClock<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HookedClock")
    }
}
