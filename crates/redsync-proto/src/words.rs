//! Formats values for messages: durations, and untrusted text such as a server's replies and other
//! programs' tokens.
//!
//! Only this module escapes and shortens such text. The library's `NodeFault` passes every message
//! through [`clean`], and so does all other code that shows text from a server.

pub mod duration;
mod message;
pub mod shell;
mod topic;

use alloc::format;
use alloc::string::String;
use core::fmt::{self, Write};
use core::time::Duration;

pub use self::message::Message;
pub use self::topic::Topic;

/// Returns `text` without blanks, quotes and invisible characters around it.
///
/// The keys of locks depend on the result, because `REDSYNC_PREFIX` is read this way. So the set of
/// characters must not change, and the low quotes stay.
pub fn bare(text: &str) -> &str {
    text.trim_matches(|c| match c {
        '„' | '‚' => false,
        '\u{200b}' => true,
        c => is_blank(c) || is_quote(c) || c.is_control(),
    })
}

/// Returns true for whitespace and for a byte order mark.
pub fn is_blank(c: char) -> bool {
    c.is_whitespace() || c == '\u{feff}'
}

/// Returns true for a quote, also for one that a word processor has replaced.
pub fn is_quote(c: char) -> bool {
    QUOTES.iter().any(|family| family.contains(c))
}

/// Returns true if `close` ends a quotation that `open` began.
pub fn are_paired_quotes(open: char, close: char) -> bool {
    QUOTES
        .iter()
        .any(|family| family.contains(open) && family.contains(close))
}

/// Two families of quotes. Any character of a family closes a quotation that one of them opened.
const QUOTES: [&str; 2] = ["\"“”„«»", "'‘’‚`"];

/// Cuts the middle out of a `text` of more than `most` characters. A message that quotes long input
/// thus keeps its end, which says what was expected.
pub fn shortened(text: &str, most: usize) -> String {
    let length = text.chars().count();
    if length <= most {
        return text.into();
    }

    let kept = most / 2;
    let start = text.chars().take(kept);
    let end = text.chars().skip(length - kept);
    start.chain(['…']).chain(end).collect()
}

/// Escapes `text` to one line and cuts it after `most` characters, for a terminal, a log or a
/// message.
///
/// Control characters, and those that change how a terminal shows a line, are escaped as in Rust
/// (`\u{1b}`, `\n`). Quotes and backslashes stay, so that cleaning twice changes nothing.
pub fn clean(text: &str, most: usize) -> String {
    let mut cleaned = String::with_capacity(text.len().min(most));
    let mut left = most;

    for letter in text.chars() {
        let escaped = (!is_shown(letter)).then(|| letter.escape_default());
        let length = escaped.as_ref().map_or(1, ExactSizeIterator::len);
        if length > left {
            cleaned.push('…');
            break;
        }

        left -= length;
        match escaped {
            Some(escaped) => cleaned.extend(escaped),
            None => cleaned.push(letter),
        }
    }

    cleaned
}

/// Shows a user's `text` in double quotes. It escapes as `{:?}` does, but leaves accents and vowel signs.
pub fn quoted(text: &str) -> impl fmt::Display + '_ {
    fmt::from_fn(move |f| {
        f.write_char('"')?;
        for letter in text.chars() {
            if matches!(letter, '"' | '\\') || shell::is_hidden(letter) {
                write!(f, "{}", letter.escape_default())?;
            } else {
                f.write_char(letter)?;
            }
        }
        f.write_char('"')
    })
}

/// Returns false for control characters, and for invisible ones that reorder or hide their neighbours,
/// such as bidirectional overrides. Unlike `escape_debug`, it accepts accents and vowel signs.
fn is_shown(letter: char) -> bool {
    !letter.is_control()
        && !matches!(letter,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
        | '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}' | '\u{1d173}'..='\u{1d17a}'
        | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Says why a server does not vote yet, after "is" or "are". The client cannot tell a restart from a
/// server's first start, or from the first use of the failover guard on it.
pub const NEW_OR_RESTARTED: &str = "new to redsync, or recently restarted or failed over";

/// Says why a file cannot be decoded, after its name and "is".
pub const UNKNOWN_ENCODING: &str = "neither UTF-8 nor UTF-16 with a byte order mark";

/// Formats a duration for messages: `0.4 s`, `6.2 s`, `45 s`, `2 min 5 s`, `3 h 10 min`, `12 days`.
pub fn in_words(duration: Duration) -> String {
    let tenths = duration.as_millis().div_ceil(100);
    let seconds = duration.as_secs();
    let minutes = seconds / 60;
    let hours = seconds / 3600;

    match seconds {
        0..10 if !tenths.is_multiple_of(10) => format!("{}.{} s", tenths / 10, tenths % 10),
        0..10 => format!("{} s", tenths / 10),
        10..60 => format!("{seconds} s"),
        60..3600 => format!("{minutes} min {} s", seconds % 60),
        3600..172_800 => format!("{hours} h {} min", minutes % 60),
        _ => format!("{} days", hours / 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_loses_exactly_these_characters() {
        for c in char::MIN..=char::MAX {
            let is_listed = "\"'`\u{feff}\u{200b}“”‘’«»".contains(c);
            let is_removed = bare(c.encode_utf8(&mut [0; 4])).is_empty();
            assert_eq!(
                is_removed,
                is_listed || c.is_whitespace() || c.is_control(),
                "{c:?}"
            );
        }
    }

    #[test]
    fn nothing_reaches_the_terminal_that_is_more_than_text() {
        let hostile = "a\u{1b}[2Jb\u{7}c\nd\re\tf\u{9b}31mg\u{202e}h\u{2028}i\u{0}";
        let cleaned = clean(hostile, 1000);
        assert_eq!(
            cleaned,
            r"a\u{1b}[2Jb\u{7}c\nd\re\tf\u{9b}31mg\u{202e}h\u{2028}i\u{0}"
        );
        assert_eq!(
            clean(&cleaned, 1000),
            cleaned,
            "cleaning twice changes nothing"
        );
    }

    #[test]
    fn ordinary_text_of_any_language_stays_as_it_is() {
        let text = r#"ERR unknown command 'x', "zürich" \ 東京 é"#;
        assert_eq!(clean(text, 1000), text);
    }

    #[test]
    fn long_text_is_cut_and_no_escape_is_cut_in_two() {
        assert_eq!(clean("abcdef", 6), "abcdef");
        assert_eq!(clean("abcdefg", 6), "abcdef…");
        assert_eq!(clean("abc\u{1b}d", 6), "abc…");
        assert_eq!(clean(&"x".repeat(3_000_000), 10), "xxxxxxxxxx…");
    }

    #[test]
    fn a_long_message_keeps_its_start_and_its_end() {
        assert_eq!(shortened("äbcdéf", 6), "äbcdéf");
        assert_eq!(shortened("äbcdéfg", 6), "äbc…éfg");
    }

    #[test]
    fn messages_round_a_duration_to_a_useful_precision() {
        let words = |millis| in_words(Duration::from_millis(millis));
        assert_eq!(words(40), "0.1 s");
        assert_eq!(words(6_200), "6.2 s");
        assert_eq!(words(6_000), "6 s");
        assert_eq!(words(45_900), "45 s");
        assert_eq!(words(125_000), "2 min 5 s");
        assert_eq!(words(11_400_000), "3 h 10 min");
        assert_eq!(words(12 * 86_400_000), "12 days");
    }
}
