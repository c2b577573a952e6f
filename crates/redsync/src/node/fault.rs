//! Defines the error of one request to one node.
//!
//! The client needs two facts from it. [`Applied`] says whether the request may have to be undone.
//! [`Remedy`] says that trying again is useless until a person changes something.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::overdue::Cutoff;
use crate::error::debug_error;
use crate::protocol::Quorum;
use crate::protocol::words::{Message, clean};

/// Whether a node applied a request that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// No. The request was never sent, or the node refused it.
    No,
    /// Perhaps. The connection broke while the request was under way.
    Unknown,
}

/// The kind of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// The client could not connect: no server listens there, the name does not resolve, TLS
    /// failed, ….
    Unreachable,
    /// The connection broke while the request was under way.
    Disconnected,
    /// The node answered with an error: wrong password, read-only, out of memory, wrong type, ….
    Refused,
    /// The node sent a reply that does not fit the request.
    Nonsense,
}

impl FaultKind {
    /// Returns the label that metrics and findings use.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Disconnected => "disconnected",
            Self::Refused => "refused",
            Self::Nonsense => "nonsense",
        }
    }
}

/// What a person has to change before the node works. Waiting does not help.
///
/// A call that waits for a lock fails at once if so many nodes need a remedy that the others are no
/// majority. [`Error::remedy`](crate::Error::remedy) then names the remedy. A guard that holds its
/// lock keeps trying to renew it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Remedy {
    /// The client's access: its password, its user, or the user's permissions.
    Access,
    /// The node's URL. The server there is not a Redis, or is a Sentinel or a member of a cluster.
    /// Or it is too old, lacks the database, or differs in its use of TLS.
    Node,
    /// The file of a local store: its directory is missing, the user may not use it, it is damaged,
    /// or its disk is full.
    Store,
}

impl Remedy {
    /// Returns the most frequent of `remedies`, if so many nodes need one that the others are no
    /// majority.
    #[doc(hidden)]
    pub fn of_too_many(remedies: impl Iterator<Item = Self>, quorum: Quorum) -> Option<Self> {
        let counts = remedies.fold([0_usize; 3], |mut counts, remedy| {
            counts[remedy as usize] += 1;
            counts
        });

        if counts.iter().sum::<usize>() <= quorum.tolerated() {
            return None;
        }

        // Among equally frequent ones, the first wins: without access, the client sees nothing
        // else.
        [Self::Access, Self::Node, Self::Store]
            .into_iter()
            .rev()
            .max_by_key(|remedy| counts[*remedy as usize])
    }
}

/// What a server's error reply means, where its code alone does not tell.
#[cfg(feature = "redis")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The user may not run the command, whatever its keys are.
    CommandDenied,
    /// The user may not use a key or a channel.
    ArgumentDenied,
    /// The user lacks a permission, and the server does not say which. Dragonfly never does.
    Denied,
    /// The user may not use the connection's database.
    DatabaseDenied,
    /// The server refuses all commands for a while.
    Transient,
    /// The server lacks the command.
    Unsupported,
    /// The server lacks the commands of a cluster, because it is in none.
    ClusterDisabled,
    Other,
}

/// Where on the server an error reply has arisen.
#[cfg(feature = "redis")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The command that the client has sent.
    Command,
    /// A command in a script, which may have written before.
    Script,
    /// A script's first write, for lack of memory. Only before Redis 7.0 is that an error of the script.
    FirstWrite,
}

/// Why a request to a node failed. Says whether the node may have applied the request, and keeps
/// the cause for [`source`](Error::source).
///
/// The message may quote the node. It is safe to print on a terminal: one line without control
/// characters, of at most [`MESSAGE_CHARS`](NodeFault::MESSAGE_CHARS) characters.
#[derive(Clone)]
pub struct NodeFault {
    applied: Applied,
    kind: FaultKind,
    remedy: Option<Remedy>,
    has_acl_command: bool,
    /// True if a program's own client has stopped waiting for the reply.
    is_timeout: bool,
    /// Set if the client has ended the request, because it was overdue.
    pub(super) overdue: Option<Cutoff>,
    #[cfg(feature = "redis")]
    is_reply_too_large: bool,
    #[cfg(feature = "redis")]
    refusal: Option<(Refusal, Origin)>,
    details: Box<Details>,
}

/// The large parts of a fault. They are boxed, because each request's result has room for one.
#[derive(Clone)]
struct Details {
    code: Option<Box<str>>,
    message: Message,
    source: Option<Arc<dyn Error + Send + Sync>>,
    /// In milliseconds; see [`NodeFault::rivals_for`].
    rivals_for: Option<u32>,
}

impl NodeFault {
    /// The longest message, in characters. Longer ones are cut.
    pub const MESSAGE_CHARS: usize = 1_000;

    /// The client could not connect. The node did not apply the request.
    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(FaultKind::Unreachable, Applied::No, &Message::new(message))
    }

    /// The connection broke while the request was under way. The node may have applied the request.
    pub fn disconnected(message: impl Into<String>) -> Self {
        Self::new(
            FaultKind::Disconnected,
            Applied::Unknown,
            &Message::new(message),
        )
    }

    /// The node answered with an error of this code, such as `READONLY`, and did not apply the
    /// request.
    pub fn refused(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self::refused_with(&code.into(), &Message::new(message))
    }

    /// As [`unreachable`](Self::unreachable), for a message that may have a fix.
    #[cfg(feature = "redis")]
    pub(crate) fn unreachable_with(message: &Message) -> Self {
        Self::new(FaultKind::Unreachable, Applied::No, message)
    }

    /// As [`refused`](Self::refused), for a message that may have a fix.
    pub(crate) fn refused_with(code: &str, message: &Message) -> Self {
        let mut fault = Self::new(FaultKind::Refused, Applied::No, message);
        // The code is the first word of the node's reply, so it is untrusted text too.
        fault.details.code = Some(clean(code, Self::CODE_CHARS).into());
        fault
    }

    /// The node sent a reply that does not fit the request. It may have applied the request.
    pub fn nonsense(message: impl Into<String>) -> Self {
        Self::new(
            FaultKind::Nonsense,
            Applied::Unknown,
            &Message::new(message),
        )
    }

    fn new(kind: FaultKind, applied: Applied, message: &Message) -> Self {
        let details = Box::new(Details {
            code: None,
            message: message.cleaned(Self::MESSAGE_CHARS),
            source: None,
            rivals_for: None,
        });
        Self {
            applied,
            kind,
            remedy: None,
            has_acl_command: false,
            is_timeout: false,
            overdue: None,
            #[cfg(feature = "redis")]
            is_reply_too_large: false,
            #[cfg(feature = "redis")]
            refusal: None,
            details,
        }
    }

    const CODE_CHARS: usize = 40;

    /// Returns the fault with a remedy: it persists until a person makes this change.
    #[must_use]
    pub fn with_remedy(self, remedy: Remedy) -> Self {
        Self {
            remedy: Some(remedy),
            ..self
        }
    }

    /// Returns the fault with the error that caused it.
    #[must_use]
    pub fn with_source(mut self, source: impl Error + Send + Sync + 'static) -> Self {
        self.details.source = Some(Arc::new(source));
        self
    }

    /// Returns the fault with [`Applied::Unknown`]: the node may have applied the request although
    /// it failed.
    #[must_use]
    pub fn perhaps_applied(self) -> Self {
        Self {
            applied: Applied::Unknown,
            ..self
        }
    }

    #[cfg(feature = "redis")]
    pub(crate) fn with_acl_command(self, has_acl_command: bool) -> Self {
        Self {
            has_acl_command,
            ..self
        }
    }

    #[cfg(feature = "redis-rs")]
    pub(crate) fn with_timeout(self, is_timeout: bool) -> Self {
        Self { is_timeout, ..self }
    }

    /// True if the connection has broken, as opposed to being slow or silent.
    pub(crate) fn is_broken_connection(&self) -> bool {
        self.kind == FaultKind::Disconnected && !self.is_timeout && self.overdue.is_none()
    }

    /// True if the message contains an `ACL SETUSER` command that grants the missing permission.
    #[doc(hidden)]
    pub const fn has_acl_command(&self) -> bool {
        self.has_acl_command
    }

    #[cfg(feature = "redis")]
    pub(crate) fn with_reply_too_large(self, is_reply_too_large: bool) -> Self {
        Self {
            is_reply_too_large,
            ..self
        }
    }

    /// True if the client closed the connection because a reply exceeded its size limit.
    #[cfg(feature = "redis")]
    pub(crate) const fn is_reply_too_large(&self) -> bool {
        self.is_reply_too_large
    }

    #[cfg(feature = "redis")]
    pub(crate) fn with_refusal(self, refusal: (Refusal, Origin)) -> Self {
        Self {
            refusal: Some(refusal),
            ..self
        }
    }

    /// Returns what the server's error meant, if this library has read the reply itself.
    #[cfg(feature = "redis")]
    pub(crate) const fn refusal(&self) -> Option<(Refusal, Origin)> {
        self.refusal
    }

    /// Adds advice on how to fix the fault to its message.
    pub(crate) fn with_fix(self, fix: impl AsRef<str>) -> Self {
        self.reworded(|message| message.with_fix(fix))
    }

    /// Returns the fault with `reword` applied to its message.
    pub(crate) fn reworded(mut self, reword: impl FnOnce(Message) -> Message) -> Self {
        self.details.message = reword(self.details.message).cleaned(Self::MESSAGE_CHARS);
        self
    }

    /// Returns what [`Display`](fmt::Display) prints.
    pub(crate) fn message(&self) -> Message {
        self.details.message.clone()
    }

    /// Marks an extension that failed only because other servers may still grant the lock, for at
    /// most `left` from now.
    #[cfg(feature = "redis")]
    pub(crate) fn with_rivals_for(mut self, left: Duration) -> Self {
        self.details.rivals_for = u32::try_from(left.as_micros().div_ceil(1_000)).ok();
        self
    }

    /// Returns how much longer other servers, such as a former primary, may grant the lock instead
    /// of this node. `None` if the node does not promise a limit.
    ///
    /// After that time, no grant to another client counts until the failed extension would have
    /// expired. This holds only if the extension's expiry is at most `max_expiry`.
    pub(crate) fn rivals_for(&self) -> Option<Duration> {
        self.details
            .rivals_for
            .map(|millis| Duration::from_millis(millis.into()))
    }

    /// Returns whether the node may have applied the request.
    pub const fn applied(&self) -> Applied {
        self.applied
    }

    /// Returns the kind of failure.
    pub const fn kind(&self) -> FaultKind {
        self.kind
    }

    /// Returns what a person has to change, if waiting does not help. `None` if the fault may be
    /// temporary.
    pub const fn remedy(&self) -> Option<Remedy> {
        self.remedy
    }

    /// Returns the node's own error code, such as `READONLY`, if it answered with one.
    pub fn code(&self) -> Option<&str> {
        self.details.code.as_deref()
    }

    /// Returns true if the node has refused for a transient reason; see [`is_transient`].
    pub(crate) fn is_transient(&self) -> bool {
        self.code().is_some_and(is_transient)
    }
}

/// Returns true if a refusal with `code` is transient. Such a refusal says nothing about the
/// server's features or the user's permissions, so it must never be remembered.
pub(crate) fn is_transient(code: &str) -> bool {
    matches!(
        code,
        "BUSY" | "OOM" | "LOADING" | "MASTERDOWN" | "CLUSTERDOWN" | "TRYAGAIN"
    )
}

/// Shows one line for a person, without the source's text.
impl fmt::Display for NodeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.details.message, f)
    }
}

impl fmt::Debug for NodeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_error(
            f,
            self,
            "NodeFault",
            &[
                ("applied", &self.applied),
                ("kind", &self.kind),
                ("remedy", &self.remedy),
                ("code", &self.details.code),
                ("message", &self.to_string()),
                ("source", &self.details.source),
            ],
        )
    }
}

impl Error for NodeFault {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.details
            .source
            .as_ref()
            .map(|source| &**source as &(dyn Error + 'static))
    }
}

/// The code of the fault for a record that some replica lacks.
pub(crate) const UNREPLICATED: &str = "UNREPLICATED";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_one_line_without_control_characters_and_not_long() {
        let said = format!(
            "ERR \u{1b}[31mred\u{7}\nsecond line {}",
            "x".repeat(3_000_000)
        );
        for fault in [
            NodeFault::refused(said.clone(), said.clone()),
            NodeFault::unreachable(said.clone()),
            NodeFault::disconnected(said.clone()),
            NodeFault::nonsense(said),
        ] {
            let shown = fault.to_string();
            assert!(!shown.contains(char::is_control), "{shown:?}");
            assert!(
                shown.chars().count() <= NodeFault::MESSAGE_CHARS + 1,
                "{}",
                shown.len()
            );
            let code = fault.code().unwrap_or_default();
            assert!(
                code.len() < 50 && !code.contains(char::is_control),
                "{code:?}"
            );
            assert!(format!("{fault:?}").len() < 3_000);
        }
    }

    #[test]
    fn a_remedy_counts_when_no_majority_is_left_without_it() {
        use Remedy::{Access, Node, Store};
        let of = |remedies: &[Remedy], total| {
            Remedy::of_too_many(remedies.iter().copied(), Quorum::of(total).unwrap())
        };
        assert_eq!(of(&[], 1), None);
        assert_eq!(of(&[Store], 1), Some(Store));
        assert_eq!(of(&[Access], 3), None);
        assert_eq!(of(&[Access, Node], 3), Some(Access));
        assert_eq!(of(&[Node, Access, Node], 3), Some(Node));
        assert_eq!(of(&[Node, Node], 5), None);
        assert_eq!(of(&[Node, Node], 4), Some(Node), "three of four must agree");
    }
}
