//! What a node does with one name. Memory, SQLite and the model checker run these rules. Redis has its own, in Lua.
//!
//! A node fetches the name's [`Lock`], and runs one request as a [`Step`]. Then it stores the lock and sends the step's pushes. A queue
//! can be long, so the step reads and changes it in place, through [`Queue`].

mod lock;
pub(crate) mod queue;
mod step;

use alloc::vec::Vec;
use core::time::Duration;

pub use self::lock::{Counter, Lease, Lock};
pub use self::step::Step;
use crate::{Expiry, Fence, Holder, Instant, Proposal, Round, Ticket, TimeLeft, Token};

/// Stores the waiters for one name, in the order of ticket, then token. [`NodeQueue`](crate::NodeQueue) does so in memory.
pub trait Queue<T> {
    /// How the node pushes to a waiter.
    type Contact: Clone;
    /// Why the storage failed. The node must then undo the whole step.
    type Error;

    /// Gives `token` a place, or renews it.
    fn enter(&mut self, token: &T, waiter: QueuedWaiter<Self::Contact>) -> Result<(), Self::Error>;

    /// Removes the place of `token`. True if it had one.
    fn leave(&mut self, token: &T) -> Result<bool, Self::Error>;

    /// Returns the first live waiter. A queue also skips waiters that only it knows to be dead.
    fn first(
        &mut self,
        is_alive: impl Fn(&T, &QueuedWaiter<Self::Contact>) -> bool,
    ) -> Result<Option<Entry<T, Self::Contact>>, Self::Error>;

    /// Removes the waiters before `first`, or all without one. A queue may do that in [`first`](Self::first) instead.
    fn drop_before(&mut self, first: Option<&T>);

    /// Returns the position of each place, counted from 1. For a place outside the queue, any number will do.
    fn positions(&self, places: &[Place<T>]) -> Result<Vec<u64>, Self::Error>;
}

/// A waiter with its token.
pub type Entry<T, C> = (T, QueuedWaiter<C>);

/// What a node knows of a waiter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct QueuedWaiter<C> {
    /// The waiter's place in the order.
    pub ticket: Ticket,
    /// The request that last set or renewed the place.
    pub round: Round,
    /// How long its lease lasts, from when the node grants it.
    pub expiry: Expiry,
    /// The fence that it asks for, if any.
    pub fence: Option<Proposal>,
    /// When the place expires, unless the waiter renews it.
    pub deadline: Instant,
    /// How the node pushes a grant to it.
    pub contact: C,
}

impl<C> QueuedWaiter<C> {
    /// True if the place has not expired at `now`.
    ///
    /// Stores may sweep a place out from its deadline on: SQLite when it opens a file, and Redis by the expiry of the queue's key.
    pub fn is_alive_at(&self, now: Instant) -> bool {
        now < self.deadline
    }
}

/// A token in the form in which a node keeps it.
pub trait NodeToken: Clone + Ord {
    /// How an answer names a holder.
    type Holder;

    /// Names the holder of a lease. Without a token, readers share it.
    fn holder(token: Option<&Self>, left: Duration) -> Self::Holder;

    /// True if this is a reader's token.
    fn is_shared(&self) -> bool;
}

impl NodeToken for Token {
    type Holder = Holder;

    fn holder(token: Option<&Self>, left: Duration) -> Holder {
        Holder::new(token.map_or(Self::READERS, Self::as_str), TimeLeft::For(left))
    }

    fn is_shared(&self) -> bool {
        self.is_shared()
    }
}

/// A request for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim<T> {
    /// The token that is to have the lease.
    pub token: T,
    /// How long the lease lasts.
    pub expiry: Expiry,
    /// The fence that the client proposes, if it asks for one.
    pub fence: Option<Proposal>,
}

/// A request for a place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Place<T> {
    /// What the client waits for.
    pub claim: Claim<T>,
    /// The waiter with the lowest ticket is next.
    pub ticket: Ticket,
    /// The request's number. A later grant carries it.
    pub round: Round,
}

/// The answer to [`Step::acquire`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Acquired<H> {
    /// The token has the lease. Contains the counter if the client asked for a fence.
    Granted(Option<Fence>),
    /// Another token has it.
    Taken(H),
    /// The client asked for a fence, and the counter is at its end. The node granted nothing.
    Uncountable,
}

/// The result for one place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Placed {
    /// The token has the lease, for its expiry from now on. If it asked for a fence, this is the lock's
    /// present counter.
    Granted(Option<Fence>),
    /// The token waits at this position. 1 is next.
    Queued(u64),
}

/// What a release does with the lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Succession {
    /// Grants it to the first waiter in the queue.
    #[default]
    HandOver,
    /// Frees the name and notifies the first waiter. The first client that asks gets the lease, even one that
    /// polls and is not in the queue.
    Barging,
}

/// What a node tells a waiter after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push {
    /// The waiter has the lease. Contains the counter if it asked for a fence.
    Granted(Option<Fence>),
    /// The waiter is to ask again: the name is free, or the readers' lease ends sooner than before.
    Freed,
}
