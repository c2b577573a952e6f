//! Extends a token's leases, for the caller or for a renewal. The request goes to each node that
//! may have the lease, and succeeds if a majority confirms it while the guard is still valid.
//! [`repair`](crate::engine::holding::repair) may then retake the lease on nodes that lost it.
//!
//! Adopting the leases of another process is an extension too.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::{SystemClock, timeout_at};
use crate::engine::broadcast::{Answers, NodeResult, OnReply, QuorumCall, Replies, uptime_if};
use crate::engine::holding::late_replies::IfLate;
use crate::engine::patience::Patience;
use crate::engine::settings::AttemptConfig;
use crate::engine::state::{Inner, TokenState};
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::node::{Applied, Claim, Extended, FaultKind, IfFree, NodeFault};
use crate::protocol::leases::{LeaseTerm, RequestNumber, Standing};
use crate::protocol::{Expiry, Fence, Instant, InvalidOption, RequestTimeout, Withheld, failover};

impl TokenState {
    /// Extends the leases for a caller, and waits for servers that are restarting. The wait takes
    /// at most half of the remaining validity, so that the caller still has time to stop its work.
    /// The calls of one [`FailedExtensions`] share that wait.
    pub(crate) async fn reconnect_and_extend(
        self: &Arc<Self>,
        expiry: Expiry,
    ) -> Result<(), Error> {
        let now = self.engine.enter_runtime()?;
        let wait = MAX_RESTART_WAIT.min(self.remaining() / 2);
        let failures = {
            let known = &mut self.lock().failed_extensions;
            known.take_if(|failures| failures.last_call + OUTAGE_MEMORY <= now);
            let failures = known.get_or_insert_with(|| FailedExtensions {
                deadline: now + wait,
                system_deadline: self.engine.clock.system_deadline(wait),
                failed_calls: 0,
                last_call: now,
            });
            // Recorded now too, because the caller may drop this future.
            std::mem::replace(
                failures,
                FailedExtensions {
                    last_call: now,
                    ..*failures
                },
            )
        };

        // A failed extension may have shortened the validity.
        let deadline = failures.deadline.min(now + wait);
        let extended = self
            .extend_within(expiry, deadline, failures.system_deadline)
            .await;
        if let Err(Error::NoQuorum { .. }) = extended {
            // Boxed, to keep the future small.
            Box::pin(self.pace_failures(failures)).await;
        }
        extended
    }

    /// Counts a failed call. In a long series, it delays the error, so that a loop cannot spin.
    async fn pace_failures(&self, failures: FailedExtensions) {
        let clock = &*self.engine.clock;
        let earliest = failures.last_call + MIN_FAILURE_GAP.min(self.remaining() / 2);
        if failures.failed_calls >= UNPACED_FAILURES && clock.now() < earliest {
            let system_deadline = clock.system_deadline(MIN_FAILURE_GAP);
            timeout_at(&SystemClock, system_deadline, clock.sleep_until(earliest)).await;
        }

        let now = clock.now();
        if let Some(failures) = &mut self.lock().failed_extensions {
            failures.failed_calls = failures.failed_calls.saturating_add(1);
            failures.last_call = now;
        }
    }

    async fn extend_within(
        self: &Arc<Self>,
        expiry: Expiry,
        deadline: Instant,
        system_deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let clock = &*self.engine.clock;
        self.reconnect().await;
        loop {
            // Nothing is sent while a majority is down. The other nodes would apply the request,
            // and then it could not be repeated.
            if !self.engine.is_connected(Some(&self.config.claim.name)) {
                // Boxed, to keep the future small.
                let waiting = Box::pin(timeout_at(clock, Some(deadline), self.wait_for_restart()));
                timeout_at(&SystemClock, system_deadline, waiting).await;
            }

            let extended = self.extend_in_full(expiry).await;

            let retry_at = clock.now() + RESTART_RETRY_DELAY;
            if retry_at > deadline || !extended.as_ref().is_err_and(may_retry) {
                return extended;
            }
            let pause = clock.sleep_until(retry_at);
            if timeout_at(&SystemClock, system_deadline, pause)
                .await
                .is_none()
            {
                return extended;
            }
        }
    }

    /// Waits until a majority of the nodes is connected, unless waiting cannot help.
    async fn wait_for_restart(&self) {
        let clock = &self.engine.clock;
        let tolerated = self.engine.quorum.tolerated();

        while self.is_valid() {
            let faults = self.engine.try_connect(Some(&self.config.claim.name)).await;
            let other_faults = faults
                .iter()
                .filter(|fault| !may_be_restarting(fault))
                .count();
            if faults.len() <= tolerated || other_faults > tolerated {
                return;
            }

            clock.sleep(RESTART_RETRY_DELAY).await;
        }
    }

    /// Extends the leases to `expiry` from now. Succeeds if a majority confirms. A failure releases
    /// nothing.
    pub(crate) async fn extend(self: &Arc<Self>, expiry: Expiry) -> Result<(), Error> {
        self.engine.enter_runtime()?;

        // SAFETY RULE (protocol §8): extending cannot revive a lost lock, so no request is sent.
        if !self.is_valid() {
            return Err(Error::Lost(self.lost()));
        }

        let config = self.config.with_expiry(expiry)?;
        let (request, extension) = self.begin_extension(config);
        let extended = self.send_registered(request).await;
        extension.finish(extended.is_ok());
        extended
    }

    /// Extends like [`extend`](Self::extend). The guard trusts no more than an older request allows that
    /// was still unanswered. A node may even apply that one last. Once it is answered, a second request
    /// gives the caller its whole `expiry`.
    async fn extend_in_full(self: &Arc<Self>, expiry: Expiry) -> Result<(), Error> {
        let sent = self.engine.clock.now();
        self.extend(expiry).await?;

        let term = self.config.with_expiry(expiry)?.term();
        let is_short = self.valid_until() < Some(sent + term.trusted);
        if !is_short || self.expiry() != expiry {
            return Ok(());
        }

        let took = self.engine.clock.now().saturating_since(sent);
        // Boxed, to keep the future small.
        if Box::pin(self.await_older_replies(term, sent)).await && self.expiry() == expiry {
            // The extension has succeeded, so the caller does not wait long for this one.
            let limit = (took * 2)
                .max(RequestTimeout::LEAST)
                .min(self.remaining() / 2);
            Box::pin(self.engine.timeout(limit, self.extend(expiry))).await;
        }
        if !self.is_valid() {
            return Err(Error::Lost(self.lost()));
        }
        Ok(())
    }

    /// Waits briefly for the replies to shorter requests, which one that was sent at `sent` has
    /// overtaken. Returns true if a majority has none left.
    async fn await_older_replies(&self, term: LeaseTerm, sent: Instant) -> bool {
        let clock = &*self.engine.clock;
        for pause in OLDER_REPLY_PAUSES.map(Duration::from_millis) {
            let is_worth_waiting = {
                let Inner {
                    leases, renewal, ..
                } = &*self.lock();
                let since = renewal
                    .last_cancelled
                    .max(sent - self.config.timing.timeout);
                !leases.would_trust(term) && leases.may_soon_trust(term, since)
            };
            if !is_worth_waiting || pause > self.remaining() / 4 {
                break;
            }
            timeout_at(
                &SystemClock,
                clock.system_deadline(pause),
                clock.sleep(pause),
            )
            .await;
        }
        self.lock().leases.would_trust(term)
    }

    /// Adopts the leases and the fence that another process acquired with this token.
    pub(crate) async fn adopt(
        self: &Arc<Self>,
        pending_expiry: Option<Expiry>,
        fence: Option<Fence>,
    ) -> Result<(), Error> {
        self.engine.enter_runtime()?;
        self.engine.connect(Some(&self.config.claim.name)).await;

        let sent = self.engine.clock.now();
        self.mark_adopted(pending_expiry);

        let Some(fence) = fence else {
            self.extend_until(self.config.clone(), None, || true, None)
                .await?;
            return self.refuse_after_failover(sent).await;
        };

        let mut config = self.config.clone();
        if let Some(proposal) = &mut config.claim.fence {
            // The lowest proposal raises no counter. The fence must be checked against the counters
            // first.
            proposal.fence = Fence::MIN;
        }

        let is_plausible = || self.is_plausible_fence(fence);
        self.extend_until(config, None, is_plausible, None).await?;
        if !is_plausible() {
            let reason = "its fence is not what the nodes have counted; was it cut off?";
            return Err(InvalidOption::new("lease", reason).into());
        }

        self.keep_fence(Some(fence));
        self.refuse_after_failover(sent).await
    }

    /// Fails if the adopted leases have no majority without the nodes that failed over recently.
    /// Such a node may have granted the lock to another client in between. The extension
    /// was sent at `sent`.
    ///
    /// SAFETY RULE (protocol §10): the client does not know whether the lock was held without
    /// interruption. So adopting needs the same votes as acquiring.
    async fn refuse_after_failover(&self, sent: Instant) -> Result<(), Error> {
        let settings = &self.config.settings;
        let Some(quarantine) = settings.quarantine.filter(|_| settings.restart_guard) else {
            return Ok(());
        };

        let mut votes = 0;
        let mut withheld = Vec::new();
        let voters = self
            .engine
            .all_nodes()
            .filter(|index| self.is_granted_on(*index));
        let (engine, timeout) = (&self.engine, self.config.timing.timeout);
        let mut uptimes = engine.broadcast(RequestKind::Look, voters, timeout, |node| {
            let name = self.name();
            async move { uptime_if(node.may_fail_over(), &*node, &name).await }
        });

        while votes < self.engine.quorum.majority()
            && let Some((index, uptime)) = uptimes.next().await
        {
            let vote =
                |uptime| quarantine.vote(uptime, self.engine.clock.now().saturating_since(sent));
            match uptime.map(vote) {
                Ok(Ok(())) => votes += 1,
                Ok(Err(Withheld { wait })) => {
                    withheld.push(NodeError::withheld(self.engine.node_name(index), wait));
                }
                Err(error) => withheld.push(error),
            }
        }

        if withheld.is_empty() || votes >= self.engine.quorum.majority() {
            return Ok(());
        }
        Err(engine.no_quorum(Some(self.name()), Operation::Extend, withheld))
    }

    /// Sends an extension, and waits for a majority.
    pub(in crate::engine) fn send_registered(
        self: &Arc<Self>,
        request: Arc<ExtensionRequest>,
    ) -> impl Future<Output = Result<(), Error>> {
        self.send_until(request, || true, None)
    }

    /// Extends the leases of an attempt with `config`. Waits for more replies after a majority: until
    /// `is_enough` returns true, all nodes have replied, or `extra_wait` has passed.
    pub(in crate::engine) fn extend_until(
        self: &Arc<Self>,
        config: AttemptConfig,
        patience: Option<Patience>,
        is_enough: impl Fn() -> bool,
        extra_wait: Option<Duration>,
    ) -> impl Future<Output = Result<(), Error>> {
        let now = self.engine.clock.now();
        let if_late = patience.map_or(IfLate::Fail, IfLate::Wait);
        let request = self
            .lock()
            .register_extension(config, IfFree::Leave, if_late, now);
        self.send_until(request, is_enough, extra_wait)
    }

    async fn send_until(
        self: &Arc<Self>,
        request: Arc<ExtensionRequest>,
        is_enough: impl Fn() -> bool,
        extra_wait: Option<Duration>,
    ) -> Result<(), Error> {
        let config = &request.config;
        let mut votes = self.prepare_extension(&request);

        // A caller whose lock is already lost waits only until the reason is certain.
        let wanted = || match config.settings.replies() {
            Replies::All if self.standing() != Standing::Lost => Replies::All,
            _ => Replies::Enough,
        };
        while !votes.is_decided(wanted()) {
            votes.next().await;
        }

        if votes.is_reached() {
            let more = async { while !is_enough() && votes.next().await.is_some() {} };
            let deadline = extra_wait.map(|wait| self.engine.clock.now() + wait);
            self.engine.timeout_at(deadline, more).await;
        }

        let result = votes.result(&config.claim.name);
        if votes.is_open() {
            let (state, request) = (Arc::clone(self), Arc::clone(&request));
            let may_repair_later =
                result.is_ok() && request.if_late == IfLate::CountLater && !self.needs_repair();
            self.engine.finish_soon(async move {
                Arc::clone(&state).handle_late_grants(votes).await;
                // Only the last replies may show that a node has lost the lease.
                if may_repair_later && state.needs_repair() {
                    Box::pin(state.repair(request)).await;
                }
            });
        }

        let extended = match result {
            Ok(()) if self.is_valid() => {
                self.lock().failed_extensions = None;
                if self.needs_repair() {
                    let repair = Arc::clone(self).repair(Arc::clone(&request));
                    if config.options().fail_fast {
                        self.engine.tasks.run_cold(repair);
                    } else {
                        Box::pin(repair).await;
                    }
                }
                Ok(())
            }
            Ok(()) => Err(Error::Lost(self.lost())),
            Err(error) => Err(error),
        };

        self.record_extension(&extended);
        extended
    }

    /// Prepares the requests of an extension. Their replies are recorded as they arrive.
    pub(in crate::engine) fn prepare_extension(
        self: &Arc<Self>,
        extension: &Arc<ExtensionRequest>,
    ) -> QuorumCall<Extended, impl OnReply<Extended> + use<>> {
        let answers = self.send_extend(
            extension.voters.clone(),
            &extension.config,
            extension.if_free,
        );
        let answers = match extension.if_late {
            IfLate::Fail => answers,
            IfLate::Wait(patience) => answers.with_patience(Some(patience)),
            IfLate::CountLater => {
                let (state, extension) = (Arc::clone(self), Arc::clone(extension));
                answers.pass_on_timeouts(move |request| state.keep_overdue(&extension, request))
            }
        };

        let (state, extension) = (Arc::clone(self), Arc::clone(extension));
        answers.quorum_call(Operation::Extend, move |index, returned| match returned {
            // `keep_overdue` records what becomes of this request.
            Err(error @ NodeError::Timeout { .. }) if extension.if_late == IfLate::CountLater => {
                Err(error)
            }
            returned => state.record_extend_reply(&extension, index, returned),
        })
    }

    /// Prepares a request to `voters` to extend their leases.
    pub(in crate::engine) fn send_extend(
        &self,
        voters: Vec<usize>,
        config: &AttemptConfig,
        if_free: IfFree,
    ) -> Answers<Extended> {
        let timeout = config.timing.timeout;
        let claim = self.with_agreed_fence(config.claim.clone());

        self.engine
            .broadcast(RequestKind::Extend, voters, timeout, move |node| {
                let (claim, settings) = (claim.clone(), Arc::clone(&config.settings));
                async move {
                    let others = settings.role.extend_too(&*node, &claim);
                    let (extended, ()) = tokio::join!(biased; node.extend(&claim, if_free), others);
                    extended
                }
            })
    }

    /// Makes `claim` propose the agreed fence, which restores a counter that a node has lost.
    ///
    /// SAFETY RULE (protocol §9): a node limits the proposal of a grant, but not that of an extension. So
    /// no extension carries the client's own time.
    pub(in crate::engine) fn with_agreed_fence(&self, mut claim: Claim) -> Claim {
        if let (Some(proposal), Some(fence)) = (&mut claim.fence, self.fence()) {
            proposal.fence = fence;
        }
        claim
    }

    pub(in crate::engine) fn record_extend_reply(
        self: &Arc<Self>,
        extension: &ExtensionRequest,
        index: usize,
        returned: NodeResult<Extended>,
    ) -> Result<(), NodeError> {
        let number = extension.number;
        let returned = match returned {
            Err(error) if self.outlasts_rivals(index, &error) => Ok(Extended::Extended(None)),
            returned => returned,
        };
        let extended = returned.inspect_err(|error| self.failed(index, number, error))?;

        let previous_end = self.valid_until();
        let now = self.engine.clock.now();
        self.lock().leases.extended(index, number, &extended, now);
        self.continue_repair(extension, index, &extended);

        let Err(denial) = self.extension_vote(index, extended) else {
            return Ok(());
        };

        // The guard may be lost already, whatever the other nodes answer.
        if self.valid_until() < previous_end {
            self.lease_denied(&denial);
        }
        Err(denial)
    }

    /// Returns true if node `index` counts as extended although it returned `error` because it is
    /// failing over. An adopted lease has no end yet, so it never counts.
    fn outlasts_rivals(&self, index: usize, error: &NodeError) -> bool {
        let NodeError::Failed { source, .. } = error else {
            return false;
        };
        let Some(rivals) = source
            .rivals_for()
            .filter(|_| self.config.claim.trusts_pause)
        else {
            return false;
        };

        let now = self.engine.clock.now();
        self.lock()
            .leases
            .end_on(index)
            .is_some_and(|end| failover::outlasts_rivals(end.saturating_since(now), rivals))
    }

    /// Converts the reply of node `index` into its vote.
    pub(in crate::engine) fn extension_vote(
        &self,
        index: usize,
        extended: Extended,
    ) -> Result<(), NodeError> {
        match extended {
            Extended::Extended(_) | Extended::Retaken => Ok(()),
            Extended::NotHeld => Err(NodeError::not_held(self.engine.node_name(index))),
            Extended::HeldByAnother(holder) => {
                Err(NodeError::taken(self.engine.node_name(index), holder))
            }
        }
    }
}

impl Inner {
    /// Registers an extension on all nodes that may have the token, or a retake on the others.
    ///
    /// SAFETY RULE (protocol §3): choose its expiry without unlocking the token. Otherwise an outdated
    /// choice could count as newer than a caller's extension, and undo it.
    pub(in crate::engine) fn register_extension(
        &mut self,
        config: AttemptConfig,
        if_free: IfFree,
        if_late: IfLate,
        now: Instant,
    ) -> Arc<ExtensionRequest> {
        let (number, voters) = self.leases.extend(if_free, config.term(), now);
        Arc::new(ExtensionRequest {
            config,
            number,
            voters,
            if_free,
            if_late,
        })
    }
}

/// An extension that counts as unanswered. Send it at once.
#[derive(Clone)]
pub(in crate::engine) struct ExtensionRequest {
    pub(in crate::engine) config: AttemptConfig,
    pub(in crate::engine) number: RequestNumber,
    voters: Vec<usize>,
    pub(in crate::engine) if_free: IfFree,
    pub(in crate::engine) if_late: IfLate,
}

/// A caller's extensions since the last successful one.
#[derive(Clone, Copy)]
pub(in crate::engine) struct FailedExtensions {
    /// When they stop waiting for a restart.
    deadline: Instant,
    /// The same by the system clock, because a test's clock may stand still.
    system_deadline: Option<Instant>,
    failed_calls: u32,
    last_call: Instant,
}

/// Returns true if an extension failed because all nodes may be restarting, so that none has
/// applied it.
fn may_retry(error: &Error) -> bool {
    let Error::NoQuorum { total, nodes, .. } = error else {
        return false;
    };
    let is_restarting = |node: &NodeError| match node {
        NodeError::Failed { source, .. } => may_be_restarting(source),
        _ => false,
    };

    // A node without an error has applied the request, or has not answered yet.
    nodes.len() == *total && nodes.iter().all(is_restarting)
}

/// Returns true if the node is unreachable or loading its data, and has certainly not applied the
/// request.
fn may_be_restarting(fault: &NodeFault) -> bool {
    let is_unavailable = fault.kind() == FaultKind::Unreachable || fault.code() == Some("LOADING");
    is_unavailable && fault.applied() == Applied::No && fault.remedy().is_none()
}

/// The longest wait for a restart. Without it, a dead server would block the holder of a one-hour
/// lease for 30 minutes.
const MAX_RESTART_WAIT: Duration = Duration::from_secs(5);

const RESTART_RETRY_DELAY: Duration = Duration::from_millis(100);

/// After this long without a call, a failure counts as a new outage.
const OUTAGE_MEMORY: Duration = Duration::from_secs(10);

/// A call and three retries fail without a pause, so that their caller has time to stop its work.
const UNPACED_FAILURES: u32 = 4;

/// The shortest time between two later failures.
const MIN_FAILURE_GAP: Duration = Duration::from_millis(20);

/// The milliseconds between two looks for an older reply: a quarter of a second in all.
const OLDER_REPLY_PAUSES: [u64; 9] = [1, 2, 4, 8, 16, 32, 62, 62, 63];
