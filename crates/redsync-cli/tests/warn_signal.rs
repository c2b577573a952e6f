//! `run --warn-signal`: the command hears of a lock that is at risk, and can save its state.

use crate::support::{Machine, SOON};
use redsync_testkit::{RedisServer, wait_until};

#[test]
fn the_command_gets_the_signal_once_while_renewal_fails() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap 'echo warned >> log' USR1; trap 'echo ended >> log; exit 0' TERM; echo $$ > pid; \
                  while :; do sleep 0.02; done";
    let running = machine.start_sh("--expiry 6s --warn-signal usr1 backup", script);
    machine.wait_for_file("pid");
    server.pause();
    running.outcome().exits(74);
    assert_eq!(machine.read("log"), "warned\nended\n");
}

#[test]
fn the_command_can_go_on_after_a_late_renewal() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script =
        "trap 'echo warned > log' USR1; echo $$ > pid; until [ -e done ]; do sleep 0.02; done";
    let running = machine.start_sh("--expiry 9s --warn-signal SIGUSR1 backup", script);
    machine.wait_for_file("pid");
    server.pause();
    assert_eq!(machine.wait_for_file("log"), "warned");
    server.resume();
    wait_until("the lock is renewed", SOON, || server.pttl("backup") > 7000);
    std::fs::write(machine.path("done"), "").unwrap();
    running.outcome().exits(0);
}

#[test]
fn a_job_that_outlasts_the_risk_is_done_unless_the_warning_was_sigterm() {
    for (signal, code, next) in [("INT", 0, ""), ("TERM", 143, "ran\n")] {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        let options = format!("--expiry 9s --warn-signal {signal}");
        let script = "trap 'echo warned > log' INT TERM; echo $$ > pid; \
                      until [ -e done ]; do sleep 0.02; done";
        let running = machine.start(once(&options, script));
        machine.wait_for_file("pid");
        server.pause();
        machine.wait_for_file("log");
        server.resume();
        // The second renewal shows that redsync has read the reply to the first.
        wait_until("the lock is renewed", SOON, || server.pttl("job") > 8000);
        wait_until("time passes", SOON, || server.pttl("job") < 7500);
        wait_until("it is renewed again", SOON, || server.pttl("job") > 7500);
        std::fs::write(machine.path("done"), "").unwrap();

        running.outcome().exits(code);
        machine.redsync(once("", "echo ran")).stdout_is(next);
    }
}

#[test]
fn a_job_that_ends_on_the_warning_runs_again() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let options = "--expiry 6s --max-hold 6s --warn-signal INT";
    let script = "trap 'exit 0' INT; while :; do sleep 0.02; done";

    machine.redsync(once(options, script)).exits(130);

    machine.redsync(once("", "echo ran")).stdout_is("ran\n");
}

/// Returns the arguments for a job whose next time no test reaches.
fn once<'a>(options: &'a str, script: &'a str) -> Vec<&'a str> {
    let mut arguments = vec!["once", "--schedule=TZ=UTC 0 0 29 2 */7", "--unknown=run"];
    arguments.extend(options.split_whitespace());
    arguments.extend(["job", "-c", script]);
    arguments
}

#[test]
fn run_refuses_a_signal_that_no_command_can_handle() {
    for signal in ["KILL", "STOP", "9", "nonsense"] {
        let outcome = Machine::new().run_sh(&format!("--warn-signal {signal} backup"), "true");
        outcome.exits(64);
        outcome.stderr_has("it is none of HUP, INT");
    }
}
