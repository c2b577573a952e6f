//! Keeps a lock taken after an early release, for `hold_at_least` or `lock_delay` (protocol §8).
//!
//! The client sets its leases to expire at the end of the hold, and forgets them. So no client holds
//! the lock meanwhile, and none has to be alive when it ends. The same request tells the first
//! waiters to read the new end. If it fails, retries lengthen the leases that would end too early.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::broadcast::{Answers, NodeResult, Replies};
use crate::engine::ending::release::MIN_RETRY_DELAY;
use crate::engine::patience::Patience;
use crate::engine::settings::AttemptConfig;
use crate::engine::state::TokenState;
use crate::error::{Error, Operation};
use crate::events::RequestKind;
use crate::node::{Claim, Extended, IfFree, Look, Purpose, TimeLeft};
use crate::protocol::leases::Standing;
use crate::protocol::{Expiry, Instant};
use crate::runtime::cold::Cold;

/// The leases of a guard that has ended, which must last until a given instant.
#[derive(Clone)]
pub(crate) struct MinimumHold {
    pub(in crate::engine) state: Arc<TokenState>,
    /// The nodes that may have the lease.
    voters: Vec<usize>,
    pub(in crate::engine) until: Instant,
    /// True if a node may apply an older request after the client's last one.
    may_be_overtaken: bool,
    /// True once a majority has answered.
    pub(super) is_answered: bool,
}

impl TokenState {
    /// Ends the guard of a lock that must stay taken until `until`. Returns `None` if the client
    /// does not hold the lock. The caller must then release it in the usual way.
    pub(crate) fn begin_minimum_hold(self: &Arc<Self>, until: Instant) -> Option<MinimumHold> {
        let now = self.engine.clock.now();
        let (voters, may_be_overtaken) = {
            let leases = &mut self.lock().leases;
            if leases.standing(now) != Standing::Held {
                return None;
            }

            let may_be_overtaken = leases.shortest_pending().is_some();
            let voters = leases.holders();
            leases.hand_on(now);
            (voters, may_be_overtaken)
        };

        self.expect_no_grants();
        self.stop_renewing();
        Some(MinimumHold {
            state: Arc::clone(self),
            voters,
            until,
            may_be_overtaken,
            is_answered: false,
        })
    }
}

impl MinimumHold {
    /// Creates the hold for a guard that has ended already.
    pub(in crate::engine) fn new(state: Arc<TokenState>, until: Instant) -> Self {
        let voters = state.lock().leases.holders();
        Self {
            state,
            voters,
            until,
            may_be_overtaken: false,
            is_answered: false,
        }
    }

    /// Sets the leases to expire at the end of the hold, which may be earlier than before.
    pub(in crate::engine) fn send(&self) -> Answers<Extended> {
        let mut config = self.config();
        config.claim.purpose = Purpose::Hold;
        self.state
            .send_extend(self.voters.clone(), &config, IfFree::Leave)
    }

    /// Makes the leases that still exist last at least until the end of the hold.
    ///
    /// SAFETY RULE (protocol §8): a retry never shortens a lease, because another process may have
    /// adopted it by now. redsync's nodes check that in the same step. For any other node, the client
    /// looks first.
    pub(super) fn send_again(&self, timeout: Duration) -> Answers<Extended> {
        let engine = &self.state.engine;
        let mut claim = self.state.with_agreed_fence(self.config().claim);
        claim.purpose = Purpose::HoldRetry;

        engine.broadcast(RequestKind::Extend, self.voters.clone(), timeout, |node| {
            let claim = claim.clone();
            async move {
                if lasts_long_enough(&claim, &node.inspect(&claim.name).await?) {
                    return Ok(Extended::Extended(None));
                }
                node.extend(&claim, IfFree::Leave).await
            }
        })
    }

    /// Retries once if the request may have had no effect. If no majority answers that either, or
    /// a renewal is overdue, a task goes on, for which neither a shutdown nor the exit waits.
    pub(super) async fn follow_up(&self) {
        let engine = &self.state.engine;
        let pause = match self {
            // A renewal that a node applies late would set the lease to the usual expiry, which may
            // end too early.
            hold if hold.may_be_overtaken => self.state.config.timing.timeout,
            hold if !hold.is_answered => MIN_RETRY_DELAY,
            _ => return,
        };

        engine.clock.sleep(pause).await;
        if !self.lengthen(self.state.config.timing.timeout, None).await
            || self.is_renewal_expected()
        {
            engine.tasks.run_uncounted(self.clone().retry());
        }
    }

    /// Retries with backoff until a majority has answered, or the leases or the hold have ended.
    async fn retry(self) {
        let engine = &self.state.engine;
        let Some(_counted) = engine.tasks.begin_release_retry() else {
            return;
        };
        let leases_end = self.state.lock().leases.horizon();

        let timeout = self.state.config.timing.timeout * ROUND_TRIPS;
        let patience =
            Patience::of(self.state.config.settings.expiry()).for_round_trips(ROUND_TRIPS);
        let mut pause = MIN_RETRY_DELAY;
        loop {
            pause = (pause * 2).min(MAX_RETRY_DELAY);
            // Near the end of the leases, a short pause is the last chance to save the hold.
            let left = engine.time_until(self.state.valid_until());
            let next = engine.clock.now() + pause.min(left / 2).max(MIN_RETRY_DELAY);
            if next >= self.until.min(leases_end) {
                return;
            }

            engine.clock.sleep_until(next).await;
            engine.connect(Some(&self.state.config.claim.name)).await;
            let is_last = !self.is_renewal_expected();
            if self.lengthen(timeout, Some(patience)).await && is_last {
                return;
            }
        }
    }

    /// SAFETY RULE (protocol §8): a slow node may apply an overdue renewal after the hold. So the
    /// retries go on for as long as a guard would have waited for its reply.
    fn is_renewal_expected(&self) -> bool {
        let now = self.state.engine.clock.now();
        self.may_be_overtaken && now < self.state.lock().renewal.overdue.expected_until
    }

    /// Retries once, and returns true if a majority has answered.
    #[inline(never)]
    fn lengthen(&self, timeout: Duration, patience: Option<Patience>) -> Cold<'_, bool> {
        Box::pin(async move {
            let state = &self.state;
            let answers = self.send_again(timeout).with_patience(patience);
            let voter = Arc::clone(state);
            let on_reply = move |index, answer: NodeResult<_>| voter.extension_vote(index, answer?);
            let mut votes = answers.quorum_call(Operation::Unlock, on_reply);
            votes.decide(Replies::All).await;
            let result = votes.result(&state.config.claim.name);
            !matches!(result, Err(Error::NoQuorum { .. }))
        })
    }

    /// Returns the token's configuration, with the rest of the hold as its expiry.
    fn config(&self) -> AttemptConfig {
        let rest = self.state.engine.time_until(Some(self.until)) + ROUND_UP;
        let mut config = self.state.config.clone();
        let claim = &mut config.claim;

        // SAFETY RULE (protocol §10): no holder trusts these leases. So they may last longer than
        // `max_expiry`.
        claim.expiry = Expiry::new(rest).unwrap_or(claim.expiry);
        if let Some(proposal) = &mut claim.fence {
            proposal.retention = proposal.retention.max(rest);
        }
        config
    }
}

/// Returns true if `look` shows that the token of `claim` has a lease of at least its expiry.
fn lasts_long_enough(claim: &Claim, look: &Look) -> bool {
    let mut holders = look.holder.iter().chain(&look.readers);
    let own = holders.find(|holder| holder.token() == claim.token.as_str());
    own.is_some_and(|own| match own.time_left() {
        TimeLeft::For(left) => left >= claim.expiry.as_duration(),
        TimeLeft::Forever | TimeLeft::Unknown => true,
    })
}

/// How many round trips a retry may take on Redis.
const ROUND_TRIPS: u32 = 4;

/// The longest pause between two retries.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Servers count in whole milliseconds, and the lock must not become free early.
const ROUND_UP: Duration = Duration::from_millis(1);
