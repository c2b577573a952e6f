//! Logs the start and the end of a leader's term.

use std::sync::Arc;

use crate::engine::state::TokenState;
use crate::events;
use crate::lock::guard::Guard;
use crate::primitives::stop::Stop;
use crate::protocol::Fence;

/// Logs the end of a term when it is dropped, unless the loss of the lock has done so. Drop it before
/// the guard, so that the next leader's event is the later one.
#[derive(Debug)]
pub(crate) struct TermLog {
    lock: Arc<TokenState>,
    /// Why the term ends, unless its lock is lost.
    reason: &'static str,
}

impl TermLog {
    pub(super) fn begin(guard: &Guard<Fence>) -> Self {
        events::elected(guard.name(), guard.fence());
        let lock = guard.state();
        lock.begin_term();
        Self {
            lock,
            reason: "the leadership was dropped",
        }
    }

    pub(crate) fn resign(mut self) {
        self.reason = "the leader resigned";
    }

    /// Ends the term because the leader's work has returned, perhaps with an error.
    pub(crate) fn end_with_work(mut self, stop: &Stop) {
        self.reason = match stop.is_requested() {
            true => "the work returned after a stop",
            false => "the work returned",
        };
    }
}

impl Drop for TermLog {
    fn drop(&mut self) {
        self.lock
            .end_term(self.lock.is_valid().then_some(self.reason));
    }
}
