//! Keys and users as words of an `ACL SETUSER` command, which an operator pastes into `redis-cli`.
//!
//! Names may come from anywhere. None may become a wildcard, or a further rule.

use std::borrow::Cow;
use std::fmt::Write;

use crate::protocol::words::clean;

/// Returns the pattern for `key`.
///
/// Brackets escape a wildcard, because a shell would remove a backslash. No rule can contain a blank, and `redis-cli` takes quotes
/// for its own. So these, and bytes that a terminal does not show, are written as "none of the other visible ASCII characters".
pub(super) fn pattern_of(key: &str) -> String {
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
pub(super) fn word_of(user: &str) -> Cow<'_, str> {
    if !user.is_empty() && user.chars().all(is_plain) {
        return user.into();
    }
    let mut word = String::from('"');
    for byte in user.bytes() {
        match byte.is_ascii_alphanumeric() {
            true => word.push(byte.into()),
            false => _ = write!(word, "\\x{byte:02x}"),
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
        assert_eq!(word_of("ann@shop"), "ann@shop");
        assert_eq!(word_of("a ~*\n'"), r#""a\x20\x7e\x2a\x0a\x27""#);
    }
}
