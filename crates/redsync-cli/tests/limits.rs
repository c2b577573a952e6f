//! `--max-hold` and `--timeout-factor`.

use std::fs;

use crate::support::{Machine, SOON, is_alive, locks_on};
use redsync_testkit::{Liar, Lie, RedisServer, Stage, ms, wait_until};
use rustix::process::Signal;

#[test]
fn run_ends_a_command_at_its_maximum_hold_and_says_so() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        // The command has a sixth of the expiry to end. After that, redsync reports a late end.
        let running = machine.start_sh(
            "-q --expiry 2s --max-hold 3s backup",
            "echo $$ > pid; exec sleep 60",
        );
        let pid = machine.wait_for_file("pid");
        let outcome = running.outcome();
        outcome.exits(74);
        let line = crate::support::as_worded_here(
            "redsync: lock \"backup\" reached its maximum hold (--max-hold 3s), so redsync ended the command\n",
        );
        assert_eq!(outcome.stderr, line, "{outcome}");
        assert!(!is_alive(&pid));
        assert!(outcome.took >= ms(2500), "{outcome}");
        assert_eq!(locks_on(&server), Vec::<String>::new());
    }
}

#[test]
fn run_kills_a_command_at_its_maximum_hold_before_another_client_holds() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap '' TERM; echo $$ > pid; while :; do sleep 0.02; done";
    // A twentieth of the expiry is left for SIGKILL, and a busy machine needs more than 50 ms.
    let running = machine.start_sh("--expiry 6s --max-hold 6s backup", script);
    let pid = machine.wait_for_file("pid");
    let next = machine.run_sh("backup", &format!("! kill -0 {pid}"));
    next.exits(0);
    running.outcome().exits(74);
}

#[test]
fn on_lost_warn_lets_a_command_outlive_its_maximum_hold() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let go = machine.fifo("go");
    let options = "--on-lost warn --expiry 1s --max-hold 1s backup";
    let running = machine.start_sh(options, "echo $$ > pid; read line < go; exit 5");
    machine.wait_for_file("pid");
    let line = "redsync: lock \"backup\" reached its maximum hold (--max-hold 1s); the command continues without it\n";
    wait_until("it says so", SOON, || running.stderr() == line);
    fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(5);
    outcome.stderr_is(line);
}

#[test]
fn sigcont_does_not_extend_the_maximum_hold() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let mut running = machine.start_sh(
        "--expiry 2s --max-hold 2s backup",
        "echo $$ > pid; exec sleep 60",
    );
    machine.wait_for_file("pid");
    // After SIGCONT, redsync normally extends the lock. Here, that would move its end to three
    // seconds.
    wait_until("half of it has passed", SOON, || {
        server.pttl("backup") < 1000
    });
    running.signal(Signal::CONT);
    wait_until("redsync ends", SOON, || {
        assert!(server.pttl("backup") < 1500, "the lock was extended");
        !running.is_running()
    });
    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has("reached its maximum hold");
}

#[test]
fn run_reports_a_loss_before_the_maximum_hold_as_a_loss() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let running = machine.start_sh(
        "--expiry 1s --max-hold 1h backup",
        "echo $$ > pid; exec sleep 60",
    );
    machine.wait_for_file("pid");
    server.set("backup", "another client's token", None);
    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has(&crate::support::as_worded_here(
        "was lost, so redsync ended the command: ",
    ));
}

#[test]
fn run_refuses_a_maximum_hold_below_the_expiry() {
    let machine = Machine::new();
    for (options, message) in [
        (
            "--max-hold 5s backup",
            "--max-hold 5s is shorter than the expiry of 8s; set a shorter --expiry too",
        ),
        (
            "--expiry 1m --max-hold 10s backup",
            "--max-hold 10s is shorter than the expiry of 60s",
        ),
        ("--max-hold 5 backup", "5 has no unit"),
    ] {
        let outcome = machine.run_sh(options, "echo ran > ran");
        outcome.exits(64);
        outcome.says(message);
        assert!(!machine.path("ran").exists());
    }
}

#[test]
fn the_timeout_factor_sets_the_time_for_a_nodes_answer() {
    // The server greets, and then answers no request about a lock.
    let is_about_a_lock = |stage| matches!(stage, Stage::Acquire | Stage::Release);
    let server = Liar::start(move |stage, _| is_about_a_lock(stage).then_some(Lie::Silence));
    let machine = Machine::with_urls(&server.url());
    for (factor, words) in [
        ("0.4", "did not answer within 400ms"),
        ("0.1", "did not answer within 100ms"),
    ] {
        for command in [
            &[
                "run",
                "--try",
                "--expiry",
                "1s",
                "--timeout-factor",
                factor,
                "backup",
                "--",
                "true",
            ][..],
            &[
                "lock",
                "--try",
                "--expiry",
                "1s",
                "--timeout-factor",
                factor,
                "backup",
            ][..],
        ] {
            let outcome = machine.redsync(command);
            outcome.exits(69);
            outcome.stderr_has(words);
        }
    }
}

#[test]
fn run_and_lock_refuse_an_invalid_timeout_factor() {
    let machine = Machine::new();
    for (factor, message) in [
        ("0", "0 is not between 0 and 1"),
        ("1", "1 is not between 0 and 1"),
        ("-1", "-1"),
        ("NaN", "NaN is not between 0 and 1"),
        ("5%", "it is not a number; write 0.05 for 5 %"),
    ] {
        for arguments in [
            ["run", "backup", "--", "true"],
            ["lock", "backup", "--quiet", "--json"],
        ] {
            let (command, rest) = arguments.split_first().unwrap();
            let option = format!("--timeout-factor={factor}");
            let outcome =
                machine.redsync([*command, &option].into_iter().chain(rest.iter().copied()));
            outcome.exits(64);
            outcome.says(message);
            outcome.stderr_has("--timeout-factor");
        }
    }
}
