//! The screens of `-h` and `--help`: the usage, a line for each option, and common pitfalls. `-h`
//! leaves out the rare options.

use std::ffi::OsString;
use std::fmt::Write;

use clap::{Arg, Command, CommandFactory};

use crate::cli::commands::Cli;
use crate::exit;
use crate::help::{DURATIONS, ENVIRONMENT, Example, LOCK, ONCE, RUN, Table};

/// Returns a definition of the command line that prints the help that `words` ask for.
pub(super) fn for_words(words: &[OsString]) -> Command {
    let is_long = words.iter().any(|word| word == "--help" || word == "help");
    let mut end = format!(
        "Examples:\n{}{}\n{}",
        example(&ONCE),
        example(&RUN),
        paragraph(NO_NODES, "")
    );

    if is_long {
        let variables: Vec<&str> = ENVIRONMENT.iter().map(|(names, _)| *names).collect();
        let codes = table(exit::CODES);
        let variables = paragraph(&variables.join(", "), "  ");
        let _ = write!(end, "\nExit codes:\n{codes}\nEnvironment:\n{variables}\n");
    }

    screen(Cli::command(), &end, is_long).mut_subcommands(|command| {
        let pitfalls = paragraph(NO_NODES, "") + &paragraph(NO_QUORUM, "");
        let end = match command.get_name() {
            "run" | "once" => paragraph(UNDER_LOCK, "") + "\n" + &pitfalls,
            "lead" => paragraph(NO_NODES, ""),
            "hold" => paragraph(EVENTS, "") + "\n" + &pitfalls,
            "lock" => format!("Examples:\n{}\n{pitfalls}", example(&LOCK)),
            _ => String::new(),
        };
        let is_hidden = !is_long && command.get_name() == "ask";
        screen(command, &end, is_long).hide(is_hidden)
    })
}

/// Groups the options of `command`, shortens each to one line, and prints `end` below them.
fn screen(mut command: Command, end: &str, is_long: bool) -> Command {
    let grouped = GROUPS
        .iter()
        .flat_map(|(heading, ids)| ids.iter().map(move |id| (*heading, *id)));
    for (order, (heading, id)) in grouped.enumerate() {
        if command.get_arguments().any(|option| option.get_id() == id) {
            command = command.mut_arg(id, |option| {
                option.help_heading(heading).display_order(order)
            });
        }
    }

    let in_one_line = |option: Arg| {
        let is_hidden =
            option.is_hide_set() || !is_long && RARE.contains(&option.get_id().as_str());
        // Values with a help of their own would make clap spread each option over several lines.
        let has_long_values = option.get_id() == "on_lost";
        let option = option.long_help(None).hide(is_hidden);
        if has_long_values {
            option.hide_possible_values(true)
        } else {
            option
        }
    };

    let more = if is_long { "" } else { "More: --help. " };
    command
        .mut_args(in_one_line)
        .long_about(None)
        .help_template("{usage-heading} {usage}\n{about}\n\n{all-args}{after-help}")
        .after_help(format!(
            "{end}{DURATIONS}\n{more}Details: `man redsync`, or `redsync man | man -l -`."
        ))
}

fn example(example: &Example) -> String {
    let lines = example.script.lines().map(|line| format!("  {line}\n"));
    format!(
        "{}{}",
        paragraph(example.purpose, "  # "),
        lines.collect::<String>()
    )
}

/// Puts the meanings into the second column. A long word gets a line of its own.
fn table(rows: Table) -> String {
    let mut text = String::new();
    for (word, meaning) in rows {
        let meaning = paragraph(meaning, MARGIN);
        let meaning = match MARGIN.len().checked_sub(word.len() + 4) {
            Some(gap) => format!("{:gap$}  {}", "", meaning.trim_start()),
            None => format!("\n{meaning}"),
        };
        let _ = write!(text, "  {word}{meaning}");
    }
    text
}

/// Wraps `text` for a terminal of 80 columns. Each line begins with `margin`.
fn paragraph(text: &str, margin: &str) -> String {
    let mut lines = String::new();

    let mut line = margin.to_owned();
    for word in text.split_whitespace() {
        if line.len() > margin.len() && line.len() + 1 + word.len() > WIDTH {
            let _ = writeln!(lines, "{line}");
            margin.clone_into(&mut line);
        }
        if line.len() > margin.len() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines + &line + "\n"
}

const WIDTH: usize = 79;

/// Where the second column of a table begins.
const MARGIN: &str = "         ";

/// Headings, and the options under them.
const GROUPS: &[(&str, &[&str])] = &[
    ("Waiting", &["no_wait", "wait", "conflict_exit_code"]),
    (
        "Kind of lock",
        &["shared", "exclusive", "and", "slots", "permits"],
    ),
    (
        "Holding",
        &[
            "expiry",
            "max_hold",
            "at_least",
            "owner",
            "payload",
            "no_fence",
            "barging",
            "timeout_factor",
        ],
    ),
    (
        "Signals, and losing the lock",
        &[
            "signal_command_only",
            "on_lost",
            "warn_signal",
            "ask_signal",
            "lock_delay",
        ],
    ),
    (
        "Nodes and output",
        &[
            "nodes",
            "machine",
            "prefix",
            "restart_guard",
            "max_expiry",
            "json",
            "quiet",
            "verbose",
        ],
    ),
];

/// The options that `-h` leaves out.
const RARE: &[&str] = &[
    "exclusive",
    "ask_signal",
    "lock_delay",
    "barging",
    "timeout_factor",
    "prefix",
    "restart_guard",
    "max_expiry",
];

const NO_NODES: &str = "Without --node, REDSYNC_NODES or /etc/redsync/nodes, a lock covers this user on this machine only. cron \
                        does not pass REDSYNC_NODES on: use the file.";

const NO_QUORUM: &str = "Without --wait or --try, redsync retries a dead quorum for one expiry: with --expiry 1h, for an hour.";

const UNDER_LOCK: &str = "The command gets REDSYNC_FENCE. redsync renews the lock; if that fails, it ends the command and exits \
                          with 74. A taken lock is 75, no quorum 69.";

const EVENTS: &str = "Each line on stdout is JSON. Its `event` is held (with `fence` and `scope`), at_risk, renewed or lost. Work after held; \
                      stop at lost, or when stdout ends.";
