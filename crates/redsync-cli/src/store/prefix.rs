//! Determines the prefix of all keys: from `--prefix`, else from REDSYNC_PREFIX.
//!
//! `run --prefix` passes the prefix to its child command in REDSYNC_PREFIX, unless the user has set
//! that variable. The same rule applies to REDSYNC_NODES. `run` also sets REDSYNC_INHERITED_PREFIX
//! to the same value, so a nested redsync can tell that the prefix came from `run`, not the user.

use std::env;

use crate::cli::Global;
use crate::text::variables;

pub(crate) const VARIABLE: &str = "REDSYNC_PREFIX";
const INHERITED: &str = "REDSYNC_INHERITED_PREFIX";

/// Returns the prefix that the user has chosen, or else the inherited one.
pub(crate) fn get(given: &Global) -> Option<String> {
    own(given).or_else(inherited)
}

/// Returns the prefix that the user has chosen for this very command.
pub(crate) fn own(given: &Global) -> Option<String> {
    given.prefix.clone().or_else(from_user_variable)
}

/// Returns the variables to set for the command that `run` starts.
pub(crate) fn for_command(given: &Global) -> Vec<(&'static str, Option<String>)> {
    match &given.prefix {
        Some(prefix) if from_user_variable().is_none() => [VARIABLE, INHERITED]
            .map(|name| (name, Some(prefix.clone())))
            .into(),
        _ => Vec::new(),
    }
}

/// Returns REDSYNC_PREFIX, unless an enclosing `run` has set it.
fn from_user_variable() -> Option<String> {
    variables::read(VARIABLE).filter(|_| inherited().is_none())
}

/// Returns the prefix that an enclosing `run` has set. It is not trimmed, because `--prefix` is
/// not.
fn inherited() -> Option<String> {
    env::var(VARIABLE)
        .ok()
        .filter(|prefix| env::var(INHERITED).is_ok_and(|set| set == *prefix))
}
