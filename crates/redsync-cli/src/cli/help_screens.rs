//! Builds the screens of `-h` and `--help`. clap lays out the description and the options, and this
//! module adds the examples, variables and exit codes from `help`. It runs only when the user
//! asks for help, so it adds nothing to a normal start.

use std::ffi::OsString;
use std::fmt::Write;

use clap::builder::Styles;
use clap::{Arg, Command, CommandFactory};

use crate::cli::commands::Cli;
use crate::cli::options::{CONNECTION, WAITING};
use crate::exit::codes;
use crate::help::{
    DURATIONS, Example, Group, MAIN_EXAMPLES, ON_CALENDAR, SAMPLE_SCHEDULES, SCHEDULE_RULES,
    Section, TOPICS, Table, Topic, VARIABLES_READ, VARIABLES_SET,
};

/// Returns a definition of the command line that prints the help that `words` ask for.
pub(super) fn for_words(words: &[OsString]) -> Command {
    let is_long = match words.iter().find(|word| *word == "-h" || *word == "--help") {
        Some(flag) => flag == "--help",
        None => words.iter().any(|word| word == "help"),
    };

    let mut cli = Cli::command();
    let globals: Vec<Arg> = cli.get_arguments().cloned().collect();
    for (position, topic) in TOPICS.iter().enumerate() {
        cli = cli.mut_subcommand(topic.name, |command| {
            let command = command
                .display_order(position)
                .args(globals.iter().map(|option| adapt_global(option, topic)));
            if is_long {
                long_help(command, topic)
            } else {
                short_help(command, topic)
            }
        });
    }

    if is_long {
        main_long_help(cli)
    } else {
        main_short_help(cli)
    }
}

/// Returns a subcommand's own copy of a global option, which is shown only where it is useful.
fn adapt_global(option: &Arg, topic: &Topic) -> Arg {
    let option = option.clone();
    let is_connection = option.get_help_heading() == Some(CONNECTION);

    if topic.group == Group::Other || (is_connection && !topic.uses_nodes()) {
        option.hide(true)
    } else if topic.group == Group::Inspect && option.get_id() == "json" {
        option.hide_short_help(false)
    } else {
        option
    }
}

/// `redsync -h`
fn main_short_help(cli: Command) -> Command {
    let example = examples(&MAIN_EXAMPLES[..1], None);
    without_headings(cli)
        .disable_help_subcommand(true)
        .after_help(format!(
            "{example}\n{NO_NODES}\nSee `redsync --help` for all commands, or \
             `redsync COMMAND -h` for one."
        ))
}

/// `redsync --help`
fn main_long_help(cli: Command) -> Command {
    // clap cannot group subcommands, so the template contains the finished list.
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}\n{{all-args}}{{after-help}}",
        grouped_subcommands(&cli)
    );
    let sections = [
        format!("{DURATIONS}\n"),
        examples(MAIN_EXAMPLES, None),
        variables(READ_HEADING, VARIABLES_READ),
        variables(SET_HEADING, VARIABLES_SET),
        exit_codes(codes::ALL),
        format!(
            "See `redsync COMMAND --help` for a command's own options and exit codes.\n{MAN_PAGE}"
        ),
    ];

    cli.mut_subcommands(|command| command.hide(true))
        .override_usage("redsync [OPTIONS] <COMMAND>")
        .help_template(template)
        .after_long_help(sections.join("\n"))
}

/// `redsync COMMAND -h`
fn short_help(command: Command, topic: &Topic) -> Command {
    let mut parts = vec![examples(&topic.examples[..1], topic.situation)];
    if ["once", "lead"].contains(&topic.name) {
        parts.push(NEEDS_NODES.to_owned());
    } else if topic.uses_nodes() {
        parts.push(NO_NODES.to_owned());
    }
    if command
        .get_arguments()
        .any(|option| takes_duration(option) && !option.is_hide_short_help_set())
    {
        parts.push(DURATIONS.to_owned());
    }
    parts.push(format!(
        "See `redsync {} --help` for all options and the exit codes.",
        topic.name
    ));

    // `redsync -h` has no room for the subcommands that few people need.
    let is_rare = topic.group == Group::Other || ["ask", "explain"].contains(&topic.name);
    without_headings(command)
        .hide(is_rare)
        .after_help(parts.join("\n"))
}

/// `redsync COMMAND --help`
fn long_help(mut command: Command, topic: &Topic) -> Command {
    let mut sections = Vec::new();
    if topic.name == "once" {
        // Its own options would be lost among those that it shares with `run`.
        command = command.mut_args(|option| match option.get_help_heading() {
            None | Some(WAITING) => option,
            Some(_) => without_details(option),
        });
        sections.push(SHARED_OPTIONS.to_owned());
    }
    if topic.name == "schedule" {
        let (title, rules) = SCHEDULE_RULES;
        sections.push(two_columns(SAMPLE_SCHEDULES));
        sections.push(variables(title, &[rules]));
        sections.push(two_columns(ON_CALENDAR));
    }
    if command.get_arguments().any(takes_duration) {
        sections.push(format!("{DURATIONS}\n"));
    }
    if !topic.reads.is_empty() {
        sections.push(variables(READ_HEADING, topic.reads));
    }
    if !topic.sets.is_empty() {
        sections.push(variables(SET_HEADING, topic.sets));
    }
    sections.push(exit_codes(topic.exit_codes));
    sections.push(MAN_PAGE.to_owned());

    // The options fill many screens, so the examples come before them.
    let template =
        "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";
    let examples = examples(topic.examples, topic.situation);

    command
        .help_template(template)
        .before_long_help(examples.trim_end().to_owned())
        .after_long_help(sections.join("\n"))
}

/// Leaves only the summary and the default in the long help of `option`.
fn without_details(option: Arg) -> Arg {
    let Some(text) = option.get_long_help().map(ToString::to_string) else {
        return option;
    };
    let mut paragraphs = text.split("\n\n");
    let summary = paragraphs.next().into_iter();
    let kept = summary.chain(paragraphs.filter(|it| it.starts_with("[default")));
    option.long_help(Vec::from_iter(kept).join(" "))
}

/// Puts all options into one list, because headings would take up a third of a short screen.
fn without_headings(command: Command) -> Command {
    command.mut_args(|option| option.help_heading(None))
}

fn takes_duration(option: &Arg) -> bool {
    !option.is_hide_set()
        && option
            .get_value_names()
            .is_some_and(|names| names == ["DUR"])
}

fn grouped_subcommands(cli: &Command) -> String {
    let bold = cli.get_styles().get_literal();

    let mut text = heading("Commands");
    for topics in TOPICS.chunk_by(|a, b| a.group == b.group) {
        let _ = write!(text, " {}", heading(topics[0].group.title()));
        for Topic { name, .. } in topics {
            let about = cli
                .find_subcommand(name)
                .and_then(Command::get_about)
                .unwrap_or_default();
            let _ = writeln!(text, "  {bold}{name:<13}{bold:#}{about}");
        }
    }

    // clap adds this subcommand only when it parses.
    let _ = writeln!(
        text,
        "  {bold}{:<13}{bold:#}Print the help for a command",
        "help"
    );
    text
}

fn examples(examples: &[Example], situation: Option<&str>) -> String {
    let mut text = match situation {
        Some(situation) => heading(&format!("Examples, {situation}")),
        None => heading("Examples"),
    };

    for (index, example) in examples.iter().enumerate() {
        if index > 0 {
            text.push('\n');
        }
        for line in example.purpose.lines() {
            let _ = writeln!(text, "  # {line}");
        }
        for line in example.script.lines() {
            let _ = writeln!(text, "  {line}");
        }
    }
    text
}

/// Indents the variables like options. clap keeps the indentation when it wraps a line.
fn variables(title: &str, tables: &[Table]) -> String {
    let mut text = heading(title);
    for (names, meaning) in tables.concat() {
        let _ = writeln!(text, "  {names}\n          {meaning}");
    }
    text
}

/// Lays out a table whose rows each fit on one line.
fn two_columns((title, rows): Section) -> String {
    let width = rows.iter().map(|(word, _)| word.len()).max().unwrap_or(0);

    let mut text = heading(title);
    for (word, meaning) in rows {
        let _ = writeln!(text, "  {word:<width$}  {meaning}");
    }
    text
}

fn exit_codes(codes: Table) -> String {
    let mut text = heading("Exit codes");
    for (code, meaning) in codes {
        let _ = writeln!(text, "  {code:<7}{meaning}");
    }
    if codes.iter().any(|(code, _)| *code == "69") {
        text.push_str(
            "\n69 can also mean that the lock's key or fence counter holds other data.\n",
        );
    }
    text
}

/// Returns a line in the style of clap's headings. clap removes the style if there is no terminal.
fn heading(title: &str) -> String {
    let style = *Styles::default().get_header();
    format!("{style}{title}:{style:#}\n")
}

const READ_HEADING: &str = "Environment";

const SET_HEADING: &str = "Variables set for the command";

const NO_NODES: &str = "Without --node, REDSYNC_NODES or /etc/redsync/nodes, locks apply only to \
                        this user on this machine.";

const NEEDS_NODES: &str = "Without --node, REDSYNC_NODES or /etc/redsync/nodes, redsync exits with \
                           64. If you have only one machine, pass --machine.";

const SHARED_OPTIONS: &str =
    "For more on the options that `run` also has, see `redsync run --help`.\n";

const MAN_PAGE: &str = "For the full reference, run `man redsync` or `redsync man | man -l -`.";
