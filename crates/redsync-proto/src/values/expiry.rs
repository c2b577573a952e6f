//! Defines the TTL of a lease.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::time::Duration;

use crate::InvalidOption;

/// The TTL that a client requests for a lease: whole milliseconds, from 1 ms to 2⁵³ ms.
///
/// Both limits come from Redis, which counts expiry in milliseconds, and whose scripts represent
/// numbers exactly up to 2⁵³. Fractions of a millisecond are truncated, so that the holder never
/// relies on more time than the server granted. Go's redsync: `WithExpiry`; Redis: `PX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Expiry {
    millis: u64,
}

impl Expiry {
    /// The longest expiry: 2⁵³ ms, some 285,000 years.
    pub const MAX: Self = Self { millis: 1 << 53 };

    /// Creates an expiry of `duration`, truncated to whole milliseconds.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] when it is shorter than 1 ms (a server would delete the key at once) or
    /// longer than [`Expiry::MAX`].
    pub fn new(duration: Duration) -> Result<Self, InvalidOption> {
        let refuse = |reason: String| Err(InvalidOption::new("expiry", reason));
        match u64::try_from(duration.as_millis()) {
            Ok(0) if duration.is_zero() => refuse("it is zero; the minimum is 1ms".into()),
            Ok(0) => refuse(format!("{duration:?} is less than the 1ms minimum")),
            Ok(millis) if millis <= Self::MAX.millis => Ok(Self { millis }),
            _ => refuse(format!(
                "{} s is more than the longest expiry, 2^53 ms",
                duration.as_secs()
            )),
        }
    }

    /// Returns the expiry in milliseconds, the unit that servers use.
    pub const fn as_millis(self) -> u64 {
        self.millis
    }

    /// Returns the expiry as a [`Duration`].
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.millis)
    }
}

impl TryFrom<Duration> for Expiry {
    type Error = InvalidOption;

    fn try_from(duration: Duration) -> Result<Self, InvalidOption> {
        Self::new(duration)
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_duration())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonsense_is_refused_with_a_reason() {
        let message = |duration| Expiry::new(duration).unwrap_err().to_string();
        assert_eq!(
            message(Duration::ZERO),
            "invalid expiry: it is zero; the minimum is 1ms"
        );
        assert!(message(Duration::from_micros(999)).contains("999µs is less than the 1ms"));
        assert!(message(Duration::from_millis((1 << 53) + 1)).contains("longest expiry"));
        assert!(message(Duration::MAX).contains("longest expiry"));
    }

    #[test]
    fn fractions_of_a_millisecond_are_cut_off() {
        assert_eq!(
            Expiry::new(Duration::from_micros(2999))
                .unwrap()
                .as_millis(),
            2
        );
        assert_eq!(
            Expiry::new(Duration::from_millis(1 << 53)).unwrap(),
            Expiry::MAX
        );
    }
}
