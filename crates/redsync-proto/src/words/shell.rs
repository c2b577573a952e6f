//! Quotes text for a shell, so that a suggested command runs none of it.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};

use super::is_shown;

/// Quotes `text` as one shell word. Every name and path in a suggested command goes through this.
pub fn for_shell(text: &str) -> String {
    if text.chars().any(is_hidden) {
        format!("$'{}'", text.chars().map(escaped).collect::<String>())
    } else {
        quoted(text)
    }
}

/// Puts `name` in quotes, if a shell would split or change it.
fn quoted(name: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_./:@%+,".contains(c);

    if !name.is_empty() && name.chars().all(is_plain) {
        name.to_owned()
    } else if name.contains('\'') && !name.contains(['"', '$', '`', '\\', '!']) {
        format!("\"{name}\"")
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    }
}

/// Returns true if a terminal does not show `c` as a character of its own.
pub fn is_hidden(c: char) -> bool {
    // A no-break space looks like a plain one.
    !is_shown(c) || (c.is_whitespace() && c != ' ')
}

/// Escapes `c` for use within `$'…'`.
fn escaped(c: char) -> String {
    match c {
        '\\' => r"\\".to_owned(),
        // A shell without `$'…'` would end the quotation at `\'`.
        '\'' => r"\047".to_owned(),
        '\n' | '\r' | '\t' => c.escape_default().to_string(),
        c if is_hidden(c) => c
            .to_string()
            .bytes()
            .map(|byte| format!("\\{byte:03o}"))
            .collect(),
        c => c.to_string(),
    }
}
