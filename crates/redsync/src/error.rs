//! Defines the library's errors. An [`Error`] describes a whole call, and holds a [`NodeError`] for
//! each node that did not agree. [`Lost`] says why a guard is no longer exclusive.

mod debug;

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::debug::debug_error;
use crate::events::LossReason;
use crate::node::{Applied, FaultKind, Holder, InvalidUrl, NodeFault, Remedy};
use crate::protocol::{InvalidOption, LockName, Quorum, words};

/// Why a lock could not be acquired, extended, released or inspected.
///
/// [`Display`](fmt::Display) prints one complete, human-readable line. It names each node that did
/// not agree, and says why, so there is no [`source`](StdError::source) that would repeat it. In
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
        /// True if the nodes may have forgotten that the job of this name has run.
        #[doc(hidden)]
        is_job_in_doubt: bool,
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
    /// A single mutex does not return this error: it waits, and logs a warning.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// [`Error::Taken`]: another client holds the lock. Try again later.
    Taken,
    /// [`Error::NoQuorum`]: too few nodes answer or vote. Retry, unless there is a [`Error::remedy`].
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
    /// No token holds the lease on this node.
    #[non_exhaustive]
    NotHeld {
        /// The node.
        node: String,
    },
    /// The node granted the lease, but its vote does not count yet. It restarted or took over from
    /// another server, and may have forgotten another holder.
    #[non_exhaustive]
    Withheld {
        /// The node.
        node: String,
        /// How long until its vote counts. `None` if the node does not report its uptime.
        wait: Option<Duration>,
    },
    /// The node did not answer in time.
    #[non_exhaustive]
    Timeout {
        /// The node.
        node: String,
        /// The request's timeout.
        after: Duration,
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
            is_job_in_doubt: false,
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
        }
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
            | Self::Runtime { .. } => None,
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
    /// returns the one that most of them need. Returns `None` if a later try may succeed.
    pub fn remedy(&self) -> Option<Remedy> {
        let Self::NoQuorum { total, nodes, .. } = self else {
            return None;
        };
        Remedy::of_too_many(
            nodes.iter().filter_map(NodeError::remedy),
            Quorum::of(*total).ok()?,
        )
    }

    /// Returns true if so many nodes refuse a job because of a clock that no majority is left.
    fn is_about_clock(&self) -> bool {
        let Self::NoQuorum { total, nodes, .. } = self else {
            return false;
        };

        // A fault with a remedy is about the clock of a local store, and not about a job.
        let is_about_clock = |node: &&NodeError| match node {
            NodeError::Failed { source, .. } => {
                source.code() == Some("CLOCK") && source.remedy().is_none()
            }
            _ => false,
        };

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
    /// Returns the node's name.
    pub fn node(&self) -> &str {
        match self {
            Self::Taken { node, .. }
            | Self::NotHeld { node }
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

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Taken {
                name,
                is_semaphore: true,
                is_held_by_caller,
                ..
            } => {
                write!(f, "semaphore {name:?} does not have enough free slots")?;
                if *is_held_by_caller {
                    f.write_str("; this task or thread itself holds one of its permits")?;
                }
                Ok(())
            }
            Self::Taken {
                name,
                operation,
                nodes,
                is_held_by_caller: true,
                ..
            } => {
                let taken = Self::taken(name.clone(), *operation, nodes.clone());
                write!(
                    f,
                    "{taken}; this task or thread itself acquired it, and locks are not re-entrant"
                )
            }
            Self::Taken {
                name,
                operation,
                nodes,
                ..
            } => match (operation, only_holder(nodes)) {
                (Operation::Lock, _) if nodes.is_empty() => {
                    write!(
                        f,
                        "the wait for lock {name:?} ended before the nodes had granted it"
                    )
                }
                (Operation::Lock, Some(holder)) => {
                    write!(f, "lock {name:?} is held by {}", HolderName(holder))
                }
                (Operation::Lock, None) => write!(f, "lock {name:?} is taken{}", Nodes(nodes)),
                (_, Some(holder)) => {
                    write!(
                        f,
                        "cannot {operation} lock {name:?}: it is now held by {}",
                        HolderName(holder)
                    )
                }
                (_, None) => {
                    write!(
                        f,
                        "cannot {operation} lock {name:?}: another client holds it{}",
                        Nodes(nodes)
                    )
                }
            },
            Self::NoQuorum {
                name: Some(name),
                nodes,
                is_job_in_doubt: true,
                ..
            } => {
                let (restarted, failed): (Vec<_>, Vec<_>) =
                    nodes.iter().cloned().partition(NodeError::is_withheld);
                let restarted = restarted
                    .iter()
                    .map(NodeError::node)
                    .collect::<Vec<_>>()
                    .join(", ");

                write!(
                    f,
                    "job {name:?} is in doubt: new or restarted nodes ({restarted}) may have forgotten its last run"
                )?;
                if !failed.is_empty() {
                    write!(f, ", and others failed{}", Nodes(&failed))?;
                }
                f.write_str("; use run_if_unknown to run or skip it")
            }
            Self::NoQuorum {
                name: Some(name),
                nodes,
                is_about_record: false,
                ..
            } if self.is_about_clock() => {
                write!(
                    f,
                    "a wrong clock keeps job {name:?} from running{}",
                    Nodes(nodes)
                )
            }
            Self::NoQuorum {
                name,
                operation,
                total,
                nodes,
                is_about_record,
                ..
            } => {
                match name {
                    Some(name) if *is_about_record => {
                        write!(f, "no quorum to record a run of job {name:?}")?;
                    }
                    Some(name) => write!(f, "no quorum to {operation} lock {name:?}")?,
                    // Every other inspection is about one lock, and has a name.
                    None if *operation == Operation::Inspect => {
                        f.write_str("no quorum to list the jobs")?;
                    }
                    None => write!(f, "no quorum to {operation}")?,
                }

                let needed = Quorum::majority_of(*total);
                let failed = nodes.iter().filter(|node| !node.is_answer()).count();
                let is_withheld = nodes.iter().any(NodeError::is_withheld);
                match (total, operation) {
                    (1, _) if is_withheld => {}
                    (1, _) if nodes.iter().any(NodeError::has_denied_access) => {
                        f.write_str(": the only node denied access")?;
                    }
                    (1, _) => f.write_str(": the only node failed")?,
                    (_, Operation::Lock) if is_withheld && self.remedy().is_none() => {
                        if let Some(wait) = wait_if_all_restarted(nodes) {
                            let names: Vec<_> = nodes.iter().map(NodeError::node).collect();
                            return write!(
                                f,
                                ": {failed} of {total} nodes ({}) recently restarted or took over, \
                                 and cannot vote for up to {}",
                                names.join(", "),
                                words::in_words(wait)
                            );
                        }
                        write!(
                            f,
                            ": {failed} of {total} nodes cannot vote yet, but {needed} votes are \
                             needed"
                        )?;
                    }
                    (_, Operation::Lock | Operation::Connect | Operation::Inspect) => {
                        write!(
                            f,
                            ": {failed} of {total} nodes failed, but {needed} must answer"
                        )?;
                    }
                    (_, Operation::Extend | Operation::Unlock) => {
                        write!(
                            f,
                            ": {needed} of {total} nodes must confirm, but {} did not",
                            nodes.len()
                        )?;
                    }
                }

                Nodes(nodes).fmt(f)
            }
            Self::ValidityExhausted { name, took } => {
                write!(
                    f,
                    "lock {name:?} was granted too late: it took {took:.1?}, which used up its \
                     expiry; check the network, or use a longer expiry"
                )
            }
            Self::AlreadyExpired {
                name,
                operation,
                nodes,
            } => {
                let ended = "its lease has ended (expired, released or deleted)";
                write!(f, "cannot {operation} lock {name:?}: {ended}")?;
                match nodes.as_slice() {
                    [NodeError::NotHeld { .. }] => Ok(()),
                    nodes => Nodes(nodes).fmt(f),
                }
            }
            Self::Lost(lost) => lost.fmt(f),
            Self::Cancelled { name } => write!(f, "waiting for lock {name:?} was cancelled"),
            Self::WouldDeadlock { name } => {
                write!(
                    f,
                    "waiting for lock {name:?} would deadlock: the same task or thread already \
                     holds it"
                )
            }
            Self::ShutDown => f.write_str("redsync was shut down"),
            Self::InvalidOption(invalid) => invalid.fmt(f),
            Self::InvalidUrl(invalid) => invalid.fmt(f),
            Self::DuplicateNode { first, second } if first == second => {
                write!(f, "node {first} is listed twice; list each server once")
            }
            Self::DuplicateNode { first, second } => {
                write!(
                    f,
                    "nodes {first} and {second} are the same server; list each server once"
                )
            }
            Self::Runtime { reason } => write!(f, "no runtime: {reason}"),
        }
    }
}

/// Returns the time until all of `nodes` vote again, or `None` if one failed for another reason.
fn wait_if_all_restarted(nodes: &[NodeError]) -> Option<Duration> {
    nodes
        .iter()
        .try_fold(Duration::ZERO, |longest, node| match node {
            NodeError::Withheld { wait, .. } => wait.map(|wait| wait.max(longest)),
            _ => None,
        })
}

/// Returns the holder, if all nodes report the same one.
fn only_holder(nodes: &[NodeError]) -> Option<&Holder> {
    let mut holders = nodes.iter().map(|node| match node {
        NodeError::Taken { holder, .. } => Some(holder),
        _ => None,
    });

    let first = holders.next()??;
    holders
        .all(|other| other.is_some_and(|other| other.token() == first.token()))
        .then_some(first)
}

/// Displays a holder, but not a value that may be the application's data.
struct HolderName<'a>(&'a Holder);

impl fmt::Display for HolderName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.seems_no_lock() && !self.0.has_redsync_token() {
            f.write_str("a value that seems to be no lock")
        } else {
            fmt::Display::fmt(self.0, f)
        }
    }
}

/// Displays the nodes' errors after a colon, grouped by cause. Displays nothing if there are no
/// errors.
struct Nodes<'a>(&'a [NodeError]);

impl fmt::Display for Nodes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups: Vec<Vec<&NodeError>> = Vec::new();
        for node in self.0 {
            match groups
                .iter_mut()
                .find(|group| group[0].has_same_cause(node))
            {
                Some(group) => group.push(node),
                None => groups.push(vec![node]),
            }
        }

        for (index, group) in groups.iter().enumerate() {
            f.write_str(if index == 0 { ": " } else { "; " })?;

            // For a group of restarted nodes, the message shows the longest wait.
            let wait = |node: &&&NodeError| match node {
                NodeError::Withheld { wait, .. } => *wait,
                _ => None,
            };
            let Some(last) = group.iter().max_by_key(wait) else {
                continue;
            };

            let names: Vec<&str> = group.iter().map(|node| node.node()).collect();
            let each = if group.len() > 1 { "each of " } else { "" };
            write!(f, "{each}{}{}", names.join(", "), last.message_after_name())?;
        }
        Ok(())
    }
}

impl NodeError {
    /// Returns the part of the message that follows the node's name.
    fn message_after_name(&self) -> String {
        self.to_string().split_off(self.node().len())
    }

    fn has_same_cause(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Withheld { wait: Some(_), .. }, Self::Withheld { wait: Some(_), .. }) => true,
            _ => self.message_after_name() == other.message_after_name(),
        }
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Taken { node, holder } => write!(f, "{node} is held by {}", HolderName(holder)),
            Self::NotHeld { node } => write!(f, "{node} has no such lease"),
            Self::Withheld {
                node,
                wait: Some(wait),
            } => write!(
                f,
                "{node} restarted or took over, and may have forgotten the holder; it votes again in {}",
                words::in_words(*wait)
            ),
            Self::Withheld { node, wait: None } => write!(
                f,
                "{node} does not report its uptime, so it does not vote; permit INFO, or pass --restart-guard off \
                 (restart_guard(false)), which risks a second holder after a server has restarted"
            ),
            Self::Timeout { node, after } => write!(f, "{node} did not answer within {after:.0?}"),
            Self::Failed { node, source } => write!(f, "{node}: {source}"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect => "connect",
            Self::Lock => "take",
            Self::Extend => "extend",
            Self::Unlock => "release",
            Self::Inspect => "inspect",
        })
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
/// [`Display`](fmt::Display) says why, with the error of the last renewal if it failed.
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

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.cause, self.was_released) {
            (_, true) => write!(f, "lock {:?} was released", self.name),
            (None, false) => write!(
                f,
                "lock {:?} was lost: its time ran out, because {}",
                self.name,
                self.reason.text()
            ),
            (Some(cause), false) => write!(f, "lock {:?} was lost: {cause}", self.name),
        }
    }
}

/// No source: the message already contains the cause.
impl StdError for Lost {}

impl From<Lost> for Error {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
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

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::node::TimeLeft;

    #[test]
    fn a_message_names_node_and_cause_once_and_the_cause_is_kept_as_a_value() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let fault = NodeFault::unreachable("cannot connect").with_source(refused);
        let nodes = vec![NodeError::Failed {
            node: "redis://a".into(),
            source: fault,
        }];
        let error = Error::no_quorum(None, Operation::Connect, 1, nodes);

        assert_eq!(
            error.to_string(),
            "no quorum to connect: the only node failed: redis://a: cannot connect"
        );
        assert!(error.source().is_none());
        let cause = error.nodes()[0]
            .source()
            .and_then(|cause| cause.downcast_ref::<io::Error>());
        assert_eq!(
            cause.map(io::Error::kind),
            Some(io::ErrorKind::ConnectionRefused)
        );
    }

    #[test]
    fn a_message_names_a_holder_but_quotes_no_data() {
        const DATA: &str = "a value that seems to be no lock";
        let hour = TimeLeft::For(Duration::from_secs(3600));

        for (value, time_left, shown) in [
            ("secret", TimeLeft::Forever, DATA),
            ("ann@example.com", TimeLeft::Forever, DATA),
            ("ann.miller@example.com", hour, DATA),
            (r#"{"mail":"ann@example.com"}"#, TimeLeft::Unknown, DATA),
            ("5f1c@web-2:311", TimeLeft::Forever, "web-2:311"),
            ("job-7@web-2 nightly backup", hour, "web-2"),
            ("0123456789abcdef", hour, "token 0123456789abcdef"),
        ] {
            let error = NodeError::Taken {
                node: "a".into(),
                holder: Holder::new(value, time_left),
            };
            assert_eq!(
                error.to_string(),
                format!("a is held by {shown}"),
                "{value}"
            );
        }
    }

    #[test]
    fn a_message_says_each_cause_once() {
        let restarted = |node: &str, seconds| NodeError::Withheld {
            node: node.into(),
            wait: Some(Duration::from_secs(seconds)),
        };
        let late = |node: &str| NodeError::Timeout {
            node: node.into(),
            after: Duration::from_secs(1),
        };
        let nodes = [
            restarted("a", 7),
            late("b"),
            restarted("c", 8),
            late("d"),
            NodeError::NotHeld { node: "e".into() },
        ];
        assert_eq!(
            Nodes(&nodes).to_string(),
            ": each of a, c restarted or took over, and may have forgotten the holder; it votes again in 8 s; \
             each of b, d did not answer within 1s; e has no such lease"
        );
    }

    #[test]
    fn a_long_wait_for_a_vote_is_given_in_hours_and_minutes() {
        for (seconds, said) in [(8, "8 s"), (57_395, "15 h 56 min")] {
            let wait = Some(Duration::from_secs(seconds));
            let message = NodeError::Withheld {
                node: "redis://a".into(),
                wait,
            }
            .to_string();
            assert!(
                message.ends_with(&format!("it votes again in {said}")),
                "{message}"
            );
        }
    }
}
