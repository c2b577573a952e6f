//! A client's state: its attempts, and how far each has come. The leases of an attempt are the
//! library's own [`Leases`].

use std::sync::Arc;

use redsync_proto::course::{Course, Phase};
use redsync_proto::leases::{Leases, RequestNumber};
use redsync_proto::{Fence, Tally};

use crate::node::Token;

/// One process that wants the lock for one caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    /// The last is the current one.
    pub(crate) attempts: Vec<Arc<Attempt>>,
    pub(crate) is_crashed: bool,
    /// The call of `lock` that is under way. It goes on when the client draws a new token.
    pub(crate) call: Option<Call>,
    /// The nodes on which the client is to renew its queue entry, one bit for each.
    pub(crate) due: u8,
    /// How many more times it may extend its leases, and yield them: give back leases that are too
    /// few for a majority, and queue again.
    pub(crate) extensions: u8,
    pub(crate) yields: u8,
}

/// One call of `lock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Call {
    pub(crate) ticket: u64,
    /// The highest fence when the call began.
    pub(crate) highest_before_call: Option<Fence>,
}

/// One attempt to get the lock. Its token identifies it to the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Attempt {
    pub(crate) token: Token,
    pub(crate) call: Call,
    pub(crate) leases: Leases,
    pub(crate) course: Course,
    /// The request to all nodes whose answers the client is counting.
    pub(crate) count: Option<(RequestNumber, Tally)>,
    pub(crate) fence: Option<Fence>,
    /// True if the caller has learned that it lost the lock.
    pub(crate) was_lost: bool,
    /// True if a request may have come to a node so late that the client had stopped releasing the
    /// token.
    pub(crate) may_have_orphaned_lease: bool,
}

impl Client {
    /// The last attempt, unless it has ended.
    pub(crate) fn current(&self) -> Option<&Attempt> {
        self.attempts
            .last()
            .map(|attempt| &**attempt)
            .filter(|attempt| attempt.course.phase() != Phase::Ended)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.current()
            .is_some_and(|attempt| attempt.course.phase() == Phase::Waiting)
    }
}
