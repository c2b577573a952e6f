//! Tracks one token's leases on all nodes, as its client knows them.
//!
//! The client registers each request before it sends it, and passes in each reply and each *pushed*
//! grant (a node's message that a queued token now has the lease), in whatever order they arrive.
//! [`Leases`] then says whether the client holds the lock, and which nodes may still have the
//! token.
//!
//! A waiter with too few leases for a majority *yields* them: it gives them back and queues again.
//!
//! | file | idea |
//! |---|---|
//! | `leases` | the token's state on each node, and from it the validity, a waiter's next move and the fence |
//! | `leases/acquire` | registering requests for leases, and the effect of replies and pushes |
//! | `leases/release` | releasing a token until no node has it |
//! | `leases/requests` | the requests that nodes may still apply |

mod acquire;
mod release;
mod requests;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

pub use self::acquire::{LeaseTerm, Push};
pub use self::requests::RequestNumber;
use self::requests::{Kind, RequestState, Requests};
use crate::{Fence, Instant, LeaseEnds, Quorum};

/// One token's leases on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leases {
    ends: LeaseEnds,
    nodes: Box<[LeaseRecord]>,
    requests: Requests,
    newest: RequestNumber,
    /// The latest end of any lease that the client has requested, granted or not.
    horizon: Instant,
    /// True if a majority of the leases was valid at some moment.
    was_held: bool,
    /// True if the client lost the lock. Final: nothing makes the token valid again.
    is_lost: bool,
    is_released: bool,
    is_handed_on: bool,
}

/// Whether a client holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The client holds the lock.
    Held,
    /// The client held the lock, and lost it. Final.
    Lost,
    /// The client does not hold the lock and has not lost it: it released it, passed it to another
    /// process, or has not acquired it yet.
    Released,
}

/// What a client that waits for the lock does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextMove {
    /// It waits for replies and pushes.
    Wait,
    /// It holds the lock.
    Hold,
    /// Its leases expired before it could use them. It draws a new token and keeps its ticket.
    StartOver,
    /// The reply to a yield was lost. It draws a new token and keeps its ticket.
    ReplaceToken,
}

impl Leases {
    /// Creates the state of a token that no node has yet.
    pub fn new(quorum: Quorum) -> Self {
        Self {
            ends: LeaseEnds::none(quorum),
            nodes: vec![LeaseRecord::default(); quorum.nodes()].into(),
            requests: Requests::for_nodes(quorum.nodes()),
            newest: RequestNumber::default(),
            horizon: Instant::default(),
            was_held: false,
            is_lost: false,
            is_released: false,
            is_handed_on: false,
        }
    }

    /// Returns whether the client holds the lock at `now`.
    pub fn standing(&mut self, now: Instant) -> Standing {
        if self.is_past(now) {
            Standing::Lost
        } else if self.is_kept() && self.has_majority(now) {
            Standing::Held
        } else {
            Standing::Released
        }
    }

    /// Returns what a waiting client does at `now`.
    ///
    /// SAFETY RULE (protocol §7): a node may apply a yield even if its reply was lost. The client
    /// could get a majority, and the delayed yield could then pass one of those leases to another
    /// waiter. So a client never holds the lock with such a token, and never passes it to another
    /// process. While a yield is unanswered, the client waits.
    pub fn next_move(&mut self, now: Instant) -> NextMove {
        match self.standing(now) {
            _ if self.needs_new_token() => NextMove::ReplaceToken,
            Standing::Lost => NextMove::StartOver,
            Standing::Held if !self.is_yielding() => NextMove::Hold,
            Standing::Held | Standing::Released => NextMove::Wait,
        }
    }

    /// Returns true if the reply to a yield was lost.
    pub fn needs_new_token(&self) -> bool {
        self.requests.has_lost_a_yield()
    }

    /// Returns the instant until which a majority of the leases is valid.
    pub fn valid_until(&self) -> Option<Instant> {
        self.ends.valid_until()
    }

    /// Returns the instant until which the lease on `node` is valid, if it counts.
    pub fn end_on(&self, node: usize) -> Option<Instant> {
        self.ends.end_on(node)
    }

    /// Returns true if the lock is lost at `now`, or was lost before the client released it or
    /// passed it on.
    ///
    /// SAFETY RULE (protocol §8): loss is final, because another client may have held the lock
    /// since.
    pub fn is_past(&mut self, now: Instant) -> bool {
        self.is_lost = self.is_lost || (self.was_held && self.is_kept() && !self.has_majority(now));
        self.is_lost
    }

    /// Returns true if a call with the current time has found that the lock is lost.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Returns true if the client has neither released the token nor passed it to another process.
    pub fn is_kept(&self) -> bool {
        !self.is_released && !self.is_handed_on
    }

    /// Returns true if the token was passed to another process.
    pub fn is_handed_on(&self) -> bool {
        self.is_handed_on
    }

    /// Records that the token is passed to another process at `now`. That process extends and
    /// releases it.
    pub fn hand_on(&mut self, now: Instant) {
        self.is_past(now);
        self.is_handed_on = true;
    }

    /// Returns the shortest TTL that an unanswered request may still set on a node. A process that
    /// adopts the token must not trust its leases for longer.
    pub fn shortest_pending(&self) -> Option<Duration> {
        self.requests.shortest()
    }

    /// Returns true if no unanswered request would limit the trust in a majority of leases of `term`.
    pub fn would_trust(&self, term: LeaseTerm) -> bool {
        let trusting =
            self.nodes_where(|node, _| self.requests.trusted(node, term.trusted) == term.trusted);
        trusting.len() >= Quorum::majority_of(self.nodes.len())
    }

    /// Returns true if replies that are due would make [`would_trust`](Self::would_trust) true. A
    /// reply is due if its request was sent after `since`, and its node has answered a later one.
    pub fn may_soon_trust(&self, term: LeaseTerm, since: Instant) -> bool {
        let hopeful = self.nodes_where(|node, record| {
            let limiting = || self.requests.shorter_than(node, term.trusted);
            limiting()
                .next()
                .is_none_or(|oldest| oldest.number < record.last_reply)
                && limiting().all(|it| it.state == RequestState::Sent && it.sent > since)
        });
        hopeful.len() >= Quorum::majority_of(self.nodes.len())
    }

    /// Returns true if a majority has confirmed the lease, in reply to request `number` or a later one.
    pub fn is_confirmed(&self, number: RequestNumber) -> bool {
        let confirming = self
            .nodes_where(|node, record| record.last_reply >= number && self.end_on(node).is_some());
        confirming.len() >= Quorum::majority_of(self.nodes.len())
    }

    /// Returns the newest request.
    pub fn newest(&self) -> RequestNumber {
        self.newest
    }

    /// Returns the latest end of any lease that the client has requested.
    pub fn horizon(&self) -> Instant {
        self.horizon
    }

    /// Returns the counters of the nodes whose leases are valid at `now` and count for a fence.
    ///
    /// SAFETY RULE (protocol §9): the counter of an expired lease is no vote, because another
    /// client may have a fence from that node since.
    pub fn fences(&self, now: Instant) -> impl Iterator<Item = Fence> + Clone {
        let is_valid = move |node: usize| self.ends.end_on(node).is_some_and(|end| now < end);
        let valid = self
            .nodes
            .iter()
            .enumerate()
            .filter(move |(node, _)| is_valid(*node));
        valid.filter_map(|(_, record)| record.fence)
    }

    /// Returns the nodes that granted the lease without a fence.
    pub fn uncounted(&self) -> Vec<usize> {
        self.nodes_where(|_, record| record.is_vote && record.fence.is_none())
    }

    /// Returns true if some node may still grant the lease, and report its fence counter.
    pub fn is_to_be_counted(&self) -> bool {
        self.nodes
            .iter()
            .any(|record| matches!(record.state, NodeState::Requested | NodeState::Queued))
    }

    /// Returns true if some node has granted a lease that does not count toward the majority, for
    /// example during its quarantine.
    pub fn has_unconfirmed(&self) -> bool {
        let is_unconfirmed = |(node, record): (usize, &LeaseRecord)| {
            record.state == NodeState::Granted && self.ends.end_on(node).is_none()
        };
        self.nodes.iter().enumerate().any(is_unconfirmed)
    }

    /// Returns true if `node` has granted the lease.
    pub fn is_granted_on(&self, node: usize) -> bool {
        self.nodes[node].state == NodeState::Granted
    }

    /// Returns true if every node has granted the lease.
    pub fn is_granted_everywhere(&self) -> bool {
        self.nodes
            .iter()
            .all(|record| record.state == NodeState::Granted)
    }

    /// Returns the nodes that may have granted the lease.
    pub fn holders(&self) -> Vec<usize> {
        self.nodes_where(|node, _| self.may_hold(node))
    }

    /// Returns the nodes that are not known to have granted the lease.
    pub fn missing(&self) -> Vec<usize> {
        self.nodes_where(|_, record| record.state != NodeState::Granted)
    }

    fn has_majority(&self, now: Instant) -> bool {
        self.ends.valid_until().is_some_and(|end| now < end)
    }

    fn is_yielding(&self) -> bool {
        (0..self.nodes.len()).any(|node| self.requests.has(node, Kind::Yield))
    }

    /// Returns true if `node` may have a lease for the token.
    fn may_hold(&self, node: usize) -> bool {
        matches!(
            self.nodes[node].state,
            NodeState::Requested | NodeState::Granted
        ) || self.requests.has(node, Kind::Retake)
    }

    fn nodes_where(&self, predicate: impl Fn(usize, &LeaseRecord) -> bool) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|&node| predicate(node, &self.nodes[node]))
            .collect()
    }

    /// Stops counting the lease on `node`, both for validity and for the fence.
    fn lose(&mut self, node: usize) {
        self.ends.lose(node);

        let record = &mut self.nodes[node];
        record.is_vote = false;
        record.unconfirmed = None;
        record.fence = None;
    }
}

/// What the client knows of its token on one node. The requests that the node has not answered are
/// in [`Requests`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct LeaseRecord {
    state: NodeState,
    /// The newest request that the node has answered, or the newest yield that the client has sent.
    last_reply: RequestNumber,
    /// The newest request that a pushed grant named.
    last_push: RequestNumber,
    /// The newest request when a grant last counted that may have overtaken a reply.
    newest_at_grant: RequestNumber,
    /// True if the node's counter is a vote for a fence.
    is_vote: bool,
    /// The node's counter when it granted the lease, or when the client last extended it.
    fence: Option<Fence>,
    /// Set while the lease is unconfirmed: the node granted it when it may have lost leases and its
    /// counter in a restart, or by a push that needs confirming. Holds the first such request, and
    /// when the client sent it.
    unconfirmed: Option<(RequestNumber, Instant)>,
    /// The last yield that the node answered, and the newest request at that moment. Grants to
    /// other requests up to that one may have been yielded, and do not count.
    yielded: Option<(RequestNumber, RequestNumber)>,
}

/// The state of the token on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum NodeState {
    /// The client never asked for a lease, or the node refused: there is nothing to release.
    #[default]
    None,
    /// The client asked for a lease, and does not know the outcome. The node may grant it later.
    Requested,
    /// The node has queued the token.
    Queued,
    /// The node has granted the lease.
    Granted,
    /// The node had the token and has released it. A reply that was on its way meanwhile is out of
    /// date.
    Released,
}

#[cfg(test)]
mod tests;
