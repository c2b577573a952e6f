//! Requests a token's leases from all nodes, and records their replies.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::broadcast::{NodeResult, OnReply, QuorumCall, Replies, uptime_if};
use crate::engine::patience::Patience;
use crate::engine::state::TokenState;
use crate::engine::witness::SharedWitness;
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::node::{Acquired, Uptime};
use crate::protocol::Instant;
use crate::protocol::leases::RequestNumber;

/// What a caller does if its attempt finds the lock taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfTaken {
    Fail,
    /// It enters the queue with the same token, and keeps the leases that it has got.
    Queue,
    /// It undoes the attempt, and enters the queue with a new token.
    QueueAnew,
}

impl TokenState {
    /// Sends the acquire request to all nodes, and returns as soon as the votes decide it.
    pub(crate) async fn request_leases(
        self: &Arc<Self>,
        if_taken: IfTaken,
        at_most: Duration,
        patience: Option<Patience>,
    ) -> Result<(), Error> {
        let engine = &self.engine;
        let config = &self.config;
        let timeout = config.timing.timeout.min(at_most);
        // SAFETY RULE (protocol §2): the client reads the clock before it sends the first byte. The
        // guard that undoes the attempt on drop must exist already.
        let sent = engine.clock.now();
        let number = self.lock().leases.acquire(config.term(), sent);

        let answers = engine.ask_all(RequestKind::Acquire, timeout, |node| {
            let state = Arc::clone(self);
            async move {
                let has_witness = state.config.settings.restart_policy.witness().is_some();
                // A try has no second chance, so it goes on although the connection is late.
                let generation = SharedWitness::generation_before_request(&*node, has_witness)
                    .await
                    .unwrap_or_else(|_| SharedWitness::known_generation(&*node));
                let acquired = node.acquire(&state.config.claim).await?;
                let needs_uptime = state.needs_uptime_after(&acquired);
                let uptime = uptime_if(needs_uptime, &*node, &state.config.claim.name).await?;
                Ok(Vote {
                    reply: acquired,
                    uptime,
                    generation,
                })
            }
        });

        let shared = Arc::clone(self);
        let on_reply = move |index, result| shared.record_acquire_reply(index, number, result);
        let mut in_flight = InFlight {
            state: self,
            votes: None,
        };
        let votes = in_flight.votes.insert(
            answers
                // A repeated try is better than a guard that is about to end.
                .too_late_at(sent + config.trusted() * 3 / 4)
                .with_patience(patience)
                .quorum_call(Operation::Lock, on_reply),
        );

        let options = config.options();
        // The queue settles a split vote sooner than a slow node would, if there is time to enter it.
        let may_queue = if_taken != IfTaken::Fail && !options.wait.first_try_may_outlast();
        if engine.quorum.tolerated() > 0 && options.fail_fast && may_queue {
            votes.decide_among_fast_nodes().await;
        } else {
            votes.decide(config.settings.replies).await;
        }
        let role = &config.settings.role;
        if role.call().is_some() && if_taken != IfTaken::Fail && votes.is_reached() {
            role.await_needed_reply(|index| votes.wait_for_node(index))
                .await;
        }
        votes.result(&config.claim.name)
    }

    /// Returns true if the node's uptime decides what its `reply` means.
    #[inline]
    fn needs_uptime_after(&self, reply: &Acquired) -> bool {
        match reply {
            Acquired::Granted(_) => self.config.settings.restart_policy.is_guard(),
            Acquired::Taken(holder) => self.is_other_candidate(holder, self.drawn),
        }
    }

    /// Records one node's reply to request `number`, and returns its vote.
    #[inline]
    fn record_acquire_reply(
        &self,
        index: usize,
        number: RequestNumber,
        result: NodeResult<Vote>,
    ) -> Result<(), NodeError> {
        let Vote {
            reply,
            uptime,
            generation,
        } = result.inspect_err(|error| self.failed(index, number, error))?;

        let now = self.engine.clock.now();
        match reply {
            Acquired::Granted(fence) => {
                self.observe(index, generation, None);
                self.granted(index, number, fence, uptime, now)?;
                match self.config.settings.replies {
                    Replies::MajorityOrAll => self.check_in_time(index, now),
                    Replies::Enough | Replies::All => Ok(()),
                }
            }
            Acquired::Taken(holder) => {
                self.observe(index, generation, Some(&holder));
                let must_yield = self.config.settings.role.yields_to(&holder);
                let mut inner = self.lock();
                inner.must_yield |= must_yield;
                inner.leases.refused(index, number, now);
                drop(inner);
                let withheld = self.withheld_refusal(index, &holder, uptime, self.drawn);
                Err(withheld
                    .unwrap_or_else(|| NodeError::taken(self.engine.node_name(index), holder)))
            }
        }
    }

    /// Fails if the lease that node `index` has just granted is no longer valid. Without this check,
    /// the attempt fails too, but its error does not name the late nodes.
    fn check_in_time(&self, index: usize, now: Instant) -> Result<(), NodeError> {
        let end = self.lock().leases.end_on(index);
        if end.is_some_and(|end| now < end) {
            return Ok(());
        }
        let node = self.engine.node_name(index);
        Err(NodeError::timeout(index, node, self.config.trusted()))
    }
}

/// A node's reply to a request for a lease, with the facts that decide whether it counts.
pub(super) struct Vote<T = Acquired> {
    pub(super) reply: T,
    /// Read only with the restart guard, after a grant or a refusal in favour of a candidate.
    pub(super) uptime: Uptime,
    /// The server's generation before the request. It changes with each restart.
    pub(super) generation: u64,
}

/// Hands the outstanding replies to a background task when it is dropped, so late grants are
/// recorded even if the caller cancels.
struct InFlight<'a, H: OnReply<Vote>> {
    state: &'a Arc<TokenState>,
    votes: Option<QuorumCall<Vote, H>>,
}

impl<H: OnReply<Vote>> Drop for InFlight<'_, H> {
    fn drop(&mut self) {
        if let Some(votes) = self.votes.take_if(|votes| votes.is_open()) {
            let is_urgent = !votes.is_reached() || self.state.needs_fence();
            let rest = Arc::clone(self.state).handle_late_grants(votes);
            if is_urgent {
                self.state.engine.tasks.run(rest);
            } else {
                self.state.engine.finish_soon(rest);
            }
        }
    }
}
