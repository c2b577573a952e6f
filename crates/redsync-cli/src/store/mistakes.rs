//! Collects the mistakes in the environment and the nodes file with which two machines could hold
//! the same lock. A subcommand that takes a lock refuses them, and `doctor` reports them.
//!
//! They are not corrected, because that would move the keys. All other subcommands only warn, so
//! that the user can still list and release what is stored.

use std::slice;

use redsync::redis::{Finding, Severity};

use crate::cli::Global;
use crate::report::{Failure, Report};
use crate::store::nodes::{Nodes, Source};
use crate::store::{ignored_variables, inherited, prefix, risks};

/// Fails with the first error if the call is a `locking_subcommand`. Warns of other mistakes.
pub(crate) fn check(
    locking_subcommand: Option<&str>,
    nodes: &Nodes,
    given: &Global,
    report: &Report,
) -> Result<(), Failure> {
    let mut mistakes = find(nodes, given);
    if let Some(subcommand) = locking_subcommand {
        mistakes.extend(ignored_variables::named_after_options(subcommand));
    }

    for mistake in mistakes {
        let fix = mistake.fix.unwrap_or_default();
        if locking_subcommand.is_some() && mistake.severity == Severity::Error {
            return Err(Failure::usage(mistake.message).with_fix(fix));
        }
        let warning = format!("{}; {fix}", mistake.message);
        risks::report(mistake.kind, &warning, slice::from_ref(&warning), report);
    }
    Ok(())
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
    // The enclosing call may have accepted the same variables, because of its options.
    if inherited::is_nested() {
        mistakes = mistakes.into_iter().map(as_note).collect();
    }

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
