//! Defines the library's errors. An [`Error`] describes a whole call, and holds a [`NodeError`] for
//! each node that did not agree. [`Lost`] says why a guard is no longer exclusive.

mod debug;
mod messages;
mod order_refusal;

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::debug::debug_error;
pub use self::order_refusal::OrderRefusal;
use crate::events::LossReason;
use crate::node::{Applied, FaultKind, Holder, InvalidUrl, NodeFault, Remedy};
use crate::protocol::{Doubt, InvalidOption, LockName, Quorum};

/// Why a lock could not be acquired, extended, released or inspected.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// # use std::time::Duration;
/// # async fn charge() -> std::io::Result<()> { Ok(()) }
/// use redsync::ErrorKind;
///
/// let order = redsync.mutex("lock:orders:42").wait(Duration::from_secs(5));
/// match order.run(async { charge().await }).await {
///     Ok(charged) => charged?, // the work's own result
///     Err(error) => match error.kind() {
///         ErrorKind::Taken => println!("the order is busy; try again later"),
///         ErrorKind::Lost => println!("the charge may have happened; check before you retry"),
///         _ => return Err(error.into()),
///     },
/// }
/// # Ok(())
/// # }
/// ```
///
/// [`Display`](std::fmt::Display) prints one complete, human-readable line. It names each node that
/// did not agree, and says why, so there is no [`source`](StdError::source) that would repeat it. In
/// code, match on [`kind`](Error::kind), and get each node's error from [`nodes`](Error::nodes).
///
/// `{:?}` prints the variant's name and the same line, and `{:#?}` prints the fields.
#[derive(Clone)]
#[non_exhaustive]
pub enum Error {
    /// Another client holds the lock, or holds it on so many nodes that no majority is left. Go's
    /// redsync: `ErrTaken`.
    #[non_exhaustive]
    Taken {
        /// The lock.
        name: LockName,
        /// What was attempted.
        operation: Operation,
        /// The nodes that did not agree. Empty for a semaphore, and if the wait ended before any
        /// node had refused.
        nodes: Vec<NodeError>,
        /// True if the name belongs to a [semaphore](crate::Semaphore) with too few free slots.
        is_semaphore: bool,
        /// True if the calling task or thread itself acquired the lock, or one of the permits, through
        /// this client. It is a hint: a client that holds hundreds of locks may miss that.
        is_held_by_caller: bool,
        /// True if the caller is a reader. If readers hold the lock, a writer must be waiting.
        #[doc(hidden)]
        is_reader: bool,
        /// True if a nested re-entrant call did not get its turn.
        #[doc(hidden)]
        is_nested: bool,
    },
    /// Too many nodes failed. Go's redsync: `ErrFailed`, `ErrExtendFailed`.
    #[non_exhaustive]
    NoQuorum {
        /// The lock, if the attempt was about one.
        name: Option<LockName>,
        /// What was attempted.
        operation: Operation,
        /// How many nodes there are.
        total: usize,
        /// The nodes that did not agree.
        nodes: Vec<NodeError>,
        /// Why the job of this name may have run already.
        #[doc(hidden)]
        doubt: Option<Doubt>,
        /// True if the attempt was to record a run of the job of this name.
        #[doc(hidden)]
        is_about_record: bool,
    },
    /// A majority granted the lock, but so late that no validity was left.
    #[non_exhaustive]
    ValidityExhausted {
        /// The lock.
        name: LockName,
        /// How long the majority took to grant.
        took: Duration,
    },
    /// The lease had expired on a majority of nodes. Go's redsync: `ErrLockAlreadyExpired`.
    #[non_exhaustive]
    AlreadyExpired {
        /// The lock.
        name: LockName,
        /// What was attempted.
        operation: Operation,
        /// The nodes that did not agree.
        nodes: Vec<NodeError>,
    },
    /// The guard is lost: its time ran out, or a renewal was refused. If `run` returns this, the
    /// work may be partly or completely done. Go's redsync: `ErrLockAlreadyExpired`.
    Lost(Lost),
    /// The caller cancelled the wait; see [`Mutex::lock_unless`](crate::Mutex::lock_unless).
    #[non_exhaustive]
    Cancelled {
        /// The lock.
        name: LockName,
    },
    /// [`LockAll`](crate::LockAll) would wait for a lock that its caller holds already. If another
    /// part of the same task releases that guard, set a limit for the [wait](crate::LockAll::wait).
    /// A mutex that is not re-entrant does not return this error: it waits, and logs a warning.
    ///
    /// A [`ReentrantMutex`](crate::ReentrantMutex) returns it for a writer inside a reader, and for
    /// a fenced call inside one without a fencing token.
    WouldDeadlock {
        /// The lock.
        name: LockName,
    },
    /// An option or a name is outside its range.
    InvalidOption(InvalidOption),
    /// A node URL cannot be used.
    InvalidUrl(InvalidUrl),
    /// Two nodes are the same server, which would vote twice.
    #[non_exhaustive]
    DuplicateNode {
        /// The name of the node that is listed first.
        first: String,
        /// The name of the node that is listed later.
        second: String,
    },
    /// [`Redsync::shutdown`](crate::Redsync::shutdown) was called, so no lock can be acquired.
    ShutDown,
    /// The tokio runtime that the background work needs is missing or does not start.
    #[non_exhaustive]
    Runtime {
        /// What is missing.
        reason: String,
    },
    /// A retry, a skip or a pause of a job was refused. No call returns this: `?` converts it from
    /// an [`OrderRefusal`].
    OrderRefused(OrderRefusal),
}

/// What was attempted when an [`Error`] occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Connecting to the nodes for the first time.
    Connect,
    /// Acquiring the lock.
    Lock,
    /// Extending the lock.
    Extend,
    /// Releasing the lock.
    Unlock,
    /// Reading the state of a semaphore.
    Inspect,
}

/// The category of an [`Error`]. Match on it to decide what to do next.
///
/// It displays as the label that redsync's own events and metrics give it:
///
/// ```
/// assert_eq!(redsync::ErrorKind::NoQuorum.to_string(), "no_quorum");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// [`Error::Taken`]: another client holds the lock. Try again later.
    Taken,
    /// [`Error::NoQuorum`]: too few nodes answer or vote. Retry, unless there is a [`Error::remedy`], or
    /// a job [is in doubt](Error::is_in_doubt).
    NoQuorum,
    /// [`Error::ValidityExhausted`]: the nodes answered too late for the expiry. A retry may succeed.
    ValidityExhausted,
    /// [`Error::AlreadyExpired`]: the nodes no longer have the lease.
    AlreadyExpired,
    /// [`Error::Lost`]: the lock ended while its guard was in use. The work may be half done.
    Lost,
    /// [`Error::Cancelled`]: the caller cancelled its own wait.
    Cancelled,
    /// [`Error::WouldDeadlock`]: the caller would wait for itself. A retry does not help.
    WouldDeadlock,
    /// [`Error::InvalidOption`], [`Error::InvalidUrl`] or [`Error::DuplicateNode`]: the caller
    /// passed an invalid argument.
    Invalid,
    /// [`Error::ShutDown`]: the client takes no more locks.
    ShutDown,
    /// [`Error::Runtime`]: the client lacks a runtime or a thread that it needs.
    Runtime,
    /// [`Error::OrderRefused`]: the retry, skip or pause does not apply to the job. Nothing has
    /// changed.
    OrderRefused,
}

/// Why one node did not agree.
#[derive(Clone)]
#[non_exhaustive]
pub enum NodeError {
    /// Another token holds the lease on this node. Go's redsync: `ErrNodeTaken`.
    #[non_exhaustive]
    Taken {
        /// The node.
        node: String,
        /// Who holds the lease.
        holder: Holder,
    },
    /// No token holds the lease on this node. Or the node was not asked, because it had refused
    /// the lease or never got the request for it; the message says which.
    #[non_exhaustive]
    NotHeld {
        /// The node.
        node: String,
        /// False if the node got no request.
        #[doc(hidden)]
        was_asked: bool,
    },
    /// The node granted the lease, but it is in quarantine, so its vote does not count yet. It
    /// restarted or took over from another server, and may have forgotten another holder.
    #[non_exhaustive]
    Withheld {
        /// The node.
        node: String,
        /// How long until its vote counts. `None` if the node does not report its uptime.
        wait: Option<Duration>,
        /// An address of the node's name that does not answer, if that is the cause. It may lead to another
        /// server, which has a holder.
        silent_address: Option<std::net::SocketAddr>,
        /// The option that makes the wait longer than usual.
        #[doc(hidden)]
        prolonged_by: Option<&'static str>,
        /// True for a quarantine that the program has not asked for, unless it has seen the server change.
        #[doc(hidden)]
        may_be_test: bool,
    },
    /// The node did not answer in time.
    #[non_exhaustive]
    Timeout {
        /// The node.
        node: String,
        /// The request's timeout.
        after: Duration,
        /// True if the primary had answered, and only its replicas had not.
        #[doc(hidden)]
        awaits_replicas: bool,
        /// The node's position in the client's list.
        #[doc(hidden)]
        index: usize,
    },
    /// The node failed or refused. Go's redsync: `RedisError`.
    #[non_exhaustive]
    Failed {
        /// The node.
        node: String,
        /// The failure. Its own source is the underlying error, such as a socket error.
        source: NodeFault,
    },
}

impl Error {
    pub(crate) const fn no_quorum(
        name: Option<LockName>,
        operation: Operation,
        total: usize,
        nodes: Vec<NodeError>,
    ) -> Self {
        Self::NoQuorum {
            name,
            operation,
            total,
            nodes,
            doubt: None,
            is_about_record: false,
        }
    }

    /// Creates an [`Error::Taken`] for a lock that is not a semaphore.
    pub(crate) const fn taken(name: LockName, operation: Operation, nodes: Vec<NodeError>) -> Self {
        Self::Taken {
            name,
            operation,
            nodes,
            is_semaphore: false,
            is_held_by_caller: false,
            is_reader: false,
            is_nested: false,
        }
    }

    /// Creates an [`Error::Taken`] for a nested re-entrant call that did not get its turn.
    pub(crate) const fn turn_taken(name: LockName) -> Self {
        Self::Taken {
            name,
            operation: Operation::Lock,
            nodes: Vec::new(),
            is_semaphore: false,
            is_held_by_caller: true,
            is_reader: false,
            is_nested: true,
        }
    }

    /// Creates the error for a lease that these `nodes` deny: `Taken` if one names another holder.
    pub(crate) fn denied(name: LockName, operation: Operation, nodes: Vec<NodeError>) -> Self {
        if nodes.iter().any(|it| matches!(it, NodeError::Taken { .. })) {
            return Self::taken(name, operation, nodes);
        }
        Self::AlreadyExpired {
            name,
            operation,
            nodes,
        }
    }

    pub(crate) fn runtime(reason: impl std::fmt::Display) -> Self {
        let reason = reason.to_string();
        Self::Runtime { reason }
    }

    /// Records whether the caller is a reader.
    pub(crate) const fn for_reader(mut self, is_shared: bool) -> Self {
        if let Self::Taken { is_reader, .. } = &mut self {
            *is_reader = is_shared;
        }
        self
    }

    /// Returns the error's kind.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Taken { .. } => ErrorKind::Taken,
            Self::NoQuorum { .. } => ErrorKind::NoQuorum,
            Self::ValidityExhausted { .. } => ErrorKind::ValidityExhausted,
            Self::AlreadyExpired { .. } => ErrorKind::AlreadyExpired,
            Self::Lost(_) => ErrorKind::Lost,
            Self::Cancelled { .. } => ErrorKind::Cancelled,
            Self::WouldDeadlock { .. } => ErrorKind::WouldDeadlock,
            Self::ShutDown => ErrorKind::ShutDown,
            Self::InvalidOption(_) | Self::InvalidUrl(_) | Self::DuplicateNode { .. } => {
                ErrorKind::Invalid
            }
            Self::Runtime { .. } => ErrorKind::Runtime,
            Self::OrderRefused(_) => ErrorKind::OrderRefused,
        }
    }

    /// Returns the name of the lock that the error is about, if there is one.
    pub const fn name(&self) -> Option<&LockName> {
        match self {
            Self::Taken { name, .. }
            | Self::NoQuorum {
                name: Some(name), ..
            }
            | Self::ValidityExhausted { name, .. }
            | Self::AlreadyExpired { name, .. }
            | Self::Cancelled { name }
            | Self::WouldDeadlock { name } => Some(name),
            Self::Lost(lost) => Some(lost.name()),
            Self::NoQuorum { name: None, .. }
            | Self::InvalidOption(_)
            | Self::InvalidUrl(_)
            | Self::DuplicateNode { .. }
            | Self::ShutDown
            | Self::Runtime { .. }
            | Self::OrderRefused(_) => None,
        }
    }

    /// Returns how long to wait for restarted nodes to vote again, if nothing else prevents the
    /// acquisition.
    pub(crate) fn wait_for_restarted(&self) -> Option<Duration> {
        let Self::NoQuorum {
            operation: Operation::Lock,
            total,
            nodes,
            ..
        } = self
        else {
            return None;
        };

        let has_failed = |node: &&NodeError| !node.is_answer() && !node.is_withheld();
        let failed = nodes.iter().filter(has_failed).count();
        if failed > Quorum::of(*total).ok()?.tolerated() {
            return None;
        }

        let waits = nodes.iter().filter_map(|node| match node {
            NodeError::Withheld { wait, .. } => *wait,
            _ => None,
        });
        waits.min()
    }

    /// Returns what an operator must change before the lock can be acquired, for an
    /// [`Error::NoQuorum`] that waiting does not resolve. If the nodes need different changes,
    /// returns the one that most of them need. Returns `None` if the nodes need no change. A
    /// retry may then succeed, unless a job [is in doubt](Error::is_in_doubt).
    pub fn remedy(&self) -> Option<Remedy> {
        let Self::NoQuorum { total, nodes, .. } = self else {
            return None;
        };
        Remedy::of_too_many(
            nodes.iter().filter_map(NodeError::remedy),
            Quorum::of(*total).ok()?,
        )
    }

    /// Returns true if a job did not start because the nodes may have forgotten its last run, as after
    /// a restart, or because an edit of its schedule may have moved that run to this time. A job that runs [at most once](crate::Once::at_most_once) then fails instead of guessing.
    ///
    /// The kind is [`ErrorKind::NoQuorum`], as in an outage, but a retry cannot bring the record back.
    /// Check whether the job has run, and call [`retry_job`](crate::Redsync::retry_job) if it has not.
    /// To decide in advance, set [`run_if_unknown`](crate::Once::run_if_unknown).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// # let day = std::time::Duration::from_secs(86_400);
    /// # async fn pay() -> std::io::Result<()> { Ok(()) }
    /// use redsync::ErrorKind;
    ///
    /// let payment = redsync.once("lock:pay", day).at_most_once();
    /// match payment.run(async { pay().await }).await {
    ///     Ok(paid) => _ = paid.transpose()?,
    ///     Err(error) if error.is_in_doubt() => println!("ask the bank whether we have paid"),
    ///     Err(error) if error.kind() == ErrorKind::NoQuorum && error.remedy().is_none() => {
    ///         println!("an outage; try again soon");
    ///     }
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub const fn is_in_doubt(&self) -> bool {
        matches!(self, Self::NoQuorum { doubt: Some(_), .. })
    }

    /// Returns true if waiting cannot help a caller whose attempt has failed with this error.
    pub(crate) fn is_permanent(&self) -> bool {
        let is_about_call = matches!(
            self.kind(),
            ErrorKind::Invalid | ErrorKind::Runtime | ErrorKind::ShutDown
        );
        is_about_call || self.remedy().is_some()
    }

    /// Returns true if the nodes are down or too slow, and may recover.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(
            self.kind(),
            ErrorKind::NoQuorum | ErrorKind::ValidityExhausted
        ) && !self.is_permanent()
    }

    /// Returns true if so many nodes refuse a job because of a clock that no majority is left.
    fn is_about_clock(&self) -> bool {
        let Self::NoQuorum { total, nodes, .. } = self else {
            return false;
        };

        // A fault with a remedy is about the clock of a local store, and not about a job.
        let is_about_clock = |node: &&NodeError| node.has_code("CLOCK") && node.remedy().is_none();

        nodes.iter().filter(is_about_clock).count() > total - Quorum::majority_of(*total)
    }

    /// Returns the errors of the nodes that did not agree. Empty if no request was sent.
    pub fn nodes(&self) -> &[NodeError] {
        match self {
            Self::Taken { nodes, .. }
            | Self::NoQuorum { nodes, .. }
            | Self::AlreadyExpired { nodes, .. } => nodes,
            _ => &[],
        }
    }
}

impl NodeError {
    pub(crate) const fn taken(node: String, holder: Holder) -> Self {
        Self::Taken { node, holder }
    }

    pub(crate) const fn withheld(node: String, wait: Option<Duration>) -> Self {
        Self::Withheld {
            node,
            wait,
            silent_address: None,
            prolonged_by: None,
            may_be_test: false,
        }
    }

    pub(crate) const fn timeout(index: usize, node: String, after: Duration) -> Self {
        Self::Timeout {
            node,
            after,
            awaits_replicas: false,
            index,
        }
    }

    /// Notes in a timeout whether the node was waiting for its replicas.
    pub(crate) const fn awaiting_replicas(mut self, is_awaiting: bool) -> Self {
        if let Self::Timeout {
            awaits_replicas, ..
        } = &mut self
        {
            *awaits_replicas = is_awaiting;
        }
        self
    }

    pub(crate) const fn failed(node: String, source: NodeFault) -> Self {
        Self::Failed { node, source }
    }

    /// The node has answered that it has no lease.
    pub(crate) const fn not_held(node: String) -> Self {
        Self::NotHeld {
            node,
            was_asked: true,
        }
    }

    /// The node got no request, because it is not known to have the lease.
    pub(crate) const fn not_asked(node: String) -> Self {
        Self::NotHeld {
            node,
            was_asked: false,
        }
    }

    /// Returns the node's name.
    pub fn node(&self) -> &str {
        match self {
            Self::Taken { node, .. }
            | Self::NotHeld { node, .. }
            | Self::Withheld { node, .. }
            | Self::Timeout { node, .. }
            | Self::Failed { node, .. } => node,
        }
    }

    /// Returns what an operator must change before this node can agree, or `None` if a later try
    /// may succeed.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Failed { source, .. } => source.remedy(),
            Self::Withheld { wait: None, .. } => Some(Remedy::Node),
            Self::Taken { .. }
            | Self::NotHeld { .. }
            | Self::Withheld { .. }
            | Self::Timeout { .. } => None,
        }
    }

    /// Returns true if the node certainly did not apply the request.
    pub(crate) fn is_certainly_unapplied(&self) -> bool {
        matches!(self, Self::Failed { source, .. } if source.applied() == Applied::No)
    }

    /// Returns true if the node has failed with this error code.
    pub(crate) fn has_code(&self, code: &str) -> bool {
        matches!(self, Self::Failed { source, .. } if source.code() == Some(code))
    }

    /// Returns true if the server is up, and has rejected the login or the user's permissions.
    fn has_denied_access(&self) -> bool {
        matches!(self, Self::Failed { source, .. } if source.kind() == FaultKind::Refused)
            && self.remedy() == Some(Remedy::Access)
    }

    /// Returns true if the node agreed, but its vote does not count.
    pub(crate) const fn is_withheld(&self) -> bool {
        matches!(self, Self::Withheld { .. })
    }

    /// Returns true if the node answered. "Taken" is an answer; a failure or a timeout is not.
    pub(crate) const fn is_answer(&self) -> bool {
        matches!(self, Self::Taken { .. } | Self::NotHeld { .. })
    }
}

/// No source: the message already names the cause on each node.
impl StdError for Error {}

impl StdError for NodeError {
    /// The cause of the node's fault. The fault itself is already in the message.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::Failed { source, .. } => source.source(),
            Self::Taken { .. }
            | Self::NotHeld { .. }
            | Self::Withheld { .. }
            | Self::Timeout { .. } => None,
        }
    }
}

/// A guard is no longer exclusive, and never will be again.
///
/// [`Display`](std::fmt::Display) says why, with the error of the last renewal if it failed.
#[derive(Clone)]
pub struct Lost {
    name: LockName,
    was_released: bool,
    cause: Option<Arc<Error>>,
    pub(crate) reason: LossReason,
}

impl Lost {
    pub(crate) const fn new(
        name: LockName,
        was_released: bool,
        cause: Option<Arc<Error>>,
        reason: LossReason,
    ) -> Self {
        Self {
            name,
            was_released,
            cause,
            reason,
        }
    }

    /// Creates the loss of a lock that its holder has given up. No message shows a reason for that.
    pub(crate) const fn released(name: LockName) -> Self {
        Self::new(name, true, None, LossReason::Gone)
    }

    /// Returns the lock's name.
    pub const fn name(&self) -> &LockName {
        &self.name
    }

    /// Returns true if the guard was released or converted to a lease, rather than lost.
    pub const fn was_released(&self) -> bool {
        self.was_released
    }

    /// Returns the error of the last renewal or extension if it failed, even if the guard was
    /// released afterwards. For blocking work that a shutdown has told to stop, this is
    /// [`Error::ShutDown`].
    ///
    /// Returns `None` if the lock's time ran out without a renewal, because renewal is off or the
    /// process was paused.
    pub fn cause(&self) -> Option<&Error> {
        self.cause.as_deref()
    }
}

/// No source: the message already contains the cause.
impl StdError for Lost {}

impl From<Lost> for Error {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
    }
}

impl From<OrderRefusal> for Error {
    fn from(refusal: OrderRefusal) -> Self {
        Self::OrderRefused(refusal)
    }
}

impl From<InvalidOption> for Error {
    fn from(invalid: InvalidOption) -> Self {
        Self::InvalidOption(invalid)
    }
}

impl From<InvalidUrl> for Error {
    fn from(invalid: InvalidUrl) -> Self {
        Self::InvalidUrl(invalid)
    }
}
