//! Leases, names, durations and commands as people save, copy and type them.

use std::fs;

use crate::support::{Machine, Outcome, finish};
use redsync_testkit::RedisServer;

/// What editors and shells make of a file with this line.
fn saved(line: &str) -> Vec<(&'static str, String)> {
    vec![
        ("as it is", format!("{line}\n")),
        ("no line end", line.to_owned()),
        ("CR LF", format!("{line}\r\n")),
        ("a byte order mark", format!("\u{feff}{line}\n")),
        ("empty lines around it", format!("\n \r\n\n{line}\n\n\n")),
        ("blanks around it", format!("\t  {line} \u{a0}\n")),
        ("quotes", format!("\"{line}\"\n")),
    ]
}

#[test]
fn a_lease_is_read_from_each_form_of_its_file() {
    let machine = Machine::new();
    let lease = machine.lock("-q --expiry 1h it's");
    let json = machine.redsync(["extend", "--json", &lease]).json();
    for (form, text) in saved(&lease).into_iter().chain([
        ("JSON", json.to_string()),
        ("indented JSON", format!("{json:#}")),
    ]) {
        fs::write(machine.path("lease"), &text).unwrap();
        let from_stdin = finish(&mut machine.shell("$redsync extend - < lease"));
        for outcome in [from_stdin, machine.redsync(["extend", &text])] {
            assert_eq!(
                (outcome.code, outcome.stdout.trim()),
                (Some(0), &*lease),
                "{form}: {outcome}"
            );
        }
    }
}

#[test]
fn extend_reads_one_line_and_does_not_wait_for_the_end_of_stdin() {
    let machine = Machine::new();
    let lease = machine.lock("-q --expiry 1h backup");
    let pipe = machine.fifo("pipe");
    let script = "exec 3<>pipe; printf '\\n%s\\n' \"$lease\" >&3; exec $redsync extend - <&3";
    let outcome = finish(machine.shell(script).env("lease", &lease));
    assert_eq!(outcome.code, Some(0), "{}: {outcome}", pipe.display());
}

#[test]
fn a_text_without_a_certain_lease_is_refused_with_its_cause() {
    let machine = Machine::new();
    let lease = machine.lock("-q --expiry 1h backup");
    let other = machine.lock("-q --expiry 1h other");
    fs::write(machine.path("lease.txt"), &lease).unwrap();
    for (text, cause) in [
        (format!("{lease} {other}"), "invalid lease"),
        (format!("LEASE={lease}"), "does not begin with \"redsync:\""),
        ("lease.txt".to_owned(), "write `-` and `< FILE`"),
        ("backup".to_owned(), "does not begin with \"redsync:\""),
        (
            lease[..lease.find(":backup").unwrap()].to_owned(),
            "was the line cut off?",
        ),
        ("\u{feff}".to_owned(), "the lease is empty"),
    ] {
        let outcome = machine.redsync(["unlock", &text]);
        outcome.exits(64);
        outcome.stderr_has(cause);
    }
}

#[test]
fn a_name_that_ls_or_status_prints_works_as_input() {
    let machine = Machine::new();
    let names = [
        "-dash",
        "back\\slash",
        "it's",
        "na\u{ef}ve \u{540d}",
        "say \"so\"",
        "two words",
    ];
    for name in names {
        let locked = machine.redsync(["lock", "-q", "--expiry", "1h", "--", name]);
        locked.exits(0);
    }
    let listed = machine.redsync(["ls"]);
    let shown: Vec<&str> = listed
        .stdout
        .lines()
        .filter_map(|line| line.split("  ").next())
        .collect();
    assert_eq!(shown, names, "{listed}");
    for name in shown {
        let status = machine.redsync(["status", "--", name]);
        status.stdout_starts_with(&format!("{name} is held by "));
    }
    let hint = machine.redsync(["status", "-dash"]);
    hint.exits(64);
    hint.stderr_has("as a value, use '-- -");
}

#[test]
fn a_lease_in_place_of_a_name_is_noticed() {
    let machine = Machine::new();
    let lease = machine.lock("-q --expiry 1h stage");
    let has_hint = |outcome: &Outcome| outcome.stderr.contains("a lease of lock \"stage\"");
    for words in [
        &["status", &lease][..],
        &["run", &lease, "true"],
        &["lock", &lease],
        &["ls", &lease],
    ] {
        let outcome = machine.redsync(words);
        outcome.exits(0);
        assert!(has_hint(&outcome), "{outcome}");
    }
}

#[test]
fn quotes_in_a_name_are_no_news_for_cron() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for name in ["'stage'", "\"stage\""] {
        let quiet = machine.redsync(["run", name, "true"]);
        quiet.exits(0);
        quiet.stderr_is("");
        let verbose = machine.redsync(["-v", "run", name, "true"]);
        verbose.stderr_has(&format!("lock {name:?} is not lock \"stage\""));
    }
}

#[test]
fn a_command_that_cannot_start_says_what_is_missing() {
    let machine = Machine::new();
    let script = |name: &str, text: &str| {
        fs::write(machine.path("text"), text).unwrap();
        machine.install(machine.path("text"), name, "755");
    };
    script("windows", "#!/bin/sh\r\necho hi\r\n");
    script("moved", "#! /no/such/python -u\nprint()\n");
    for (command, cause) in [
        (
            "./windows",
            "it has Windows line endings (CR LF), so the system looks for the interpreter \
             \"/bin/sh\\r\"",
        ),
        (
            "./moved",
            "the interpreter \"/no/such/python\", which does not exist",
        ),
        (
            "echo hi",
            "command \"echo hi\" not found; if it is shell text, write -c before it",
        ),
        ("./missing", "command \"./missing\" not found\n"),
    ] {
        let outcome = machine.redsync(["run", "-q", "job", command]);
        outcome.exits(127);
        outcome.stderr_has(cause);
    }
}
