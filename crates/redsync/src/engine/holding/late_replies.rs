//! Counts the reply to a renewal that has timed out (protocol §8).
//!
//! Such a renewal fails and is retried, because its connection may be dead. But a lease counts from
//! before its request was sent, so a late reply proves as much as an early one. A task waits for it.
//! If it completes a majority, the renewal has succeeded after all.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crate::engine::holding::extend::ExtensionRequest;
use crate::engine::patience::{Patience, TimedOut};
use crate::engine::state::TokenState;
use crate::error::NodeError;
use crate::node::overdue::Overdue;
use crate::node::{Extended, IfFree, NodeFault};
use crate::protocol::Instant;

/// What an extension does about a node that has not answered by the timeout.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) enum IfLate {
    Fail,
    /// See [`patience`](crate::engine::patience).
    Wait(Patience),
    /// It fails, but the reply counts when it arrives.
    CountLater,
}

/// A guard's last overdue requests.
#[derive(Default)]
pub(in crate::engine) struct OverdueRequests {
    /// When the extension was sent, and when the retake.
    pub(in crate::engine) extension: Option<Instant>,
    retake: Option<Instant>,
    /// When the client stops expecting a reply to any of them.
    pub(in crate::engine) expected_until: Instant,
}

impl OverdueRequests {
    /// Adds a request, unless it closely follows another. `Leases` tracks only 16 for each node, and
    /// would forget the oldest, which a slow node answers first.
    fn add(&mut self, if_free: IfFree, sent: Instant, patience: Patience) -> bool {
        let last = match if_free {
            IfFree::Leave => &mut self.extension,
            IfFree::Retake => &mut self.retake,
        };
        let is_added =
            last.is_none_or(|last| last == sent || last + patience.round_trip() / 4 <= sent);
        if is_added {
            *last = Some(sent);
            self.expected_until = self.expected_until.max(sent + patience.limit());
        }
        is_added
    }
}

impl TokenState {
    /// Starts the task that waits for the reply to `request`, or else records that it is lost.
    pub(super) fn keep_overdue(
        self: &Arc<Self>,
        extension: &Arc<ExtensionRequest>,
        mut request: TimedOut<Extended>,
    ) {
        // A first renewal on a node that may fail over takes up to three round trips.
        let patience = Patience::of(self.expiry().as_duration()).for_round_trips(3);
        let is_kept = request.become_overdue(patience)
            && self
                .lock()
                .renewal
                .overdue
                .add(extension.if_free, request.sent, patience);
        let late = LateReply {
            state: Arc::clone(self),
            extension: Arc::clone(extension),
            request,
            patience,
            is_retry: self.lock().renewal.is_failing,
            is_multiplexed: false,
            waker_key: None,
        };
        if is_kept {
            self.engine.tasks.run_uncounted(late.run());
        }
    }
}

/// One node's outstanding reply. If it is dropped before that arrives, the request counts as lost.
struct LateReply {
    state: Arc<TokenState>,
    extension: Arc<ExtensionRequest>,
    request: TimedOut<Extended>,
    patience: Patience,
    is_retry: bool,
    /// True once the node has reported that other requests do not wait for this one.
    is_multiplexed: bool,
    /// Its registration for the end of the guard.
    waker_key: Option<u64>,
}

impl LateReply {
    async fn run(mut self) {
        loop {
            let deadline = self.deadline();
            match self.wait(deadline).await {
                Some(Some(reply)) => return self.record(reply),
                None if self.deadline() > deadline => {}
                _ => return,
            }
        }
    }

    /// A program's own client or node may send one request at a time, and reconnect only when that is
    /// dropped. So without any progress, the request ends while its retry can still save the lock.
    fn deadline(&self) -> Instant {
        let (engine, TimedOut { index, sent, .. }) = (&self.state.engine, &self.request);
        let limit = *sent + self.patience.limit();
        if self.is_multiplexed || engine.nodes[*index].may_fail_over() {
            return limit;
        }
        let silent_since = engine.lateness[*index].last_progress().max(*sent);
        let mut end = silent_since + self.patience.round_trip() * 3 / 2;
        if self.is_retry {
            // The node may only be very slow, so a retry stays until the last moment.
            let valid_until = self.state.valid_until().unwrap_or_default();
            end = end.max(valid_until - self.patience.round_trip() / 4);
        }
        limit.min(end)
    }

    /// Returns `None` at the deadline, and no reply if the guard needs none any more.
    ///
    /// SAFETY RULE (protocol §8): the request may have commands left to send. It is never polled after
    /// the guard or its renewals have ended, and it sends nothing that a new renewal would not.
    async fn wait(&mut self, deadline: Instant) -> Option<Option<Result<Extended, NodeFault>>> {
        let state = &self.state;
        let reply = poll_fn(|context| {
            self.waker_key = Some(state.listen(self.waker_key, context.waker()));
            if !state.is_valid() || state.has_ended_renewals() {
                return Poll::Ready(None);
            }
            let may_send = state.would_renew_with(self.extension.config.timing.expiry);
            let poll = || self.request.poll(self.patience, may_send, context);
            let (reply, report) = Overdue::with_report(poll);
            self.is_multiplexed |= report.is_multiplexed;
            if report.has_progress {
                state.engine.lateness[self.request.index].record_progress(state.engine.clock.now());
            }
            reply.map(Some)
        });
        state.engine.timeout_at(Some(deadline), reply).await
    }

    fn record(&self, reply: Result<Extended, NodeFault>) {
        let Self {
            state, extension, ..
        } = self;
        let (engine, index, sent) = (&state.engine, self.request.index, self.request.sent);
        if reply.is_ok() {
            engine.lateness[index].record_late_reply(sent, engine.clock.now(), self.patience);
        }

        let is_confirmed = || state.lock().leases.is_confirmed(extension.number);
        let was_confirmed = is_confirmed();
        let reply = reply.map_err(|fault| NodeError::failed(engine.node_name(index), fault));
        let vote = state.record_extend_reply(extension, index, reply);
        if extension.if_free == IfFree::Retake || !state.is_valid() {
            return;
        }

        match (was_confirmed, is_confirmed(), vote) {
            (false, true, _) => state.renewed_late(),
            (_, false, Err(error)) if !error.is_answer() => return state.retry_renewal(),
            // The node has lost the lease.
            (true, true, Err(error)) if error.is_answer() => {}
            _ => return,
        }
        if state.needs_repair() && state.would_renew_with(extension.config.timing.expiry) {
            engine
                .tasks
                .run_cold(Arc::clone(state).repair(Arc::clone(extension)));
        }
    }
}

impl Drop for LateReply {
    fn drop(&mut self) {
        // This does nothing if the reply has been recorded.
        self.state
            .lock()
            .leases
            .lost(self.request.index, self.extension.number);
        if let Some(key) = self.waker_key {
            self.state.stop_listening(key);
        }
    }
}
