//! Reports what happens to waiters to the protocol's [`LoadMonitor`], which decides when they leave
//! an overloaded queue (protocol §7). Each lock's queue has one [`Load`], which also logs when an
//! overload begins and ends.

use std::time::Duration;

use crate::engine::lock_order::Ordered;
use crate::events;
use crate::protocol::overload::{Caller, Departure, LoadMonitor};
use crate::protocol::{Instant, LockName};

/// The load on one lock, as this client sees it.
pub(in crate::engine) struct Load {
    name: LockName,
    monitor: Ordered<LoadMonitor>,
}

impl Load {
    pub(in crate::engine) fn new(name: &LockName) -> Self {
        Self {
            name: name.clone(),
            monitor: Ordered::default(),
        }
    }

    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.monitor.lock().is_overloaded(now)
    }

    pub(super) fn departure(
        &self,
        caller: &Caller,
        round_trip: Duration,
        now: Instant,
    ) -> Option<Departure> {
        self.monitor.lock().departure(caller, round_trip, now)
    }

    /// Reports the end of the overload if it is over. Otherwise returns when to check again.
    pub(super) fn check_for_end(&self, now: Instant) -> Option<Instant> {
        self.update(now, |_| {});
        self.monitor.lock().overload_ends_at()
    }

    /// Lets `record` change the monitor, and reports the end and the beginning of an overload.
    /// Returns true if waiters must begin to leave early.
    pub(super) fn update(&self, now: Instant, record: impl FnOnce(&mut LoadMonitor)) -> bool {
        let mut monitor = self.monitor.lock();
        let ended = monitor.expire(now);
        let was_overloaded = monitor.is_overloaded(now);
        let was_shedding = monitor.is_shedding(now);
        record(&mut monitor);
        let begins_to_shed = !was_shedding && monitor.is_shedding(now);
        let has_begun = !was_overloaded && monitor.is_overloaded(now);
        drop(monitor);

        if let Some(overload) = ended {
            events::overload_ended(&self.name, overload);
        }
        if has_begun {
            events::overload_began(&self.name);
        }
        begins_to_shed
    }
}
