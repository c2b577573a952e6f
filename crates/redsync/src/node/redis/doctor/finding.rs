//! Defines what an operator should know about a node.
//!
//! Each check reports a [`Finding`] with a severity and, if one is known, a fix. Its texts are
//! sanitized, because they may quote the server.

use crate::node::{NodeFault, Remedy};
use crate::protocol::words::clean;

/// Something about a node that its operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// A name for programs, such as `evicts_keys`.
    ///
    /// Three kinds concern eviction. The warning `evicts_keys` means that the server may evict locks. The
    /// note `keeps_ledger` means that it evicts keys, but the locks are protected. The note
    /// `hidden_eviction` means that it hides its policy, and the message says whether the locks are protected.
    pub kind: &'static str,
    /// What is wrong, and what it means for locks. One line.
    pub message: String,
    /// What to do. `None` if the message says it, or if it is unknown.
    pub fix: Option<String>,
    /// What a person has to change before the node can grant locks.
    pub remedy: Option<Remedy>,
}

/// How bad a [`Finding`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The node grants locks. This is a limit or a risk that may not apply to you, such as one that needs
    /// a failover.
    Note,
    /// The node grants locks, but may lose them.
    Warning,
    /// The node grants no locks that count.
    Error,
}

impl Finding {
    /// Creates a finding without a fix.
    pub fn new(severity: Severity, kind: &'static str, message: impl Into<String>) -> Self {
        let message = clean(&message.into(), NodeFault::MESSAGE_CHARS);
        Self {
            severity,
            kind,
            message,
            fix: None,
            remedy: None,
        }
    }

    /// Sets what the operator should do about the finding.
    #[must_use]
    pub fn with_fix(self, fix: impl Into<String>) -> Self {
        Self {
            fix: Some(clean(&fix.into(), NodeFault::MESSAGE_CHARS)),
            ..self
        }
    }

    pub(crate) fn with_remedy(self, remedy: Remedy) -> Self {
        Self {
            remedy: Some(remedy),
            ..self
        }
    }
}

/// Reports a failed request as an error finding.
impl From<NodeFault> for Finding {
    fn from(fault: NodeFault) -> Self {
        let mut finding = Self::new(Severity::Error, fault.kind().label(), fault.to_string());
        if fault.code() == Some("WRONGPASS") && fault.message().fix().is_none() {
            finding = finding.with_fix(
                "correct the user and password in the URL or the password file; in a URL, \
                 percent-encode any / ? # % or @ in them; a new user must also be enabled, with the ACL rule `on`",
            );
        }

        Self {
            remedy: fault.remedy(),
            ..finding
        }
    }
}
