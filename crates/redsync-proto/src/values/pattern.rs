//! Implements glob patterns for lock names, with the syntax of Redis. Matching works on bytes, and
//! backtracks only to the last `*`.

use alloc::format;
use alloc::string::String;

use crate::{InvalidOption, LockName};

/// A glob pattern for names, matched byte by byte as in the Redis commands `KEYS` and `SCAN`:
///
/// | written | matches |
/// | --- | --- |
/// | `*` | any text, the empty one too |
/// | `?` | one byte |
/// | `[abc]`, `[a-c]`, `[^abc]` | one byte out of these, or none of these |
/// | `\` and a character | that character |
///
/// Any other character matches itself. The whole name has to match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern(String);

impl Pattern {
    /// The longest pattern, in bytes.
    pub const MAX_BYTES: usize = 2 * LockName::MAX_BYTES;

    /// Creates a pattern from `text`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] when it is empty or longer than [`Pattern::MAX_BYTES`].
    pub fn new(text: impl Into<String>) -> Result<Self, InvalidOption> {
        let text = text.into();
        match text.len() {
            0 => Err(InvalidOption::new(
                "pattern",
                "it is empty; * matches every name",
            )),
            bytes if bytes > Self::MAX_BYTES => {
                Err(InvalidOption::too_long("pattern", bytes, Self::MAX_BYTES))
            }
            _ => Ok(Self(text)),
        }
    }

    /// Returns the pattern that matches every name: `*`.
    pub fn everything() -> Self {
        Self("*".into())
    }

    /// Returns the pattern's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a pattern that matches at least the slots of the semaphores whose names match this
    /// one. `None` if this pattern matches them already, or leaves no room.
    #[doc(hidden)]
    pub fn for_slots(&self) -> Option<Self> {
        // A slot's name begins with a brace, unless the semaphore's name has a hash tag.
        let text = self.as_str();
        let matches_start = text.starts_with('*') || text.contains('{');
        let slots = match (matches_start, text.ends_with('*')) {
            (true, true) => return None,
            (true, false) => format!("{text}*:redsync:*slot:*"),
            (false, _) => format!("{{{text}}}:redsync:slot:*"),
        };
        Self::new(slots).ok()
    }

    /// Returns true if the whole of `name` matches.
    pub fn matches(&self, name: &str) -> bool {
        let mut pattern = self.0.as_bytes();
        let mut name = name.as_bytes();

        // The pattern after the last star, and the part of the name that the star may still take.
        // Earlier stars need no second try, because the last one can take all that they could.
        let mut star: Option<(&[u8], &[u8])> = None;
        loop {
            if let [b'*', rest @ ..] = pattern {
                pattern = rest;
                star = Some((rest, name));
                continue;
            }

            if let Some((byte, rest_of_name)) = name.split_first() {
                if let Some(rest) = match_byte(pattern, *byte) {
                    pattern = rest;
                    name = rest_of_name;
                    continue;
                }
            } else if pattern.is_empty() {
                return true;
            }

            // A mismatch: let the last star take one more byte, and try again.
            match star {
                Some((after, [_, rest @ ..])) => {
                    pattern = after;
                    name = rest;
                    star = Some((after, rest));
                }
                Some((_, [])) | None => return false,
            }
        }
    }
}

/// Returns the rest of a pattern if its first part matches `byte`. The pattern must not begin with
/// a star.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (matches, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', set @ ..] => match_set(set, byte),
        [b'\\', escaped, rest @ ..] => (*escaped == byte, rest),
        [plain, rest @ ..] => (*plain == byte, rest),
    };
    matches.then_some(rest)
}

/// Returns whether a set matches `byte`, and what follows the set. `set` begins after the `[`. A
/// set without a `]` ends with the pattern.
fn match_set(set: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut set) = match set {
        [b'^', rest @ ..] => (true, rest),
        set => (false, set),
    };

    let mut is_member = false;
    let rest = loop {
        set = match set {
            [] => break set,
            [b']', rest @ ..] => break rest,
            [b'\\', escaped, rest @ ..] => {
                is_member |= *escaped == byte;
                rest
            }
            [first, b'-', last, rest @ ..] => {
                is_member |= (*first.min(last)..=*first.max(last)).contains(&byte);
                rest
            }
            [plain, rest @ ..] => {
                is_member |= *plain == byte;
                rest
            }
        };
    };

    (is_member != is_negated, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_as_they_do_in_redis() {
        let cases = [
            ("*", "", true),
            ("*", "orders:42", true),
            ("orders:*", "orders:", true),
            ("orders:*", "order:42", false),
            ("*:42", "orders:42", true),
            ("o*r*s", "orders", true),
            ("o*x*s", "orders", false),
            ("a*b*c", "aXbXcXbXc", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("na??ve", "naïve", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("[a-]", "-", false),
            ("[a-]", "^", true),
            ("[]", "]", false),
            ("[^]", "x", true),
            ("[ab", "b", true),
            (r"\*", "*", true),
            (r"\*", "x", false),
            (r"[\]]", "]", true),
            (r"a\", r"a\", true),
            (r"\a", "a", true),
            ("plain", "plain", true),
            ("plain", "plains", false),
        ];
        for (pattern, name, matches) in cases {
            assert_eq!(
                Pattern::new(pattern).unwrap().matches(name),
                matches,
                "{pattern} {name}"
            );
        }
    }

    #[test]
    fn a_pattern_of_many_stars_takes_no_time() {
        let pattern = Pattern::new("a*".repeat(500) + "b").unwrap();
        assert!(!pattern.matches(&"a".repeat(LockName::MAX_BYTES)));
    }

    #[test]
    fn a_pattern_is_neither_empty_nor_too_long() {
        let message = |text: &str| Pattern::new(text).unwrap_err().to_string();
        assert!(message("").contains("* matches every name"));
        assert!(message(&"p".repeat(2049)).contains("2049 bytes"));
        assert_eq!(Pattern::everything(), Pattern::new("*").unwrap());
    }
}
