//! Reports what happens to waiters to the protocol's [`LoadMonitor`], which decides when they leave
//! an overloaded queue (protocol §7).
//!
//! Each lock's [`Queue`] has one [`Load`]. A waiter's token remembers its [`QueueVisit`], because a
//! wasted hand-over becomes visible only later: when the release of a waiter that has left finds
//! the lease, or when the work is cancelled.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::engine::queue::Queue;
use crate::engine::state::TokenState;
use crate::events;
use crate::protocol::overload::{Caller, Departure, LoadMonitor};
use crate::protocol::{Instant, LockName};
use crate::sync::Mutex;

/// The load on one lock, as this client sees it.
pub(super) struct Load {
    name: LockName,
    monitor: Mutex<LoadMonitor>,
}

impl Load {
    pub(super) fn new(name: &LockName) -> Self {
        Self {
            name: name.clone(),
            monitor: Mutex::default(),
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
    /// Returns true if one has begun.
    pub(super) fn update(&self, now: Instant, record: impl FnOnce(&mut LoadMonitor)) -> bool {
        let mut monitor = self.monitor.lock();
        let ended = monitor.expire(now);
        let was_overloaded = monitor.is_overloaded(now);
        record(&mut monitor);
        let has_begun = !was_overloaded && monitor.is_overloaded(now);
        drop(monitor);

        if let Some(overload) = ended {
            events::overload_ended(&self.name, overload);
        }
        if has_begun {
            events::overload_began(&self.name);
        }
        has_begun
    }
}

/// A token's completed wait in a queue.
#[derive(Clone)]
pub(super) struct QueueVisit {
    queue: Weak<Queue>,
    /// When the call began.
    arrived: Instant,
    left: Instant,
    is_served: bool,
    /// How many nodes had granted the lease when its release reached them.
    released_leases: usize,
}

impl TokenState {
    /// Records that the caller, whose call began at `arrived`, has left `queue`. `is_served` is
    /// true if it got the lock.
    pub(super) fn record_queue_visit(&self, queue: &Arc<Queue>, arrived: Instant, is_served: bool) {
        let visit = QueueVisit {
            queue: Arc::downgrade(queue),
            arrived,
            left: self.engine.clock.now(),
            is_served,
            released_leases: 0,
        };
        self.lock().queue_visit = Some(Box::new(visit));
    }

    /// Attributes the work under this token to the queue in which `other` waited. A semaphore's
    /// callers wait in the queue of one lock, but work under another, their slot.
    pub(crate) fn inherit_queue_visit(&self, other: &Self) {
        let visit = other.lock().queue_visit.clone();
        self.lock().queue_visit = visit;
    }

    /// Records that a release has found the lease on one more node. If a majority had granted it to
    /// a waiter that has left, that was a missed hand-over.
    pub(super) fn record_released_lease(&self) {
        let mut inner = self.lock();
        let Some(visit) = inner.queue_visit.as_mut().filter(|visit| !visit.is_served) else {
            return;
        };

        visit.released_leases += 1;
        if visit.released_leases != self.engine.quorum.majority() {
            return;
        }

        let queue = visit.queue.upgrade();
        drop(inner);

        events::missed_hand_over();
        if let Some(queue) = queue {
            let now = self.engine.clock.now();
            queue.record_load(now, |monitor| monitor.record_missed_hand_over(now));
        }
    }

    /// Records that the work under this token was cancelled.
    pub(super) fn record_cancelled_work(&self, now: Instant) {
        let Some(visit) = self.lock().queue_visit.take() else {
            return;
        };
        let Some(queue) = visit.queue.upgrade() else {
            return;
        };

        let waited = visit.left.saturating_since(visit.arrived);
        let worked = now.saturating_since(visit.left);
        let mut is_missed = false;
        queue.record_load(now, |monitor| {
            is_missed = monitor.record_cancelled_work(waited, worked, now)
        });
        if is_missed {
            events::missed_hand_over();
        }
    }
}
