//! Detects wasted handovers, and reports them to the lock's queue as load (protocol §7).
//!
//! A waiter's token remembers its [`QueueVisit`], because the waste becomes visible only later:
//! when the release of a waiter that has left finds the lease, or when the work is cancelled.

use std::sync::{Arc, Weak};

use crate::engine::queue::Queue;
use crate::engine::state::TokenState;
use crate::events;
use crate::protocol::Instant;

/// A token's completed wait in a queue.
#[derive(Clone)]
pub(in crate::engine) struct QueueVisit {
    queue: Weak<Queue>,
    /// When the call began.
    arrived: Instant,
    left: Instant,
    outcome: Visit,
    /// How many nodes had granted the lease when its release reached them.
    released_leases: usize,
}

/// How a wait in a queue has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) enum Visit {
    Served,
    GaveUp,
}

impl TokenState {
    /// Records that the caller, whose call began at `arrived`, has left `queue`.
    pub(in crate::engine) fn record_queue_visit(
        &self,
        queue: &Arc<Queue>,
        arrived: Instant,
        outcome: Visit,
    ) {
        let visit = QueueVisit {
            queue: Arc::downgrade(queue),
            arrived,
            left: self.engine.clock.now(),
            outcome,
            released_leases: 0,
        };
        self.lock().queue_visit = Some(Box::new(visit));
    }

    /// Attributes the work under this token to the queue in which `other` waited, for callers
    /// that wait for one lock and work under another.
    pub(crate) fn inherit_queue_visit(&self, other: &Self) {
        let visit = other.lock().queue_visit.clone();
        self.lock().queue_visit = visit;
    }

    /// Records that a release has found the lease on one more node. If a majority had granted it to
    /// a waiter that has left, that was a missed handover.
    pub(in crate::engine) fn record_released_lease(&self) {
        if self.config.settings.role.is_obsolete() {
            return;
        }

        let mut inner = self.lock();
        let Some(visit) = inner
            .queue_visit
            .as_mut()
            .filter(|visit| visit.outcome == Visit::GaveUp)
        else {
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
    pub(in crate::engine) fn record_cancelled_work(&self, now: Instant) {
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
            is_missed = monitor.record_cancelled_work(waited, worked, now);
        });
        if is_missed {
            events::missed_hand_over();
        }
    }
}
