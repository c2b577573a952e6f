//! Shortens long input in a message for stderr.

use super::wrapping::end_of_quotation;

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
