//! Lets a simulation decide what happens to each message of a connection, and watch its requests.

use std::fmt;

use redsync::node::{Claim, IfFree, Offer, Place};
use redsync::{LockName, Token};

use crate::Millis;

/// The faults of one connection.
pub trait Link: Send + Sync {
    /// Returns true while the client cannot connect. It then sends nothing.
    fn is_down(&self) -> bool;

    /// Decides what happens to a request that the client sends now.
    fn request_fate(&self, request: &Request) -> Fate;

    /// Returns true if the connection breaks before the reply to the request that was just sent.
    fn breaks(&self) -> bool;

    /// Called when the server has applied `request`, which the client sent at `sent`.
    fn applied(&self, request: &Request, sent: Millis);

    /// Decides what happens to a reply or a push that the server sends now.
    fn reply_fate(&self, reply: &dyn fmt::Debug) -> Fate;
}

/// What happens to one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It takes this long, and later messages wait for it.
    InOrder(Millis),
    /// It takes this long, and later messages may overtake it.
    OutOfOrder(Millis),
    /// It never arrives.
    Lost,
}

/// A call of one of the methods of `Node`.
#[derive(Clone, Debug)]
pub enum Request {
    /// `Node::acquire`.
    Acquire(Claim),
    /// `Node::extend`.
    Extend(Claim, IfFree),
    /// `Node::enter`.
    Enter(Vec<Place>),
    /// `Node::yield_lease`.
    Yield(Place),
    /// `Node::release`.
    Release(LockName, Token),
    /// `Node::offer`.
    Offer(Offer),
    /// One that changes nothing.
    Read,
}

impl Request {
    /// Returns the leases that the request asks for.
    pub fn claims(&self) -> Vec<&Claim> {
        match self {
            Self::Acquire(claim) | Self::Extend(claim, _) => vec![claim],
            Self::Enter(places) => places.iter().map(|place| &place.claim).collect(),
            Self::Yield(place) => vec![&place.claim],
            Self::Release(..) | Self::Offer(_) | Self::Read => Vec::new(),
        }
    }

    /// Returns the lock that the request may change.
    pub fn name(&self) -> Option<&LockName> {
        match self {
            Self::Release(name, _) => Some(name),
            Self::Offer(offer) => Some(&offer.door),
            _ => self.claims().first().map(|claim| &claim.name),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquire(_) => write!(f, "acquire")?,
            Self::Extend(_, IfFree::Leave) => write!(f, "extend")?,
            Self::Extend(_, IfFree::Retake) => write!(f, "retake")?,
            Self::Enter(_) => write!(f, "enter")?,
            Self::Yield(_) => write!(f, "yield")?,
            Self::Release(name, token) => write!(f, "release {name} {}", token.as_str())?,
            Self::Offer(offer) => write!(f, "offer {} slots", offer.slots.len())?,
            Self::Read => write!(f, "read")?,
        }
        for claim in self.claims() {
            write!(
                f,
                " {} {} for {}",
                claim.name,
                claim.token.as_str(),
                claim.expiry
            )?;
            if let Some(proposal) = claim.fence {
                write!(f, " with fence {}", proposal.fence)?;
            }
        }
        Ok(())
    }
}
