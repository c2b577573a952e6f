//! Decides for how long a client's only server grants nothing, because it may have forgotten a lease.
//!
//! This is the default, and it is milder than the restart guard: it needs no request, it lasts one
//! minute at most, and it spares a server that seems to be the first at a local address. The node
//! collects the evidence during its handshake (protocol §10).

use core::time::Duration;

use crate::{Quarantine, Uptime};

/// What a node's handshakes have shown of its server. All times are lower bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerRun {
    /// How long ago the server started, or the client saw it replace another. `None` if it hides that.
    #[doc(hidden)]
    pub age: Option<Duration>,
    /// True if the server is on this machine, and no living client has met another one at its address.
    #[doc(hidden)]
    pub is_first: bool,
    /// How long ago the server was promoted. `None` if it was not, or hides that.
    #[doc(hidden)]
    pub since_promotion: Option<Duration>,
}

/// A period in which a server grants nothing. It may be over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// How long ago it began.
    pub age: Duration,
    /// How long it lasts in all.
    pub length: Duration,
}

#[doc(hidden)]
impl ServerRun {
    /// For how long a former primary is assumed to go on granting after a promotion.
    pub const RIVAL_TIME: Duration = Duration::from_secs(12);

    /// The longest wait for forgotten leases to expire.
    pub const LONGEST_WAIT: Duration = Duration::from_secs(60);

    /// Returns the pause that ends last, for leases with this `quarantine`.
    ///
    /// SAFETY RULE (protocol §10): a young server may have lost leases, unless it is the first. A
    /// promoted one may also lack those that its former primary goes on granting.
    pub fn pause(self, quarantine: Quarantine) -> Option<Pause> {
        let wait = quarantine.as_duration().min(Self::LONGEST_WAIT);
        let after_start = self.age.filter(|_| !self.is_first);
        let after_start = after_start.map(|age| Pause { age, length: wait });
        let after_promotion = self.since_promotion.map(|age| Pause {
            age,
            length: Self::RIVAL_TIME + wait,
        });

        match (after_start, after_promotion) {
            (Some(start), Some(promotion))
                if start.age.saturating_add(Self::RIVAL_TIME) < promotion.age =>
            {
                after_start
            }
            _ => after_promotion.or(after_start),
        }
    }

    /// Returns the uptime with which `quarantine` withholds votes until the [pause](Self::pause) ends.
    pub fn uptime(self, quarantine: Quarantine) -> Uptime {
        let Some(pause) = self.pause(quarantine) else {
            return Uptime::Unbroken;
        };

        let head_start = pause.age.saturating_add(quarantine.as_duration());
        match head_start.checked_sub(pause.length) {
            Some(uptime) => Uptime::AtLeast(uptime),
            None => Uptime::Contested(pause.length - head_start),
        }
    }

    /// Returns the uptime for the restart guard, if the node has `reported` another one.
    ///
    /// SAFETY RULE (protocol §10): the guard never ends before the default's pause.
    pub fn uptime_under_guard(self, quarantine: Quarantine, reported: Uptime) -> Uptime {
        match (self.uptime(quarantine), reported) {
            (Uptime::AtLeast(own), Uptime::AtLeast(reported)) => Uptime::AtLeast(own.min(reported)),
            (own @ Uptime::Contested(_), Uptime::AtLeast(_)) => own,
            _ => reported,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Drift, DriftFactor, Expiry};

    /// Returns the whole seconds for which a lock with this `expiry` still waits.
    fn wait(expiry: u64, uptime: impl Fn(Quarantine) -> Uptime) -> Option<u64> {
        let expiry = Expiry::new(secs(expiry)).unwrap();
        let drift = Drift::of(expiry, DriftFactor::new(0.0).unwrap()).unwrap();
        let quarantine = Quarantine::of(expiry, drift);
        let withheld = quarantine.vote(uptime(quarantine), Duration::ZERO).err()?;
        Some(withheld.wait?.as_secs())
    }

    fn run(age: u64, since_promotion: Option<u64>) -> ServerRun {
        ServerRun {
            age: Some(secs(age)),
            is_first: false,
            since_promotion: since_promotion.map(secs),
        }
    }

    const fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_young_server_pauses_for_one_expiry_and_one_minute_at_most() {
        assert_eq!(wait(8, |it| run(3, None).uptime(it)), Some(5));
        assert_eq!(wait(8, |it| run(9, None).uptime(it)), None);
        assert_eq!(wait(3_600, |it| run(3, None).uptime(it)), Some(57));
        assert_eq!(wait(3_600, |it| run(60, None).uptime(it)), None);
    }

    #[test]
    fn a_first_server_and_one_that_hides_its_age_do_not_pause() {
        let first = ServerRun {
            is_first: true,
            ..run(0, None)
        };
        assert_eq!(wait(8, |it| first.uptime(it)), None);
        assert_eq!(wait(8, |it| ServerRun::default().uptime(it)), None);
    }

    #[test]
    fn a_promotion_adds_12_s_and_the_later_end_counts() {
        assert_eq!(wait(8, |it| run(900, Some(0)).uptime(it)), Some(20));
        assert_eq!(wait(8, |it| run(900, Some(15)).uptime(it)), Some(5));
        assert_eq!(wait(8, |it| run(1, Some(15)).uptime(it)), Some(7));
        assert_eq!(wait(3_600, |it| run(900, Some(0)).uptime(it)), Some(72));
    }

    #[test]
    fn the_guard_keeps_its_whole_wait_and_gains_that_after_a_promotion() {
        let guarded = |age, promoted| {
            move |it| run(age, promoted).uptime_under_guard(it, Uptime::AtLeast(secs(age)))
        };
        assert_eq!(wait(70, guarded(0, None)), Some(70));
        assert_eq!(wait(8, guarded(900, Some(0))), Some(20));
        assert_eq!(wait(8, guarded(900, Some(15))), Some(5));
    }
}
