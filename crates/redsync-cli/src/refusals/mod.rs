//! Refuses calls that are valid, but would run a job twice, skip it, or run it without its lock.
//!
//! [`check`] finds all such mistakes, and [`enforce`] acts on them. A mistake is never corrected, because that
//! would move the keys. A subcommand that takes no lock only warns, so that the user can still list and
//! release what is stored.

mod command_line;
mod forced_unlock;
mod ignored_variables;
mod moves;
mod settings;

use std::slice;

use redsync::inspect::Holder;
use redsync::redis::{Finding, Severity};
use serde_json::json;

use crate::cli::{Command, Global};
use crate::report::{Failure, Report};
use crate::store::nodes::{Client, Nodes};
use crate::store::risks;
use crate::text::names::without_long_number;

/// What to check. Each is known at a later point of a call than the one before.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    CommandLine(&'a Command),
    /// The variables and the nodes file of a call, or without a command those that `doctor` finds.
    Settings(Option<&'a Command>, &'a Global, &'a Nodes),
    /// Where the call would take its locks.
    Places(&'a Client),
    /// The name and the holder of a key that `unlock --force` would delete without a question.
    ForcedUnlock(&'a str, &'a Holder),
}

/// Returns the mistakes in `subject`. An error is a reason to refuse the call, and a note is a reason to warn.
pub(crate) fn check(subject: Subject<'_>) -> Vec<Finding> {
    match subject {
        Subject::CommandLine(command) => command_line::find(command),
        Subject::Settings(command, given, nodes) => settings::find(command, given, nodes),
        Subject::Places(client) => moves::find(client),
        Subject::ForcedUnlock(name, holder) => Vec::from_iter(forced_unlock::find(name, holder)),
    }
}

/// Fails with the first error in `subject`, and warns of the notes before it.
pub(crate) fn enforce(subject: Subject<'_>, report: &Report) -> Result<(), Failure> {
    for mistake in check(subject) {
        if mistake.severity == Severity::Error {
            let failure = Failure::usage(mistake.message).fact("refusal", json!(mistake.kind));
            return Err(mistake.fix.into_iter().fold(failure, Failure::with_fix));
        }

        let warning = format!("{}; {}", mistake.message, mistake.fix.unwrap_or_default());
        // Names with a date share one file of printed warnings.
        let topic = without_long_number(&warning);
        risks::report(mistake.kind, &topic, slice::from_ref(&warning), report);
    }
    Ok(())
}

fn refusal(kind: &'static str, cause: impl Into<String>) -> Finding {
    Finding::new(Severity::Error, kind, cause.into())
}

const fn as_note(mut mistake: Finding) -> Finding {
    mistake.severity = Severity::Note;
    mistake
}
