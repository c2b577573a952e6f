//! The layout of `-h` and `--help`, for every subcommand.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use crate::support::{Machine, finish};
use redsync_testkit::RedisServer;

#[test]
fn every_short_help_fits_one_screen() {
    for command in subcommands().into_iter().chain([String::new()]) {
        let help = help(&command, "-h");
        let lines: Vec<&str> = help.lines().collect();
        assert!(lines.len() <= 32, "{help}");
        assert!(lines.iter().all(|line| line.len() < 80), "{help}");
        assert!(lines[2].starts_with("Usage: redsync "), "{help}");
        assert_eq!(examples(&help).len(), 1, "{help}");

        // Each option takes one line.
        let count = options(&help).len();
        assert!(count <= 12, "{help}");
        assert_eq!(section(&help, "Options:").lines().count(), count, "{help}");
    }
}

#[test]
fn the_short_help_of_run_shows_the_common_options() {
    let help = help("run", "-h");
    let names: Vec<&str> = options(&help).iter().map(|option| option.name).collect();
    assert_eq!(
        names.join(" "),
        "--command --try --wait --shared --expiry --slots --max-hold --node --quiet --help"
    );
}

#[test]
fn every_long_help_has_its_sections_in_the_same_order() {
    let order = [
        "Examples",
        "Arguments",
        "Options",
        "Waiting",
        "Kind of lock",
        "Holding",
        "Signals",
        "Connection",
        "Output",
        "Environment",
        "Variables set for the command",
        "Exit codes",
    ];
    for command in subcommands() {
        let help = help(&command, "--help");
        let positions: Vec<usize> = order
            .iter()
            .filter_map(|title| help.find(&format!("\n\n{title}")))
            .collect();

        assert!(positions.is_sorted(), "{help}");
        assert!(command != "run" || positions.len() == order.len(), "{help}");
        assert!(help.lines().all(|line| line.len() < 80), "{help}");
        assert!((1..=3).contains(&examples(&help).len()), "{help}");
        assert_eq!(
            help.contains("\nConnection:\n"),
            section(&help, "Environment:").contains("REDSYNC_NODES"),
            "{help}"
        );
    }
}

#[test]
fn every_option_is_explained_with_its_default() {
    let without_default = [
        "--command",
        "--and",
        "--schedule",
        "--every",
        "--forget",
        "--retry",
        "--skip",
        "--pause",
        "--for",
        "--resume",
    ];
    for command in subcommands() {
        for option in options(&help(&command, "--help")) {
            let name = option.name;
            assert!(!option.text.is_empty(), "{command} {name}");
            if option.takes_value && !without_default.contains(&name) {
                assert!(option.text.contains("[default:"), "{command} {name}");
            }
        }
    }
}

#[test]
fn the_main_help_lists_every_subcommand_in_a_group() {
    let help = help("", "--help");
    let list = section(&help, "Commands:");
    let groups: Vec<&str> = list
        .lines()
        .filter_map(|line| line.trim().strip_suffix(':'))
        .collect();
    assert_eq!(
        groups,
        [
            "Run under a lock",
            "Hold a lock by hand",
            "Inspect",
            "Other"
        ]
    );

    for command in subcommands() {
        assert!(
            list.contains(&format!("\n  {command} ")),
            "no {command} in {list}"
        );
    }
    assert_eq!(help.matches("Commands:").count(), 1, "{help}");
}

#[test]
fn exit_codes_take_one_line_each_in_numerical_order() {
    let all = exit_codes("");
    assert_eq!(
        all.join(" "),
        "0 1 64 69 71 73 74 75 77 78 126 127 128+S other"
    );

    for command in subcommands() {
        let own = exit_codes(&command);
        let mut expected = all.clone();
        expected.retain(|code| own.contains(code));
        assert_eq!(own, expected, "{command}");
        assert_eq!(own[..3], ["0", "1", "64"], "{command}");
    }
}

#[test]
fn a_subcommand_lists_the_codes_that_it_exits_with() {
    let server = RedisServer::builder().password("secret").start();
    let refused = Machine::with_urls(&format!("redis://:wrong@127.0.0.1:{}", server.port()));
    let free = Machine::new();
    let held = Machine::new();
    held.lock("--expiry 1h job");

    for line in [
        "run --try job -- ./missing",
        "once --try --schedule @daily job -- ./missing",
        "lead --try job -- ./missing",
        "extend redsync:8000:job:17",
        "unlock redsync:8000:job:17",
        "unlock --force job",
        "ask job",
        "status --exit-code job",
        "ls",
        "jobs --check",
        "leader job",
        "doctor",
        "lock --try job",
    ] {
        let listed = exit_codes(line.split(' ').next().unwrap());
        for machine in [&refused, &free, &held] {
            let outcome = machine.redsync(line.split(' '));
            let code = outcome.code.unwrap().to_string();
            assert!(listed.contains(&code), "{line}: {outcome}");
        }
    }
}

#[test]
fn a_subcommand_lists_the_variables_that_it_sets() {
    for line in [
        "run --slots 2",
        "run --and b",
        "once --schedule @daily",
        "lead --once",
    ] {
        let script = format!(
            "unset REDSYNC_NODES_FILE REDSYNC_RESTART_GUARD\n\
             $redsync {line} --node sqlite://$PWD/locks.db --prefix p: a -- env"
        );
        let outcome = finish(&mut Machine::new().shell(&script));
        outcome.exits(0);

        let help = help(line.split(' ').next().unwrap(), "--help");
        let listed = section(&help, "Variables set for the command:");
        for (name, _) in outcome
            .stdout
            .lines()
            .filter_map(|line| line.split_once('='))
        {
            if name.starts_with("REDSYNC_") && std::env::var_os(name).is_none() {
                assert!(listed.contains(name), "{line}: no {name} in {listed}");
            }
        }
    }
}

#[test]
fn examples_put_two_dashes_before_the_command() {
    for command in ["", "run", "once", "lead"] {
        for example in examples(&help(command, "--help")) {
            assert!(
                example.contains(" -- ") || example.contains(" -c "),
                "{example}"
            );
        }
    }
}

/// `examples.rs` runs the examples that need no setup.
#[test]
fn examples_work_in_the_situation_that_their_heading_describes() {
    for command in subcommands() {
        let help = help(&command, "--help");
        if help.contains("\nExamples:\n") {
            continue;
        }

        let setup = match command.as_str() {
            "extend" | "unlock" | "ask" => "lease=$(redsync lock --expiry 1h deploy)",
            "jobs" => "redsync once --schedule @daily report -- true",
            "leader" => "redsync lock --expiry 1h scheduler",
            "man" => "man() { grep SYNOPSIS; }",
            _ => "",
        };
        for example in examples(&help) {
            let machine = Machine::new();
            fs::write(machine.path("scheduler"), SCHEDULER).unwrap();
            fs::set_permissions(machine.path("scheduler"), Permissions::from_mode(0o755)).unwrap();
            let program = env!("CARGO_BIN_EXE_redsync");
            let script = format!("redsync() {{ '{program}' \"$@\"; }}\n{setup}\n{example}\n");
            fs::write(machine.path("example"), script).unwrap();

            finish(&mut machine.shell("bash -e example")).exits(0);
        }
    }
}

fn help(command: &str, flag: &str) -> String {
    let line = format!("{command} {flag}");
    let outcome = finish(
        Machine::new()
            .command(line.split_whitespace())
            .env("COLUMNS", "80"),
    );
    outcome.exits(0);
    outcome.stdout
}

/// Reads the subcommands from a completion script, so that one that the help omits is tested too.
pub(crate) fn subcommands() -> BTreeSet<String> {
    let script = Machine::new().redsync(["completions", "bash"]).stdout;
    let names: BTreeSet<String> = script
        .lines()
        .filter_map(|line| line.trim().strip_prefix("redsync,")?.strip_suffix(')'))
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect();
    assert!(names.len() >= 16, "{names:?}");
    names
}

/// Returns the indented lines below the heading that begins with `title`.
fn section(help: &str, title: &str) -> String {
    let lines: Vec<&str> = help
        .lines()
        .skip_while(|line| !line.starts_with(title))
        .skip(1)
        .take_while(|line| line.is_empty() || line.starts_with(' '))
        .collect();
    lines.join("\n").trim_end().to_owned()
}

fn examples(help: &str) -> Vec<String> {
    section(help, "Examples")
        .split_terminator("\n\n")
        .map(str::to_owned)
        .collect()
}

fn exit_codes(command: &str) -> Vec<String> {
    section(&help(command, "--help"), "Exit codes:")
        .lines()
        .map(|line| line.split_whitespace().next().unwrap().to_owned())
        .collect()
}

struct OptionHelp<'a> {
    name: &'a str,
    takes_value: bool,
    /// The paragraphs below the option.
    text: String,
}

fn options(help: &str) -> Vec<OptionHelp<'_>> {
    let later_sections = ["Examples", "Environment", "Variables set", "Exit codes"];
    let lines = help
        .lines()
        .skip_while(|line| *line != "Options:")
        .take_while(|line| !later_sections.iter().any(|title| line.starts_with(title)));

    let mut options = Vec::new();
    for line in lines {
        if line.starts_with("  -") || line.starts_with("      --") {
            options.push(OptionHelp {
                name: line.split(' ').find(|word| word.starts_with("--")).unwrap(),
                takes_value: line.contains('<'),
                text: String::new(),
            });
        } else if let Some(option) = options.last_mut()
            && line.starts_with(' ')
        {
            option.text.push_str(line.trim());
        }
    }
    options
}

/// A service that tells its redsync to stop, and then shuts down cleanly.
const SCHEDULER: &str = "#!/bin/sh\ntrap 'exit 0' TERM\nkill $PPID\nwhile :; do sleep 0.1; done\n";
