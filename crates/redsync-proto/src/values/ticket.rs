//! Defines tickets, which order the queue, and rounds, which tell a waiter which of its requests a
//! grant belongs to.

use core::fmt;

use crate::Expiry;

/// A waiter's time of arrival, in microseconds since 1970. The waiter with the lowest ticket is
/// next, and the lower token breaks a tie. All nodes use this order, so they converge on one
/// waiter. This is the number of Lamport's bakery algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(u64);

impl Ticket {
    /// The highest ticket. Scores of sorted sets and numbers in Lua are exact up to here.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// The ticket of a holder that queues to regain a lease. It precedes every waiter's.
    #[doc(hidden)]
    pub const HOLDER: Self = Self(0);

    /// Returns the ticket of a waiter that arrived at `micros`, in microseconds since 1970;
    /// [`Ticket::MAX`] at most.
    pub const fn from_micros(micros: u64) -> Self {
        if micros > Self::MAX.0 {
            Self::MAX
        } else {
            Self(micros)
        }
    }

    /// Returns the ticket as microseconds since 1970.
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the ticket after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self::from_micros(self.0.saturating_add(1))
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of a waiter's request. A later request has a higher number. A node stores it with the
/// queue entry that the request sets or renews. When the node later grants the lease to that entry,
/// it *pushes* the grant: it sends the waiter a message, which names the stored round. The lease
/// cannot have begun before that request was sent, so the waiter counts its validity from then.
///
/// Rounds also expose late pushes. A node grants the lease to round 1, and the push is delayed. The
/// waiter learns of the lease in round 2, but has no majority. In round 3 it *yields*: it gives the
/// lease back and queues again. Then the push arrives. Its round is older than the yield, so the
/// waiter ignores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Round(u32);

impl Round {
    /// The round of a holder that queues to regain a lease. No waiter reaches it.
    #[doc(hidden)]
    pub const HOLDER: Self = Self(u32::MAX);

    /// Returns how long a queue entry of this round lasts, and the lease that it brings. A holder's
    /// has half the expiry, so that after a crash, that lease ends no later than its others.
    #[doc(hidden)]
    pub fn term(self, expiry: Expiry) -> Expiry {
        match self {
            Self::HOLDER => Expiry::new(expiry.as_duration() / 2).unwrap_or(expiry),
            _ => expiry,
        }
    }

    /// Creates a round from its number.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// Returns the round's number.
    pub const fn as_u32(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_stay_within_what_a_score_can_tell_apart() {
        assert_eq!(Ticket::from_micros(u64::MAX), Ticket::MAX);
        assert_eq!(Ticket::MAX.next(), Ticket::MAX);
        assert_eq!(Ticket::from_micros(7).next().as_micros(), 8);
        assert!((Ticket::MAX.as_micros() as f64) - 1.0 < Ticket::MAX.as_micros() as f64);
    }
}
