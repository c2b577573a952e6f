//! Makes the nodes agree on the fence of a lock that was just acquired (protocol §9).
//!
//! Each grant reports the node's counter, and the fence is a number on which a majority of the
//! counters agree. If the counters differ, the holder raises them to the lowest number that a
//! majority can reach. It waits for slow nodes rather than raise the others to a counter that is
//! far ahead of the current time.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::patience::Patience;
use crate::engine::state::TokenState;
use crate::error::{Error, NodeError, Operation};
use crate::events;
use crate::node::NodeFault;
use crate::protocol::course::{Course, Setback};
use crate::protocol::{Fence, Fenced, Proposal};

impl TokenState {
    /// Raises the counters of a majority to `number`, within `at_most`.
    ///
    /// SAFETY RULE (protocol §9): the client raises counters by extending, which a node does for
    /// the holder only.
    pub(crate) async fn raise_counters(
        self: &Arc<Self>,
        course: &mut Course,
        number: Fence,
        at_most: Duration,
        patience: Option<Patience>,
    ) -> Result<(), Error> {
        events::fences_differ(&self.config.claim.name, number);

        let mut config = self.config.clone();
        config.claim.fence = config.claim.fence.map(|proposal| Proposal {
            fence: number,
            ..proposal
        });
        config.timing.timeout = config.timing.timeout.min(at_most);

        // If a node stays silent, the next round uses the next higher counter. That is usually
        // harmless, so the wait is short. If that counter is far ahead, the silent node's reply is
        // worth a long wait.
        let is_next_far_ahead = || match self.agreement(course.silent() + 1) {
            Fenced::Diverged(next) => next.is_far_ahead_of(number) && self.is_far_ahead(next),
            Fenced::Agreed(_) | Fenced::Uncounted => false,
        };
        let waits_long = is_next_far_ahead();
        let extra_wait = if waits_long {
            self.long_wait(at_most)
        } else {
            self.engine.yield_delay()
        };

        let is_agreed = || matches!(self.agreement(0), Fenced::Agreed(_));
        let raised = self
            .extend_until(config, patience, is_agreed, Some(extra_wait))
            .await;

        // A reply may just have shown that the next counter is far ahead. Then the round is
        // repeated with the long wait.
        let must_repeat = !waits_long && is_next_far_ahead();
        course.raised(!must_repeat);

        // The caller asked for a lock, so the error must not mention an extension.
        raised.map_err(|error| match error {
            Error::NoQuorum { nodes, .. } | Error::AlreadyExpired { nodes, .. } => {
                self.no_quorum(nodes)
            }
            Error::Taken { name, nodes, .. } => Error::taken(name, Operation::Lock, nodes),
            _ => self.exhausted_error(),
        })
    }

    /// Returns true if some node's counter has reached `fence` and is less than ten times as high.
    /// This detects a truncated lease text: losing a digit divides the fence by ten, whereas later
    /// grants add little to a counter.
    pub(super) fn is_plausible_fence(&self, fence: Fence) -> bool {
        let is_near = |counter: Fence| fence <= counter && fence.as_u64() > counter.as_u64() / 10;
        self.lock()
            .leases
            .fences(self.engine.clock.now())
            .any(is_near)
    }

    fn agreement(&self, silent: usize) -> Fenced {
        let now = self.engine.clock.now();
        Fenced::by(self.engine.quorum, &self.lock().leases.fences(now), silent)
    }

    /// Returns true if `number` is far ahead of both the lowest counter and the time. Other
    /// counters should be raised to it only as a last resort.
    fn is_far_ahead(&self, number: Fence) -> bool {
        let clock = &self.engine.clock;
        let now = clock.now();
        let lowest = self.lock().leases.fences(now).min();
        let time = || Fence::from(self.engine.node_clocks.time(clock, now));
        lowest.is_some_and(|lowest| number.is_far_ahead_of(lowest))
            && number.is_far_ahead_of(time())
    }

    /// Waits for more replies while the only possible fence is a counter that is far ahead, for up
    /// to half of `at_most`.
    pub(crate) async fn wait_for_lower_counters(&self, at_most: Duration) {
        let clock = &self.engine.clock;
        let end = clock.now() + self.long_wait(at_most);

        let mut pause = Duration::from_millis(1);
        while matches!(self.agreement(0), Fenced::Diverged(number) if self.is_far_ahead(number))
            && self.lock().leases.is_to_be_counted()
            && self.is_valid()
            && clock.now() < end
        {
            clock.sleep_until((clock.now() + pause).min(end)).await;
            pause = (pause * 2).min(Duration::from_millis(50));
        }
    }

    /// Returns how long a silent node's counter is worth waiting for.
    fn long_wait(&self, at_most: Duration) -> Duration {
        let left = at_most.min(self.remaining());
        self.config.timing.timeout.min(left / 2)
    }

    /// Returns the error for a grant where no majority reported a counter. The setback is `None` if
    /// too many counters are damaged for a new token to help.
    pub(crate) fn missing_fence_error(&self) -> (Error, Option<Setback>) {
        let uncounted = self.lock().leases.uncounted();
        let quorum = self.engine.quorum;
        let setback = (uncounted.len() <= quorum.tolerated()).then_some(Setback::Uncounted);
        if uncounted.is_empty() {
            // Restarted nodes granted the leases, so their counters do not count. A new token gets
            // new grants.
            return (self.exhausted_error(), setback);
        }

        let reason = "it granted the lock without a fence: its fence counter is not a number, or \
                      has reached its maximum";
        let failed = |index| {
            NodeError::failed(
                self.engine.node_name(index),
                NodeFault::refused("FENCE", reason),
            )
        };
        let errors = uncounted.into_iter().map(failed).collect();
        (self.no_quorum(errors), setback)
    }

    fn no_quorum(&self, nodes: Vec<NodeError>) -> Error {
        self.engine
            .no_quorum(Some(self.name()), Operation::Lock, nodes)
    }
}
