//! Releases a token on all nodes.
//!
//! One release is not always enough, because an unanswered request may reach the node after it and
//! create a new lease. So a node stays *open* until its reply to a release rules that out. The
//! client repeats the release to open nodes until its last lease has expired.

use alloc::vec::Vec;
use core::time::Duration;

use super::requests::Kind;
use super::{Leases, NodeState, Push, RequestNumber};
use crate::{Instant, Released};

impl Leases {
    /// Returns true if the client has released the token. No node should have it any more.
    pub fn is_released(&self) -> bool {
        self.is_released
    }

    /// Records that the client releases the token at `now`.
    pub fn give_back(&mut self, now: Instant) {
        // Records a loss that came before the release.
        self.is_past(now);
        self.is_released = true;
    }

    /// Registers a release, and returns the nodes to send it to: those that may have a lease or a
    /// queue entry for the token, or with `only_known` those that certainly do. For each of them,
    /// the client then calls [`released`](Self::released) or [`release_lost`](Self::release_lost).
    ///
    /// At most one release is in flight to a node. A second would get "not held" for the lease that
    /// the first released.
    ///
    /// SAFETY RULE (protocol §3): a node that answered "taken" is never sent a release.
    pub fn release(&mut self, only_known: bool, now: Instant) -> Vec<usize> {
        self.give_back(now);

        let is_known = |state: NodeState| matches!(state, NodeState::Granted | NodeState::Queued);
        let nodes = self.nodes_where(|node, record| {
            self.is_to_be_released_on(node) && (!only_known || is_known(record.state))
        });

        for &node in &nodes {
            let kind = Kind::Release {
                is_uncertain: self.nodes[node].state == NodeState::Requested,
            };
            self.requests
                .add(node, self.newest, kind, now, Duration::MAX);
        }

        nodes
    }

    /// Records that the client will see no reply to the release that it sent to `node`.
    pub fn release_lost(&mut self, node: usize) {
        self.requests.end_release(node);
    }

    /// Records `node`'s reply to a release.
    pub fn released<H>(&mut self, node: usize, released: &Released<H>) {
        let Some(release) = self.requests.release(node) else {
            return;
        };

        // `found` counts the unanswered requests that the released lease accounts for: one, if the
        // client did not know of that lease. A yield cannot have brought it, because it gives a
        // lease back, and so needs one to exist already.
        let is_uncertain = release.kind == Kind::Release { is_uncertain: true };
        let found = usize::from(is_uncertain && !self.requests.has(node, Kind::Yield));
        let pending = self.requests.pending_since_release(node);
        let was_retaken = self.requests.was_retaken_since_release(node);

        self.requests.end_release(node);
        self.lose(node);
        self.nodes[node].state = match released {
            _ if was_retaken => NodeState::Granted,
            // The node may apply the other unanswered requests later.
            Released::Released | Released::Left if pending > found => NodeState::Requested,
            Released::Released | Released::Left => NodeState::Released,
            // "Not held" may mean "not yet": the release overtakes a request to acquire and finds
            // nothing, and the node then grants that request.
            Released::NotHeld | Released::HeldByAnother(_) if pending > 0 => NodeState::Requested,
            Released::NotHeld | Released::HeldByAnother(_) => NodeState::None,
        };
    }

    /// Returns true if some node may have a lease or a queue entry for the token.
    pub fn is_open(&self) -> bool {
        (0..self.nodes.len()).any(|node| self.is_open_on(node))
    }

    /// Returns true if `node` may have a lease or a queue entry for the token, or may still get one.
    #[inline]
    pub fn is_open_on(&self, node: usize) -> bool {
        self.may_hold(node) || self.nodes[node].state == NodeState::Queued
    }

    /// Returns true if some node may have the token, and no release to it is in flight.
    pub fn is_to_be_released(&self) -> bool {
        (0..self.nodes.len()).any(|node| self.is_to_be_released_on(node))
    }

    /// Returns true if the client must go on sending releases: some node may have the token, and
    /// its last lease may still be valid.
    pub fn is_worth_releasing(&self, now: Instant) -> bool {
        self.is_released && self.is_open() && now < self.horizon
    }

    /// Returns true if the release should not wait for outstanding replies: some node has certainly
    /// granted the lease, or no node that may have the token has an unanswered request.
    pub fn is_release_urgent(&self) -> bool {
        let mut open = (0..self.nodes.len()).filter(|&node| self.is_open_on(node));
        (0..self.nodes.len()).any(|node| self.is_granted_on(node))
            || open.all(|node| self.requests.unanswered(node).next().is_none())
    }

    /// Returns what to do with a grant that `node` pushed (announced outside any reply) for the
    /// queue entry that request `number` set.
    pub(super) fn pushed_after_release(&mut self, node: usize, number: RequestNumber) -> Push {
        // An unanswered request may bring the lease after the release.
        if self.requests.release(node).is_none() || self.requests.pending_since_release(node) > 0 {
            return Push::Unwanted;
        }

        let record = &mut self.nodes[node];
        // If the release is lost, the client must send another, whatever older requests found.
        record.state = NodeState::Granted;
        record.last_push = record.last_push.max(number);
        Push::EndsWithRelease
    }

    fn is_to_be_released_on(&self, node: usize) -> bool {
        self.is_open_on(node) && self.requests.release(node).is_none()
    }
}
