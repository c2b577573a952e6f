//! The lease and the fence counter of one name. Readers share one lease, which ends with the last reader's own.

use alloc::collections::BTreeMap;

use super::NodeToken;
use crate::{Fence, Instant, Proposal};

/// What a node keeps for one name, beside the queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lock<T> {
    /// The lease, if anybody has it.
    pub lease: Option<Lease<T>>,
    /// When each reader's own lease ends, if readers share the lease.
    pub readers: BTreeMap<T, Instant>,
    /// True if a reader's grant has raised the counter since the first of them got the lease.
    pub have_counted: bool,
    /// The fence counter.
    pub counter: Option<Counter>,
}

impl<T: NodeToken> Lock<T> {
    /// Drops what has expired. The other methods take all that is left for valid.
    pub fn expire(&mut self, now: Instant) {
        self.readers.retain(|_, end| now < *end);
        self.counter.take_if(|counter| counter.kept_until <= now);
        if self.lease.take_if(|lease| lease.end <= now).is_some() {
            self.have_counted = false;
        }
    }

    /// Names the holder, if anybody has the lease.
    pub fn holder(&self, now: Instant) -> Option<T::Holder> {
        self.lease.as_ref().map(|lease| T::holder(lease.token.as_ref(), lease.end.saturating_since(now)))
    }

    /// True if `token` has the lease, alone or as a reader.
    pub fn is_held_by(&self, token: &T) -> bool {
        self.end_of(token).is_some()
    }

    /// True if nobody has the lease, or if readers have it and `token` is a reader's.
    pub fn is_free_for(&self, token: &T) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.token.is_none() && token.is_shared())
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
        self.lease.as_ref().filter(|lease| lease.token.is_none()).map(|lease| lease.end)
    }

    /// Returns the counter, unless it is spent.
    pub fn fence(&self) -> Option<Fence> {
        self.counter.filter(|counter| !counter.is_spent).map(|counter| counter.fence)
    }

    /// Raises the counter to the proposal, unless it is higher already. Returns the counter.
    pub fn raise(&mut self, proposal: Proposal, now: Instant) -> Option<Fence> {
        let fresh = Counter { fence: proposal.fence, is_spent: false, kept_until: now };
        let counter = self.counter.get_or_insert(fresh);
        counter.fence = counter.fence.max(proposal.fence);
        self.keep(proposal, now)
    }

    /// Restarts the counter's retention, if there is a counter. Returns the counter.
    pub(super) fn keep(&mut self, proposal: Proposal, now: Instant) -> Option<Fence> {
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
            self.end_with_readers();
        } else {
            self.lease = Some(Lease { token: Some(token.clone()), end });
        }
    }

    /// Ends the lease of `token`. True if it had one.
    pub(super) fn end(&mut self, token: &T) -> bool {
        let had_it = self.is_held_by(token);
        if had_it {
            self.readers.remove(token);
            self.end_with_readers();
        }
        had_it
    }

    /// Lets the lease end with the last reader's. Without a reader, the name is free.
    fn end_with_readers(&mut self) {
        self.lease = self.readers.values().max().map(|&end| Lease { token: None, end });
        self.have_counted &= self.lease.is_some();
    }
}

impl<T> Default for Lock<T> {
    fn default() -> Self {
        Self { lease: None, readers: BTreeMap::new(), have_counted: false, counter: None }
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
    /// True after a grant without a fence at the counter's end. That holder must not get another holder's fence.
    pub is_spent: bool,
    /// When the node forgets it.
    pub kept_until: Instant,
}
