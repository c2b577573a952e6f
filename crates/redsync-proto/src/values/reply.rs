//! Defines a node's replies to acquire, extend and release, and the holder that a refusal names.

use alloc::string::String;
use core::fmt;
use core::time::Duration;

use crate::Fence;
use crate::words::clean;

/// The reply to a request to acquire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Acquired {
    /// The token has the lease for the expiry that the client asked for. Contains the lock's
    /// counter if the client asked for a fence.
    Granted(Option<Fence>),
    /// Another token has it.
    Taken(Holder),
}

/// What a request to extend does if the name is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfFree {
    /// Leaves it free.
    Leave,
    /// Grants it to the token. A guard repairs a lost lease in this way while its other leases are
    /// valid. Go's redsync: `WithSetNXOnExtend`.
    Retake,
}

/// The reply to a request to extend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::enum_variant_names,
    reason = "the plain outcome has the plain name"
)]
pub enum Extended<H = Holder> {
    /// The token's lease lasts for the expiry that the client asked for. Contains the lock's
    /// counter if the client asked for a fence.
    Extended(Option<Fence>),
    /// The name was free. The token has the lease again.
    Retaken,
    /// The name is free.
    NotHeld,
    /// Another token has it.
    HeldByAnother(H),
}

/// The reply to a request to release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::enum_variant_names,
    reason = "the plain outcome has the plain name"
)]
pub enum Released<H = Holder> {
    /// The token had the lease, and has it no longer.
    Released,
    /// The token had a queue entry, and has it no longer.
    Left,
    /// The name is free: the lease has expired, or the node never granted it.
    NotHeld,
    /// Another token has it.
    HeldByAnother(H),
}

/// Who has a lease on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    token: String,
    time_left: TimeLeft,
    /// True for 20 bytes that are no text, which is how rslock draws its tokens.
    is_binary_token: bool,
}

impl Holder {
    /// Creates a holder with `token`, whose lease lasts for another `time_left`.
    pub fn new(token: impl Into<String>, time_left: TimeLeft) -> Self {
        Self {
            token: token.into(),
            time_left,
            is_binary_token: false,
        }
    }

    /// Creates a holder from the `value` that a node stores.
    #[doc(hidden)]
    pub fn from_bytes(value: &[u8], time_left: TimeLeft) -> Self {
        const RSLOCK_BYTES: usize = 20;

        let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
        let is_binary = || str::from_utf8(value).is_err() || value.iter().any(is_control);
        Self {
            token: String::from_utf8_lossy(value).into_owned(),
            time_left,
            is_binary_token: value.len() == RSLOCK_BYTES && is_binary(),
        }
    }

    /// Returns the same holder with another time left.
    #[doc(hidden)]
    #[must_use]
    pub fn with_time_left(self, time_left: TimeLeft) -> Self {
        Self { time_left, ..self }
    }

    /// Returns true if the value could be a token, but only its TTL can tell it from data.
    #[doc(hidden)]
    pub fn needs_time_left(&self) -> bool {
        let if_long_lived = || self.clone().with_time_left(TimeLeft::For(Duration::MAX));
        self.is_binary_token || (!self.seems_no_lock() && if_long_lived().seems_no_lock())
    }

    /// Returns the token's text as the node stores it. Bytes that are not valid UTF-8 are replaced.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the owner's label, if the token has one. Tokens of other libraries have none.
    pub fn owner(&self) -> Option<&str> {
        crate::owner_in(&self.token).filter(|_| !self.is_binary_token)
    }

    /// Returns the holder's description of its work, if any. Any program may have written it, so
    /// escape it before you print it.
    pub fn payload(&self) -> Option<&str> {
        crate::payload_in(&self.token).filter(|_| !self.is_binary_token)
    }

    /// Returns when the holder asked for the lock: milliseconds since 1970, by its wall clock.
    /// `None` if the token does not say, like those of other libraries.
    ///
    /// A holder that waited in the queue got the lock later. Nodes do not record when.
    pub fn since(&self) -> Option<u64> {
        crate::facts_in(&self.token).map(|facts| facts.since)
    }

    /// Returns true if the holder renews its lease until it releases the lock. Then
    /// [`time_left`](Self::time_left) does not show when the lock becomes free. `None` if the token
    /// does not say, like those of other libraries.
    ///
    /// A process that adopts a lease keeps the token, so this still describes the first holder.
    /// It also stays true after the holder has crashed, or has left the lock in a minimum hold.
    pub fn renews(&self) -> Option<bool> {
        crate::facts_in(&self.token).map(|facts| facts.renews)
    }

    /// Returns how long the lease still lasts, by the node's clock.
    pub const fn time_left(&self) -> TimeLeft {
        self.time_left
    }

    /// Returns true if the key probably holds other data than a lock, such as a cached value.
    ///
    /// Lock libraries write a random text with a TTL. So a key is suspect if it has no TTL, if its
    /// value has characters that such texts lack, or if its value is too short to be random and
    /// lasts for more than a minute. An e-mail address in the value does not count as an owner's
    /// label. With a TTL, 20 bytes that are no text count as a lock, because rslock writes such.
    pub fn seems_no_lock(&self) -> bool {
        if self.token == crate::Token::READERS {
            return false;
        }

        let lasts_long = match self.time_left {
            TimeLeft::Forever => return true,
            TimeLeft::For(left) => left > Duration::from_mins(1),
            TimeLeft::Unknown => false,
        };
        if self.has_redsync_token() || self.is_binary_token {
            return false;
        }

        // A label and a payload may have any characters, so only the text before them is tested.
        let (random, may_be_short) = match (self.token.split_once('@'), self.owner()) {
            (Some((random, _)), Some(owner)) => (random, !is_domain(owner)),
            _ => (self.token.as_str(), false),
        };
        let is_token_byte = |byte: u8| byte.is_ascii_graphic() && !b"{}[]<>\"".contains(&byte);
        let is_token =
            self.token.len() <= crate::Token::MAX_BYTES && random.bytes().all(is_token_byte);

        // `christopher.miller@example.com` is long enough, but a random text of that length has a
        // digit or a capital.
        let is_address = self.owner().is_some_and(is_domain)
            && !random
                .bytes()
                .any(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase());
        let is_short = random.len() < 16 && !may_be_short;

        !is_token || (lasts_long && (is_short || is_address))
    }

    /// Returns true if the token has redsync's form: hexadecimal digits and a label. Fewer digits
    /// than redsync draws count only before a label of the form `HOST:PID`.
    #[doc(hidden)]
    pub fn has_redsync_token(&self) -> bool {
        let Some(owner) = self.owner() else {
            return false;
        };
        let random = self.token.split(['.', '@']).next().unwrap_or_default();

        let is_hex = !random.is_empty() && random.bytes().all(|byte| byte.is_ascii_hexdigit());
        let names_process = owner
            .rsplit_once(':')
            .is_some_and(|(_, pid)| pid.parse::<u32>().is_ok());
        is_hex && (random.len() == 2 * crate::Token::RANDOM_BYTES || names_process)
    }
}

/// Returns true for a text such as `example.com`.
fn is_domain(text: &str) -> bool {
    text.rsplit_once('.')
        .is_some_and(|(_, last)| last.bytes().all(|byte| byte.is_ascii_alphabetic()))
}

/// Writes the owner's label, or the beginning of a token without one.
impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_binary_token && !self.seems_no_lock() {
            return f.write_str("token <binary, like rslock's>");
        }
        show_owner(&self.token, f)
    }
}

/// Writes the label at the end of a token, or the beginning of a token without one.
///
/// # Errors
///
/// Any error from writing to `f`.
pub fn show_owner(token: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    // Any program may have written it, and at any length.
    const MAX_SHOWN_CHARS: usize = 16;
    match crate::owner_in(token) {
        Some(owner) => f.write_str(&clean(owner, crate::OwnerLabel::MAX_BYTES)),
        None => write!(f, "token {}", clean(token, MAX_SHOWN_CHARS)),
    }
}

/// How long a lease still lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TimeLeft {
    /// For about this long. It may be longer if the time exceeds what the node can represent.
    For(Duration),
    /// Forever: another program set the key without an expiry.
    Forever,
    /// The node did not say.
    Unknown,
}
