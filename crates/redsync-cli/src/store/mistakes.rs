//! Collects the mistakes in the environment and the nodes file with which two machines could hold
//! the same lock. A subcommand that takes a lock refuses them, and `doctor` reports them.
//!
//! They are not corrected, because that would move the keys. All other subcommands accept them, so
//! that the user can still list and release what is stored.

use redsync::redis::{Finding, Severity};

use crate::cli::Global;
use crate::report::Failure;
use crate::store::nodes::{Nodes, Source};
use crate::store::{ignored_variables, prefix};

/// Fails with the first mistake.
pub(crate) fn refuse(subcommand: &str, nodes: &Nodes, given: &Global) -> Result<(), Failure> {
    let mut mistakes = find(nodes, given);
    mistakes.extend(ignored_variables::named_after_options(subcommand));
    match mistakes.into_iter().next() {
        Some(Finding { message, fix, .. }) => {
            Err(Failure::usage(message).with_fix(fix.unwrap_or_default()))
        }
        None => Ok(()),
    }
}

/// Returns the mistakes for `doctor`. A variable that is named after an option is only a note,
/// because the calls that take locks may pass it on.
pub(crate) fn for_doctor(nodes: &Nodes, given: &Global) -> Vec<Finding> {
    let mut mistakes = find(nodes, given);
    let options = ignored_variables::named_after_options("run");
    mistakes.extend(options.into_iter().map(as_note));
    mistakes
}

/// Returns the mistakes that change where the locks are kept.
fn find(nodes: &Nodes, given: &Global) -> Vec<Finding> {
    let mut mistakes = ignored_variables::misspelt(nodes);
    mistakes.extend(prefix::mistake(given));
    if let Nodes::Urls(_, Source::File(file)) = nodes {
        mistakes.extend(file.mistakes(prefix::is_from_option(given)));
    }
    mistakes
}

const fn as_note(mut mistake: Finding) -> Finding {
    mistake.severity = Severity::Note;
    mistake
}

/// When to make a correction that moves the keys. A job's record stays under its former key.
pub(super) const WHEN_TO_MOVE: &str =
    "on all machines while no lock is held (for `once`, just before the next scheduled time)";
