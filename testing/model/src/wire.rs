//! The messages between clients and nodes.
//!
//! Each client has one connection to each node. The node applies its requests in order. The client
//! may receive the answers in any order, and pushes (messages that a node sends unasked) at any
//! time. Once a connection breaks, or a client crashes, its requests are strays: the node may apply
//! them at any later time, or never, and no client receives the answers.

use redsync_proto::leases::RequestNumber;

use crate::node::{Acquired, Extended, Placed, Released, Token, Told};

/// One connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Link {
    /// Requests that the node has not applied, the next first.
    pub(crate) requests: Vec<Request>,
    /// Answers that the client has not received.
    pub(crate) answers: Vec<Answer>,
    /// Requests that the node may apply at any time, or never.
    pub(crate) strays: Vec<Request>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    /// Which of the client's attempts sent the request. The node does not know.
    pub(crate) attempt: u8,
    pub(crate) token: Token,
    pub(crate) number: RequestNumber,
    pub(crate) what: RequestBody,
    /// The fence that the client proposes, or that the node raises its counter to.
    pub(crate) fence: Option<u64>,
    /// True if the request travels for longer than a tick.
    pub(crate) is_slow: bool,
}

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RequestBody {
    Acquire,
    Enter,
    Yield,
    Extend,
    Retake,
    /// Queue a holder ahead of all waiters, for a lease of half the expiry.
    EnterAsHolder,
    Release,
    /// Release a lease that the client no longer wants: a waiter gives up, the node grants it the
    /// lease before learning that, and the push of that grant arrives. The client does not wait for
    /// the answer.
    PassOn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Answer {
    pub(crate) request: Request,
    pub(crate) said: ReplyBody,
}

/// What a node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ReplyBody {
    Acquired(Acquired),
    Placed(Placed),
    Extended(Extended),
    Released(Released),
}

/// A message that a node sends unasked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Push {
    pub(crate) node: u8,
    pub(crate) told: Told,
    /// True if the push travels for longer than a tick.
    pub(crate) is_slow: bool,
}

impl Link {
    /// True if no request and no answer is on its way.
    pub(crate) fn is_quiet(&self) -> bool {
        self.requests.is_empty() && self.answers.is_empty()
    }

    /// The requests whose answers the client has not received.
    pub(crate) fn unanswered_requests(&self) -> impl Iterator<Item = &Request> {
        self.requests
            .iter()
            .chain(self.answers.iter().map(|answer| &answer.request))
    }
}
