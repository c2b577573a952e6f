//! Decides who retries when several callers try a free lock at the same moment, without waiting in
//! the queue.
//!
//! Such callers can split the votes, so that none has a majority. A single refusal does not show
//! whether it comes from such a rival, or from a real holder whose other node is down. But a real
//! holder drew its token before this try began. So a caller gives up at once for earlier tokens,
//! and retries if only later tokens keep it from a majority. The earliest caller always retries.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{Quorum, facts_in};

/// The state of one try that competes with other callers for a free lock: when it began, and its
/// backoff so far.
///
/// Nothing here affects who may hold a lock. A wrong wall clock only changes which caller retries.
#[derive(Clone, Copy, Debug)]
pub struct Race {
    /// When the try began: milliseconds since 1970, by the clock of its tokens.
    since: u64,
    is_reader: bool,
    /// How long the first request took, including the release of its leases.
    round_trip: Duration,
    retries: u32,
    paused: Duration,
}

/// The classification of a request that missed the majority, based on its refusals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// Earlier callers, other libraries and failed nodes leave no majority. The try fails.
    Closed,
    /// A later caller has a majority.
    Overtaken,
    /// Later callers keep this one from a majority, and none of them is known to have one. It
    /// should retry.
    Split,
}

impl Race {
    /// Creates the state of a try that began at `unix_millis`, and whose first request failed after
    /// `round_trip`.
    pub const fn new(unix_millis: u64, is_reader: bool, round_trip: Duration) -> Self {
        Self {
            since: unix_millis,
            is_reader,
            round_trip,
            retries: 0,
            paused: Duration::ZERO,
        }
    }

    /// Classifies a request that missed the majority. Each refusal is the token that a node named,
    /// or `None` if the node failed.
    pub fn outlook(&self, quorum: Quorum, refusals: &[Option<&str>]) -> Outlook {
        let mut later = Vec::new();
        let mut closed = 0;
        for refusal in refusals {
            match *refusal {
                Some(token) if self.precedes(token) => later.push(token),
                _ => closed += 1,
            }
        }

        let has_majority =
            |token| later.iter().filter(|other| *other == token).count() >= quorum.majority();
        if closed > quorum.tolerated() || later.is_empty() {
            Outlook::Closed
        } else if later.iter().any(has_majority) {
            Outlook::Overtaken
        } else {
            Outlook::Split
        }
    }

    /// Returns true if this try began no later than the caller of `token`, so that the other may
    /// give up for it. Callers of the same millisecond all retry.
    pub fn precedes(&self, token: &str) -> bool {
        // A writer cannot see when readers arrived, and always gives up for them. So a reader must
        // also retry against writers that arrived just before it.
        let lead = if self.is_reader {
            READERS_LEAD + self.round_trip
        } else {
            Duration::ZERO
        };

        facts_in(token)
            .is_some_and(|facts| u128::from(facts.since) + lead.as_millis() >= self.since.into())
    }

    /// Returns true if the try has been repeated. Rivals may then have given up for it.
    pub const fn is_repeated(&self) -> bool {
        self.retries > 0
    }

    /// Returns the backoff before the next request, or `None` if rivals have had enough time to
    /// give up. `random` supplies the jitter.
    ///
    /// The first backoff is up to one round trip, and the limit doubles. The jitter keeps two
    /// retrying callers from colliding again.
    pub fn pause(&mut self, random: u32) -> Option<Duration> {
        let left = (RIVAL_TIMEOUT + self.round_trip * 2).saturating_sub(self.paused);
        if left.is_zero() || self.retries == MAX_RETRIES {
            return None;
        }

        let longest = self.round_trip.saturating_mul(1 << self.retries);
        let pause = longest
            .mul_f64(f64::from(random) / f64::from(u32::MAX))
            .min(left);

        self.retries += 1;
        self.paused += pause;
        Some(pause)
    }
}

/// How long a rival's process may need to release its leases, in addition to its round trips.
const RIVAL_TIMEOUT: Duration = Duration::from_millis(100);

/// How much earlier than a reader a writer may have started and still be trying, in addition to a
/// round trip.
const READERS_LEAD: Duration = Duration::from_millis(50);

/// Ends a try even if round trips take no measurable time, so that the backoffs never add up to
/// the timeout.
const MAX_RETRIES: u32 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{OwnerLabel, Token};

    #[test]
    fn a_try_asks_again_only_if_later_callers_split_the_votes() {
        let drawn =
            |byte, millis| Token::drawn([byte; 20], &OwnerLabel::new("a").unwrap(), millis, true);
        let tokens = [drawn(1, 999), drawn(2, 1000), drawn(3, 1001)];
        let [earlier, same, later] = tokens.each_ref().map(|token| Some(token.as_str()));
        let outlook = |is_reader, refusals: [_; 2]| {
            Race::new(1000, is_reader, Duration::ZERO).outlook(Quorum::of(3).unwrap(), &refusals)
        };
        for split in [
            [later, None],
            [same, None],
            [earlier, later],
            [Some("other"), later],
        ] {
            assert_eq!(outlook(false, split), Outlook::Split, "{split:?}");
        }
        for closed in [
            [earlier, None],
            [earlier, earlier],
            [Some("other"), None],
            [Some(Token::READERS), None],
        ] {
            assert_eq!(outlook(false, closed), Outlook::Closed, "{closed:?}");
        }
        assert_eq!(outlook(false, [later, later]), Outlook::Overtaken);
        assert_eq!(outlook(true, [earlier, None]), Outlook::Split);
    }

    #[test]
    fn the_pauses_of_a_try_end() {
        for (round_trip, in_all) in [(0, 0), (1, 102), (400, 900)] {
            let mut race = Race::new(0, false, Duration::from_millis(round_trip));
            let paused: Duration = core::iter::from_fn(|| race.pause(u32::MAX / 2)).sum();
            assert_eq!(paused, Duration::from_millis(in_all));
        }
    }
}
