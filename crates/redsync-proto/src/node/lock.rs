//! Defines a node's state for one name: the lease and the fence counter. Readers share one lease.
//! Each reader also has an end of its own, and the shared lease lasts until the latest of them.

use alloc::collections::BTreeMap;

use super::NodeToken;
use crate::{Fence, Instant, Proposal};

/// What a node keeps for one name, beside the queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lock<T> {
    /// The lease, or `None` if the name is free.
    pub lease: Option<Lease<T>>,
    /// When each reader's own lease ends, if readers share the lease.
    pub readers: BTreeMap<T, Instant>,
    /// True if a grant to a reader has raised the counter since the readers got the lease.
    pub have_counted: bool,
    /// The fence counter.
    pub counter: Option<Counter>,
}

impl<T: NodeToken> Lock<T> {
    /// Drops the readers, the lease and the counter if they have expired. The other methods assume
    /// that this was called.
    pub fn expire(&mut self, now: Instant) {
        self.readers.retain(|_, end| now < *end);
        self.counter.take_if(|counter| counter.kept_until <= now);

        if self.lease.take_if(|lease| lease.end <= now).is_some() {
            self.have_counted = false;
        }
    }

    /// Returns the holder, or `None` if the name is free.
    pub fn holder(&self, now: Instant) -> Option<T::Holder> {
        self.lease
            .as_ref()
            .map(|lease| T::holder(lease.token.as_ref(), lease.end.saturating_since(now)))
    }

    /// Returns true if `token` has the lease, alone or as a reader.
    pub fn is_held_by(&self, token: &T) -> bool {
        self.end_of(token).is_some()
    }

    /// Returns true if the name is free, or if readers hold the lease and `token` is also a reader.
    pub fn is_free_for(&self, token: &T) -> bool {
        self.lease
            .as_ref()
            .is_none_or(|lease| lease.token.is_none() && token.is_shared())
    }

    /// Returns when the lease of `token` ends, if it has one. A reader has its own end.
    pub fn end_of(&self, token: &T) -> Option<Instant> {
        let lease = self.lease.as_ref()?;
        match &lease.token {
            Some(holder) => (holder == token).then_some(lease.end),
            None => self.readers.get(token).copied(),
        }
    }

    /// Returns when the lease ends, if readers have it.
    pub fn read_until(&self) -> Option<Instant> {
        self.lease
            .as_ref()
            .filter(|lease| lease.token.is_none())
            .map(|lease| lease.end)
    }

    /// Returns the counter, unless it [is spent](Counter::is_spent).
    pub fn fence(&self) -> Option<Fence> {
        self.counter
            .filter(|counter| !counter.is_spent)
            .map(|counter| counter.fence)
    }

    /// Raises the counter to the proposal, unless it is higher already. Returns the counter.
    pub fn raise(&mut self, proposal: Proposal, now: Instant) -> Option<Fence> {
        let fresh = Counter {
            fence: proposal.fence,
            is_spent: false,
            kept_until: now,
        };
        let counter = self.counter.get_or_insert(fresh);
        counter.fence = counter.fence.max(proposal.fence);

        self.restart_retention(proposal, now)
    }

    /// Restarts the counter's retention, if there is a counter. Returns the counter.
    pub(super) fn restart_retention(&mut self, proposal: Proposal, now: Instant) -> Option<Fence> {
        self.counter.as_mut()?.kept_until = now + proposal.retention;
        self.fence()
    }

    /// Grants the lease until `end`, unless the token has one that lasts longer.
    pub(super) fn grant_at_least(&mut self, token: &T, end: Instant) {
        if self.end_of(token).is_none_or(|former| former < end) {
            self.grant(token, end);
        }
    }

    pub(super) fn grant(&mut self, token: &T, end: Instant) {
        if token.is_shared() {
            self.readers.insert(token.clone(), end);
            self.update_shared_lease();
        } else {
            self.lease = Some(Lease {
                token: Some(token.clone()),
                end,
            });
        }
    }

    /// Ends the lease of `token`. Returns true if it had one.
    pub(super) fn end(&mut self, token: &T) -> bool {
        let was_held = self.is_held_by(token);
        if was_held {
            self.readers.remove(token);
            self.update_shared_lease();
        }
        was_held
    }

    /// Sets the lease's end to the latest end of a reader. Without a reader, the name is free.
    fn update_shared_lease(&mut self) {
        self.lease = self
            .readers
            .values()
            .max()
            .map(|&end| Lease { token: None, end });
        self.have_counted &= self.lease.is_some();
    }
}

impl<T> Default for Lock<T> {
    fn default() -> Self {
        Self {
            lease: None,
            readers: BTreeMap::new(),
            have_counted: false,
            counter: None,
        }
    }
}

/// Who has the lease, and until when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease<T> {
    /// `None` if readers share the lease. It lasts until the last of them ends.
    pub token: Option<T>,
    /// When it ends.
    pub end: Instant,
}

/// A fence counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Counter {
    /// The last fence.
    pub fence: Fence,
    /// True once the counter has reached [`Fence::MAX`] and a handover has granted the lease
    /// without a fence. The counter is then hidden, so that this holder does not get an earlier
    /// holder's fence.
    pub is_spent: bool,
    /// When the node forgets it.
    pub kept_until: Instant,
}
