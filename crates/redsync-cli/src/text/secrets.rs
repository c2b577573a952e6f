//! Hides passwords in messages that quote a misplaced argument. Each argument that looks like a URL
//! or a connection string is replaced by its redacted form.

use std::env;

use anstream::adapter::strip_str;
use redsync::node::redacted;
use redsync_proto::words::duration::to_halfwidth;
use redsync_proto::words::{bare, quoted};

/// Hides everything in `text` that may be a password, in whichever argument it stands. Call this
/// before quoting or cutting an argument.
pub(crate) fn masked(mut text: String) -> String {
    for argument in env::args_os().skip(1) {
        let argument = argument.to_string_lossy();
        let value = argument.split_once('=').map_or_default(|(_, value)| value);

        for suspect in [argument.as_ref(), value] {
            // A connection string, or a password that is an option of another program.
            let is_option = suspect.contains('=')
                && (suspect.contains(',') || suspect.to_lowercase().contains("pas"));
            if is_option || suspect.contains('@') || suspect.contains("://") {
                for spelling in [suspect, bare(suspect)].into_iter().flat_map(spellings) {
                    text = text.replace(&spelling, &redacted(suspect));
                }
            }
        }
    }
    text
}

/// Returns the ways in which a message may quote `argument`: as it is, escaped, in the narrow letters
/// of a duration, or without the control characters that clap drops.
fn spellings(argument: &str) -> impl Iterator<Item = String> {
    let unquoted = |text: String| text[1..text.len() - 1].to_owned();
    let escaped = unquoted(quoted(argument).to_string());
    [
        argument.to_owned(),
        escaped.chars().map(to_halfwidth).collect(),
        escaped,
        unquoted(format!("{argument:?}")),
        argument.escape_debug().to_string(),
        strip_str(argument).to_string(),
    ]
    .into_iter()
    .filter(|spelling| !spelling.is_empty())
}
