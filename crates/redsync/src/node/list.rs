//! Defines the request and the answer for listing the held locks of one node. A [`Search`] selects
//! the locks, and the node returns them one [`Page`] at a time, with a cursor for the next page.

use super::Holder;
use crate::protocol::{Fence, InvalidOption, LockName, Pattern};

/// Which locks to list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Search {
    /// The pattern that names have to match.
    pub pattern: Pattern,
    /// True if keys of other programs are listed too; see [`and_others`](Self::and_others).
    pub others: bool,
}

impl Search {
    /// Selects the locks whose names match `pattern`; see [`Pattern`].
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the pattern is empty or too long.
    pub fn matching(pattern: impl Into<String>) -> Result<Self, InvalidOption> {
        Ok(Self {
            pattern: Pattern::new(pattern)?,
            others: false,
        })
    }

    /// Selects every lock.
    pub fn everything() -> Self {
        Self {
            pattern: Pattern::everything(),
            others: false,
        }
    }

    /// Also lists every key on a server that could be another library's lock: a string of up to
    /// 512 bytes with an expiry. If other programs use the server, some of these are not locks.
    ///
    /// Without this, a lock is listed if this library made its token, or if it has a queue or a
    /// fence counter.
    #[must_use]
    pub fn and_others(self) -> Self {
        Self {
            others: true,
            ..self
        }
    }
}

impl Default for Search {
    fn default() -> Self {
        Self::everything()
    }
}

/// The answer to [`Node::list`](super::Node::list): some of the locks, and a cursor for the next
/// page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// Held locks, in no particular order.
    pub locks: Vec<Listed>,
    /// The cursor of the next page. Only the node interprets it. `None` after the last page.
    pub next: Option<String>,
    /// Says which locks the node cannot list, and how to mend that.
    pub(crate) omission: Option<String>,
}

impl Page {
    /// Creates a page with these locks. The next page begins at `next`.
    pub const fn new(locks: Vec<Listed>, next: Option<String>) -> Self {
        Self {
            locks,
            next,
            omission: None,
        }
    }
}

/// A lock that is held on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listed {
    /// The lock.
    pub name: LockName,
    /// The holder and its remaining time.
    pub holder: Holder,
    /// The number of waiters in the queue.
    pub waiting: u64,
    /// The lock's fence counter, if it has one.
    pub fence: Option<Fence>,
}

impl Listed {
    /// Creates an entry for the lock `name`, held by `holder`, with `waiting` waiters and without a
    /// fence counter.
    pub const fn new(name: LockName, holder: Holder, waiting: u64) -> Self {
        Self {
            name,
            holder,
            waiting,
            fence: None,
        }
    }

    /// Returns the lock with its fence counter.
    #[must_use]
    pub fn fenced(self, fence: Option<Fence>) -> Self {
        Self { fence, ..self }
    }
}
