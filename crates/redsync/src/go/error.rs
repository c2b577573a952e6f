//! Defines Go's errors, and derives them from what each node has answered to the engine.

use std::error::Error as StdError;
use std::fmt;

use crate::engine::Engine;
use crate::error::{self, debug_error};

/// Why a call has failed. [The module's documentation](super#behaviour) has the rule.
#[derive(Clone)]
#[non_exhaustive]
pub enum Error {
    /// Another mutex holds the lock. After `extend` or `unlock`, it means that this mutex does not
    /// hold the lock, which may also be free.
    #[doc(alias = "ErrTaken")]
    Taken,
    /// Some servers have failed, and no majority has agreed or refused. It lists each server that
    /// refused or failed, by index.
    NoQuorum(Vec<NodeError>),
    /// A URL, a name or an option is invalid, there is no tokio runtime, or the client was shut down.
    Other(error::Error),
}

/// Why one server did not agree.
#[derive(Clone, Debug)]
pub enum NodeError {
    /// The server has refused: it has another holder's token, or no key to extend or delete.
    NodeTaken {
        /// The server's index in the pools, from 0.
        #[doc(alias = "Node")]
        node: usize,
    },
    /// The server has failed, or has not answered in time.
    RedisError {
        /// The server's index in the pools, from 0.
        #[doc(alias = "Node")]
        node: usize,
        /// The cause, with the server's name. It is also the [`source`](StdError::source).
        #[doc(alias = "Err")]
        err: error::NodeError,
    },
}

impl Error {
    /// Applies Go's rule to an `error` of the engine.
    pub(super) fn of(engine: &Engine, error: error::Error) -> Self {
        let mut errors = match error {
            error::Error::Taken { nodes, .. }
            | error::Error::NoQuorum { nodes, .. }
            | error::Error::AlreadyExpired { nodes, .. } => nodes,
            error::Error::Lost(_) => return Self::Taken,
            // The process has stalled after the last reply, so all grants are too old.
            error::Error::ValidityExhausted { took, .. } => engine
                .all_nodes()
                .map(|node| error::NodeError::timeout(node, engine.node_name(node), took))
                .collect(),
            other => return Self::Other(other),
        };

        let refusals = errors.iter().filter(|error| error.is_answer()).count();
        if refusals >= engine.quorum.majority() || refusals == errors.len() {
            return Self::Taken;
        }

        errors.sort_by_cached_key(|error| engine.node_index(error));
        let entries = errors.into_iter().filter_map(|err| {
            let node = engine.node_index(&err)?;
            Some(if err.is_answer() {
                NodeError::NodeTaken { node }
            } else {
                NodeError::RedisError { node, err }
            })
        });
        Self::NoQuorum(entries.collect())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = match self {
            Self::Taken => return f.write_str("the lock is taken, or this mutex does not hold it"),
            Self::Other(error) => return error.fmt(f),
            Self::NoQuorum(entries) => entries,
        };

        let (mut parts, mut failures) = (Vec::new(), Vec::new());
        for entry in entries {
            match entry {
                NodeError::NodeTaken { .. } => parts.push(entry.to_string()),
                NodeError::RedisError { err, .. } => failures.push(err.clone()),
            }
        }
        if !failures.is_empty() {
            parts.push(error::NodeError::grouped(&failures).to_string());
        }
        let way_out = error::NodeError::way_out_of_pause(&failures);
        write!(f, "no quorum: {}{way_out}", parts.join("; "))
    }
}

/// `{:?}` prints the variant's name and the message, because `main` and `unwrap` use it.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Taken => f.write_str("Taken"),
            Self::NoQuorum(entries) => debug_error(f, self, "NoQuorum", &[("0", entries)]),
            Self::Other(error) => f.debug_tuple("Other").field(error).finish(),
        }
    }
}

impl StdError for Error {
    /// For `NoQuorum`, the first server that has failed.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::Taken => None,
            Self::NoQuorum(entries) => {
                let has_failed = |entry: &&NodeError| matches!(entry, NodeError::RedisError { .. });
                Some(entries.iter().find(has_failed)?)
            }
            Self::Other(error) => Some(error),
        }
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeTaken { node } => write!(f, "node {node} has refused"),
            Self::RedisError { node, err } => write!(f, "node {node} has failed: {err}"),
        }
    }
}

impl StdError for NodeError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::NodeTaken { .. } => None,
            Self::RedisError { err, .. } => Some(err),
        }
    }
}
