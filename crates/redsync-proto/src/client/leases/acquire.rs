//! Gets and keeps leases. It tracks requests to acquire, enter, yield and extend, and applies their
//! replies and pushed grants. To *enter* is to join the queue, or to renew an entry in it. To
//! *yield* is to give back leases that are too few for a majority, and queue again. A grant is
//! *pushed* if the node announces it in a message of its own, rather than in a reply.
//!
//! The client registers a request before it sends the first byte. The registering method returns
//! the request's number, and the nodes to send it to unless the caller chooses them. A reply names
//! that number, so a late reply can be told from a current one.

use alloc::vec::Vec;
use core::time::Duration;

use super::requests::{Kind, Request, RequestState};
use super::{Leases, NodeState, RequestNumber, Standing};
use crate::{Extended, Fence, IfFree, Instant, Quarantine, Withheld};

/// The duration of the leases that a request asks for.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTerm {
    /// By the node's clock, from when the node grants the lease. With a lock delay, this is longer
    /// than the client's expiry: the lock then stays closed for a while after its holder has lost
    /// it.
    pub expiry: Duration,
    /// By the client's clock, from before the client sends the request: its expiry less the
    /// allowance for drift.
    pub trusted: Duration,
}

/// What a pushed grant means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push {
    /// The lease counts toward the majority.
    Counts,
    /// The node has granted the lease, but it does not count yet. The client must confirm it with a
    /// request.
    Unconfirmed,
    /// The grant is out of date. The client should send `enter` again, because requests may have
    /// overtaken each other.
    Stale,
    /// The client released the token. The release that is in flight ends this lease, too.
    EndsWithRelease,
    /// The client has released the token. It must send another release for this lease.
    Unwanted,
}

impl Leases {
    /// Registers a request to acquire, which goes to all nodes.
    pub fn acquire(&mut self, term: LeaseTerm, now: Instant) -> RequestNumber {
        let number = self.next_request(term, now);
        for node in 0..self.nodes.len() {
            self.nodes[node].state = NodeState::Requested;
            self.requests
                .add(node, number, Kind::Acquire, now, term.trusted);
        }

        number
    }

    /// Registers a request to `nodes` to queue the token, or to renew its queue entry.
    pub fn enter(&mut self, nodes: &[usize], term: LeaseTerm, now: Instant) -> RequestNumber {
        let number = self.next_request(term, now);
        for &node in nodes {
            let state = &mut self.nodes[node].state;
            if matches!(state, NodeState::None | NodeState::Released) {
                *state = NodeState::Requested;
            }
            self.requests
                .add(node, number, Kind::Enter, now, term.trusted);
        }

        number
    }

    /// Registers a yield to each node that has granted the lease, if the client has too few leases
    /// to hold the lock.
    ///
    /// SAFETY RULE (protocol §7): one step checks for a majority and registers the yield, because
    /// the client may hold the lock a moment later. From here on, the yielded leases do not count,
    /// because a node may apply the yield at any moment.
    pub fn yield_minority(
        &mut self,
        term: LeaseTerm,
        now: Instant,
    ) -> Option<(RequestNumber, Vec<usize>)> {
        let minority = self.minority(now);
        if minority.is_empty() {
            return None;
        }

        let number = self.next_request(term, now);
        for &node in &minority {
            // The lease stays unconfirmed until the node has taken it back.
            let unconfirmed = self.nodes[node].unconfirmed;
            self.lose(node);
            let record = &mut self.nodes[node];
            record.state = NodeState::Requested;
            record.unconfirmed = unconfirmed;
            record.last_reply = record.last_reply.max(number);

            self.requests
                .add(node, number, Kind::Yield, now, term.trusted);
        }

        Some((number, minority))
    }

    /// Returns the nodes that have granted the lease, if those are some nodes but no majority.
    ///
    /// SAFETY RULE (protocol §7): at most one yield is in flight to a node. The node might apply
    /// the later of two first. Its reply could grant the lease again, and the client would trust a
    /// lease that the earlier yield then takes away.
    pub fn minority(&mut self, now: Instant) -> Vec<usize> {
        if !self.is_kept()
            || self.is_past(now)
            || self.has_majority(now)
            || self.is_granted_everywhere()
        {
            return Vec::new();
        }

        self.nodes_where(|node, record| {
            record.state == NodeState::Granted && !self.requests.has(node, Kind::Yield)
        })
    }

    /// Registers a request to extend. It goes to the nodes that may have the lease; to retake the
    /// lease, it goes to the others.
    ///
    /// SAFETY RULE (protocol §8): extending cannot revive a lock. One step checks that the client
    /// has neither lost nor released the lock, and registers the request.
    pub fn extend(
        &mut self,
        if_free: IfFree,
        term: LeaseTerm,
        now: Instant,
    ) -> (RequestNumber, Vec<usize>) {
        let number = self.next_request(term, now);
        if !self.is_kept() || self.is_past(now) {
            return (number, Vec::new());
        }

        let (kind, nodes) = match if_free {
            IfFree::Leave => (Kind::Extend, self.holders()),
            IfFree::Retake => (Kind::Retake, self.missing()),
        };
        for &node in &nodes {
            self.requests.add(node, number, kind, now, term.trusted);
        }

        (number, nodes)
    }

    /// Registers that the extension `number` may also put the lease back on `node`, which has forgotten it.
    /// Returns false if it must not.
    ///
    /// SAFETY RULE (protocol §10): one step checks that the client still holds the lock, and makes any later
    /// release expect this lease.
    pub fn put_back(&mut self, node: usize, number: RequestNumber, now: Instant) -> bool {
        self.standing(now) == Standing::Held && self.requests.put_back(node, number)
    }

    /// Registers a holder's request to enter the queue of `node`, where it lacks the lease. Returns
    /// `None` if the request must not be sent.
    ///
    /// SAFETY RULE (protocol §8): a node of another crate that applies this request late sets the
    /// lease to its `term`. So it limits the trust in that node, like any unanswered request.
    pub fn enter_as_holder(
        &mut self,
        node: usize,
        term: LeaseTerm,
        now: Instant,
    ) -> Option<RequestNumber> {
        if self.standing(now) != Standing::Held || self.is_granted_on(node) {
            return None;
        }

        self.newest = self.newest.next();
        self.requests.cap_on(node, now + term.trusted);
        // The entry lasts for one term, and may then bring a lease of another.
        self.horizon = self.horizon.max(now + term.expiry * 2);
        if self.nodes[node].state == NodeState::None {
            self.nodes[node].state = NodeState::Queued;
        }
        self.requests
            .add(node, self.newest, Kind::Enter, now, term.trusted);
        Some(self.newest)
    }

    /// Adopts a token that another process acquired. Any node may have its lease, so all are
    /// recorded as having granted it. That adds no validity: only their replies do. `pending` is
    /// the shortest TTL that a lost request of that process may still set.
    pub fn presume(&mut self, pending: Option<Duration>, term: LeaseTerm, now: Instant) {
        let number = self.next_request(term, now);
        for node in 0..self.nodes.len() {
            let record = &mut self.nodes[node];
            record.state = NodeState::Granted;
            record.is_vote = true;

            if let Some(pending) = pending {
                self.requests.add(node, number, Kind::Extend, now, pending);
                self.requests.abandon(node, number);
            }
        }
    }

    /// Returns the number for a request that the client sends after `now`, and caps all lease ends
    /// at that request's end.
    ///
    /// SAFETY RULE (protocol §3): no lease end exceeds what a later request sets, because the node
    /// may apply the request even if the client never sees the reply.
    pub(super) fn next_request(&mut self, term: LeaseTerm, now: Instant) -> RequestNumber {
        self.newest = self.newest.next();
        self.ends.cap(now + term.trusted);
        self.requests.cap(now + term.trusted);
        self.horizon = self.horizon.max(now + term.expiry);
        self.newest
    }
}

impl Leases {
    /// Records that `node` granted the lease in reply to request `number`, with its counter at
    /// `fence`. `quarantine` is the node's, as of after the grant.
    ///
    /// # Errors
    ///
    /// [`Withheld`] if the node may have lost leases in a restart. SAFETY RULE (protocol §10): the
    /// lease then does not count, and the client releases it like any other.
    pub fn granted(
        &mut self,
        node: usize,
        number: RequestNumber,
        fence: Option<Fence>,
        quarantine: Quarantine,
        now: Instant,
    ) -> Result<(), Withheld> {
        let request = self.answered(node, number);
        let sent = request.map_or(Instant::default(), |request| request.sent);
        let vote = quarantine.vote(now.saturating_since(sent));

        // A reply that was on its way while the node released the token is out of date.
        if self.nodes[node].state == NodeState::Released {
            return vote;
        }
        if vote.is_err() {
            self.grant_unconfirmed(node, number, sent);
            return vote;
        }

        let unconfirmed = self.nodes[node].unconfirmed;
        if unconfirmed.is_some_and(|(_, sent)| quarantine.vote(now.saturating_since(sent)).is_ok())
        {
            // The earlier, unconfirmed grant also came after the quarantine.
            self.nodes[node].unconfirmed = None;
        }

        if self.grant(node, number, request, now) {
            if self.requests.has(node, Kind::Enter) {
                self.nodes[node].newest_at_grant = self.newest;
            }
            self.count_fence(node, fence);
        }
        vote
    }

    /// Records that `node` refused request `number`, because another token has the lease.
    pub fn refused(&mut self, node: usize, number: RequestNumber, now: Instant) {
        let request = self.answered(node, number);
        if self.advance_last_reply(node, number) {
            // Another request may have brought a lease meanwhile, or a queue entry.
            let may_come = self.requests.pending(node) > 0;
            self.nodes[node].state = if may_come {
                NodeState::Requested
            } else {
                NodeState::None
            };
            self.record_no_lease(node, number, request, now);
        }
    }

    /// Records that `node` queued the token in reply to request `number`.
    pub fn queued(&mut self, node: usize, number: RequestNumber, now: Instant) {
        let request = self.answered(node, number);
        let record = &self.nodes[node];

        // The node may have granted the lease after this reply: to the same entry, or to an older
        // request that this one overtook. The client then handled that grant first.
        let has_newer_lease =
            number <= record.newest_at_grant && self.ends.end_on(node).is_some_and(|end| now < end);
        let is_overtaken =
            record.state == NodeState::Granted && (record.last_push == number || has_newer_lease);
        if !is_overtaken && self.advance_last_reply(node, number) {
            self.nodes[node].state = NodeState::Queued;
            self.record_no_lease(node, number, request, now);

            if let Some(request) = request.filter(|_| !self.is_released) {
                self.requests.reinsert(request, RequestState::Queued);
            }
        }
    }

    /// Records any reply to [`enter_as_holder`](Self::enter_as_holder). It neither adds validity nor
    /// takes any away: only extensions do.
    pub fn entered_as_holder(&mut self, node: usize, number: RequestNumber, now: Instant) {
        if self.is_granted_on(node) {
            self.answered(node, number);
        } else {
            self.queued(node, number, now);
        }
    }

    /// Records `node`'s reply to request `number` to extend.
    pub fn extended<H>(
        &mut self,
        node: usize,
        number: RequestNumber,
        extended: &Extended<H>,
        now: Instant,
    ) {
        let request = self.answered(node, number);
        match extended {
            Extended::Extended(_) | Extended::Retaken => {
                if let Some(request) = request.filter(|request| request.kind == Kind::Retake)
                    && self.requests.release(node).is_some()
                {
                    self.requests.reinsert(request, RequestState::DuringRelease);
                }

                // SAFETY RULE (protocol §9): if a grant's counter did not count for the fence, an
                // extension does not change that.
                if self.grant(node, number, request, now)
                    && self.nodes[node].is_vote
                    && let Extended::Extended(fence) = extended
                {
                    self.count_fence(node, *fence);
                }
            }
            Extended::NotHeld | Extended::HeldByAnother(_) => {
                if self.advance_last_reply(node, number) {
                    // An unanswered request may still bring a lease. The node may also have refused
                    // before a grant that the client has read first, from a reply or a push.
                    let may_come = self.requests.pending(node) > 0
                        || request.is_some_and(|request| request.may_overtake_grant);
                    let record = &mut self.nodes[node];
                    if record.state == NodeState::Granted {
                        let may_come = may_come || record.last_push > RequestNumber::default();
                        record.state = if may_come {
                            NodeState::Requested
                        } else {
                            NodeState::None
                        };
                    }

                    self.lose(node);
                    self.is_past(now);
                }
            }
        }
    }

    /// Records that `node` has not applied request `number`, and never will.
    pub fn not_applied(&mut self, node: usize, number: RequestNumber) {
        let unconfirmed = self.nodes[node].unconfirmed;
        match self.answered(node, number).map(|request| request.kind) {
            Some(Kind::Acquire | Kind::Enter) => {
                if self.nodes[node].state == NodeState::Requested
                    && self.requests.pending(node) == 0
                {
                    self.nodes[node].state = NodeState::None;
                }
            }
            // The node still has the lease that the client wanted to yield.
            Some(Kind::Yield) => {
                let record = &mut self.nodes[node];
                record.state = NodeState::Granted;
                record.unconfirmed = unconfirmed;
            }
            Some(Kind::Extend | Kind::Retake | Kind::PutBack | Kind::Release { .. }) | None => {}
        }
    }

    /// Records that the client will see no reply to request `number`. `node` may apply it at any
    /// time.
    pub fn lost(&mut self, node: usize, number: RequestNumber) {
        self.requests.abandon(node, number);
    }

    /// Records that the client will see no reply to any yield that is in flight.
    pub fn yields_lost(&mut self) {
        self.requests.abandon_yields();
    }

    /// Records that `node` pushed a grant, with its counter at `fence`, for the queue entry that
    /// request `number` set. `quarantine` is `None` if the client must confirm the push with a request.
    ///
    /// SAFETY RULE (protocol §7): the client does not know when the node granted the lease, but it
    /// was after the client sent that request. So the lease counts from there. A grant is stale if
    /// the node has answered a newer request, or if the client has sent a newer yield. A node
    /// grants nothing to a request that was never sent.
    pub fn pushed(
        &mut self,
        node: usize,
        number: RequestNumber,
        fence: Option<Fence>,
        quarantine: Option<Quarantine>,
        now: Instant,
    ) -> Push {
        if self.is_released {
            return self.pushed_after_release(node, number);
        }

        let record = &mut self.nodes[node];
        let is_stale = matches!(record.state, NodeState::None | NodeState::Released)
            || number < record.last_reply;
        let Some(request) = self
            .requests
            .entry_request(node, number)
            .copied()
            .filter(|_| !is_stale)
        else {
            return Push::Stale;
        };

        record.last_push = record.last_push.max(number);
        if quarantine
            .is_none_or(|quarantine| quarantine.vote(now.saturating_since(request.sent)).is_err())
        {
            self.grant_unconfirmed(node, number, request.sent);
            return Push::Unconfirmed;
        }

        if self.grant(node, number, Some(request), now) {
            self.nodes[node].newest_at_grant = self.newest;
            self.count_fence(node, fence);
        }
        match self.ends.end_on(node) {
            Some(end) if now < end => Push::Counts,
            _ => Push::Unconfirmed,
        }
    }

    /// Takes request `number` off the list of those that `node` may still apply.
    fn answered(&mut self, node: usize, number: RequestNumber) -> Option<Request> {
        let request = self.requests.take_answered(node, number)?;
        if request.kind == Kind::Yield {
            let record = &mut self.nodes[node];
            // SAFETY RULE (protocol §7): the node may have applied every other request sent so far
            // before this yield. Grants to those requests do not count.
            record.yielded = Some((number, self.newest));

            // The node may have granted the lease again, for this request or a later one. That
            // grant stays unconfirmed.
            let may_be_later = record.last_push >= number || record.last_reply > number;
            let unconfirmed = record.unconfirmed.filter(|_| may_be_later);
            record.unconfirmed = unconfirmed.map(|first| first.max((number, request.sent)));
        }

        Some(request)
    }

    /// Records a lease that does not count until a further request confirms it.
    fn grant_unconfirmed(&mut self, node: usize, number: RequestNumber, sent: Instant) {
        let record = &mut self.nodes[node];
        record.state = NodeState::Granted;
        let this = (number, sent);
        record.unconfirmed = Some(record.unconfirmed.map_or(this, |first| first.min(this)));

        // A reply to an older request, which may still come, is out of date.
        self.advance_last_reply(node, number);
    }

    /// Records that `node` has granted the lease by `request`, and returns true if that adds
    /// validity.
    fn grant(
        &mut self,
        node: usize,
        number: RequestNumber,
        request: Option<Request>,
        now: Instant,
    ) -> bool {
        let record = &mut self.nodes[node];
        record.state = NodeState::Granted;

        // True if a yield may have returned the lease that this request got.
        let is_yielded = record
            .yielded
            .is_some_and(|(yielded, newest)| number != yielded && number <= newest);
        // SAFETY RULE (protocol §3): a reply adds no validity once the node has answered a newer
        // request.
        if !self.advance_last_reply(node, number)
            || self.requests.has(node, Kind::Yield)
            || is_yielded
        {
            return false;
        }

        // SAFETY RULE (protocol §8): loss is final. A late reply adds nothing to a lock that was
        // lost.
        let Some(request) = request.filter(|_| !self.is_past(now)) else {
            return false;
        };

        self.ends.grant(node, request.end);
        self.was_held |= self.has_majority(now);
        true
    }

    /// Records that `node` has granted a lease that counts, with its counter at `fence`.
    ///
    /// SAFETY RULE (protocol §9): a restarted node may have lost its counter. A lease that it
    /// granted then may count after an extension, but never for a fence; nor does the counter that
    /// it reported for an earlier lease.
    fn count_fence(&mut self, node: usize, fence: Option<Fence>) {
        let record = &mut self.nodes[node];
        record.is_vote = record.unconfirmed.is_none();
        record.fence = fence.filter(|_| record.is_vote);
    }

    /// Records that `node` had no lease for the token when it answered request `number`. It may
    /// have pushed a grant since.
    fn record_no_lease(
        &mut self,
        node: usize,
        number: RequestNumber,
        request: Option<Request>,
        now: Instant,
    ) {
        let is_later = self.nodes[node].last_push >= number;
        let sent = request.map_or(Instant::default(), |request| request.sent);
        let unconfirmed = self.nodes[node].unconfirmed.filter(|_| is_later);

        self.lose(node);
        self.nodes[node].unconfirmed = unconfirmed.map(|first| first.max((number, sent)));
        self.is_past(now);
    }

    /// Records that `node` has answered request `number`. Returns true unless it had already
    /// answered a later one.
    fn advance_last_reply(&mut self, node: usize, number: RequestNumber) -> bool {
        let last_reply = &mut self.nodes[node].last_reply;
        let is_newest = *last_reply <= number;
        *last_reply = (*last_reply).max(number);
        self.requests.forget_entries(node, number);
        is_newest
    }
}
