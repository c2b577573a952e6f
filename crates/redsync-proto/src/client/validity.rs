//! Computes how long a client may trust its lock. It keeps a conservative end for its lease on each
//! node, and the lock is valid while a majority of these ends lies in the future. The clock drift
//! allowance and the request timeout are here too, because both are fractions of the expiry.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec;
use core::time::Duration;

use crate::{Expiry, Instant, InvalidOption, Quorum};

/// The fraction of the expiry that is allowed for clocks running at different speeds. Default 0.01,
/// range [0, 1).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DriftFactor(f64);

impl DriftFactor {
    /// Creates a drift factor.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] when it is not in [0, 1): a negative drift would trust a lease beyond its
    /// end, and from 1 on nothing would be left of it.
    pub fn new(factor: f64) -> Result<Self, InvalidOption> {
        if (0.0..1.0).contains(&factor) {
            Ok(Self(factor))
        } else {
            Err(InvalidOption::new(
                "drift_factor",
                format!("{factor} is not in [0, 1)"),
            ))
        }
    }
}

impl Default for DriftFactor {
    fn default() -> Self {
        Self(0.01)
    }
}

/// The allowance for clocks that run at different speeds: expiry × drift factor + 2 ms.
///
/// The 2 ms stand for the precision of the server's expiry and for short expiries. Redlock
/// §"Is the algorithm asynchronous?"; redlock-rb's `drift`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drift(Duration);

impl Drift {
    const FLOOR: Duration = Duration::from_millis(2);

    /// Returns the drift allowance for leases of `expiry`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] when it would leave nothing of the expiry: such a lock could never be
    /// held.
    pub fn of(expiry: Expiry, factor: DriftFactor) -> Result<Self, InvalidOption> {
        // Rounded up, on the cautious side. Beyond 2^53 ns a double is exact to less than the
        // floor.
        let share = nanos_of(expiry) * factor.0;
        let whole = share as u64;
        let nanos = if (whole as f64) < share {
            whole.saturating_add(1)
        } else {
            whole
        };

        let drift = Duration::from_nanos(nanos).saturating_add(Self::FLOOR);
        if drift >= expiry.as_duration() {
            let reason = format!(
                "{expiry} leaves no time to hold the lock, because {drift:?} is reserved for \
                 clock drift"
            );
            return Err(InvalidOption::new("expiry", reason).with_fix("use a longer expiry"));
        }

        Ok(Self(drift))
    }

    /// Returns the allowance as a [`Duration`].
    pub const fn as_duration(self) -> Duration {
        self.0
    }
}

/// When each node's lease ends, as far as the client can be certain. `valid_until` follows from
/// that.
///
/// SAFETY RULE (protocol §3): an end is `sent + expiry − drift`. The client reads `sent` *before*
/// it sends the first byte. The node grants later than that, so its own lease ends later.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseEnds {
    quorum: Quorum,
    ends: Box<[Option<Instant>]>,
    /// Cached, because clients read it more often than the ends change.
    valid_until: Option<Instant>,
}

impl LeaseEnds {
    /// Creates the state with no lease on any node.
    pub fn none(quorum: Quorum) -> Self {
        Self {
            quorum,
            ends: vec![None; quorum.nodes()].into(),
            valid_until: None,
        }
    }

    /// Returns how long a lease is certainly valid, counted from before the client sends its
    /// request.
    pub fn trusted(expiry: Expiry, drift: Drift) -> Duration {
        expiry.as_duration().saturating_sub(drift.as_duration())
    }

    /// Records that node number `node` granted a lease that ends at `end`.
    pub fn grant(&mut self, node: usize, end: Instant) {
        self.ends[node] = Some(end);
        self.valid_until = self.majority_end();
    }

    /// Returns when the lease on node number `node` ends, if there is one.
    pub fn end_on(&self, node: usize) -> Option<Instant> {
        self.ends[node]
    }

    /// Records that node number `node` has no lease.
    pub fn lose(&mut self, node: usize) {
        if self.ends[node].take().is_some() {
            self.valid_until = self.majority_end();
        }
    }

    /// Limits every lease end to `end`. Call this before sending a request that may shorten the
    /// leases: nodes may apply it even if the client never sees a reply.
    pub fn cap(&mut self, end: Instant) {
        for lease in self.ends.iter_mut().flatten() {
            *lease = (*lease).min(end);
        }
        self.valid_until = self.valid_until.map(|until| until.min(end));
    }

    /// Returns the instant until which the lock is valid.
    ///
    /// SAFETY RULE (protocol §3): the M-th largest lease end. Until then, and no longer, a majority
    /// of the leases is valid.
    ///
    /// `None` if fewer than M nodes have granted. Acquiring, extending and losing all follow from
    /// this rule.
    pub const fn valid_until(&self) -> Option<Instant> {
        self.valid_until
    }

    fn majority_end(&self) -> Option<Instant> {
        let majority = self.quorum.majority();
        if self.ends.iter().flatten().count() < majority {
            return None;
        }

        // N is small: counts, for each end, how many leases last at least as long.
        let leases_lasting = |end: Instant| {
            self.ends
                .iter()
                .flatten()
                .filter(|other| **other >= end)
                .count()
        };

        self.ends
            .iter()
            .flatten()
            .copied()
            .filter(|end| leases_lasting(*end) >= majority)
            .max()
    }
}

/// The fraction of the expiry that one node may take to answer. Default 0.05, range (0, 1).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TimeoutFactor(f64);

impl TimeoutFactor {
    /// Creates a timeout factor. Go's redsync: `WithTimeoutFactor`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] when it is not in (0, 1).
    pub fn new(factor: f64) -> Result<Self, InvalidOption> {
        if factor > 0.0 && factor < 1.0 {
            Ok(Self(factor))
        } else {
            Err(InvalidOption::new(
                "timeout_factor",
                format!("{factor} is not between 0 and 1"),
            ))
        }
    }
}

impl Default for TimeoutFactor {
    fn default() -> Self {
        Self(0.05)
    }
}

/// How long one node may take to answer, once it is connected: expiry × timeout factor, but at
/// least 50 ms, at most 2 s, and never longer than the expiry.
///
/// A fraction alone would be too short for short leases and far too long for long ones, hence the
/// clamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTimeout(Duration);

impl RequestTimeout {
    /// The shortest request timeout.
    pub const LEAST: Duration = Duration::from_millis(50);
    /// The longest request timeout.
    pub const MAX: Duration = Duration::from_secs(2);

    /// Returns the timeout of requests for leases of `expiry`.
    pub fn of(expiry: Expiry, factor: TimeoutFactor) -> Self {
        let share = Duration::from_nanos((nanos_of(expiry) * factor.0) as u64);
        let clamped = share.clamp(Self::LEAST, Self::MAX);
        Self(clamped.min(expiry.as_duration()))
    }

    /// Returns the *patience* for leases of `expiry`: how long a node that is slow, but not dead, may
    /// take to answer. It is a quarter of the expiry, and at most 30 s.
    #[doc(hidden)]
    pub fn patience(expiry: Duration) -> Duration {
        (expiry / 4).min(Duration::from_secs(30))
    }

    /// Returns this timeout, limited to `most`.
    pub fn at_most(self, most: Duration) -> Self {
        Self(self.0.min(most))
    }

    /// Returns the timeout as a [`Duration`].
    pub const fn as_duration(self) -> Duration {
        self.0
    }
}

/// Converts by way of 64 bits if they suffice, because converting 128 bits takes 70 instructions.
fn nanos_of(expiry: Expiry) -> f64 {
    let nanos = expiry.as_duration().as_nanos();
    match u64::try_from(nanos) {
        Ok(nanos) => nanos as f64,
        Err(_) => large_as_float(nanos),
    }
}

#[cold]
#[inline(never)]
fn large_as_float(number: u128) -> f64 {
    number as f64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn expiry(millis: u64) -> Expiry {
        Expiry::new(Duration::from_millis(millis)).unwrap()
    }

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    #[test]
    fn drift_is_a_share_of_the_expiry_and_two_milliseconds() {
        let drift = Drift::of(expiry(8000), DriftFactor::default()).unwrap();
        assert_eq!(drift.as_duration(), Duration::from_millis(82));
        let drift = Drift::of(expiry(8000), DriftFactor::new(0.0).unwrap()).unwrap();
        assert_eq!(drift.as_duration(), Duration::from_millis(2));
    }

    #[test]
    fn an_expiry_that_drift_eats_up_is_refused() {
        let message = Drift::of(expiry(2), DriftFactor::default())
            .unwrap_err()
            .to_string();
        assert_eq!(
            message,
            "invalid expiry: 2ms leaves no time to hold the lock, because 2.02ms is reserved for \
             clock drift; use a longer expiry"
        );
        assert!(Drift::of(expiry(3), DriftFactor::default()).is_ok());
    }

    #[test]
    fn factors_outside_their_range_are_refused() {
        for factor in [-0.01, 1.0, 2.0, f64::NAN, f64::INFINITY] {
            assert!(DriftFactor::new(factor).is_err(), "{factor}");
            assert!(TimeoutFactor::new(factor).is_err(), "{factor}");
        }
        assert!(TimeoutFactor::new(0.0).is_err());
        assert_eq!(
            DriftFactor::new(1.5).unwrap_err().to_string(),
            "invalid drift_factor: 1.5 is not in [0, 1)"
        );
    }

    #[test]
    fn a_lease_is_trusted_from_before_it_was_asked_for_and_not_to_its_end() {
        let drift = Drift::of(expiry(8000), DriftFactor::default()).unwrap();
        assert_eq!(
            at(1000) + LeaseEnds::trusted(expiry(8000), drift),
            at(1000 + 8000 - 82)
        );
    }

    #[test]
    fn valid_until_is_the_mth_largest_end() {
        let mut ends = LeaseEnds::none(Quorum::of(5).unwrap());
        assert_eq!(ends.valid_until(), None);
        ends.grant(0, at(50));
        ends.grant(3, at(10));
        assert_eq!(ends.valid_until(), None, "two of five are no majority");
        ends.grant(1, at(40));
        assert_eq!(ends.valid_until(), Some(at(10)));
        ends.grant(2, at(30));
        assert_eq!(ends.valid_until(), Some(at(30)));
        ends.lose(0);
        assert_eq!(ends.valid_until(), Some(at(10)));
    }

    #[test]
    fn a_shorter_extension_shortens_trust_before_it_is_answered() {
        let mut ends = LeaseEnds::none(Quorum::of(1).unwrap());
        ends.grant(0, at(50));
        ends.cap(at(20));
        assert_eq!(ends.valid_until(), Some(at(20)));
    }

    #[test]
    fn the_request_timeout_is_clamped() {
        let timeout =
            |millis| RequestTimeout::of(expiry(millis), TimeoutFactor::default()).as_duration();
        assert_eq!(timeout(8000), Duration::from_millis(400));
        assert_eq!(timeout(100), Duration::from_millis(50));
        assert_eq!(timeout(20), Duration::from_millis(20));
        assert_eq!(timeout(3_600_000), Duration::from_secs(2));
    }

    proptest! {
        #[test]
        fn valid_until_agrees_with_sorting(ends in prop::collection::vec(prop::option::of(0_u64..20), 1..9)) {
            let quorum = Quorum::of(ends.len()).unwrap();
            let mut leases = LeaseEnds::none(quorum);
            for (node, end) in ends.iter().enumerate() {
                if let Some(end) = end {
                    leases.grant(node, at(*end));
                }
            }
            let mut sorted: Vec<u64> = ends.iter().flatten().copied().collect();
            sorted.sort_unstable_by(|a, b| b.cmp(a));
            let expected = sorted.get(quorum.majority() - 1).copied().map(at);
            prop_assert_eq!(leases.valid_until(), expected);
        }

        #[test]
        fn valid_until_follows_whatever_happens_to_the_ends(
            nodes in 1_usize..6,
            happening in prop::collection::vec((0_usize..5, 0_u64..20, 0_u8..3), 0..40),
        ) {
            let mut leases = LeaseEnds::none(Quorum::of(nodes).unwrap());
            for (node, end, what) in happening {
                match what {
                    0 => leases.grant(node % nodes, at(end)),
                    1 => leases.lose(node % nodes),
                    _ => leases.cap(at(end)),
                }
                prop_assert_eq!(leases.valid_until(), leases.majority_end());
            }
        }
    }
}
