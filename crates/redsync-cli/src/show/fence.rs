//! Derives the holder's fence from the nodes' counters, for `status` and `unlock --force`. Also
//! gives advice if a node cannot raise its counter.

use std::fmt;

use redsync::inspect::{Inspection, NodeReport};
use redsync::redis::fence_key;
use redsync::{Error, Fence, NodeError};

use crate::text::names::for_shell;

/// What the counters show about the holder's fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FenceState {
    /// The lock is free, or the holder has no fence.
    Nothing,
    /// The latest fence. It belongs to the holder, if the holder requested one.
    Latest(Fence),
    /// No majority of counters agrees.
    Unclear,
}

impl FenceState {
    /// Derives the state from an inspection. It uses only the counters of nodes where the holder
    /// has a lease, because failed attempts may have raised the others.
    pub(crate) fn from_inspection(inspection: &Inspection) -> Self {
        let Some(holder) = inspection.holder() else {
            return Self::Nothing;
        };

        let has_counter = |report: &NodeReport| {
            report.fence.is_some()
                && matches!(&report.answer, Ok(Some(there)) if there.token() == holder.token())
        };
        match inspection.fence() {
            Some(fence) => Self::Latest(fence),
            None if inspection.nodes().iter().any(has_counter) => Self::Unclear,
            None => Self::Nothing,
        }
    }

    pub(crate) const fn fence(self) -> Option<Fence> {
        match self {
            Self::Latest(fence) => Some(fence),
            Self::Nothing | Self::Unclear => None,
        }
    }

    /// Describes a node's counter for its line in `status`. Empty if a majority agrees.
    pub(crate) fn describe_counter(self, report: &NodeReport) -> String {
        match (self, report.fence) {
            (Self::Unclear, Some(counter)) if report.answer.is_ok() => {
                format!("; fence counter at {counter}")
            }
            (Self::Unclear, None) if report.answer.is_ok() => "; no fence counter".to_owned(),
            _ => String::new(),
        }
    }
}

/// `; latest fence 1785312345678901`.
impl fmt::Display for FenceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => Ok(()),
            Self::Latest(fence) => write!(f, "; latest fence {fence}"),
            Self::Unclear => f.write_str("; fence unknown, because the nodes' counters differ"),
        }
    }
}

/// Returns advice for a lock whose counter a node cannot raise, or `None` for other errors.
pub(crate) fn advice(error: &Error, prefix: &str) -> Option<String> {
    let is_uncounted = |error: &&NodeError| matches!(error, NodeError::Failed { source, .. } if source.code() == Some(UNCOUNTED));
    let mut uncounted = error.nodes().iter().filter(is_uncounted).peekable();
    uncounted.peek()?;

    // Only a server has a key that the user can delete.
    let key = error
        .name()
        .filter(|_| uncounted.any(|error| !error.node().starts_with("sqlite:")));
    Some(match key.and_then(|name| name.with_prefix(prefix).ok()) {
        Some(name) => format!(
            "delete the key {} if its value is damaged (the counter restarts from the current \
             time), or use --no-fence",
            for_shell(&fence_key(&name))
        ),
        None => "use --no-fence to lock without a fence".to_owned(),
    })
}

/// The error code of a node that cannot raise its counter.
const UNCOUNTED: &str = "FENCE";
