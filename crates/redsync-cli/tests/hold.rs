//! `redsync hold`. `scripts/test-hold` tests it from other languages.

use std::io::{self, PipeWriter, Write};

use crate::support::{Machine, Running, SOON};
use redsync_testkit::{RedisServer, wait_until};
use rustix::process::Signal;
use serde_json::Value;

#[test]
fn only_the_end_of_stdin_releases_the_lock() {
    let machine = Machine::new();
    let (holder, stdin) = start(&machine, "1h");
    let held = event(&holder, "held");
    assert!(
        held["fence"].is_u64() && held["expiry_ms"] == 3_600_000,
        "{held}"
    );
    holder.signal(Signal::TERM);
    holder.wait_for_stderr("until stdin closes");
    assert_eq!(status(&machine)["holder"], held["token"]);
    drop(stdin);
    let outcome = holder.outcome();
    outcome.exits(0);
    assert_eq!(outcome.stdout.lines().count(), 1, "{outcome}");
    assert_eq!(status(&machine)["state"], "free");
}

#[test]
fn the_first_event_says_where_the_lock_is() {
    let server = RedisServer::start();
    for (machine, scope) in [
        (Machine::new(), "user"),
        (Machine::with_nodes([&server]), "nodes"),
    ] {
        let (holder, _stdin) = start(&machine, "1h");
        let held = event(&holder, "held");
        assert_eq!(
            (&held["scope"], &held["prefix"]),
            (&scope.into(), &"".into())
        );
        assert_eq!(held["nodes"][0] == server.url(), scope == "nodes", "{held}");
    }
}

#[test]
fn the_line_release_releases_although_stdin_stays_open() {
    for line in ["release\n", "working\n release\r\n"] {
        let machine = Machine::new();
        let (holder, mut stdin) = start(&machine, "1h");
        event(&holder, "held");
        write!(
            stdin,
            "released\ndo not release\n{}release\n",
            "x".repeat(512 - 24)
        )
        .unwrap();
        holder.signal(Signal::TERM);
        holder.wait_for_stderr("holds lock");
        assert_eq!(status(&machine)["state"], "held");
        line.bytes()
            .for_each(|byte| stdin.write_all(&[byte]).unwrap());
        holder.outcome().exits(0);
        assert_eq!(status(&machine)["state"], "free");
    }
}

#[test]
fn hold_reports_the_end_of_its_maximum_hold_as_a_loss() {
    let machine = Machine::new();
    let (reader, _stdin) = io::pipe().unwrap();
    let holder = Running::start(
        machine
            .command("hold --expiry 2s --max-hold 3s job".split(' '))
            .stdin(reader),
    );
    assert!(
        event(&holder, "lost")["message"]
            .as_str()
            .unwrap()
            .contains("maximum hold (--max-hold 3s)")
    );
    let outcome = holder.outcome();
    outcome.exits(74);
    assert!(outcome.took.as_millis() > 2_500, "{outcome}");
}

#[test]
fn a_waiter_leaves_the_queue_when_stdin_closes() {
    let machine = Machine::new();
    machine.lock("--expiry 1h job");
    let (waiter, stdin) = start(&machine, "1h");
    wait_until("it waits", SOON, || status(&machine)["waiting"] == 1);
    drop(stdin);
    let outcome = waiter.outcome();
    outcome.exits(1);
    outcome.stdout_is("");
    wait_until("it has left", SOON, || status(&machine)["waiting"] == 0);
}

#[test]
fn hold_refuses_a_stdin_that_ends_by_itself() {
    let outcome = Machine::new().redsync(["hold", "job"]);
    outcome.exits(64);
    outcome.stdout_is("");
}

#[test]
fn hold_reports_each_risk_and_the_loss_before_the_lease_ends() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let (holder, _stdin) = start(&machine, "8s");
    event(&holder, "held");
    server.pause();
    event(&holder, "at_risk");
    server.resume();
    event(&holder, "renewed");
    server.kill();
    assert!(event(&holder, "lost")["valid_for_ms"].as_u64() > Some(0));
    let outcome = holder.outcome();
    outcome.exits(74);
    assert_eq!(outcome.stdout.matches("at_risk").count(), 2, "{outcome}");
}

#[test]
fn hold_reports_a_loss_that_only_the_release_shows() {
    let machine = Machine::new();
    let (holder, stdin) = start(&machine, "1h");
    event(&holder, "held");
    machine
        .redsync(["unlock", "--force", "--yes", "job"])
        .exits(0);
    drop(stdin);
    assert_eq!(event(&holder, "lost")["valid_for_ms"], 0);
    holder.outcome().exits(74);
}

#[test]
fn a_failed_release_does_not_fail_finished_work() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let (holder, stdin) = start(&machine, "20s");
    event(&holder, "held");
    server.kill();
    drop(stdin);
    let outcome = holder.outcome();
    outcome.exits(0);
    outcome.stderr_has("may stay taken");
}

#[test]
fn a_lock_delay_keeps_the_lock_closed_unless_the_program_says_that_it_is_done() {
    for (last, code) in [("echo done", 0), ("true", 75)] {
        let script = format!(
            "(until [ -s held ]; do sleep 0.02; done; {last}) | $redsync hold --lock-delay 1m job > held && $redsync run --try job true"
        );
        let outcome = crate::support::finish(&mut Machine::new().shell(&script));
        outcome.exits(code);
    }
}

fn start(machine: &Machine, expiry: &str) -> (Running, PipeWriter) {
    let (reader, writer) = io::pipe().unwrap();
    (
        Running::start(
            machine
                .command(["hold", "--expiry", expiry, "job"])
                .stdin(reader),
        ),
        writer,
    )
}

/// Waits for the first line with this event.
#[track_caller]
fn event(holder: &Running, event: &str) -> Value {
    let find = || {
        holder
            .stdout()
            .lines()
            .flat_map(serde_json::from_str::<Value>)
            .find(|line| line["event"] == event)
    };
    wait_until(event, SOON, || find().is_some());
    find().unwrap()
}

fn status(machine: &Machine) -> Value {
    machine.redsync(["status", "--json", "job"]).json()
}
