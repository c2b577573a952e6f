//! The fence of an acquired lock: the number that a majority of the nodes' counters has, or is raised to.

use std::sync::Arc;
use std::time::Duration;

use super::LeaseSet;
use crate::attempt::Unfinished;
use crate::error::{Error, NodeError, Operation};
use crate::events;
use crate::node::NodeFault;
use crate::protocol::{Fence, Fenced, Instant, Proposal};

impl LeaseSet {
    /// Finds the fence. If the nodes' counters differ, raises a majority of them to one number, within `at_most`.
    pub(crate) async fn agree_on_fence(self: &Arc<Self>, at_most: Duration) -> Result<(), Unfinished> {
        let Some(proposal) = self.config.claim.fence else { return Ok(()) };
        let began = self.core.clock.now();
        let timeout = self.config.timing.timeout.min(at_most);
        self.wait_for_lower(began + timeout.min(at_most / 2).min(self.remaining() / 2)).await;
        let mut silent = 0;
        for _ in 0..=2 * self.core.quorum.nodes() {
            let counted = self.counted(silent);
            // SAFETY RULE (protocol §9): the nodes agree while the client holds the lock, or not at all.
            if !self.is_valid() {
                break;
            }
            let number = match counted {
                Fenced::Agreed(fence) => {
                    self.keep_fence(fence);
                    return Ok(());
                }
                Fenced::Diverged(number) => number,
                Fenced::Uncounted => return Err(self.uncounted(began)),
            };
            events::fences_differ(&self.config.claim.name, number);
            let mut config = self.config.clone();
            config.claim.fence = Some(Proposal { fence: number, ..proposal });
            config.timing.timeout = config.timing.timeout.min(at_most.saturating_sub(self.since(began)));
            // The client does not wait long for a silent node, unless the next number is far ahead: then the silent node could
            // spare the others from following it.
            let is_next_far_ahead = || match self.counted(silent + 1) {
                Fenced::Diverged(next) => next.is_far_ahead_of(number) && self.is_far_ahead(next),
                Fenced::Agreed(_) | Fenced::Uncounted => false,
            };
            let left = at_most.saturating_sub(self.since(began)).min(self.remaining());
            let was_patient = is_next_far_ahead();
            let patience = match was_patient {
                true => config.timing.timeout.min(left / 2),
                false => self.core.tickets.claim_window(),
            };
            // SAFETY RULE (protocol §9): the client raises counters by extending, which a node does for the holder only.
            let is_agreed = || matches!(self.counted(0), Fenced::Agreed(_));
            match self.extend_until(config, is_agreed, Some(patience)).await {
                // The client has heard from a node that is far ahead since. It repeats the round patiently.
                Ok(()) if !was_patient && is_next_far_ahead() => {}
                Ok(()) => silent += 1,
                // The caller asked for the lock, and not to extend it.
                Err(Error::NoQuorum { nodes, .. } | Error::AlreadyExpired { nodes, .. }) => {
                    let (name, total) = (Some(self.name()), self.core.quorum.nodes());
                    let error = Error::NoQuorum { name, operation: Operation::Lock, total, nodes };
                    return Err(Unfinished { error, is_final: false });
                }
                Err(Error::Taken { name, nodes, .. }) => {
                    let error = Error::Taken { name, operation: Operation::Lock, nodes };
                    return Err(Unfinished { error, is_final: false });
                }
                Err(_) => break,
            }
        }
        let error = Error::ValidityExhausted { name: self.name(), took: self.since(began) };
        Err(Unfinished { error, is_final: false })
    }

    /// True if the nodes can have agreed on `fence`: a counter has reached it, and is not ten times as high. The grants since then
    /// add little, and a number that was cut off is a tenth of the fence or less.
    pub(super) fn has_counted(&self, fence: Fence) -> bool {
        let is_near = |counter: Fence| fence <= counter && fence.as_u64() > counter.as_u64() / 10;
        self.state().fences(self.core.clock.now()).any(is_near)
    }

    fn since(&self, began: Instant) -> Duration {
        self.core.clock.now().saturating_since(began)
    }

    fn counted(&self, silent: usize) -> Fenced {
        let now = self.core.clock.now();
        Fenced::by(self.core.quorum, &self.state().fences(now), silent)
    }

    /// True if `number` is far ahead of the lowest counter and of the time. No node should follow it unless it must.
    fn is_far_ahead(&self, number: Fence) -> bool {
        let (clock, now) = (&self.core.clock, self.core.clock.now());
        let lowest = self.state().fences(now).min();
        let time = || Fence::from(self.core.tickets.time(clock, now));
        lowest.is_some_and(|lowest| number.is_far_ahead_of(lowest)) && number.is_far_ahead_of(time())
    }

    /// Waits for the answers of more nodes, until `end`, if the first majority would have to follow a node that is far ahead.
    async fn wait_for_lower(&self, end: Instant) {
        let clock = &self.core.clock;
        let mut pause = Duration::from_millis(1);
        while matches!(self.counted(0), Fenced::Diverged(number) if self.is_far_ahead(number))
            && self.state().is_to_be_counted()
            && self.is_valid()
            && clock.now() < end
        {
            clock.sleep_until((clock.now() + pause).min(end)).await;
            pause = (pause * 2).min(Duration::from_millis(50));
        }
    }

    /// Returns why no majority has counted. Final if so many nodes cannot count that the others are no majority.
    fn uncounted(&self, began: Instant) -> Unfinished {
        let uncounted = self.state().uncounted();
        if uncounted.is_empty() {
            // Restarted nodes granted the leases. The client releases them, and the nodes grant them anew.
            let error = Error::ValidityExhausted { name: self.name(), took: self.since(began) };
            return Unfinished { error, is_final: false };
        }
        let quorum = self.core.quorum;
        let is_final = uncounted.len() > quorum.nodes() - quorum.majority();
        let reason = "it granted the lock without a fence: its fence counter is no number, or at its end";
        let failed = |node: String| NodeError::Failed { node, source: NodeFault::refused("FENCE", reason) };
        let error = Error::NoQuorum {
            name: Some(self.name()),
            operation: Operation::Lock,
            total: quorum.nodes(),
            nodes: uncounted.into_iter().map(|index| failed(self.node_name(index))).collect(),
        };
        Unfinished { error, is_final }
    }
}
