//! Implements fencing tokens: how nodes count, and which number a holder gets.
//!
//! Each node keeps one counter for each lock. Only a grant or the holder raises it. A holder's
//! fence is the number that a majority of the counters had while it held the lease there. Any two
//! majorities share a node. On that node, the later holder's grant raised the counter, so its fence
//! is larger.

use alloc::format;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;
use core::time::Duration;

use crate::words::quoted;
use crate::{InvalidOption, Quorum, Ticket};

/// A fencing token: a number that grows with every holder of a lock. A resource remembers the
/// largest one that it has seen, and rejects late writes of a former holder.
///
/// As long as no node loses data, no two holders of one lock have the same fencing token. A client
/// that asks for the lock after another had it gets a larger one. The fencing tokens of different locks
/// are unrelated. The number is about as large as the time in microseconds since 1970, but do not read
/// it as a time. It is from 1 to 2⁵³ − 1, so that a double can hold it. [Kleppmann, "How to do
/// distributed locking", 2016; Lamport's clocks, 1978.]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(alias = "fencing_token")]
pub struct Fence(u64);

/// # Converting to and from numbers
impl Fence {
    /// The smallest fencing token.
    pub const MIN: Self = Self(1);

    /// The largest fencing token. A node whose counter has reached it issues no more for that lock.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// Returns the fencing token as a number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// Returns the fencing token as a signed 64-bit integer, for example for a `BIGINT` column. It is
    /// never negative, since none is above 2⁵³ − 1.
    pub const fn as_i64(self) -> i64 {
        self.0.cast_signed()
    }

    /// Creates a fencing token from its number.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] unless it is from 1 to 2⁵³ − 1.
    pub fn new(number: u64) -> Result<Self, InvalidOption> {
        match number {
            1..=0x1f_ffff_ffff_ffff => Ok(Self(number)),
            _ => Err(out_of_range(number)),
        }
    }
}

/// # For custom nodes
impl Fence {
    /// How far a proposal may take a node's counter ahead of the node's clock.
    const LEEWAY: Duration = Duration::from_secs(1);

    /// Returns a node's counter after it grants a lease. `counter` is its value before, if there
    /// was one, and `proposal` is the client's proposal. The node's clock shows `micros`
    /// microseconds since 1970. `None` if the counter has reached [`Fence::MAX`].
    ///
    /// A client proposes its current time. That keeps the counters of several nodes equal, and
    /// restarts a lost counter above its old value. To limit the effect of a wrong client clock, a
    /// proposal counts for at most a second ahead of the node's clock, and a new counter starts at
    /// most a second behind it.
    ///
    /// SAFETY RULE (protocol §9): the counter grows with each grant, whatever the client proposes.
    pub fn count(counter: Option<Self>, proposal: Self, micros: u64) -> Option<Self> {
        let leeway = u64::try_from(Self::LEEWAY.as_micros()).unwrap_or(u64::MAX);
        let most = micros.saturating_add(leeway).min(Self::MAX.0);
        let proposed = proposal.0.min(most);

        let counted = match counter {
            Some(counter) => proposed.max(counter.0 + 1),
            None => proposed
                .max(micros.saturating_sub(leeway))
                .clamp(Self::MIN.0, Self::MAX.0),
        };
        (counted <= Self::MAX.0).then_some(Self(counted))
    }

    /// Returns true if `self` leads `other` by more than correct clocks can explain: a second.
    pub fn is_far_ahead_of(self, other: Self) -> bool {
        u128::from(self.0.saturating_sub(other.0)) > Self::LEEWAY.as_micros()
    }
}

/// A waiter proposes its ticket as its fence.
impl From<Ticket> for Fence {
    fn from(ticket: Ticket) -> Self {
        Self(ticket.as_micros().clamp(Self::MIN.0, Self::MAX.0))
    }
}

impl From<Fence> for u64 {
    fn from(fence: Fence) -> Self {
        fence.0
    }
}

impl TryFrom<u64> for Fence {
    type Error = InvalidOption;

    fn try_from(number: u64) -> Result<Self, InvalidOption> {
        Self::new(number)
    }
}

/// Converts a fencing token for a database's `BIGINT` column.
impl From<Fence> for i64 {
    fn from(fence: Fence) -> Self {
        fence.as_i64()
    }
}

/// Converts a value that was read from a `BIGINT` column.
impl TryFrom<i64> for Fence {
    type Error = InvalidOption;

    fn try_from(number: i64) -> Result<Self, InvalidOption> {
        Self::new(u64::try_from(number).map_err(|_| out_of_range(number))?)
    }
}

fn out_of_range(number: impl fmt::Display) -> InvalidOption {
    InvalidOption::new("fence", format!("{number} is not between 1 and 2^53 - 1"))
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Fence {
    type Err = InvalidOption;

    /// Parses decimal digits, as [`Display`](fmt::Display) writes them.
    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        // `parse` alone would also accept a leading `+`.
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
        match text.parse() {
            Ok(number) if is_plain => Self::new(number),
            _ => Err(InvalidOption::new(
                "fence",
                format!("{} is not a number", quoted(text)),
            )),
        }
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for Fence {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.0)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Fence {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(u64::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// The part of a request that asks for a fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The node raises its counter to at least this number. A grant limits it to a second ahead of
    /// the node's clock; an extension does not.
    pub fence: Fence,
    /// How long the node keeps the counter after the last request for a fence.
    pub retention: Duration,
}

impl Proposal {
    /// How long nodes keep counters by default: 30 days.
    pub const DEFAULT_RETENTION: Duration = Duration::from_hours(30 * 24);

    /// Proposes `fence`, and asks nodes to keep the counter for `retention`.
    pub const fn new(fence: Fence, retention: Duration) -> Self {
        Self { fence, retention }
    }
}

/// The fence that follows from the nodes' counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fenced {
    /// A majority of the counters is at this number: it is the fence.
    Agreed(Fence),
    /// The counters differ. The holder can raise a majority of them to this number.
    Diverged(Fence),
    /// Fewer nodes than a majority have reported their counters.
    Uncounted,
}

impl Fenced {
    /// Derives the fence from `counters`, which yields the counter of each node with a valid,
    /// trusted lease. `silent` is how many nodes with low counters did not reply when the holder
    /// tried to raise them.
    ///
    /// SAFETY RULE (protocol §9): a majority has exactly this number. The holder first raises a
    /// majority to it if fewer have it, because the shared node then orders the fences of any two
    /// holders.
    pub fn by(
        quorum: Quorum,
        counters: &(impl Iterator<Item = Fence> + Clone),
        silent: usize,
    ) -> Self {
        let majority = quorum.majority();
        let is_agreed =
            |fence: &Fence| counters.clone().filter(|other| other == fence).count() >= majority;
        if let Some(fence) = counters.clone().find(is_agreed) {
            return Self::Agreed(fence);
        }

        let mut counters: Vec<Fence> = counters.clone().collect();
        if counters.len() < majority {
            return Self::Uncounted;
        }

        // Choose the lowest number that a majority can reach, so that one counter that is far ahead
        // does not pull the others up.
        counters.sort_unstable();
        Self::Diverged(counters[(majority - 1 + silent).min(counters.len() - 1)])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: u64 = 1_700_000_000_000_000;
    const SECOND: u64 = 1_000_000;

    fn count(counter: Option<u64>, proposal: u64) -> Option<u64> {
        let fence = |number| Fence::new(number).unwrap();
        Fence::count(counter.map(fence), fence(proposal), NOW).map(Fence::as_u64)
    }

    fn by(counters: &[u64], nodes: usize) -> Fenced {
        let counters = counters.iter().map(|number| Fence::new(*number).unwrap());
        Fenced::by(Quorum::of(nodes).unwrap(), &counters, 0)
    }

    #[test]
    fn a_node_counts_to_what_is_proposed_or_one_further() {
        assert_eq!(count(Some(7), NOW), Some(NOW));
        assert_eq!(count(Some(NOW), NOW), Some(NOW + 1));
        assert_eq!(count(Some(NOW + 5), NOW), Some(NOW + 6));
    }

    #[test]
    fn a_wrong_clock_takes_a_counter_no_further_than_a_second_from_the_nodes() {
        assert_eq!(
            count(Some(7), NOW + 365 * 86_400 * SECOND),
            Some(NOW + SECOND)
        );
        assert_eq!(count(None, NOW + 365 * 86_400 * SECOND), Some(NOW + SECOND));
        assert_eq!(count(None, 1), Some(NOW - SECOND));
        assert_eq!(count(Some(7), 1), Some(8));
    }

    #[test]
    fn a_counter_at_its_end_counts_no_further() {
        assert_eq!(count(Some(Fence::MAX.as_u64()), NOW), None);
        assert_eq!(Fence::count(None, Fence::MAX, u64::MAX), Some(Fence::MAX));
    }

    #[test]
    fn a_fence_is_what_a_majority_has_exactly() {
        assert_eq!(by(&[5, 5], 3), Fenced::Agreed(Fence(5)));
        assert_eq!(by(&[5, 6], 3), Fenced::Diverged(Fence(6)));
        assert_eq!(by(&[5, 6, 5], 3), Fenced::Agreed(Fence(5)));
        assert_eq!(
            by(&[900, 5, 6], 3),
            Fenced::Diverged(Fence(6)),
            "a majority can do without the first"
        );
        assert_eq!(by(&[6, 6, 5, 5], 5), Fenced::Diverged(Fence(6)));
        assert_eq!(by(&[9], 1), Fenced::Agreed(Fence(9)));
        assert_eq!(by(&[], 1), Fenced::Uncounted);
        assert_eq!(by(&[9], 3), Fenced::Uncounted);
    }

    #[test]
    fn a_silent_node_is_replaced_by_the_next_that_is_ahead() {
        let counters = [5, 6, 7, 900].map(|number| Fence::new(number).unwrap());
        let by = |silent| Fenced::by(Quorum::of(5).unwrap(), &counters.iter().copied(), silent);
        assert_eq!(
            [by(0), by(1), by(2)],
            [7, 900, 900].map(|number| Fenced::Diverged(Fence(number)))
        );
    }

    #[test]
    fn what_is_no_fence_is_refused() {
        let message = |text: &str| text.parse::<Fence>().unwrap_err().to_string();
        assert_eq!(
            message("0"),
            "invalid fence: 0 is not between 1 and 2^53 - 1"
        );
        assert_eq!(
            message("9007199254740992"),
            "invalid fence: 9007199254740992 is not between 1 and 2^53 - 1"
        );
        for text in ["", "+5", "-5", "5.0", "99999999999999999999"] {
            assert_eq!(
                message(text),
                format!("invalid fence: {text:?} is not a number")
            );
        }
        assert_eq!("42".parse::<Fence>().unwrap().to_string(), "42");
    }

    #[test]
    fn a_fence_goes_into_a_bigint_and_comes_back() {
        for fence in [Fence::MIN, Fence(NOW), Fence::MAX] {
            let number = i64::from(fence);
            assert_eq!(u64::try_from(number), Ok(fence.as_u64()));
            assert_eq!(
                (Fence::try_from(number).unwrap(), fence.as_i64()),
                (fence, number)
            );
        }
        for number in [0, -1, i64::MIN, 1 << 53, i64::MAX] {
            let refused = Fence::try_from(number).unwrap_err().to_string();
            assert_eq!(
                refused,
                format!("invalid fence: {number} is not between 1 and 2^53 - 1")
            );
        }
    }

    proptest! {
        #[test]
        fn a_counter_only_grows(counter in prop::option::of(1_u64..1 << 53), proposal in 1_u64..1 << 53, micros: u64) {
            let (counter, proposal) = (counter.map(Fence), Fence(proposal));
            let counted = Fence::count(counter, proposal, micros);
            prop_assert!(counted.is_none_or(|counted| Some(counted) > counter && Fence::new(counted.0).is_ok()));
            prop_assert_eq!(counted.is_none(), counter == Some(Fence::MAX));
        }
    }
}
