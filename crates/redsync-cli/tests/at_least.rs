//! `run --at-least`: the lock stays closed after a short command.

use crate::support::{Machine, SOON};
use redsync_testkit::{RedisServer, secs, servers, wait_until};

#[test]
fn at_least_keeps_the_lock_closed_after_a_short_command() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let first = machine.run_sh(
            "-q --expiry 3s --at-least 3s report",
            "echo first >> ran; exit 4",
        );
        first.exits(4);
        assert!(first.net < secs(2), "redsync waited: {first}");
        let second = machine.run_sh("-q --try -E 9 report", "echo second >> ran");
        second.exits(9);
        let third = machine.run_sh("-q --expiry 1s report", "echo third >> ran");
        third.exits(0);
        assert_eq!(machine.read("ran"), "first\nthird\n");
    }
}

#[test]
fn run_refuses_a_minimum_hold_beyond_the_maximum_hold() {
    let outcome = Machine::new().run_sh("--at-least 1m --max-hold 10s report", "true");
    outcome.exits(64);
    outcome.stderr_has("--max-hold 10s is shorter than --at-least 60s");
}

#[test]
fn the_lock_is_free_at_once_if_the_command_does_not_start() {
    let machine = Machine::new();
    let missing = machine.redsync(["run", "-q", "--at-least", "1h", "report", "./missing"]);
    missing.exits(127);
    machine.run_sh("-q --try report", "true").exits(0);
}

#[test]
fn redsync_says_that_at_least_is_why_restarted_nodes_do_not_vote() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let names_both =
        |text: &str| text.contains("because of --at-least") && text.contains("`redsync once`");
    let refused = machine.run_sh("--try --expiry 1m --at-least 1h report", "true");
    refused.exits(69);
    assert!(names_both(&refused.stderr), "{refused}");
    let by_expiry = machine.run_sh("--try --expiry 1h --at-least 1m other", "true");
    by_expiry.exits(69);
    assert!(!names_both(&by_expiry.stderr), "{by_expiry}");
    let waiter = machine.start_sh("--at-least 1h third", "true");
    wait_until("the waiter says why", SOON, || names_both(&waiter.stderr()));
}

#[test]
fn status_does_not_claim_that_the_holder_of_a_minimum_hold_is_alive() {
    let machine = Machine::new();
    machine.run_sh("--at-least 1h report", "true").exits(0);

    machine
        .redsync(["status", "report"])
        .stdout_has("or in a minimum hold");
}
