//! Collects the mistakes in the environment and the nodes file with which two machines could hold
//! the same lock. A subcommand that takes a lock refuses them, and `doctor` reports them.
//!
//! They are not corrected, because that would move the keys. All other subcommands accept them, so
//! that the user can still list and release what is stored.

use redsync::redis::Finding;

use crate::report::Failure;
use crate::store::ignored_variables;
use crate::store::nodes::Nodes;

/// Fails with the first mistake.
pub(crate) fn refuse(subcommand: &str, nodes: &Nodes) -> Result<(), Failure> {
    match find(subcommand, nodes).into_iter().next() {
        Some(Finding { message, fix, .. }) => {
            Err(Failure::usage(message).with_fix(fix.unwrap_or_default()))
        }
        None => Ok(()),
    }
}

/// Returns an error for each mistake that `subcommand` refuses.
pub(crate) fn find(subcommand: &str, nodes: &Nodes) -> Vec<Finding> {
    ignored_variables::find(subcommand, nodes)
}

/// When to make a correction that moves the keys. A job's record stays under its former key.
pub(super) const WHEN_TO_MOVE: &str =
    "on all machines while no lock is held (for `once`, just before the next scheduled time)";
