//! Hides passwords in messages that quote a misplaced argument. Each argument that looks like a URL
//! or a connection string is replaced by its redacted form.

use std::env;

use redsync::node::redacted;

/// Hides everything in `text` that may be a password, in whichever argument it stands. Call this
/// before quoting or cutting an argument.
pub(crate) fn masked(mut text: String) -> String {
    for argument in env::args_os().skip(1) {
        let argument = argument.to_string_lossy();
        let value = argument.split_once('=').map_or("", |(_, value)| value);

        for suspect in [argument.as_ref(), value] {
            // A connection string, or a password that is an option of another program.
            let is_option = suspect.contains('=')
                && (suspect.contains(',') || suspect.to_lowercase().contains("pas"));
            if is_option || suspect.contains('@') || suspect.contains("://") {
                text = text.replace(suspect, &redacted(suspect));
            }
        }
    }
    text
}
