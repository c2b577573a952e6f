//! Defines the requests, answers and pushes of the [`Node`](super::Node) contract.
//!
//! A [`Claim`] requests a lease, and a [`Place`] requests a queue entry. A node pushes a [`Grant`]
//! to the client's [`Listener`] when it hands a lease over to a waiter.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::watch::Watch;
use super::{Acquired, Holder, NodeFault, TimeLeft};
use crate::protocol::node::{self, Lock, NodeToken, Queue, Step};
pub use crate::protocol::node::{Placed, Succession};
use crate::protocol::server::DataLoss;
use crate::protocol::{
    Expiry, Extended, Fence, IfFree, Instant, InvalidOption, LockName, Proposal, QuarantineRule,
    Round, Ticket, Token,
};

/// A request for a lease: this name, for this token, for this long.
#[derive(Clone, Debug, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The lock's name.
    pub name: LockName,
    /// The token of the attempt.
    pub token: Token,
    /// How long the lease lasts from the moment of the grant.
    pub expiry: Expiry,
    /// The proposed fence, if the attempt asks for a fence.
    pub fence: Option<Proposal>,
    /// True if all clients keep a quarantine of the longest expiry after a failover.
    pub(crate) trusts_quarantine: bool,
    /// Present if the node should write nothing while its quarantine keeps the lock from being granted.
    pub(crate) quarantine_rule: Option<QuarantineRule>,
    pub(crate) purpose: Purpose,
}

/// Why a client acquires or extends a lease. A node of another crate treats all of these alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Work,
    /// The work is done, and the lease is set to expire at the end of `hold_at_least` or `lock_delay`.
    /// The first waiters must learn of that time.
    Hold,
    /// A retry of that, which must not shorten the lease.
    HoldRetry,
    /// A guard without renewal repeats its lease's end, so that a server which has forgotten it gets it back.
    Restate,
    /// The lease is a job's run record or entry, which even a full server must store.
    Record,
    /// The server has forgotten the lease. A retake must not hide that another client has had a turn since.
    PutBack(DataLoss),
    /// A waiter renews its queue entry. If that is gone, the server may have forgotten a holder too.
    Requeue,
    /// The server has forgotten a waiter's queue entry, and perhaps a holder. It should grant nothing.
    EnterAfterFlush,
}

impl Purpose {
    /// SAFETY RULE (protocol §10): a put-back must not shorten a lease that another process has extended.
    pub(crate) const fn keeps_later_end(self) -> bool {
        matches!(self, Self::HoldRetry | Self::Restate | Self::PutBack(_))
    }
}

// Only the public fields count, so that a claim equals the one that a program builds from them.
impl PartialEq for Claim {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.token, self.expiry, self.fence)
            == (&other.name, &other.token, other.expiry, other.fence)
    }
}

impl Claim {
    /// Creates a claim on `name` for `token` that lasts for `expiry`, without a fence.
    pub const fn new(name: LockName, token: Token, expiry: Expiry) -> Self {
        Self {
            name,
            token,
            expiry,
            fence: None,
            trusts_quarantine: false,
            quarantine_rule: None,
            purpose: Purpose::Work,
        }
    }

    /// Returns the claim with a request for a fence.
    #[must_use]
    pub const fn fenced(mut self, proposal: Proposal) -> Self {
        self.fence = Some(proposal);
        self
    }

    /// Returns why the holder restores this lease, if it does. Only the `redsync` command uses this.
    #[doc(hidden)]
    pub const fn put_back_after(&self) -> Option<&'static str> {
        match self.purpose {
            Purpose::PutBack(cause) => Some(cause.as_str()),
            _ => None,
        }
    }

    /// Returns the claim as one for a job's run record or entry.
    pub(crate) const fn for_record(mut self) -> Self {
        self.purpose = Purpose::Record;
        self
    }

    /// Applies this claim as an extension, on a node that runs the protocol's steps.
    pub(super) fn extend_in<T, Q>(
        &self,
        step: &mut node::Step<'_, T, Q>,
        if_free: IfFree,
    ) -> Result<Extended, Q::Error>
    where
        T: node::NodeToken<Holder = Holder> + From<Token>,
        Q: node::Queue<T>,
    {
        let claim = self.unnamed();
        if self.purpose.keeps_later_end() && step.lock.is_held_by(&claim.token) {
            // Unlike `extend`, this keeps a later end.
            step.acquire(&claim)?;
            return Ok(Extended::Extended(None));
        }

        let extended = step.extend(&claim, if_free);
        if self.purpose == Purpose::Hold && matches!(extended, Extended::Extended(_)) {
            step.wake_front()?;
        }
        Ok(extended)
    }

    pub(super) fn unnamed<T: From<Token>>(&self) -> node::Claim<T> {
        node::Claim {
            token: self.token.clone().into(),
            expiry: self.expiry,
            fence: self.fence,
        }
    }
}

/// A request for an entry in a lock's queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "QueueRequest")]
pub struct Place {
    /// What the waiter asks for. The later grant lasts for the claim's expiry.
    pub claim: Claim,
    /// The position in the order of arrival.
    pub ticket: Ticket,
    /// The request's number. A later grant carries it.
    pub round: Round,
}

impl Place {
    /// Creates a request for a queue entry for `claim`, ordered by `ticket`. `round` is the number
    /// of this request.
    pub const fn new(claim: Claim, ticket: Ticket, round: Round) -> Self {
        Self {
            claim,
            ticket,
            round,
        }
    }

    pub(super) fn unnamed<T: From<Token>>(&self) -> node::Place<T> {
        node::Place {
            claim: self.claim.unnamed(),
            ticket: self.ticket,
            round: self.round,
        }
    }
}

/// The answer to [`Node::enter`](super::Node::enter) and
/// [`Node::yield_lease`](super::Node::yield_lease).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entered {
    /// The result for each [`Place`], in the order of the request.
    pub places: Vec<Placed>,
    /// The current holder and its remaining time.
    pub holder: Holder,
    /// The node's own clock: microseconds since 1970.
    pub micros: u64,
    /// How soon the client has to poll again, if the node cannot push grants to this client.
    pub ask_within: Option<Duration>,
    /// When all these waiters must ask again, because a quarantine has kept them from a place or a grant.
    pub(crate) held_back_for: Option<Duration>,
}

impl Entered {
    /// Creates the answer of a node that pushes grants. `micros` is the node's clock.
    pub const fn new(places: Vec<Placed>, holder: Holder, micros: u64) -> Self {
        Self {
            places,
            holder,
            micros,
            ask_within: None,
            held_back_for: None,
        }
    }

    pub(super) fn from_step<T: NodeToken<Holder = Holder>>(
        places: Vec<Placed>,
        step: &Step<'_, T, impl Queue<T>>,
    ) -> Self {
        let holder = step
            .lock
            .holder(step.now)
            .unwrap_or_else(|| Holder::new("", TimeLeft::Unknown));
        Self::new(places, holder, step.wall_micros)
    }

    /// Returns the answer of a node that cannot push grants: the client has to poll again after
    /// `duration`.
    #[must_use]
    pub fn unless_asked_within(self, duration: Duration) -> Self {
        Self {
            ask_within: Some(duration),
            ..self
        }
    }
}

/// A request to reserve free slots of a semaphore for its next callers; see
/// [`Node::offer`](super::Node::offer).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Offer {
    /// The lock of the semaphore's own name, at which its callers queue.
    pub door: LockName,
    /// The lease that records the number of slots.
    pub capacity: LockName,
    /// The fence counter of that lease, as the client last saw it on this node. Another value shows
    /// that the node has lost its data since.
    pub epoch: Fence,
    /// The slots that may be free.
    pub slots: Vec<LockName>,
}

impl Offer {
    /// Creates an offer of the `slots` with these numbers, for the semaphore `door`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the name is too long for a semaphore.
    pub fn new(
        door: LockName,
        epoch: Fence,
        slots: impl IntoIterator<Item = u32>,
    ) -> Result<Self, InvalidOption> {
        let slots = slots.into_iter().map(|number| door.slot(number));
        Ok(Self {
            slots: slots.collect::<Result<_, _>>()?,
            capacity: door.slots_mark()?,
            door,
            epoch,
        })
    }
}

/// The answer to an [`Offer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offered {
    /// The node has looked at the slots.
    Reserved {
        /// How many of them it has reserved.
        slots: usize,
        /// True if it has run out of slots while another waiter could get one: the token of the
        /// door's holder names a client to notify.
        wants_more: bool,
    },
    /// The node has changed nothing, because the epoch differs or it cannot push.
    Declined,
}

/// A lease that a node handed over to a waiter.
#[derive(Clone, Debug, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The lock.
    pub name: LockName,
    /// The waiter's token, which now holds the lease.
    pub token: Token,
    /// The number of the request that last created or renewed the waiter's queue entry.
    pub round: Round,
    /// The lock's counter after the grant, if the waiter asked for a fence.
    pub fence: Option<Fence>,
    /// True if the node may have taken the grant back. The waiter must then confirm it with a
    /// request.
    pub(crate) needs_confirming: bool,
}

// Only the public fields count, so that a grant equals the one that a program builds from them.
impl PartialEq for Grant {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.token, self.round, self.fence)
            == (&other.name, &other.token, other.round, other.fence)
    }
}

impl Grant {
    /// Creates a grant of `name` to `token`, whose queue entry was last renewed by request `round`.
    pub const fn new(name: LockName, token: Token, round: Round) -> Self {
        Self {
            name,
            token,
            round,
            fence: None,
            needs_confirming: false,
        }
    }

    /// Returns the grant with the lock's counter.
    #[must_use]
    pub fn fenced(self, fence: Option<Fence>) -> Self {
        Self { fence, ..self }
    }
}

/// Receives a node's pushes for the waiters of one client. Its methods return at once.
pub trait Listener: fmt::Debug + Send + Sync + 'static {
    /// The node handed a lease over to a waiter.
    fn granted(&self, grant: Grant);

    /// A holder released this lock without a handover. A waiter may try to acquire it.
    fn freed(&self, name: LockName);

    /// A push may have been missed, for example because the connection broke. Waiters should repeat
    /// their requests.
    fn interrupted(&self);

    /// As [`interrupted`](Self::interrupted), but only for the locks whose names pass the test.
    /// Default: for all locks.
    #[doc(hidden)]
    fn interrupted_for(&self, _concerns: &dyn Fn(&LockName) -> bool) {
        self.interrupted();
    }
}

/// The fault for an `enter` request with an empty list of waiters.
pub(super) fn no_places() -> NodeFault {
    NodeFault::refused("PLACES", "a request to wait needs at least one queue entry")
}

/// Converts the protocol's answer. An exhausted fence counter becomes a fault.
pub(super) fn acquired(answer: node::Acquired<Holder>) -> Result<Acquired, NodeFault> {
    match answer {
        node::Acquired::Granted(fence) => Ok(Acquired::Granted(fence)),
        node::Acquired::Taken(holder) => Ok(Acquired::Taken(holder)),
        node::Acquired::Uncountable => Err(NodeFault::refused(
            "FENCE",
            "the lock's fence counter has reached its maximum, 2^53 - 1",
        )),
    }
}

/// Identifies one [`Redsync`](crate::Redsync) to the nodes, which address its pushes with this id.
#[derive(Clone)]
#[cfg_attr(
    not(feature = "redis"),
    expect(dead_code, reason = "only a Redis node reads the watch")
)]
pub struct ClientId(pub(super) Arc<str>, pub(super) Option<Arc<Watch>>);

impl ClientId {
    /// Returns a new random id of 16 hexadecimal digits.
    pub fn random() -> Self {
        let number = u64::from_be_bytes(crate::random::unique_bytes());
        Self(format!("{number:016x}").into(), None)
    }

    /// Returns an equal id that carries `watch` to a node.
    pub(crate) fn with_watch(&self, watch: Watch) -> Self {
        Self(Arc::clone(&self.0), Some(Arc::new(watch)))
    }

    /// Returns the id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

// Only the text counts.
impl PartialEq for ClientId {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for ClientId {}

impl PartialOrd for ClientId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ClientId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

impl Hash for ClientId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClientId").field(&self.0).finish()
    }
}

impl Borrow<str> for ClientId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a node knows about a lock: the answer to [`Node::inspect`](super::Node::inspect).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "InspectReply")]
pub struct Look {
    /// The holder, if the lock is held. Its time left is never
    /// [`Unknown`](super::TimeLeft::Unknown).
    pub holder: Option<Holder>,
    /// The first [`Look::SHOWN`] readers, if readers hold the lock. The one whose lease ends next
    /// comes first.
    pub readers: Vec<Holder>,
    /// The first [`Look::SHOWN`] waiters, the next one first.
    pub queue: Vec<QueueEntry>,
    /// The total number of waiters.
    pub waiting: u64,
    /// The lock's fence counter, if it has one.
    pub fence: Option<Fence>,
    /// The node's own clock: microseconds since 1970. `None` if the node does not report it. For
    /// [`Once`](crate::Once), the node then counts as one that did not answer.
    pub micros: Option<u64>,
    /// True if the server's ledger has the holder's lease.
    pub(crate) is_in_ledger: bool,
}

impl Look {
    /// The largest number of waiters, and of readers, in an answer.
    pub const SHOWN: usize = 100;

    /// Creates an answer without a fence counter and without the clock. `queue` holds the first of
    /// the `waiting` waiters.
    pub const fn new(holder: Option<Holder>, queue: Vec<QueueEntry>, waiting: u64) -> Self {
        Self {
            holder,
            readers: Vec::new(),
            queue,
            waiting,
            fence: None,
            micros: None,
            is_in_ledger: false,
        }
    }

    pub(super) fn from_lock<T: NodeToken<Holder = Holder>>(
        lock: &Lock<T>,
        queue: Vec<QueueEntry>,
        waiting: u64,
        now: Instant,
    ) -> Self {
        let mut readers: Vec<_> = lock
            .readers
            .iter()
            .map(|(token, end)| (end.saturating_since(now), token))
            .collect();
        readers.sort_unstable();

        let readers = readers
            .into_iter()
            .take(Self::SHOWN)
            .map(|(left, token)| T::holder(Some(token), left));

        Self::new(lock.holder(now), queue, waiting)
            .read_by(readers.collect())
            .fenced(lock.fence())
    }

    /// Returns the answer with these readers.
    #[must_use]
    pub fn read_by(self, readers: Vec<Holder>) -> Self {
        Self { readers, ..self }
    }

    /// Returns the answer with the lock's fence counter.
    #[must_use]
    pub fn fenced(self, fence: Option<Fence>) -> Self {
        Self { fence, ..self }
    }

    /// Returns the answer with the node's clock.
    #[must_use]
    pub fn at(self, micros: u64) -> Self {
        Self {
            micros: Some(micros),
            ..self
        }
    }
}

/// One waiter in the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    token: String,
    ticket: Ticket,
}

impl QueueEntry {
    /// Creates an entry for the waiter with this token and ticket.
    pub fn new(token: impl Into<String>, ticket: Ticket) -> Self {
        Self {
            token: token.into(),
            ticket,
        }
    }

    /// Returns the token's text.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the owner's label at the end of the token, if there is one.
    pub fn owner(&self) -> Option<&str> {
        crate::protocol::owner_in(&self.token)
    }

    /// Returns the time of arrival.
    pub const fn ticket(&self) -> Ticket {
        self.ticket
    }
}

/// Shows the owner's label, or the beginning of a token without one.
impl fmt::Display for QueueEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        super::show_owner(&self.token, f)
    }
}
