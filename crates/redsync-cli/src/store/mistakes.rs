//! Collects the mistakes in the environment and the nodes file with which two machines could hold
//! the same lock. A subcommand that takes a lock refuses them, and `doctor` reports them.
//!
//! They are not corrected, because that would move the keys. All other subcommands accept them, so
//! that the user can still list and release what is stored.

use redsync::redis::Finding;

use crate::cli::Global;
use crate::report::Failure;
use crate::store::nodes::{Nodes, Source};
use crate::store::{ignored_variables, prefix};

/// Fails with the first mistake.
pub(crate) fn refuse(subcommand: &str, nodes: &Nodes, given: &Global) -> Result<(), Failure> {
    match find(subcommand, nodes, given).into_iter().next() {
        Some(Finding { message, fix, .. }) => {
            Err(Failure::usage(message).with_fix(fix.unwrap_or_default()))
        }
        None => Ok(()),
    }
}

/// Returns an error for each mistake that `subcommand` refuses.
pub(crate) fn find(subcommand: &str, nodes: &Nodes, given: &Global) -> Vec<Finding> {
    let mut mistakes = ignored_variables::find(subcommand, nodes);
    mistakes.extend(prefix::mistake(given));
    if let Nodes::Urls(_, Source::File(file)) = nodes {
        mistakes.extend(file.mistakes(prefix::is_from_option(given)));
    }
    mistakes
}

/// When to make a correction that moves the keys. A job's record stays under its former key.
pub(super) const WHEN_TO_MOVE: &str =
    "on all machines while no lock is held (for `once`, just before the next scheduled time)";
