//! Reads the time for the code of a node. These are the system's clocks, unless a test of this project
//! has installed a simulated network. A program's paused time must not change a server's uptime.

#![cfg_attr(not(feature = "redis"), allow(dead_code))]

use std::ops::{Add, AddAssign, Sub};
use std::sync::OnceLock;
use std::time::Duration;

use super::{Clock, SystemClock};
use crate::protocol;

/// The clocks of a node.
pub(crate) struct NodeClock;

impl NodeClock {
    /// Returns the time by the [`SystemClock`], which counts while the machine is suspended.
    #[inline]
    pub(crate) fn now() -> protocol::Instant {
        #[cfg(feature = "_simulated-network")]
        if let Some(now) = super::simulated::read(Clock::now) {
            return now;
        }
        SystemClock.now()
    }

    /// Returns the time by the clock of tokio's timers, which may stop while the machine is suspended.
    #[inline]
    pub(crate) fn instant() -> TimerInstant {
        #[cfg(feature = "_simulated-network")]
        if let Some(now) = super::simulated::read(|_| tokio::time::Instant::now()) {
            return TimerInstant(now.into_std());
        }
        TimerInstant(std::time::Instant::now())
    }
}

/// A reading of a cheap clock, which shows how long a request has gone unanswered. That clock may stop
/// during a suspend, so its readings must not be compared with those of [`NodeClock::now`].
#[cfg(feature = "redis")]
#[derive(Clone, Copy)]
pub(crate) struct CoarseInstant(pub(crate) protocol::Instant);

#[cfg(feature = "redis")]
impl CoarseInstant {
    #[inline]
    pub(crate) fn now() -> Self {
        #[cfg(feature = "_simulated-network")]
        if let Some(now) = super::simulated::read(Clock::now) {
            return Self(now);
        }
        Self(crate::sys::coarse_now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        Self::now().0.saturating_since(self.0)
    }
}

/// A reading of [`NodeClock::instant`]. Unlike std's type, it measures its age by that same clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerInstant(std::time::Instant);

impl TimerInstant {
    #[inline]
    pub(crate) fn now() -> Self {
        NodeClock::instant()
    }

    pub(crate) fn elapsed(self) -> Duration {
        Self::now() - self
    }

    pub(crate) fn checked_sub(self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }

    /// Stops at the earliest instant that this machine can represent.
    pub(crate) fn saturating_sub(self, duration: Duration) -> Self {
        self.checked_sub(duration).unwrap_or_else(|| {
            let steps = (0..40).rev().map(|power| Duration::from_secs(1 << power));
            steps.fold(self, |instant, step| {
                instant.checked_sub(step).unwrap_or(instant)
            })
        })
    }
}

/// The origin lies a century back, because a server may have started long before this machine.
impl From<TimerInstant> for protocol::Instant {
    fn from(TimerInstant(time): TimerInstant) -> Self {
        const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);
        static FIRST: OnceLock<std::time::Instant> = OnceLock::new();

        // A simulated clock may show an earlier time than the first one.
        let first = *FIRST.get_or_init(|| time);
        Self::default() + CENTURY + time.saturating_duration_since(first)
            - first.saturating_duration_since(time)
    }
}

impl Add<Duration> for TimerInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for TimerInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for TimerInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

/// Gives zero if `earlier` is later.
impl Sub for TimerInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}
