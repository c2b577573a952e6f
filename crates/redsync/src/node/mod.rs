//! Defines the contract for stores that grant leases, and the stores that need no server.
//!
//! A lock needs one node, or a majority of several. [`Redsync::connect`](crate::Redsync::connect)
//! opens nodes by URL, so most programs never use this module.
//!
//! A node only grants and ends leases, and keeps a queue and a fence counter for each lock. The
//! client is responsible for the quorum, validity, renewal and cleanup. In this module, a *token* is the
//! value that identifies a holder, and a *fence* is a fencing token.
//!
//! # Stores
//!
//! * [`MemoryNode`] serves one process, and `SqliteNode` (feature `sqlite`) one machine.
//!   `RedisNode` is in `redsync::redis`.
//! * Implement [`Node`] to bring a store of your own. The crate `redsync-conformance` in the
//!   repository tests a node against this contract.
//! * [`IntoNodes`] and [`IntoUrls`] pass stores to a client. [`redacted`] hides a URL's password.
//!
//! # Requests
//!
//! * For a lease: [`Claim`], [`Expiry`], [`Proposal`], [`IfFree`] and [`Succession`].
//! * For the queue: [`Place`], [`Ticket`], [`Round`] and [`ClientId`].
//! * For a semaphore's slots: [`Offer`].
//! * To make a token: [`random_token`], [`drawn_token`] and [`drawn_reader_token`], with
//!   [`OwnerLabel`], [`this_process`] and [`Payload`].
//!
//! # Replies
//!
//! Each request returns an [`Answer`], which is a future of a reply or a fault.
//!
//! * For a lease: [`Acquired`], [`Extended`] and [`Released`].
//! * For the queue: [`Entered`] and [`Placed`]. The node later pushes a [`Grant`] to a [`Listener`].
//! * For a semaphore's slots: [`Offered`].
//! * For inspection: [`Look`], [`Page`], [`Listed`] and [`Uptime`].
//! * After a failure: [`NodeFault`], with [`FaultKind`] and [`Applied`].

pub(crate) mod fault;
pub(crate) mod identities;
mod into;
pub(crate) mod latency;
pub(crate) mod list;
mod memory;
pub(crate) mod messages;
mod open;
pub(crate) mod overdue;
pub(crate) mod prefixed;
pub(crate) mod recent_lateness;
#[cfg(feature = "redis")]
pub(crate) mod redis;
pub(crate) mod replica_wait;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;
pub(crate) mod url;
pub(crate) mod watch;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Weak;
use std::time::Duration;

pub use self::fault::{Applied, FaultKind, NodeFault};
pub use self::into::{IntoNodes, IntoUrls};
pub use self::list::{Listed, Page};
pub use self::memory::MemoryNode;
pub use self::messages::{
    Claim, ClientId, Entered, Grant, Listener, Look, Offer, Offered, Place, Placed, Succession,
};
#[cfg(feature = "sqlite")]
pub use self::sqlite::{Sharing, SqliteNode};
pub use self::url::redacted;
#[doc(hidden)]
pub use crate::protocol::Losses;
pub use crate::protocol::{
    Acquired, Expiry, Extended, IfFree, OwnerLabel, Payload, Proposal, Released, Round, ServerRun,
    Ticket, Uptime,
};
pub use crate::tokens::{drawn_reader_token, drawn_token, random_token, this_process};

// These have their public names at the root and in `inspect`.
pub(crate) use self::fault::Remedy;
pub(crate) use self::list::Search;
pub(crate) use self::messages::{Purpose, QueueEntry};
pub(crate) use self::open::open;
pub(crate) use self::url::InvalidUrl;
pub(crate) use crate::protocol::{Holder, TimeLeft, show_owner};

use crate::protocol::{LockName, Token};

/// The timeout for connecting to a server, or opening a store. Lookups of addresses and passwords do
/// not count against it.
#[cfg(any(feature = "redis", feature = "sqlite"))]
pub(crate) const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// If a timer fires later than this, the process has stalled.
pub(crate) const STALL: Duration = Duration::from_millis(50);

/// True if `url` names a Redis or Valkey server.
#[cfg(feature = "redis")]
pub(crate) fn names_a_server(url: &str) -> bool {
    let is_server = |scheme: &str| url::scheme::Scheme::parse(scheme).is_some();
    url::read(url)
        .is_ok_and(|url| url::scheme::split(&url).is_some_and(|(scheme, _)| is_server(scheme)))
}

/// A node's answer to one request.
///
/// A caller may drop it at any time. That does not cancel the request: the node may still apply it,
/// so the caller has to undo it.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, NodeFault>> + Send + 'a>>;

/// One independent store that grants leases.
///
/// These rules hold for all requests:
///
/// * A node applies a request at most once. It never repeats one. After an error, the [`NodeFault`]
///   says whether the node may have applied the request.
/// * Requests have no deadline, because the caller drops the answer in the end. That may be well after
///   the request's timeout: a slow reply to a renewal or a waiting call still counts. If the node
///   answers nothing, a renewal is dropped after 3/8 of the expiry, in time for its retry. A request of
///   a waiting call is dropped after about a third of that call's expiry. On a node that has been slow
///   lately, or that [may fail over](Node::may_fail_over), it can take most of the expiry. So give each
///   request a timeout of your own if it holds up the next.
/// * If a task awaits or drops each answer before its next request, the node applies these requests
///   in order, as long as the connection stays the same.
/// * If the caller drops an answer before its first poll, the node never gets the request.
///
/// **Readers.** Tokens that [are shared](Token::is_shared) may have the lease of a name together.
/// While they do:
///
/// * The holder in all answers is [`Token::READERS`]. Its time left is that of the longest lease.
/// * Each reader has its own expiry. A release ends only its own lease. The name is free when the
///   last one has ended. If a release makes the time left shorter, the node calls
///   [`Listener::freed`] for the first waiter.
/// * [`acquire`](Node::acquire) grants a reader a lease beside others only if no live waiter is in
///   the queue.
/// * When the node hands the lease over to a reader, it also grants it to the readers directly
///   behind it in the queue, up to the first waiter that is not a reader. This also happens when a
///   waiter leaves the queue, so that readers move to its front.
/// * A reader's fenced grant raises the counter only if no other reader has raised it since the
///   first of them got the lease. Otherwise the reader gets the counter's current value.
/// * For [`extend`](Node::extend) with [`IfFree::Retake`], a name that other readers hold counts as
///   free for a reader.
///
/// [`Display`](fmt::Display) names the node in messages, without a password.
///
/// # Wrapping a node
///
/// A wrapper forwards the required methods, and names its node in [`inner`](Node::inner). All other
/// methods then go to that node. **Without it, a restart or a failover can give a lock two holders.**
/// A wrapper that changes the names of locks must also implement each method that takes a name.
pub trait Node: fmt::Debug + fmt::Display + Send + Sync + 'static {
    /// Returns the node that this one [wraps](Node#wrapping-a-node), which then answers in place of each
    /// default. Default: `None`.
    fn inner(&self) -> Option<&dyn Node> {
        None
    }

    /// Returns a text that two nodes share if, and only if, they are the same store. A server that
    /// is listed twice would count twice. Redis: the server's run id, or without one its address.
    fn identity(&self) -> Answer<'_, String>;

    /// Returns a future that connects, if the node has no open connection for requests about the
    /// lock `name`. Default: `None`.
    ///
    /// The client awaits this future before a request's deadline starts, unless a majority of the
    /// other nodes is connected. So the future needs a timeout of its own. If it fails, the client
    /// sends the request anyway.
    fn connecting<'a>(&'a self, name: Option<&'a LockName>) -> Option<Answer<'a, ()>> {
        self.inner()?.connecting(name)
    }

    /// Returns how long the node has certainly remembered every lease that it granted on this lock.
    ///
    /// The answer must be true for the server process that made the last grant, or for a later one.
    /// With the restart guard on, the client calls this after each acquisition, so it must be
    /// cheap. Redis: the server's uptime, read at the start of the connection.
    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime>;

    /// True if another server may replace this one and lack its latest leases, as a promoted
    /// replica does. Default: false.
    ///
    /// [`Builder::max_expiry`](crate::Builder::max_expiry) then limits leases, the restart guard is
    /// on, and waiters confirm pushed grants. The node counts its [`uptime`](Node::uptime) from the
    /// moment when no former server can grant leases any more. Until that moment,
    /// [`extend`](Node::extend) fails with a fault that says that the request may have been
    /// applied. On a `RedisNode`, a guard may still count such an extension, if its current lease
    /// lasts beyond that moment.
    fn may_fail_over(&self) -> bool {
        self.inner().is_some_and(Node::may_fail_over)
    }

    /// Returns a short warning to the operator for each reason why this store is unfit to hold
    /// locks. Empty if none is known. Redis: the server is a replica, or it may evict locks.
    fn health_warnings(&self) -> Answer<'_, Vec<String>>;

    /// Grants the lease if the name is free. Otherwise names the holder and changes nothing.
    ///
    /// If this token already has the lease, its expiry restarts, unless the lease lasts longer
    /// anyway. A delayed request must not shorten a lease that was extended since.
    ///
    /// If the claim asks for a fence, the grant raises the lock's counter by at least one, and up
    /// to the proposed fence. No proposal takes the counter more than a second ahead of the node's
    /// clock. A new counter starts at most a second behind that clock. If the token already has the
    /// lease, the node answers with the counter's current value. The counter outlives leases: the
    /// node keeps it for the retention time of the latest request. A node that cannot raise the
    /// counter refuses a fenced claim.
    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired>;

    /// If this token has the lease, sets it to end `claim.expiry` from now, which may be earlier or
    /// later than before. `if_free` says what happens if the name is free. Another token's lease
    /// stays as it is.
    ///
    /// If the claim has a fence, and the token has the lease afterwards, the node raises a lower
    /// counter to that fence.
    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended>;

    /// Adds a queue entry for each of `places`, or renews the existing one. There is at least one,
    /// and all belong to the same lock and to `client`.
    ///
    /// A token that already has the lease keeps it, and its expiry restarts. If the name is free,
    /// the node grants it to the first waiter in the queue, whether or not that waiter is among
    /// `places`. A waiter counts as dead if it does not renew its queue entry within its claim's
    /// expiry.
    ///
    /// If a waiter's claim asks for a fence, the later grant raises the counter as
    /// [`acquire`](Node::acquire) does. If the node cannot raise the counter, it grants the lease
    /// without a fence, because a handover has no caller to refuse. If there is no counter, it should
    /// start no lower than the node's clock, because a waiter's proposal is as old as its wait.
    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered>;

    /// Takes the lease back from the token of `place`, and puts that token back into the queue,
    /// ordered by its ticket. In the same step, the node grants the lease to the first waiter in
    /// the queue, which may be the same token. If another token has the lease, this works like
    /// [`enter`](Node::enter).
    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered>;

    /// Ends the lease if this token has it, and hands it over in the same step, as `succession`
    /// says. Removes the token from the queue, too. Another token's lease stays as it is.
    ///
    /// In the same step, the node skips waiters that did not renew their queue entries in time, and
    /// waiters that it can no longer reach.
    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released>;

    /// Offers a semaphore's slots to the callers that wait at its door. Returns `None` if the node
    /// takes no offers from `client`, which is the default. Semaphores then admit one caller at a
    /// time. Their limit never depends on this method.
    ///
    /// The node declines unless the fence counter of [`Offer::capacity`] equals [`Offer::epoch`].
    /// Otherwise it does the following for each free slot, in order and in one step:
    ///
    /// 1. It stops unless the token that holds the door [names a client](Token::recipient) which a
    ///    push can reach.
    /// 2. It grants the slot to that token until the door's lease would end, and pushes this
    ///    [`Grant`], with round 0 and without a fence.
    /// 3. It [releases](Node::release) the door for that token, which hands it to the next waiter.
    ///
    /// Such a grant ignores the slot's own queue and counter. `None` may be temporary, as before the
    /// node has connected. If the door's holder names no client, the node need not check the epoch.
    fn offer<'a>(&'a self, client: &'a ClientId, offer: &'a Offer) -> Option<Answer<'a, Offered>> {
        self.inner()?.offer(client, offer)
    }

    /// Returns the holder, its remaining time and the waiters, and the node's clock. Changes
    /// nothing.
    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look>;

    /// Returns the holder of each of `names`, in their order. Changes nothing. The names belong to
    /// one semaphore, so they share a hash tag. A holder's time left may be unknown.
    ///
    /// It makes a refused [`try_acquire`](crate::Semaphore::try_acquire) much cheaper. A node that
    /// cannot read the names in one request returns `None`, which is the default, and may be
    /// temporary. After `None` or a fault, the client [inspects](Node::inspect) each name.
    fn holders<'a>(&'a self, names: &'a [LockName]) -> Option<Answer<'a, Vec<Option<Holder>>>> {
        self.inner()?.holders(names)
    }

    /// Returns one page of the held locks whose names match the search. `from` is empty for the
    /// first page, then the [`next`](Page::next) of the page before. Changes nothing.
    ///
    /// A lock that is held from before the first request until after the last answer is on at least
    /// one page. A lock that is taken or released meanwhile may be missing. Each page costs the
    /// node a bounded time, and may be empty.
    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page>;

    /// Registers `listener` to receive the pushes for the waiters of `client`. The client calls
    /// this once, before its first [`enter`](Node::enter). A wrapper must pass `client` on.
    ///
    /// If the node notices that a listener is gone, its waiters count as dead. A server notices
    /// this when the connection closes.
    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>);

    /// Sends a release behind the requests of `token` that a hung server has not executed yet, and
    /// waits for no reply. The token is `age` old. The client also calls [`release`](Self::release), but
    /// that may overtake those requests on a new connection, or the process may exit before one opens.
    fn recall(&self, name: &LockName, token: &Token, succession: Succession, age: Duration) {
        if let Some(inner) = self.inner() {
            inner.recall(name, token, succession, age);
        }
    }

    /// Returns a future that ends when the node has checked which server is its primary, if a new lock
    /// should wait for that. It has a timeout of its own. A caller with little time stops waiting, and
    /// sends its request anyway.
    fn checking_primary(&self) -> Option<Answer<'_, ()>> {
        self.inner()?.checking_primary()
    }

    /// Returns what the node's handshakes have shown of its server's start and promotion, without a
    /// request. `None` if the node cannot tell. Only a `RedisNode` with a connection of its own can.
    fn server_run(&self) -> Option<ServerRun> {
        self.inner()?.server_run()
    }

    /// Returns a future that succeeds once the connected replicas have all that the node has granted, such as
    /// the lease `name`. The client also calls this before it acquires that lease, to test the replicas.
    /// `None` if the node knows of no replicas, which is the default.
    ///
    /// If the replicas lag, the future should fail after about 2 s, and the client then calls again. That of
    /// a `RedisNode` lasts for as long as the client wants to wait, unless a wrapper moves it to another task.
    fn replicate<'a>(&'a self, name: &'a LockName) -> Option<Answer<'a, ()>> {
        self.inner()?.replicate(name)
    }

    /// Asks whether the server has started from an append-only file that had data. A job cannot take that from
    /// [`server_run`](Self::server_run), because a connection through a proxy outlasts a restart.
    #[doc(hidden)]
    fn has_kept_data(&self) -> Option<Answer<'_, bool>> {
        self.inner()?.has_kept_data()
    }

    /// Asks the server of `name` which keys it may have dropped.
    #[doc(hidden)]
    fn losses<'a>(&'a self, name: &'a LockName) -> Option<Answer<'a, Losses>> {
        self.inner()?.losses(name)
    }

    /// Returns the cell in which this node's first client records whether both follow tokio's
    /// paused time. Only a [`MemoryNode`] has one.
    #[doc(hidden)]
    fn paused_clock(&self) -> Option<&std::sync::OnceLock<Option<crate::clock::TokioClock>>> {
        self.inner()?.paused_clock()
    }
}
