//! Implements one caller's side of a queue: it joins, sends its first requests, and decides when to
//! give up. The [`Queue`] handles the replies, and its heartbeat task sends all later requests.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Notify;

use super::heartbeat::Request;
use super::visit::Visit;
use super::{NodeView, Queue, WaiterHandle};
use crate::engine::Engine;
use crate::engine::broadcast::Count;
use crate::engine::state::TokenState;
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::node::Remedy;
use crate::protocol::leases::RequestNumber;
use crate::protocol::overload::{Caller, Departure};
use crate::protocol::timetable::{Asked, CLOCK_MARGIN};
use crate::protocol::{Instant, Ticket};
use crate::wait::WaitLimit;

/// One caller's handle on its queue entries. Dropping it stops their renewal; releasing the token
/// removes them from the nodes.
pub(crate) struct Waiter {
    queue: Arc<Queue>,
    entry: Asked<Arc<WaiterHandle>>,
    /// When the call began.
    arrived: Instant,
    /// True if the caller got the lock. The queue then remembers the token; see
    /// [`acquired`](Self::acquired).
    has_acquired: bool,
}

impl Waiter {
    /// Adds a caller to `queue`. The ticket is a timestamp that determines its position.
    pub(super) fn join(
        queue: &Arc<Queue>,
        state: &Arc<TokenState>,
        ticket: Ticket,
        drawn_at: Instant,
    ) -> Self {
        let token = &state.config.claim.token;
        let now = state.engine.clock.now();
        let handle = Arc::new(WaiterHandle {
            state: Arc::clone(state),
            changed: Notify::new(),
        });

        let entry = queue.timetable.lock().join(
            handle,
            token,
            (ticket, drawn_at),
            state.refresh_interval(),
            now,
        );
        queue.scheduler.wake_at(now + state.refresh_interval());

        Self {
            queue: Arc::clone(queue),
            entry,
            arrived: drawn_at,
            has_acquired: false,
        }
    }

    /// Records why nodes refused the caller's attempt before it joined the queue. `began` is the
    /// start of that attempt.
    pub(crate) fn record_refusal(&self, error: &Error, began: Instant) {
        let engine = &self.entry.waiter.state.engine;
        let timeout = self.entry.waiter.state.config.timing.timeout;
        let now = engine.clock.now();
        for error in error.nodes() {
            let Some(index) = engine.node_index(error) else {
                continue;
            };

            match error {
                NodeError::Taken { holder, .. } => {
                    self.queue.views.lock()[index]
                        .holder
                        .get_or_insert_with(|| holder.clone());
                }
                NodeError::Withheld { wait, .. } => {
                    self.queue.views.lock()[index].record_failure(error.clone(), began, now);
                    if let Some(wait) = *wait {
                        let at = now + wait + CLOCK_MARGIN;
                        self.queue
                            .timetable
                            .lock()
                            .ask_by(&self.entry.token, index, at);
                    }
                }
                // The time for which the attempt was patient is a part of the outage.
                NodeError::Timeout { after, .. } if *after > timeout => {
                    let since = now - after.saturating_sub(timeout);
                    self.queue.views.lock()[index].record_failure(error.clone(), since, now);
                }
                // The request to enter the queue will show whether the node still fails.
                _ => {}
            }
        }
    }

    /// Prepares the requests that enter the nodes' queues. The caller polls them itself, because
    /// the heartbeat task may be busy.
    pub(crate) fn first_requests(&self) -> FirstRequests {
        let state = &self.entry.waiter.state;
        let engine = &state.engine;
        let nodes = state.lock().leases.missing();
        let number = state.register_enter(&nodes);

        let prepare = |index| -> (usize, PendingReply) {
            let parts = vec![(self.entry.clone(), number)];
            let request = Request::new(engine, index, RequestKind::Enter, parts);
            let reply = Arc::clone(&self.queue).await_reply(Arc::clone(engine), request);
            (index, Box::pin(reply))
        };
        let pending = nodes.into_iter().map(prepare).collect();

        FirstRequests {
            state: Arc::clone(state),
            number,
            pending,
            were_sent: false,
        }
    }

    /// Makes sure that the heartbeat task runs. Returns false if there is no runtime for it.
    pub(crate) fn ensure_running(&self) -> bool {
        self.queue.ensure_running(&self.entry.waiter.state.engine)
    }

    /// Completes when the caller's [next move](crate::protocol::leases::NextMove) may have changed.
    pub(crate) async fn changed(&self) {
        self.entry.waiter.changed.notified().await;
    }

    /// Returns when the caller must check its state again. Fails if too many nodes have faults that
    /// waiting cannot fix, or if a wait without a limit has had no quorum for too long.
    pub(crate) fn next_check(&self, began: Instant, now: Instant) -> Result<Instant, Error> {
        let state = &self.entry.waiter.state;
        if state.is_valid() {
            // A majority has granted, and only the reply to a yield is outstanding. It wakes the
            // caller.
            return Ok(now + state.refresh_interval());
        }

        let outage = state.config.settings.chosen_expiry;
        let (remedy, outage_began) = {
            let views = self.queue.views.lock();
            let failures = views.iter().filter_map(|view| view.failing.as_ref());
            let remedies = failures.filter_map(|(error, _)| error.remedy());
            (
                Remedy::of_too_many(remedies, state.engine.quorum),
                outage_began(&views, &state.engine, outage),
            )
        };
        if remedy.is_some() {
            return Err(self.error(began, now));
        }

        let outage_began =
            outage_began.filter(|_| state.config.settings.limit == WaitLimit::Unbounded);
        match outage_began.map(|outage_began| outage_began.max(began) + outage) {
            Some(end) if end < now => Err(self.error(began, now)),
            Some(end) => Ok((end + CLOCK_MARGIN).min(now + state.refresh_interval())),
            None => Ok(now + state.refresh_interval()),
        }
    }

    /// Returns when the caller should leave the queue early, if the lock is overloaded.
    /// `has_returned` is true if it has already left and rejoined once.
    pub(crate) fn departure(
        &self,
        deadline: Option<Instant>,
        has_returned: bool,
        now: Instant,
    ) -> Option<Departure> {
        let state = &self.entry.waiter.state;
        let caller = Caller {
            ticket: self.ticket(),
            arrived: self.arrived,
            deadline,
            needs_another_lock: state.config.settings.role.needs_another_lock(),
            has_returned,
        };

        let engine = &state.engine;
        let round_trip = engine.node_clocks.slowest_round_trip(engine.fast_nodes());
        self.queue.load.departure(&caller, round_trip, now)
    }

    /// Records that the caller has the lock.
    ///
    /// SAFETY RULE (protocol §7): the client remembers the token while the guard lives. Otherwise a
    /// delayed push would make it release a held lock.
    pub(crate) fn acquired(mut self) {
        self.has_acquired = true;
    }

    /// Returns the caller's ticket. It changes if the client finds that its clock is wrong.
    pub(crate) fn ticket(&self) -> Ticket {
        let timetable = self.queue.timetable.lock();
        let entry = timetable.get(&self.entry.token);
        entry.map_or(self.entry.ticket, |(_, ticket)| ticket)
    }

    /// Returns true if each node has replied or failed, and the grant of one does not count yet.
    pub(crate) fn has_withheld_grant(&self) -> bool {
        let views = self.queue.views.lock();
        views.iter().any(|view| view.withheld.is_some()) && views.iter().all(NodeView::is_known)
    }

    /// Builds the error for a wait that has failed, from each node's last known state.
    pub(crate) fn error(&self, began: Instant, now: Instant) -> Error {
        let state = &self.entry.waiter.state;
        let engine = &state.engine;
        let claim = &state.config.claim;
        let mut count = Count::new(Operation::Lock, engine.quorum);
        let mut nodes = Vec::new();
        let waited = now.saturating_since(began);

        let views = self.queue.views.lock();
        for (index, view) in views.iter().enumerate() {
            let node = || engine.node_name(index);
            let vote = match (view.failure(now), &view.holder) {
                (Some(error), _) => Err(error),
                _ if state.is_granted_on(index) => Ok(()),
                (None, Some(holder)) => Err(NodeError::taken(node(), holder.clone())),
                (None, None) => Err(NodeError::timeout(index, node(), waited)),
            };
            nodes.extend(vote.as_ref().err().cloned());
            count.add(vote);
        }
        drop(views);

        // The fallback is for a majority of grants that do not count yet.
        let taken = Error::taken(claim.name.clone(), Operation::Lock, nodes);
        count.result(&claim.name).err().unwrap_or(taken)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let state = &self.entry.waiter.state;
        let now = state.engine.clock.now();
        if self.has_acquired {
            self.queue.timetable.lock().leave(&self.entry.token, now);
        } else {
            self.queue.forget(&self.entry.token, now);
        }

        // Report this wait to the overload detector, unless a node's grants were ignored, as after
        // a restart. Such a wait says nothing about load.
        let views = &self.queue.views;
        let is_withheld = views.lock().iter().any(|view| view.withheld.is_some());
        if state.config.settings.role.shows_load() && !is_withheld {
            let outcome = if self.has_acquired {
                Visit::Served
            } else {
                Visit::GaveUp
            };
            state.record_queue_visit(&self.queue, self.arrived, outcome);
        }
    }
}

/// Returns when one more node began to fail than the quorum tolerates, if so many fail.
fn outage_began(views: &[NodeView], engine: &Engine, outage_limit: Duration) -> Option<Instant> {
    let mut failing_since = Vec::new();
    for (view, lateness) in views.iter().zip(&engine.lateness) {
        if let Some((_, since)) = view.failing {
            // A late reply ends a node's outage. It may come from another shard, so it puts the
            // failure off by one expiry at most.
            let last_late = lateness.last_late_request();
            failing_since.push(last_late.clamp(since, since + outage_limit));
        }
    }
    failing_since.sort_unstable();
    failing_since.get(engine.quorum.tolerated()).copied()
}

/// The caller's requests to enter the queue, one to each node that has not granted the lease. When
/// this is dropped, a background task waits for the outstanding replies.
pub(crate) struct FirstRequests {
    state: Arc<TokenState>,
    number: RequestNumber,
    pending: Vec<(usize, PendingReply)>,
    were_sent: bool,
}

impl FirstRequests {
    /// Completes when a node has replied. Never completes once all have.
    pub(crate) async fn next(&mut self) {
        self.were_sent = true;
        next_reply(&mut self.pending).await;
    }

    /// Completes when node `index` has replied or timed out.
    pub(crate) async fn wait_for_node(&mut self, index: usize) {
        while self.were_sent && self.pending.iter().any(|(other, _)| *other == index) {
            self.next().await;
        }
    }
}

impl Drop for FirstRequests {
    fn drop(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        if !self.were_sent {
            for (index, _) in &pending {
                self.state.lock().leases.not_applied(*index, self.number);
            }
            return;
        }

        if !pending.is_empty() {
            let engine = &self.state.engine;
            let rest = async move {
                while !pending.is_empty() {
                    next_reply(&mut pending).await;
                }
            };
            // Urgent if the nodes have yet to agree on a fence, because the replies carry their
            // counters.
            if self.state.needs_fence() {
                engine.tasks.run_cold(rest);
            } else {
                engine.finish_soon(rest);
            }
        }
    }
}

/// Polls all requests until at least one completes, and removes those that did. Never completes if
/// there are none.
async fn next_reply(pending: &mut Vec<(usize, PendingReply)>) {
    poll_fn(|context| {
        let before = pending.len();
        pending.retain_mut(|(_, reply)| reply.as_mut().poll(context).is_pending());
        if pending.len() < before {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

type PendingReply = Pin<Box<dyn Future<Output = ()> + Send>>;
