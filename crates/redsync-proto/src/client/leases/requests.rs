//! Tracks the requests that nodes may still apply.
//!
//! A node may apply requests in another order than the client sent them, and a reply may be lost.
//! So a request stays on this list until its reply arrives. We keep at most two lost requests for
//! each node and kind. An older one passes its shorter lease time to the next before it is dropped.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{Instant, Round};

/// The number of a request. A later request has a higher number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestNumber(u32);

impl RequestNumber {
    /// Returns the number after this one.
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the number as the client sends it to nodes.
    pub const fn round(self) -> Round {
        Round::new(self.0)
    }
}

impl From<Round> for RequestNumber {
    fn from(round: Round) -> Self {
        Self(round.as_u32())
    }
}

/// One request to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub(super) node: usize,
    pub(super) number: RequestNumber,
    pub(super) kind: Kind,
    pub(super) state: RequestState,
    /// Read before the client sent the first byte.
    pub(super) sent: Instant,
    /// The shortest trusted lease time of this request and of all that were unanswered when it was
    /// sent.
    trusted: Duration,
    /// The latest lease end that a reply to this request can prove.
    pub(super) end: Instant,
    /// True for an extension that was sent while an unanswered request could still bring the lease.
    pub(super) may_overtake_grant: bool,
}

/// What a request asks a node to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Acquire,
    /// Queue the token, or renew its queue entry.
    Enter,
    /// Take the lease back and queue the token, in one step.
    Yield,
    Extend,
    /// Extend the lease, or grant it again if the name is free.
    Retake,
    /// The same, on a node that has forgotten it. A release is repeated until this is answered.
    PutBack,
    Release {
        /// True if the client did not know whether the node had granted the lease.
        is_uncertain: bool,
    },
}

/// What the client knows of a request's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum RequestState {
    /// The client waits for the reply.
    Sent,
    /// The client expects no reply. The node may apply the request at any time.
    Lost,
    /// The node queued the token. A grant that it pushes names this request.
    Queued,
    /// The reply arrived while a release was in flight. It is unknown which of the two the node
    /// applied first.
    DuringRelease,
}

impl Kind {
    /// Returns true if the request may leave a lease or a queue entry where there was none.
    /// [`Kind::Retake`] may leave a lease, too, but the node never queues the token for it.
    const fn may_queue(self) -> bool {
        matches!(
            self,
            Self::Acquire | Self::Enter | Self::Yield | Self::PutBack
        )
    }

    const fn is_release(self) -> bool {
        matches!(self, Self::Release { .. })
    }
}

impl Request {
    /// Returns true if the node may still apply the request. Always false for a release, which is
    /// tracked separately.
    fn is_unanswered(&self) -> bool {
        matches!(self.state, RequestState::Sent | RequestState::Lost) && !self.kind.is_release()
    }
}

/// The requests to all nodes, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Requests(Vec<Request>);

impl Requests {
    /// How many requests to one node may await their replies. Beyond that, the oldest counts as
    /// lost. The limit is needed because a caller may cancel any number of extensions before they
    /// are answered.
    const MAX_IN_FLIGHT: usize = 16;

    /// How many lost requests of one kind are kept for each node. Nothing depends on whether there
    /// are more than two.
    const MAX_LOST: usize = 2;

    pub(super) fn for_nodes(nodes: usize) -> Self {
        Self(Vec::with_capacity(nodes))
    }

    /// Records that no reply proves a lease end later than `end`.
    pub(super) fn cap(&mut self, end: Instant) {
        for request in &mut self.0 {
            request.end = request.end.min(end);
        }
    }

    /// Does what [`cap`](Self::cap) does, for one node.
    pub(super) fn cap_on(&mut self, node: usize, end: Instant) {
        for request in self.0.iter_mut().filter(|request| request.node == node) {
            request.end = request.end.min(end);
        }
    }

    /// Adds a request that the client is about to send to `node`.
    ///
    /// SAFETY RULE (protocol §3): the node may apply an older unanswered request after this one. So
    /// a reply proves no more than the shortest of them allows.
    pub(super) fn add(
        &mut self,
        node: usize,
        number: RequestNumber,
        kind: Kind,
        sent: Instant,
        trusted: Duration,
    ) {
        let waiting = |request: &&Request| request.state == RequestState::Sent;
        if self.unanswered(node).filter(waiting).count() >= Self::MAX_IN_FLIGHT {
            let oldest = self
                .unanswered(node)
                .find(waiting)
                .map(|request| request.number);
            if let Some(oldest) = oldest {
                self.abandon(node, oldest);
            }
        }

        let trusted = self.trusted(node, trusted);
        let end = sent + trusted;
        let may_overtake_grant = matches!(kind, Kind::Extend | Kind::Retake)
            && (self.pending(node) > 0 || self.has(node, Kind::Retake));

        self.insert(Request {
            node,
            number,
            kind,
            state: RequestState::Sent,
            sent,
            trusted,
            end,
            may_overtake_grant,
        });
    }

    /// Turns the extension `number` to `node` into a put-back. Returns false if it has been answered.
    pub(super) fn put_back(&mut self, node: usize, number: RequestNumber) -> bool {
        let is_wanted =
            |it: &&mut Request| (it.node, it.number) == (node, number) && it.is_unanswered();
        let request = self.0.iter_mut().find(is_wanted);
        request
            .map(|request| request.kind = Kind::PutBack)
            .is_some()
    }

    /// Limits `trusted` to what the unanswered requests to `node` allow.
    pub(super) fn trusted(&self, node: usize, trusted: Duration) -> Duration {
        self.unanswered(node)
            .map(|older| older.trusted)
            .fold(trusted, Duration::min)
    }

    /// Returns the unanswered requests to `node` that allow less than `trusted`, oldest first.
    pub(super) fn shorter_than(
        &self,
        node: usize,
        trusted: Duration,
    ) -> impl Iterator<Item = &Request> {
        self.unanswered(node).filter(move |it| it.trusted < trusted)
    }

    /// Takes request `number` off the list, because `node` has answered it.
    ///
    /// SAFETY RULE (protocol §3): a lost request stays, even if its reply arrives after all. It may
    /// carry the lease time of older lost requests, which the node may still apply.
    pub(super) fn take_answered(&mut self, node: usize, number: RequestNumber) -> Option<Request> {
        let at = self.0.iter().position(|request| {
            request.node == node && request.number == number && request.is_unanswered()
        })?;
        let answered = self.0[at];
        if answered.state == RequestState::Lost {
            return Some(answered);
        }

        self.0.remove(at);
        if answered.kind.may_queue() && self.release(node).is_some() {
            self.reinsert(answered, RequestState::DuringRelease);
        }

        Some(answered)
    }

    /// Forgets the queue entries that requests before `number` set on `node`. A push that names one
    /// of them is stale.
    pub(super) fn forget_entries(&mut self, node: usize, number: RequestNumber) {
        self.0.retain(|request| {
            request.node != node
                || request.state != RequestState::Queued
                || request.number >= number
        });
    }

    /// Puts an answered request back on the list, because a later push or the reply to a release
    /// depends on it.
    pub(super) fn reinsert(&mut self, answered: Request, state: RequestState) {
        self.insert(Request { state, ..answered });
    }

    /// Records that the client will see no reply from `node` to request `number`.
    pub(super) fn abandon(&mut self, node: usize, number: RequestNumber) {
        let is_wanted = |request: &&mut Request| {
            request.node == node && request.number == number && request.is_unanswered()
        };
        let Some(lost) = self.0.iter_mut().find(is_wanted) else {
            return;
        };
        lost.state = RequestState::Lost;

        // Keep at most `MAX_LOST` of this kind. The oldest passes its lease time to the next.
        let kind = lost.kind;
        let is_same = |request: &Request| {
            request.node == node && request.kind == kind && request.state == RequestState::Lost
        };
        if self.0.iter().filter(|request| is_same(request)).count() > Self::MAX_LOST
            && let Some(at) = self.0.iter().position(is_same)
        {
            let oldest = self.0.remove(at);
            if let Some(next) = self.0.iter_mut().find(|request| is_same(request)) {
                next.trusted = next.trusted.min(oldest.trusted);
            }
        }
    }

    /// Records that the client will see no reply to any yield.
    pub(super) fn abandon_yields(&mut self) {
        for request in &mut self.0 {
            if request.kind == Kind::Yield && request.state == RequestState::Sent {
                request.state = RequestState::Lost;
            }
        }
    }

    /// Removes the release to `node`, and the requests that were answered while it was in flight.
    pub(super) fn end_release(&mut self, node: usize) {
        let belongs_to_release = |request: &Request| {
            request.kind.is_release() || request.state == RequestState::DuringRelease
        };
        self.0
            .retain(|request| request.node != node || !belongs_to_release(request));
    }

    /// Returns the release that is in flight to `node`, if one is.
    pub(super) fn release(&self, node: usize) -> Option<&Request> {
        self.sent_to(node).find(|request| request.kind.is_release())
    }

    /// Returns the request `number` to `node`, if it can have set the token's queue entry.
    pub(super) fn entry_request(&self, node: usize, number: RequestNumber) -> Option<&Request> {
        let sets_entry = |request: &Request| matches!(request.kind, Kind::Enter | Kind::Yield);
        self.sent_to(node)
            .find(|request| request.number == number && sets_entry(request))
    }

    /// Returns the requests that `node` may still apply, except a release.
    pub(super) fn unanswered(&self, node: usize) -> impl Iterator<Item = &Request> {
        self.sent_to(node).filter(|request| request.is_unanswered())
    }

    /// Returns how many unanswered requests may leave a lease on `node`, or a queue entry.
    pub(super) fn pending(&self, node: usize) -> usize {
        self.unanswered(node)
            .filter(|request| request.kind.may_queue())
            .count()
    }

    /// Returns [`pending`](Self::pending), plus the requests that were answered while the release
    /// was in flight.
    pub(super) fn pending_since_release(&self, node: usize) -> usize {
        let is_pending = |request: &&Request| {
            request.is_unanswered() || request.state == RequestState::DuringRelease
        };
        self.sent_to(node)
            .filter(is_pending)
            .filter(|request| request.kind.may_queue())
            .count()
    }

    /// Returns true if `node` answered a retake with a grant while the release was in flight.
    pub(super) fn was_retaken_since_release(&self, node: usize) -> bool {
        self.sent_to(node).any(|request| {
            request.kind == Kind::Retake && request.state == RequestState::DuringRelease
        })
    }

    /// Returns true if `node` may still apply a request of this kind.
    pub(super) fn has(&self, node: usize, kind: Kind) -> bool {
        self.unanswered(node).any(|request| request.kind == kind)
    }

    /// Returns true if the reply to some yield is lost.
    pub(super) fn has_lost_a_yield(&self) -> bool {
        self.0
            .iter()
            .any(|request| request.kind == Kind::Yield && request.state == RequestState::Lost)
    }

    /// Returns the shortest TTL that an unanswered request may still set. [`Kind::Acquire`] is left
    /// out, because it shortens no lease.
    pub(super) fn shortest(&self) -> Option<Duration> {
        let may_shorten =
            |request: &&Request| request.is_unanswered() && request.kind != Kind::Acquire;
        self.0
            .iter()
            .filter(may_shorten)
            .map(|request| request.trusted)
            .min()
    }

    fn insert(&mut self, request: Request) {
        let key = |request: &Request| (request.number, request.node);
        let at = self.0.partition_point(|other| key(other) <= key(&request));
        self.0.insert(at, request);
    }

    fn sent_to(&self, node: usize) -> impl Iterator<Item = &Request> {
        self.0.iter().filter(move |request| request.node == node)
    }
}
