//! The manual page and the tables of the help.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::Machine;

#[test]
fn the_manual_page_is_well_formed() {
    let machine = Machine::new();
    let page = machine.path("redsync.1");
    fs::write(&page, machine.redsync(["man"]).stdout).unwrap();
    let mut groff = Command::new("groff");
    groff
        .args(["-ww", "-man", "-Tutf8"])
        .arg(&page)
        .stdin(Stdio::null());
    let outcome = groff.output().unwrap_or_else(|error| {
        panic!(
            "cannot run groff: {error}; install it with: {}",
            redsync_testkit::install_command("groff-base")
        )
    });
    assert!(outcome.status.success(), "{outcome:?}");
    assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
}

#[test]
fn the_manual_page_has_the_sections_that_operators_look_for() {
    let page = Machine::new().redsync(["man"]).stdout;
    let sections: Vec<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix(".SH "))
        .collect();
    let wanted = [
        "NAME",
        "SYNOPSIS",
        "DESCRIPTION",
        "OPTIONS",
        "COMMANDS",
        "\"EXIT STATUS\"",
        "\"ENVIRONMENT\"",
        "\"FILES\"",
        "EXAMPLES",
        "\"SEE ALSO\"",
    ];
    assert_eq!(sections, wanted);
    for part in [
        "[OPTIONS] NAME [\\-\\-] COMMAND",
        "flock(1)",
        "locks.db",
        "1m30s",
        "Attach a note of up to 256 bytes",
    ] {
        assert!(page.contains(part), "no {part:?} in {page}");
    }
    assert!(!page.contains("redsync help"), "{page}");
}

#[test]
fn the_help_and_the_docs_list_the_same_exit_codes() {
    let help = Machine::new().redsync(["--help"]).stdout;
    let (_, section) = help.split_once("Exit codes:\n").unwrap();
    let in_help: Vec<&str> = section
        .lines()
        .map_while(|line| line.split_whitespace().next())
        .filter(|code| !matches!(*code, "0" | "other"))
        .collect();

    let docs = include_str!("../../../../docs/guides/command.md");
    let in_docs: Vec<String> = first_column(docs, "| code |")
        .iter()
        .map(|code| code.replace(' ', ""))
        .collect();

    assert_eq!(in_docs, in_help);
}

#[test]
fn the_manual_page_and_the_docs_agree_on_signals() {
    let page = Machine::new().redsync(["man"]).stdout;
    let docs = include_str!("../../../../docs/reference/command.md");

    let groups = first_column(docs, "| signal |");
    let recipients = ["all of the command", "its process group"];
    assert_eq!(groups.len(), recipients.len());
    for (group, recipient) in groups.iter().zip(recipients) {
        let names = group.replace("SIG", "");
        let (others, last) = names.rsplit_once(", ").unwrap();
        let phrase = format!("{others} and {last} to {recipient}");
        assert!(page.contains(&phrase), "no {phrase:?} in {page}");
    }

    let unspaced = |text: &str| text.replace([' ', '\n'], "");
    for phrase in [
        "SIGKILL when a twentieth is left (at most 500 ms)",
        "when a sixth of the",
        "is left (at most 2 s)",
    ] {
        assert!(unspaced(&page).contains(&unspaced(phrase)), "{phrase}");
        assert!(unspaced(docs).contains(&unspaced(phrase)), "{phrase}");
    }
}

#[test]
fn the_help_and_the_manual_name_every_exit_code_and_every_variable() {
    let machine = Machine::new();
    let (help, page) = (
        machine.redsync(["--help"]).stdout,
        machine.redsync(["man"]).stdout,
    );
    let mut sources = String::new();
    read_all(
        Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src")),
        &mut sources,
    );
    let variables: BTreeSet<&str> = sources
        .split('"')
        .filter(|word| is_variable(word))
        .collect();
    for variable in [
        "REDSYNC_NODES",
        "REDSYNC_FENCE",
        "REDSYNC_NAME",
        "XDG_STATE_HOME",
    ] {
        assert!(
            variables.contains(variable),
            "no {variable} in {variables:?}"
        );
    }
    for variable in variables {
        assert!(
            help.contains(variable) && page.contains(variable),
            "{variable} is not in the help"
        );
    }
    let exit = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/exit.rs")).unwrap();
    let codes: BTreeSet<&str> = exit
        .lines()
        .filter_map(|line| {
            line.trim()
                .strip_prefix("Self::")?
                .split_once(" => ")?
                .1
                .strip_suffix(',')
        })
        .filter(|code| code.parse::<u8>().is_ok())
        .collect();
    assert!(codes.len() >= 8, "{codes:?}");
    for code in codes {
        assert!(
            help.contains(&format!("\n  {code} ")),
            "the help does not explain exit code {code}"
        );
        assert!(
            page.contains(&format!("\\fB{code}\\fR")),
            "the manual does not explain exit code {code}"
        );
    }
}

#[test]
fn the_help_fits_a_terminal_of_eighty_columns() {
    let help = Machine::new().redsync(["--help"]).stdout;
    let (_, tables) = help.split_once("\nExamples:\n").unwrap();
    for line in tables.lines() {
        assert!(line.chars().count() < 80, "{line}");
    }
}

#[test]
fn the_units_of_durations_are_in_the_help_of_each_command_that_takes_one() {
    let machine = Machine::new();
    for command in ["run", "once", "lead", "hold", "lock", "extend", "jobs"] {
        for option in ["-h", "--help"] {
            let outcome = machine.redsync(
                [command, option]
                    .into_iter()
                    .filter(|word| !word.is_empty()),
            );
            outcome.stdout_has("DUR is a number with a unit (ms, s, m, h or d)");
        }
    }
}

#[test]
fn the_short_help_begins_with_once_and_leaves_out_what_few_need() {
    let machine = Machine::new();
    let help = machine.redsync(["-h"]).stdout;
    assert!(
        help.lines().count() <= 42 && help.contains("Commands:\n  once "),
        "{help}"
    );
    let both = |option| machine.redsync([option]).stdout + &machine.redsync(["run", option]).stdout;
    let (short, long) = (both("-h"), both("--help"));
    for rare in ["\n  ask ", "--ask-signal", "--lock-delay", "CONFIRM_GRANTS"] {
        assert!(!short.contains(rare) && long.contains(rare), "{rare}");
    }
}

fn is_variable(word: &str) -> bool {
    let is_upper = word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    is_upper && (word.starts_with("REDSYNC_") || word.starts_with("XDG_"))
}

fn read_all(directory: &Path, text: &mut String) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_all(&path, text);
        } else {
            text.push_str(&fs::read_to_string(path).unwrap());
        }
    }
}

/// Returns the first cell of each row of the Markdown table that begins with `header`.
fn first_column<'a>(page: &'a str, header: &str) -> Vec<&'a str> {
    page.lines()
        .skip_while(|line| !line.starts_with(header))
        .skip(2)
        .map_while(|row| row.split('|').nth(1))
        .map(str::trim)
        .collect()
}
