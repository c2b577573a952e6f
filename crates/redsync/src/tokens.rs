//! Creates tokens and the default owner label. The protocol crate defines their format; this file
//! supplies the random bytes, the host name and the process id.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::protocol::{OwnerLabel, Token};
use crate::random;
use crate::sync::Mutex;

/// Returns a new token with `owner` as its label.
///
/// Its 20 random bytes come from this thread's cryptographic generator. Go's redsync: `genValue`.
pub fn random_token(owner: &OwnerLabel) -> Token {
    Token::new(random::unique_bytes(), owner)
}

/// Returns a new token that also contains the time of the request and whether the holder renews its
/// lease. `unix_millis` counts from 1970. See [`Token::drawn`].
pub fn drawn_token(owner: &OwnerLabel, unix_millis: u64, renews: bool) -> Token {
    Token::drawn(random::unique_bytes(), owner, unix_millis, renews)
}

/// Returns a token like [`drawn_token`], but for a reader, which shares the lock with other
/// readers. See [`Token::drawn_to_share`].
pub fn drawn_reader_token(owner: &OwnerLabel, unix_millis: u64, renews: bool) -> Token {
    Token::drawn_to_share(random::unique_bytes(), owner, unix_millis, renews)
}

/// Returns `host:pid` of this process. Characters that a label may not contain become `-`.
pub fn this_process() -> OwnerLabel {
    OwnerLabel::of_process(&crate::sys::host_name(), std::process::id())
}

/// Notices when a program's `token_fn` returns the same text twice in a row.
#[derive(Debug, Default)]
pub(crate) struct RepeatDetector {
    last: Mutex<Option<Token>>,
    has_repeated: AtomicBool,
}

impl RepeatDetector {
    /// Records `token`, and returns true for the first repetition.
    pub(crate) fn is_first_repeat(&self, token: &Token) -> bool {
        let last = self.last.lock().replace(token.clone());
        last.as_ref() == Some(token) && !self.has_repeated.swap(true, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn tokens_never_repeat() {
        let owner = OwnerLabel::new("web-2:311").unwrap();
        let tokens: HashSet<Token> = (0..10_000).map(|_| random_token(&owner)).collect();
        assert_eq!(tokens.len(), 10_000);
    }

    #[test]
    fn the_label_of_this_process_ends_with_its_number() {
        assert!(
            this_process()
                .as_str()
                .ends_with(&format!(":{}", std::process::id()))
        );
    }
}
