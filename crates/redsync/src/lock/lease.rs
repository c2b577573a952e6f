//! Defines a held lock as a value, and its one-line text form.
//!
//! The format is `redsync:EXPIRY[+LOCK_DELAY][/PENDING_EXPIRY]:NAME:TOKEN[:FENCE]`. Times are in
//! milliseconds, and name and token are percent-encoded.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::engine::state::TokenState;
use crate::error::debug_error;
use crate::protocol::{Expiry, Fence, InvalidOption, LockName, Token};

/// Identifies a held lock, so that you can hand it to another process. Any process with the lease
/// can [adopt](crate::Mutex::adopt), extend and release the lock, on any machine.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use redsync::{Lease, Redsync};
///
/// let redsync = Redsync::connect(["memory:"]).await?;
/// let line = redsync.mutex("orders:42").lock().await?.into_lease().to_string();
///
/// let lease: Lease = line.parse()?; // in another process
/// let guard = redsync.adopt(&lease).await?;
/// # guard.unlock().await?;
/// # Ok(())
/// # }
/// ```
///
/// A lease has no end time, because clocks of different machines cannot be compared. Adopting asks
/// the nodes whether the lock is still held. Only one process should use a lease at a time. Keep it
/// secret from those who must not release the lock.
///
/// **Text.** [`Display`](fmt::Display) and [`FromStr`] use one line without spaces or shell
/// metacharacters, such as `redsync:8000:orders%3A42:5f1c…@web-2%3A311`. It contains the expiry in
/// milliseconds (and the lock delay, as in `8000+5000`), the name, the token, and the fencing token
/// if there is one. The feature `serde` uses the same line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    name: LockName,
    token: Token,
    expiry: Expiry,
    /// How much longer the nodes keep the lease if the holder loses the lock.
    lock_delay: Duration,
    /// The expiry in a request that was unanswered when the guard ended. A node may still apply
    /// that request after those of the adopting process. So that process must not trust its lease
    /// for longer than this.
    pending_expiry: Option<Expiry>,
    fence: Option<Fence>,
}

impl Lease {
    /// The prefix of every lease's text form.
    #[doc(hidden)]
    pub const PREFIX: &'static str = "redsync:";

    pub(crate) fn of(state: &TokenState) -> Self {
        Self {
            name: state.config.claim.name.clone(),
            token: state.config.claim.token.clone(),
            expiry: state.expiry(),
            lock_delay: state.lock_delay(),
            pending_expiry: state.pending_expiry(),
            fence: state.fence(),
        }
    }

    /// Creates the lease of a lock that another library acquired. The token is the value of the
    /// key. Go's redsync: `WithValue`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if a part is outside its range.
    pub fn from_parts(
        name: impl AsRef<str>,
        token: impl AsRef<str>,
        expiry: Duration,
    ) -> Result<Self, InvalidOption> {
        Ok(Self {
            name: LockName::new(name)?,
            token: Token::from_text(token)?,
            expiry: Expiry::new(expiry)?,
            lock_delay: Duration::ZERO,
            pending_expiry: None,
            fence: None,
        })
    }

    /// Adds a fencing token to the lease.
    #[must_use]
    pub fn with_fence(self, fence: Fence) -> Self {
        Self {
            fence: Some(fence),
            ..self
        }
    }

    /// Returns the lock's name.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// Returns the holder's token.
    pub fn token(&self) -> &Token {
        &self.token
    }

    /// Returns the lock's fencing token, if it was acquired [with one](crate::Mutex::fenced).
    pub const fn fence(&self) -> Option<Fence> {
        self.fence
    }

    pub(crate) const fn pending_expiry(&self) -> Option<Expiry> {
        self.pending_expiry
    }

    /// Returns the lock's [`lock_delay`](crate::Mutex::lock_delay). A process that adopts the lease
    /// keeps the delay.
    pub const fn lock_delay(&self) -> Duration {
        self.lock_delay
    }

    /// Returns how long each extension lasts.
    pub fn expiry(&self) -> Duration {
        self.expiry.as_duration()
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Self::PREFIX, self.expiry.as_millis())?;
        if !self.lock_delay.is_zero() {
            write!(f, "+{}", self.lock_delay.as_millis())?;
        }
        if let Some(pending_expiry) = self.pending_expiry {
            write!(f, "/{}", pending_expiry.as_millis())?;
        }

        let name = percent_encode(self.name.as_str());
        let token = percent_encode(self.token.as_str());
        write!(f, ":{name}:{token}")?;
        if let Some(fence) = self.fence {
            write!(f, ":{fence}")?;
        }
        Ok(())
    }
}

/// The error for a text that is not a valid lease.
#[derive(Clone, PartialEq, Eq)]
pub struct InvalidLease {
    reason: String,
}

impl fmt::Display for InvalidLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid lease: {}", self.reason)
    }
}

impl fmt::Debug for InvalidLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_error(f, self, "InvalidLease", &[("reason", &self.reason)])
    }
}

impl std::error::Error for InvalidLease {}

impl FromStr for Lease {
    type Err = InvalidLease;

    fn from_str(text: &str) -> Result<Self, InvalidLease> {
        let refuse = |reason: &str| InvalidLease {
            reason: reason.to_owned(),
        };

        let Some(parts) = text.trim().strip_prefix(Self::PREFIX) else {
            return Err(refuse(
                "it does not begin with \"redsync:\", as the line that `redsync lock` prints does",
            ));
        };
        let mut parts = parts.split(':');
        let (Some(millis), Some(name), Some(token), fence, None) = (
            parts.next(),
            parts.next(),
            parts.next(),
            parts.next(),
            parts.next(),
        ) else {
            return Err(refuse(
                "it does not have three or four parts after \"redsync:\"; was the line cut off?",
            ));
        };

        // The first part is `EXPIRY[+LOCK_DELAY][/PENDING_EXPIRY]`.
        let (millis, pending_expiry) = match millis.split_once('/') {
            Some((millis, pending_expiry)) => (millis, Some(pending_expiry)),
            None => (millis, None),
        };
        let (millis, lock_delay) = match millis.split_once('+') {
            Some((millis, lock_delay)) => (millis, Some(lock_delay)),
            None => (millis, None),
        };

        let number = |text: &str| {
            let millis = text
                .parse()
                .map_err(|_| refuse("its expiry is not a number of milliseconds"))?;
            Ok(Duration::from_millis(millis))
        };
        let decode = |part: &str| {
            percent_decode(part).ok_or_else(|| refuse("its percent-encoding is broken"))
        };
        let invalid = |invalid: InvalidOption| InvalidLease {
            reason: invalid.to_string(),
        };

        let lease =
            Self::from_parts(decode(name)?, decode(token)?, number(millis)?).map_err(invalid)?;
        let pending_expiry = pending_expiry
            .map(|text| Expiry::new(number(text)?).map_err(invalid))
            .transpose()?;
        let lock_delay = lock_delay.map_or(Ok(Duration::ZERO), number)?;

        // The message does not quote the text: if a colon in the name was not encoded, this part is
        // the secret token.
        let no_fence = |_| refuse("its last part, the fence, is not a number from 1 to 2^53 - 1");
        let fence = fence.map(str::parse).transpose().map_err(no_fence)?;

        Ok(Self {
            lock_delay,
            pending_expiry,
            fence,
            ..lease
        })
    }
}

/// Percent-encodes everything but letters, digits and `-._~@`. RFC 3986 §2.1.
fn percent_encode(text: &str) -> impl fmt::Display {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~')
        .remove(b'@');
    utf8_percent_encode(text, ESCAPED)
}

/// Decodes percent-encoded text. Returns `None` if a `%` lacks its two digits, which the
/// `percent_encoding` crate would accept, or if the result is not UTF-8.
fn percent_decode(text: &str) -> Option<String> {
    let has_digits = |rest: &str| {
        rest.as_bytes()
            .get(..2)
            .is_some_and(|pair| pair.iter().all(u8::is_ascii_hexdigit))
    };
    if !text.split('%').skip(1).all(has_digits) {
        return None;
    }

    percent_decode_str(text).decode_utf8().ok().map(Into::into)
}

#[cfg(feature = "serde")]
impl serde::Serialize for Lease {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Lease {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_lease_is_one_line_that_a_shell_leaves_alone() {
        let lease =
            Lease::from_parts("orders 42:$(rm)", "5f1c@web-2:311", Duration::from_secs(8)).unwrap();
        assert_eq!(
            lease.to_string(),
            "redsync:8000:orders%2042%3A%24%28rm%29:5f1c@web-2%3A311"
        );
    }

    #[test]
    fn what_is_no_lease_is_refused_with_a_reason() {
        let message = |text: &str| text.parse::<Lease>().unwrap_err().to_string();
        assert!(message("").contains("does not begin with \"redsync:\""));
        assert!(message("redsync:8000:name").contains("cut off"));
        assert!(message("redsync:soon:name:token").contains("milliseconds"));
        assert!(message("redsync:8000:na%2:token").contains("percent-encoding"));
        assert!(message("redsync:8000::token").contains("invalid name: it is empty"));
        assert!(message("redsync:0:name:token").contains("invalid expiry"));
        assert_eq!(
            message("redsync:8000:na:me:token"),
            "invalid lease: its last part, the fence, is not a number from 1 to 2^53 - 1"
        );
    }

    proptest! {
        #[test]
        fn every_lease_survives_being_written_and_read(
            name in ".{1,60}", token in ".{1,60}", millis in 1_u64..1 << 53, pending_expiry in prop::option::of(1_u64..1 << 53),
            fence in prop::option::of(1_u64..1 << 53), lock_delay in 0_u64..1 << 53,
        ) {
            let expiry = |millis| Expiry::new(Duration::from_millis(millis)).unwrap();
            let lease = Lease::from_parts(name, token, Duration::from_millis(millis)).unwrap();
            let fence = fence.map(|fence| Fence::new(fence).unwrap());
            let lock_delay = Duration::from_millis(lock_delay);
            let lease = Lease { lock_delay, pending_expiry: pending_expiry.map(expiry), fence, ..lease };
            let line = lease.to_string();
            prop_assert!(line.bytes().all(|b| b.is_ascii_graphic()));
            prop_assert_eq!(line.parse::<Lease>().unwrap(), lease);
        }
    }
}
