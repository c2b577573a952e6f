//! Defines the moments at which orders are given and pauses end.

use core::fmt;
use core::num::ParseIntError;
use core::str::FromStr;
use core::time::Duration;

/// A reading of a wall clock, in whole milliseconds since 1970. Scheduled times are whole seconds instead.
///
/// It is stored as its number of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(u64);

impl Timestamp {
    /// Returns the timestamp of a clock that shows `since_epoch`.
    pub fn new(since_epoch: Duration) -> Self {
        Self(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the timestamp with this number of milliseconds.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the start of a scheduled time.
    pub const fn from_second(second: u64) -> Self {
        Self(second.saturating_mul(1_000))
    }

    /// Reads a stored number of milliseconds, in which 0 stands for none.
    pub(crate) fn decode(millis: u64) -> Option<Self> {
        (millis > 0).then_some(Self(millis))
    }

    /// Returns the number that [`decode`](Self::decode) reads.
    pub(crate) fn encode(timestamp: Option<Self>) -> u64 {
        timestamp.map_or(0, |timestamp| timestamp.0)
    }

    /// Returns the time since 1970.
    pub const fn since_epoch(self) -> Duration {
        Duration::from_millis(self.0)
    }

    /// Returns the last scheduled time that is not after it.
    pub const fn second(self) -> u64 {
        self.0 / 1_000
    }

    /// Returns the first scheduled time that is not before it.
    pub const fn next_second(self) -> u64 {
        self.0.div_ceil(1_000)
    }

    /// Returns this timestamp, raised above `earlier` if necessary.
    #[must_use]
    pub fn after(self, earlier: Option<Self>) -> Self {
        earlier.map_or(self, |earlier| self.max(Self(earlier.0.saturating_add(1))))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Timestamp {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}
