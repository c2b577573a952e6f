//! Implements the restart guard. A node that has restarted may have forgotten leases, so the client
//! ignores its grants until all such leases would have expired. That time is the node's
//! *quarantine*.

use core::time::Duration;

use crate::{Drift, Expiry};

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

/// The period in which a restarted node does not vote: the expiry plus the drift allowance.
///
/// SAFETY RULE (protocol §10): the votes of a restarted node count only for requests that were sent
/// after it had been up for so long. Until then, a holder may still trust a lease that the node
/// lost, and the node's vote could complete another majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quarantine(Duration);

impl Quarantine {
    /// Returns the quarantine for leases that last for `expiry`.
    pub const fn of(expiry: Expiry, drift: Drift) -> Self {
        Self(expiry.as_duration().saturating_add(drift.as_duration()))
    }

    /// Returns how long it lasts.
    pub const fn as_duration(self) -> Duration {
        self.0
    }

    /// Checks the vote of a node that has been up for `uptime`, on a request that was sent `ago`.
    ///
    /// # Errors
    ///
    /// [`Withheld`] if the vote does not count.
    pub fn vote(self, uptime: Uptime, ago: Duration) -> Result<(), Withheld> {
        match uptime {
            Uptime::Unbroken => Ok(()),
            Uptime::AtLeast(uptime) => match self.wait(uptime, ago) {
                None => Ok(()),
                wait => Err(Withheld { wait }),
            },
            Uptime::Contested(left) => Err(Withheld {
                wait: Some(self.0.saturating_add(left)),
            }),
            Uptime::Unknown => Err(Withheld { wait: None }),
        }
    }

    /// Returns how much of the quarantine is left for a node that has been up for `uptime`. `None`
    /// if its vote counts, because the quarantine was already over when the request was sent,
    /// `ago`.
    pub fn wait(self, uptime: Duration, ago: Duration) -> Option<Duration> {
        (uptime < self.0.saturating_add(ago)).then(|| self.0.saturating_sub(uptime))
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
        let quarantine = Quarantine::of(expiry, Drift::of(expiry, DriftFactor::default()).unwrap());
        let end = Duration::from_millis(8082);
        assert_eq!(quarantine.wait(SECOND, Duration::ZERO), Some(end - SECOND));
        assert_eq!(quarantine.wait(end, Duration::ZERO), None);
        assert_eq!(
            quarantine.wait(end, SECOND),
            Some(Duration::ZERO),
            "it began before the end"
        );
        assert_eq!(quarantine.wait(end + SECOND, SECOND), None);
        let contested = quarantine.vote(Uptime::Contested(SECOND), Duration::ZERO);
        assert_eq!(
            contested,
            Err(Withheld {
                wait: Some(end + SECOND)
            })
        );
    }
}
