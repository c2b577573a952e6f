//! Quotes keys and user names for the `ACL SETUSER` commands that our messages suggest. An operator
//! pastes them into `redis-cli`.
//!
//! The names are untrusted input. None may turn into a wildcard or an extra rule.

use std::borrow::Cow;
use std::fmt::Write;

use crate::protocol::words::clean;

/// Returns the pattern for `key`.
///
/// Wildcards are escaped by brackets, because a shell would remove a backslash. A rule cannot
/// contain a space, and `redis-cli` interprets quotes. So spaces, quotes and invisible bytes become
/// a negated class, which excludes all other visible ASCII characters.
pub(crate) fn key_pattern(key: &str) -> String {
    let mut pattern = String::with_capacity(key.len());
    for letter in key.chars() {
        match letter {
            '*' | '?' | '[' => pattern.extend(['[', letter, ']']),
            '\\' => pattern.push_str(r"[\\]"),
            '"' => pattern.push_str("[^!#-~]"),
            '\'' => pattern.push_str("[^!-&(-~]"),
            _ if is_plain(letter) => pattern.push(letter),
            _ => pattern.push_str(&"[^!-~]".repeat(letter.len_utf8())),
        }
    }

    pattern
}

/// Returns `user` as one word: as it is, or in the quotes of `redis-cli`.
pub(crate) fn quote_user(user: &str) -> Cow<'_, str> {
    if !user.is_empty() && user.chars().all(is_plain) {
        return user.into();
    }

    let mut word = String::from('"');
    for byte in user.bytes() {
        if byte.is_ascii_alphanumeric() {
            word.push(byte.into());
        } else {
            _ = write!(word, "\\x{byte:02x}");
        }
    }

    (word + "\"").into()
}

fn is_plain(letter: char) -> bool {
    let text = letter.to_string();
    !letter.is_whitespace() && !matches!(letter, '"' | '\'') && clean(&text, usize::MAX) == text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_one_word() {
        assert_eq!(quote_user("ann@shop"), "ann@shop");
        assert_eq!(quote_user("a ~*\n'"), r#""a\x20\x7e\x2a\x0a\x27""#);
    }
}
