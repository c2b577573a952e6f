//! Detects text that escapes its lock under dash. Any call may be refused for that, so the scanner skips all that it is
//! not sure of: quotes, comments, and whatever follows a here-document.

use std::ffi::OsString;
use std::fs;

use crate::process::search_path;

/// Returns true if `command` passes text with `&>` to dash. dash reads `job &>log` as `job & >log`,
/// and exits while the job runs.
pub(crate) fn escapes_lock(command: &[OsString]) -> bool {
    let [shell, option, text, ..] = command else {
        return false;
    };

    let text = text.to_string_lossy();
    let is_dash = || {
        let file = search_path::find(shell).and_then(|file| fs::canonicalize(file).ok());
        file.is_some_and(|file| file.ends_with("dash"))
    };
    let takes_text = option
        .to_str()
        .is_some_and(|option| option.starts_with('-') && option.ends_with('c'));

    takes_text && has_unquoted_redirection(&text) && is_dash()
}

/// Returns true if `&>` occurs outside quotes and comments. `a &&>file` is "and".
fn has_unquoted_redirection(text: &str) -> bool {
    let mut characters = text.chars();
    // The character that closes each open quotation, parenthesis and `${`.
    let mut closers = Vec::new();
    let mut last = ' ';

    loop {
        let rest = characters.as_str();
        let Some(character) = characters.next() else {
            return false;
        };
        let closer = closers.last().copied();
        // Quoting begins anew within `$(…)`.
        let is_quoted = matches!(closer, Some('"' | '}'));
        match character {
            _ if closer == Some(character) => _ = closers.pop(),
            _ if closer == Some('\'') => {}
            '\\' => _ = characters.next(),
            '"' => closers.push('"'),
            '(' if !is_quoted || last == '$' => closers.push(')'),
            '{' if last == '$' => closers.push('}'),
            // This may have quotes of its own.
            '`' if is_quoted => _ = characters.find(|next| *next == '`'),
            _ if is_quoted => {}
            '\'' => closers.push('\''),
            '#' if last.is_whitespace() || last == ';' => {
                characters.find(|next| *next == '\n');
            }
            // A here-document may contain anything.
            '<' if last == '<' => return false,
            _ if last != '&' && rest.starts_with("&>") => return true,
            _ => {}
        }
        last = character;
    }
}

#[cfg(test)]
mod tests {
    use super::has_unquoted_redirection;

    #[test]
    fn only_a_redirection_that_the_shell_reads_counts() {
        for text in [
            "job &>log",
            "job &>>log; next",
            "'a b' \"c\\\"\"&> log",
            "a # it's\nb &>log",
            "a#b &>c",
            r#"job "${x}" "`date`" &>log"#,
            r#"job "$(date)" &>log"#,
            r#"job "${A:-"${B}"}" &>log"#,
            r#"job "${f%"${f##*/}"}" "${x:-it's}" &>log"#,
        ] {
            assert!(has_unquoted_redirection(text), "{text}");
        }
        for text in [
            "job >log 2>&1",
            "bash -c 'job &>log'",
            "echo \"&>\"",
            "echo \\&>log",
            "a &&>b",
            r#"echo "$(echo "a&>b")""#,
            r#"echo "${x:-"a&>b"}""#,
            r#"echo "`echo "a&>b"`""#,
            r#"echo "${A:-"${B}"}" "x&>y""#,
            r#"echo "${x#"}"}" "x&>y""#,
            "a # &>",
            "a;# &>",
            "cat <<END\n&>\nEND",
        ] {
            assert!(!has_unquoted_redirection(text), "{text}");
        }
    }
}
