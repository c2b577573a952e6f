//! Finds the mistakes in the environment and the nodes file with which two machines could hold the same lock.

use redsync::redis::Finding;

use super::{as_note, ignored_variables, refusal};
use crate::cli::{Command, Global};
use crate::store::nodes::{CHOOSE_NODES, Nodes, Source};
use crate::store::{inherited, prefix};

pub(super) fn find(command: Option<&Command>, given: &Global, nodes: &Nodes) -> Vec<Finding> {
    let mut mistakes = misplacing(given, nodes);
    let Some(command) = command else {
        // These are only notes for `doctor`, because the calls that take locks may pass them on.
        let options = ignored_variables::named_after_options("run");
        mistakes.extend(options.into_iter().map(as_note));
        return mistakes;
    };
    let Some(subcommand) = locking_subcommand(command) else {
        return mistakes.into_iter().map(as_note).collect();
    };

    mistakes.extend(ignored_variables::named_after_options(subcommand));
    if matches!(command, Command::Once(_) | Command::Lead(_)) && nodes.are_missing() {
        let cause = "no nodes are configured, so every machine would run this command";
        mistakes.push(refusal("no_nodes", cause).with_fix(CHOOSE_NODES));
    }
    mistakes
}

/// Returns the mistakes that change where the locks are kept.
fn misplacing(given: &Global, nodes: &Nodes) -> Vec<Finding> {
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

/// Returns the name of the subcommand if it takes a lock.
const fn locking_subcommand(command: &Command) -> Option<&'static str> {
    match command {
        Command::Run(_) => Some("run"),
        Command::Once(_) => Some("once"),
        Command::Lead(_) => Some("lead"),
        Command::Lock(_) => Some("lock"),
        Command::Hold(_) => Some("hold"),
        _ => None,
    }
}
