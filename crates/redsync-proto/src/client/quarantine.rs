//! Implements the restart guard. A node that has restarted may have forgotten leases, so the client
//! ignores its grants until all such leases would have expired. That time is the node's
//! *quarantine*.

use core::time::Duration;

use crate::{Drift, Expiry, Quarantine};

/// How long a node has certainly remembered every lease that it granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uptime {
    /// The node cannot lose a lease: its leases survive a restart, or their holders end with it.
    Unbroken,
    /// At least for this long. Before that, the node may have restarted, or replaced another.
    AtLeast(Duration),
    /// The node has just replaced a primary, which may still grant leases for this long.
    Contested(Duration),
    /// The node does not say.
    Unknown,
}

/// The grant of a node that may have lost another client's lease in a restart. It does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Withheld {
    /// How long until the node votes again; `None` if it does not say how long it has been up.
    pub wait: Option<Duration>,
}

/// For how long a restarted node does not vote: the expiry plus the drift allowance.
///
/// SAFETY RULE (protocol §10): the votes of a restarted node count only for requests that were sent
/// after it had been up for so long. Until then, a holder may still trust a lease that the node
/// lost, and the node's vote could complete another majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QuarantineLength(Duration);

impl QuarantineLength {
    /// Returns the quarantine's length for leases that last for `expiry`.
    pub const fn of(expiry: Expiry, drift: Drift) -> Self {
        Self(expiry.as_duration().saturating_add(drift.as_duration()))
    }

    /// Returns the length as a duration.
    pub const fn as_duration(self) -> Duration {
        self.0
    }

    /// Returns the quarantine of a node that has been up for `uptime`.
    #[inline]
    pub fn quarantine(self, uptime: Uptime) -> Quarantine {
        match uptime {
            Uptime::Unbroken => Quarantine::None,
            Uptime::AtLeast(uptime) => Quarantine::since(uptime, self.0),
            Uptime::Contested(left) => Quarantine::Left(self.0.saturating_add(left)),
            Uptime::Unknown => Quarantine::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DriftFactor;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_vote_counts_when_the_attempt_began_after_the_quarantine() {
        let expiry = Expiry::new(8 * SECOND).unwrap();
        let length =
            QuarantineLength::of(expiry, Drift::of(expiry, DriftFactor::default()).unwrap());
        let end = Duration::from_millis(8082);
        let wait = |uptime, ago| length.quarantine(uptime).vote(ago).err()?.wait;
        let (up, now) = (Uptime::AtLeast, Duration::ZERO);
        assert_eq!(wait(up(SECOND), now), Some(end - SECOND));
        assert_eq!(wait(up(end), now), None);
        assert_eq!(wait(up(end), SECOND), Some(now), "it began before the end");
        assert_eq!(wait(up(end + SECOND), SECOND), None);
        assert_eq!(wait(Uptime::Contested(SECOND), now), Some(end + SECOND));
    }
}
