//! Finds variables that seem meant for redsync, but that it does not read: near misses of its own
//! variables, and the names of options.
//!
//! Scripts and Kubernetes also have variables that begin with `REDSYNC_`, so any other name is left
//! alone. So is a variable whose value reaches redsync in another way.

use std::env;

use clap::parser::ValueSource;
use clap::{Arg, CommandFactory};
use redsync::redis::Finding;

use super::refusal;
use crate::cli::Cli;
use crate::store::node_list::{MACHINE, NODES};
use crate::store::nodes::Nodes;
use crate::store::{WHEN_TO_MOVE, inherited, nodes_file, settings};
use crate::text::names::is_near;
use crate::text::variables;

/// Returns an error for each variable that seems to be a misspelling of one that redsync reads.
pub(super) fn misspelt(nodes: &Nodes) -> Vec<Finding> {
    let finding = |(name, value): (String, String)| {
        let meant = meant_variable(&name, &value)?;
        let names_nodes = [NODES, MACHINE, nodes_file::VARIABLE].contains(&meant);
        if names_nodes && !matches!(nodes, Nodes::User) {
            return None;
        }

        let fix = format!("unset it to go on as before, or rename it to {meant} {WHEN_TO_MOVE}");
        Some(ignored(&name).with_fix(fix))
    };
    unread().filter_map(finding).collect()
}

/// Returns an error for each variable that is named after an option of `subcommand` that this call
/// lacks.
pub(super) fn named_after_options(subcommand: &str) -> Vec<Finding> {
    // The enclosing call has accepted them, and may have passed them on.
    if inherited::is_nested() {
        return Vec::new();
    }

    let finding = |(name, value): (String, String)| {
        let long = missing_option(name.strip_prefix(START)?, &value, subcommand)?;
        let fix = format!("unset it to go on as before, or pass --{long} when you take a lock");
        Some(ignored(&name).with_fix(fix))
    };
    unread()
        .filter(|(name, value)| meant_variable(name, value).is_none())
        .filter_map(finding)
        .collect()
}

fn ignored(name: &str) -> Finding {
    let cause = format!("{name} is set, but redsync does not read it");
    refusal("ignored_variable", cause)
}

/// Returns the name and the value of each `REDSYNC_` variable whose value does not reach redsync.
fn unread() -> impl Iterator<Item = (String, String)> {
    let is_known = |name: &str| read_by_redsync().chain(SET_BY_REDSYNC).any(|it| it == name);
    env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(move |name| name.starts_with(START) && !is_known(name))
        .filter_map(|name| variables::read(&name).map(|value| (name, value)))
        .filter(|(_, value)| !is_passed_on(value))
}

/// Returns the variable that the user seems to have meant by `name`.
fn meant_variable(name: &str, value: &str) -> Option<&'static str> {
    let word = name.strip_prefix(START)?;
    let unnumbered = word.trim_end_matches(|c: char| c.is_ascii_digit() || c == '_');
    // REDSYNC_URL may also say where to download redsync.
    if LIKE_NODES.contains(&unnumbered) && !value.starts_with("http") {
        Some(NODES)
    } else {
        read_by_redsync().find(|known| is_near(known, name))
    }
}

/// Returns the option of `subcommand` that `word` names, if it would change the lock, and this call could have
/// it but lacks it.
fn missing_option(word: &str, value: &str, subcommand: &str) -> Option<String> {
    let word = word.to_ascii_lowercase().replace('_', "-");
    // REDSYNC_COMMAND and REDSYNC_VERSION describe the program itself.
    if ["command", "version"].contains(&word.as_str()) {
        return None;
    }

    // Many innocent words are one letter away from a short name.
    let is_meant = |long: &str| long == word || (long.len() > 5 && is_near(long, &word));
    let mut cli = Cli::command();
    // Gives the subcommand the global options.
    cli.build();
    let definition = cli.find_subcommand(subcommand)?;
    let mut options = definition.get_arguments();
    let option = options.find(|option| option.get_long().is_some_and(is_meant))?;
    let long = option.get_long()?;
    let is_off =
        !option.get_action().takes_values() && ["0", "false", "no", "off"].contains(&value);
    if is_off || ONLY_OUTPUT.contains(&long) {
        return None;
    }

    let call = cli.clone().try_get_matches().ok()?;
    let (_, call) = call.subcommand()?;
    let is_given = |option: &Arg| {
        let id = option.get_id().as_str();
        call.try_contains_id(id).is_ok() && call.value_source(id) == Some(ValueSource::CommandLine)
    };
    let excludes = |one: &Arg, other: &Arg| definition.get_arg_conflicts_with(one).contains(&other);
    let is_in_place = |given: &Arg| {
        let mut choices = definition
            .get_groups()
            .filter(|group| group.is_required_set());
        let is_alternative = choices.any(|group| {
            [given, option]
                .iter()
                .all(|it| group.get_args().any(|id| id == it.get_id()))
        });
        given == option || is_alternative || excludes(given, option) || excludes(option, given)
    };
    let mut given = definition.get_arguments().filter(|it| is_given(it));
    (!given.any(is_in_place)).then(|| long.to_owned())
}

/// Returns true if `value` is an argument of this call, or the value of a variable that it reads.
fn is_passed_on(value: &str) -> bool {
    let after_option = format!("={value}");
    arguments().any(|word| word == value || word.ends_with(&after_option))
        || read_by_redsync().any(|name| variables::read(name).as_deref() == Some(value))
}

fn arguments() -> impl Iterator<Item = String> {
    env::args_os()
        .skip(1)
        .map(|word| word.to_string_lossy().into_owned())
}

fn read_by_redsync() -> impl Iterator<Item = &'static str> {
    [NODES, nodes_file::VARIABLE, MACHINE]
        .into_iter()
        .chain(settings::NAMES)
}

const START: &str = "REDSYNC_";

/// The options that change only what a call prints, or its exit code.
const ONLY_OUTPUT: [&str; 6] = [
    "conflict-exit-code",
    "help",
    "json",
    "quiet",
    "skipped",
    "verbose",
];

/// The variables that redsync sets for a command, and that resemble an option.
const SET_BY_REDSYNC: [&str; 2] = ["REDSYNC_SLOT", "REDSYNC_SCHEDULED"];

/// What users write for `NODES`, perhaps with a number.
const LIKE_NODES: [&str; 7] = [
    "NODE",
    "NODES",
    "NODE_URL",
    "NODE_URLS",
    "REDIS_URL",
    "URL",
    "URLS",
];
