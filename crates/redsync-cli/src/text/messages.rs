//! Formats a message for stderr: shortens long input in it, and splits off the remedy, which gets a
//! line of its own.

/// Returns `message` with only the start of each long word and each long quotation.
pub(crate) fn shortened(message: &str) -> String {
    let mut text = String::new();
    for piece in pieces(message) {
        text.push_str(&abbreviate(piece));
        if piece.starts_with('"') && is_long(piece) {
            text.push('"');
        }
    }

    // The message is still too long if it has unquoted input with blanks. Cuts out the middle,
    // because the remedy is at the end.
    let is_too_long = text.chars().nth(MAX_MESSAGE_CHARS).is_some();
    if is_too_long && let Some((end, _)) = text.char_indices().nth_back(MAX_MESSAGE_CHARS / 4) {
        let start: String = text.chars().take(MAX_MESSAGE_CHARS / 2).collect();
        return format!("{}… {}", start, &text[end..]);
    }
    text
}

/// Returns `input`, or its start if it is long.
pub(crate) fn abbreviate(input: &str) -> String {
    if is_long(input) {
        input.chars().take(KEPT_CHARS).chain(['…']).collect()
    } else {
        input.to_owned()
    }
}

pub(crate) fn is_long(input: &str) -> bool {
    input.chars().nth(MAX_PIECE_CHARS).is_some()
}

/// Splits `message` into its cause and its remedy.
///
/// All messages, also the library's, have the form "cause; remedy", and the remedy begins with a
/// verb.
pub(crate) fn cause_and_remedy(message: &str) -> (&str, Option<&str>) {
    let mut at = 0;
    for piece in pieces(message) {
        at += piece.len();
        let rest = message[at..]
            .strip_prefix(' ')
            .filter(|_| piece.ends_with(';'));
        let next_word = rest.and_then(|rest| rest.split([' ', ':']).next());
        if next_word.is_some_and(|word| VERBS.contains(&word)) {
            return (&message[..at - 1], rest);
        }
    }
    (message, None)
}

/// Splits `text` into quotations as Rust writes them, single blanks, and the words between these.
fn pieces(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let first = text.chars().next()?;
        let end = match first {
            ' ' => 1,
            '"' => end_of_quotation(text).unwrap_or(text.find(' ').unwrap_or(text.len())),
            _ => text.find([' ', '"']).unwrap_or(text.len()),
        };
        let (piece, rest) = text.split_at(end);
        text = rest;
        Some(piece)
    })
}

fn end_of_quotation(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.char_indices().skip(1).find_map(|(at, c)| {
        let ends = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        ends.then_some(at + 1)
    })
}

/// The words with which a remedy begins.
const VERBS: &[&str] = &[
    "add", "ask", "check", "choose", "convert", "correct", "create", "delete", "divide", "give",
    "install", "list", "make", "name", "pass", "permit", "put", "raise", "release", "remove",
    "repeat", "run", "set", "shorten", "start", "to", "try", "unset", "use", "wait", "write",
];

/// The longest word or quotation, in characters.
const MAX_PIECE_CHARS: usize = 256;

/// How many characters remain of a longer word or quotation.
const KEPT_CHARS: usize = 60;

/// The longest message, in characters.
const MAX_MESSAGE_CHARS: usize = 2_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_begins_at_a_verb_outside_of_quotations() {
        assert_eq!(
            cause_and_remedy("it is empty; write 8s; use 9s"),
            ("it is empty", Some("write 8s; use 9s"))
        );
        assert_eq!(
            cause_and_remedy(r#"lock "a"; add: +get"#),
            (r#"lock "a""#, Some("add: +get"))
        );
        for whole in [
            r#"lock "a\"; use b" is taken"#,
            "it has 2000 bytes; the most is 1024",
            "a;",
            "é; ",
        ] {
            assert_eq!(cause_and_remedy(whole), (whole, None));
        }
    }

    #[test]
    fn only_the_start_of_long_input_remains() {
        for input in ["é".repeat(9_000), "a b".repeat(9_000), "\"\\".repeat(9_000)] {
            let quoted = shortened(&format!("{input:?} is no unit; write 8s"));
            assert!(
                quoted.chars().count() < 100 && quoted.ends_with("…\" is no unit; write 8s"),
                "{quoted}"
            );
            let bare = shortened(&format!("cannot read {input} here; write 8s"));
            assert!(
                bare.chars().count() < MAX_MESSAGE_CHARS && bare.ends_with("here; write 8s"),
                "{bare}"
            );
        }
        let short = r#"lock "a  b" is held by it's "x"#;
        assert_eq!(shortened(short), short);
    }
}
