//! Records who works under a guard, and whether that work was cancelled.
//!
//! [`renewal`](super::renewal) keeps the lock through a shutdown while a thread works under it.
//! [`ending`](crate::engine::ending) delays the release of cancelled work. A call that waits uses the
//! caller to detect that it would wait for itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::engine::caller::Caller;
use crate::engine::state::{Inner, TokenState};
use crate::protocol::leases::Standing;
use crate::protocol::{Instant, LockName};

/// The work under one guard.
#[derive(Default)]
pub(in crate::engine) struct Work {
    /// The task or thread that holds the guard.
    pub(super) caller: Caller,
    /// How many threads work under the guard.
    pub(super) threads: u32,
    /// After a shutdown: when the `LostSignal` tells these threads to stop.
    pub(super) stop_at: Option<Instant>,
    /// When a `run` future was dropped before its work had ended, unless later work has ended
    /// since.
    pub(in crate::engine) cancelled_at: Option<Instant>,
    /// When the unfinished work of a re-entrant call was last dropped.
    pub(in crate::engine) interrupted_at: Option<Instant>,
}

impl TokenState {
    /// Returns until when work under the guard may continue, unless a renewal succeeds, or `None`
    /// if it must stop at `now`.
    pub(crate) fn may_work_until(&self, now: Instant) -> Option<Instant> {
        let Inner { leases, work, .. } = &mut *self.lock();
        let is_held = leases.standing(now) == Standing::Held;
        work.stop_at
            .into_iter()
            .chain(leases.valid_until())
            .min()
            .filter(|end| is_held && now < *end)
    }

    /// Records that `caller` holds the guard, in place of the task that acquired it.
    pub(crate) fn set_caller(&self, caller: Caller) {
        self.lock().work.caller = caller;
    }

    /// Returns true if blocking work runs under the guard.
    pub(super) fn has_blocking_work(&self) -> bool {
        self.lock().work.threads > 0
    }

    /// Returns true if `caller` acquired this guard of the lock `name` and it is still valid.
    pub(crate) fn is_held_by(&self, caller: Caller, name: &LockName) -> bool {
        let is_callers = self.config.claim.name == *name && self.lock().work.caller == caller;
        is_callers && self.is_valid()
    }

    /// Records whether the guard belongs to a `run` whose work is not being polled.
    pub(crate) fn set_run_suspended(&self, is_suspended: bool) {
        self.is_run_suspended.store(is_suspended, Ordering::Relaxed);
    }

    /// Returns true if a future owns the guard that is not being polled now, and that releases it
    /// without the caller's help. Only meaningful in the task that holds the guard.
    pub(crate) fn belongs_to_sibling(&self) -> bool {
        self.is_being_collected() || self.is_run_suspended.load(Ordering::Relaxed)
    }

    /// Records that a `run` future was dropped before its work had ended.
    pub(crate) fn record_cancellation(&self) {
        let now = self.engine.clock.now();
        self.lock().work.cancelled_at = Some(now);
        self.record_cancelled_work(now);
    }

    /// Records that a re-entrant call has ended before its work: it was dropped, or stopped by a
    /// shutdown or by the end of its enclosing call.
    pub(crate) fn record_interruption(&self) {
        let now = self.engine.clock.now();
        let latest = &mut self.lock().work.interrupted_at;
        *latest = Some(now).max(*latest);
    }

    /// Records that the work of a `run` future has ended.
    pub(crate) fn record_completion(&self) {
        self.lock().work.cancelled_at = None;
    }
}

/// Exists while a thread works under a guard. The guard is then renewed even through a shutdown,
/// and through the end of its runtime.
pub(crate) struct BlockingWork(Arc<TokenState>);

impl BlockingWork {
    pub(crate) fn new(state: Arc<TokenState>) -> Self {
        state.lock().work.threads += 1;
        // The runtime may have ended since the lock was acquired.
        state.engine.ensure_renewing();
        Self(state)
    }
}

impl Drop for BlockingWork {
    fn drop(&mut self) {
        self.0.lock().work.threads -= 1;
    }
}
