//! `lock`, `extend`, `unlock` and `status`.

use std::fs::{self, File};
use std::io::Write;
use std::process::Stdio;

use crate::support::{Machine, Outcome, SOON, finish, locks_on};
use redsync_testkit::{RedisServer, secs, servers, wait_until};
use serde_json::Value;

#[test]
fn lock_status_extend_and_unlock_share_a_lease() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let lease = machine.lock("--quiet --owner web-2:311 orders:42");
        assert!(lease.starts_with("redsync:8000:orders%3A42:"), "{lease}");

        let status = machine.redsync(["status", "orders:42"]);
        status.exits(0);
        status.stdout_starts_with("orders:42 is held by web-2:311 for another ");
        let fence = lease.rsplit(':').next().unwrap();
        let first_line = status.stdout.lines().next().unwrap();
        assert!(
            first_line.ends_with(&format!("Z); latest fence {fence}")),
            "{status}"
        );

        let extended = machine.redsync(["extend", &lease, "--expiry", "1h"]);
        extended.exits(0);
        let longer = extended.stdout.trim();
        assert_eq!(longer, lease.replace(":8000:", ":3600000:"));
        let status = machine.redsync(["status", "orders:42"]);
        status.stdout_has("for another 59 min 5");

        let unlocked = machine.redsync(["unlock", longer]);
        unlocked.exits(0);
        unlocked.stdout_is("");
        let status = machine.redsync(["status", "orders:42"]);
        status.exits(0);
        assert_eq!(
            status.stdout.lines().next(),
            Some("orders:42 is free"),
            "{status}"
        );
    }
}

#[test]
fn extend_and_unlock_read_a_lease_from_stdin_as_text_or_json() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let pipe = "$redsync lock backup | $redsync extend - | $redsync unlock -";
    let outcome = finish(&mut machine.shell(pipe));
    outcome.exits(0);
    outcome.stdout_is("");
    assert_eq!(locks_on(&server), Vec::<String>::new());

    let pipe = "$redsync lock backup --json | $redsync extend --json --expiry 1m - | $redsync unlock --json -";
    let outcome = finish(&mut machine.shell(pipe));
    outcome.exits(0);
    assert_eq!(
        outcome.json(),
        serde_json::json!({ "name": "backup", "outcome": "released" })
    );
    assert_eq!(locks_on(&server), Vec::<String>::new());

    let outcome = finish(
        &mut machine.shell("$redsync lock backup --try 2>/dev/null; exec $redsync unlock -"),
    );
    outcome.exits(64);
    outcome.stderr_has("no lease on stdin");
}

#[test]
fn lock_and_extend_print_the_lease_and_its_facts_as_json() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let locked = machine.lock_json("--expiry 20s backup");
    assert_eq!(locked["name"], "backup");
    assert_eq!(locked["token"].as_str(), server.get("backup").as_deref());
    assert_eq!(locked["expiry_ms"], 20_000);
    assert!(
        (10_000..20_000).contains(&locked["valid_for_ms"].as_u64().unwrap()),
        "{locked}"
    );

    let lease = locked["lease"].as_str().unwrap();
    let outcome = machine.redsync(["extend", "--json", "--expiry", "1m", lease]);
    let extended = outcome.json();
    assert_eq!(extended["outcome"], "extended", "{outcome}");
    assert_eq!(extended["expiry_ms"], 60_000);
    assert!(
        (50_000..60_000).contains(&extended["valid_for_ms"].as_u64().unwrap()),
        "{extended}"
    );
    assert!(server.pttl("backup") > 50_000);
}

#[test]
fn a_lock_without_an_extension_expires() {
    let machine = Machine::new();
    let lease = machine.lock("--expiry 1500ms --wait 1m backup");
    // The expiry in a lease also sets the timeout of `extend` and `unlock`.
    let lease = lease.replace("redsync:1500:", "redsync:600000:");
    machine.run_sh("--wait 1m backup", "true").exits(0);
    for command in ["extend", "unlock"] {
        let late = machine.redsync([command, &lease]);
        late.exits(1);
        late.stderr_has("it has expired");
    }
}

#[test]
fn a_second_unlock_reports_that_the_lease_is_not_there() {
    let machine = Machine::new();
    let lease = machine.lock("--expiry 10m backup");
    machine.redsync(["unlock", &lease]).exits(0);
    let again = machine.redsync(["unlock", "--quiet", &lease]);
    again.exits(1);
    again.stderr_starts_with("redsync: cannot release lock \"backup\": its lease was not found");
}

#[test]
fn extend_and_unlock_leave_another_clients_lock_alone() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let lease = machine.lock("--expiry 10m backup");
    server.set("backup", "stranger", Some(60_000));
    for command in ["extend", "unlock"] {
        let outcome = machine.redsync([command, &lease]);
        outcome.exits(1);
        outcome.stdout_is("");
        outcome.stderr_has("it is now held by");
        assert_eq!(server.get("backup").as_deref(), Some("stranger"));
    }
    assert!(server.pttl("backup") > 50_000);
}

#[test]
fn every_command_exits_with_69_if_its_node_is_unreachable() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");
    for command in [
        vec!["extend", LEASE],
        vec!["unlock", LEASE],
        vec!["status", "backup"],
    ] {
        let outcome = machine.redsync(&command);
        outcome.exits(69);
        let said = format!("{}{}", outcome.stdout, outcome.stderr);
        assert!(
            said.contains("redis://127.0.0.1:1: cannot connect"),
            "{command:?}: {outcome}"
        );
    }
}

const LEASE: &str = "redsync:8000:backup:5f1c@web-2%3A311";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /dev/full")]
fn lock_releases_the_lock_if_it_cannot_print_the_lease() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let (reader, unread) = std::io::pipe().unwrap();
    drop(reader);
    // A child of another test keeps the reader open until it executes its program.
    wait_until("the pipe is broken", SOON, || {
        (&unread).write(b"x").is_err()
    });
    // The shell gets the pipe as its stdin.
    for output in ["> /dev/full", ">&0"] {
        let mut command = machine.shell(&format!("exec $redsync lock --expiry 1h backup {output}"));
        let outcome = finish(command.stdin(unread.try_clone().unwrap()));
        outcome.exits(1);
        outcome.stderr_has("cannot write to stdout");
        assert_eq!(locks_on(&server), Vec::<String>::new(), "{outcome}");
    }
}

#[test]
fn lock_takes_no_lock_if_stdout_is_closed() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        for closing in [">&-", "<&- >&-", ">&- 2>&-", "<&- >&- 2>&-"] {
            for options in ["", "--json"] {
                let script = format!("exec $redsync lock {options} --expiry 1h backup {closing}");
                let outcome = finish(&mut machine.shell(&script));
                outcome.exits(1);
                let is_reported = outcome.stderr.contains(
                    "stdout is closed, so the lease would be lost; redsync did not take the lock",
                );
                assert_eq!(
                    is_reported,
                    !closing.contains("2>&-"),
                    "{script}: {outcome}"
                );
            }
        }
        machine.run_sh("--try backup", "true").exits(0);
    }
}

#[test]
fn lock_accepts_dev_null_for_its_lease() {
    let machine = Machine::new();
    for output in ["> /dev/null", "> /dev/null 2>&1 < /dev/null", "1<> lease"] {
        let outcome =
            finish(&mut machine.shell(&format!("exec $redsync lock --expiry 10m backup {output}")));
        outcome.exits(0);
        let rival = machine.run_sh("--try backup", "true");
        assert_eq!(rival.code, Some(75), "{output}: {rival}");
        machine
            .redsync(["unlock", "--force", "--yes", "backup"])
            .exits(0);
    }
    assert!(machine.read("lease").starts_with("redsync:600000:backup:"));
}

#[test]
fn unlock_and_extend_stop_reading_a_line_that_is_too_long() {
    let machine = Machine::new();
    for command in ["unlock", "extend"] {
        // A line without an end.
        let outcome =
            finish(&mut machine.shell(&format!("yes x | tr -d '\\n' | $redsync {command} -")));
        outcome.exits(64);
        outcome.stderr_has("invalid lease");
        assert!(outcome.stderr.len() < 400, "{outcome}");
        let outcome =
            finish(&mut machine.shell(&format!("printf '\\377\\n' | $redsync {command} -")));
        outcome.exits(64);
        outcome.stderr_has("cannot read a lease from stdin");
    }
    // The longest possible name.
    let lease = machine.lock(&format!("--json {}", "ä".repeat(512)));
    let outcome = finish(
        machine
            .shell("echo \"$lease\" | $redsync unlock -")
            .env("lease", lease),
    );
    outcome.exits(0);
}

#[test]
fn status_joins_the_words_of_an_owner() {
    let machine = Machine::new();
    let outcome = machine.redsync(["lock", "-q", "--owner", " nightly  job of web-2 ", "backup"]);
    outcome.exits(0);
    let status = machine.redsync(["status", "backup"]);
    status.stdout_has("held by nightly-job-of-web-2");
    for owner in ["", "  ", "a\u{1b}[31m", &"x".repeat(129)] {
        let outcome = machine.redsync(["lock", "--owner", owner, "another"]);
        outcome.exits(64);
        outcome.stderr_has("invalid owner");
        assert!(!outcome.stderr.contains('\u{1b}'), "{outcome}");
    }
}

#[test]
fn a_low_limit_of_open_files_is_an_error_and_no_panic() {
    let machine = Machine::new();
    let mut worked = 0;
    // With fewer files, the system cannot load the program.
    for limit in 4..40 {
        for command in [
            "run -q backup true",
            "lock -q --expiry 2s backup",
            "status -q backup",
        ] {
            // A separate store, because the last round's lock may still be held.
            let script = format!("ulimit -n {limit} && exec $redsync {command}");
            let outcome = finish(
                machine
                    .shell(&script)
                    .env("XDG_STATE_HOME", machine.path(&limit.to_string())),
            );
            outcome.stderr_lacks("panicked");
            match outcome.code {
                Some(0) => worked += 1,
                code => {
                    assert_eq!(code, Some(1), "{script}: {outcome}");
                    outcome.stderr_has("raise the limit (ulimit -n)");
                }
            }
        }
        let help =
            finish(&mut machine.shell(&format!("ulimit -n {limit} && exec $redsync --help")));
        help.exits(0);
    }
    assert!(worked > 3, "{worked}");
}

#[test]
fn a_closed_pipe_is_an_error_and_no_panic() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    // The only reader closes before redsync starts, so every write fails.
    for command in [
        "man",
        "completions bash",
        "status backup",
        "lock --expiry 1h backup",
        "--help",
        "--version",
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let errors = machine.path("errors");
        let mut child = machine.command(command.split(' '));
        let status = child
            .stdout(writer)
            .stderr(File::create(&errors).unwrap())
            .status()
            .unwrap();
        let said = fs::read_to_string(errors).unwrap();
        assert_eq!(status.code(), Some(1), "{command}: {said}");
        // The lease is lost with its reader, so that alone is worth a message.
        match command.starts_with("lock") {
            true => assert!(
                said.contains("cannot write to stdout: the reader has closed the pipe"),
                "{said}"
            ),
            false => assert_eq!(said, "", "{command}"),
        }
    }
    assert_eq!(locks_on(&server), Vec::<String>::new());
    let mut mute = machine.command(["run", "backup", "--", "no-such-command"]);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let status = mute.stdout(Stdio::null()).stderr(writer).status().unwrap();
    assert_eq!(status.code(), Some(127));
}

#[test]
fn status_shows_the_answer_of_each_node() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let free = machine.redsync(["status", "backup"]);
    free.stdout_starts_with("backup is free\n  redis://127.0.0.1:");
    assert_eq!(free.stdout.matches(": free\n").count(), 3, "{free}");

    machine.lock_on_all(&servers, "--owner web-2 backup");
    servers[2].kill();
    let held = machine.redsync(["status", "backup"]);
    held.exits(0);
    held.stdout_starts_with("backup is held by web-2 for another ");
    assert_eq!(held.stdout.matches("held by web-2").count(), 3, "{held}");
    held.stdout_has("cannot connect");

    let outcome = machine.redsync(["status", "--json", "backup"]);
    let status = outcome.json();
    assert_eq!(status["state"], "held", "{outcome}");
    assert_eq!(status["owner"], "web-2");
    assert_eq!(status["expires"], true);
    assert!(
        status["time_left_ms"].as_u64().unwrap() <= 8_000,
        "{outcome}"
    );
    let nodes = status["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 3);
    assert_eq!(nodes[0]["node"], servers[0].url());
    assert_eq!(
        nodes[0]["holder"].as_str(),
        servers[0].get("backup").as_deref()
    );
    assert_eq!(
        (&nodes[1]["state"], &nodes[1]["error"]),
        (&Value::from("held"), &Value::Null)
    );
    assert_eq!(
        (&nodes[2]["state"], &nodes[2]["holder"]),
        (&Value::from("failed"), &Value::Null)
    );
    assert!(
        nodes[2]["error"]
            .as_str()
            .unwrap()
            .contains("cannot connect"),
        "{outcome}"
    );

    servers[1].kill();
    let unknown = machine.redsync(["status", "backup"]);
    unknown.exits(69);
    unknown.stdout_starts_with("backup: state unknown, 2 of 3 nodes failed\n");
}

#[test]
fn status_reports_a_key_that_never_expires() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    server.set("backup", "somebody", None);
    let text = machine.redsync(["status", "backup"]);
    text.stdout_starts_with("backup is held by token somebody forever");
    let status = machine.redsync(["status", "--json", "backup"]).json();
    assert_eq!(
        (&status["expires"], &status["time_left_ms"]),
        (&Value::Bool(false), &Value::Null)
    );
}

#[test]
fn a_lease_outlives_the_process_that_took_it() {
    let machine = Machine::new();
    let lease = machine.lock("--expiry 1m backup");
    let rival = machine.run_sh("--wait 1s backup", "true");
    rival.exits(75);
    assert!(rival.net < secs(5), "{rival}");
    machine.redsync(["unlock", &lease]).exits(0);
}

#[test]
fn json_applies_to_errors_too() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.lock("--expiry 10m --owner web-2 backup");
    let taken = error(&machine.redsync(["--json", "lock", "--try", "--expiry", "40s", "backup"]));
    assert_eq!(taken["error"], "taken");
    assert_eq!(taken["nodes"][0]["node"], server.url());
    assert_eq!(taken["nodes"][0]["error"], "taken");
    let usage = error(&machine.redsync(["lock", "--json", "--expiry", "8", "backup"]));
    assert_eq!(usage["error"], "usage");
    server.kill();
    let silent = error(&machine.redsync(["lock", "--json", "--try", "backup"]));
    assert_eq!(silent["error"], "no_quorum");
    assert!(
        silent["message"]
            .as_str()
            .unwrap()
            .contains("the only node failed"),
        "{silent}"
    );
}

#[track_caller]
fn error(outcome: &Outcome) -> Value {
    assert_eq!(outcome.stderr.lines().count(), 1, "{outcome}");
    outcome.stderr_json()
}
