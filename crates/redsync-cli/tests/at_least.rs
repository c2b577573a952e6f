//! `run --at-least`: the lock stays closed after a short command.

use std::time::Duration;

use crate::support::{Machine, SOON};
use redsync_testkit::{RedisServer, servers, wait_until};

#[test]
fn at_least_keeps_the_lock_closed_after_a_short_command() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let first = machine.run_sh(
            "-q --expiry 3s --at-least 3s report",
            "echo first >> ran; exit 4",
        );
        assert_eq!(first.code, Some(4), "{first}");
        assert!(
            first.net < Duration::from_secs(2),
            "redsync waited: {first}"
        );
        let second = machine.run_sh("-q --try -E 9 report", "echo second >> ran");
        assert_eq!(second.code, Some(9), "{second}");
        let third = machine.run_sh("-q --expiry 1s report", "echo third >> ran");
        assert_eq!(third.code, Some(0), "{third}");
        assert_eq!(machine.read("ran"), "first\nthird\n");
    }
}

#[test]
fn run_refuses_a_least_hold_beyond_the_maximum_hold() {
    let outcome = Machine::new().run_sh("--at-least 1m --max-hold 10s report", "true");
    assert_eq!(outcome.code, Some(64), "{outcome}");
    assert!(
        outcome
            .stderr
            .contains("--max-hold 10s is shorter than --at-least 60s"),
        "{outcome}"
    );
}

#[test]
fn the_lock_is_free_at_once_if_the_command_does_not_start() {
    let machine = Machine::new();
    let missing = machine.redsync(["run", "-q", "--at-least", "1h", "report", "./missing"]);
    assert_eq!(missing.code, Some(127), "{missing}");
    let next = machine.run_sh("-q --try report", "true");
    assert_eq!(next.code, Some(0), "{next}");
}

#[test]
fn redsync_says_that_at_least_is_why_restarted_nodes_do_not_vote() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_restart_guard();
    let names_both =
        |text: &str| text.contains("because of --at-least") && text.contains("`redsync once`");
    let refused = machine.run_sh("--try --expiry 1m --at-least 1h report", "true");
    assert!(
        refused.code == Some(69) && names_both(&refused.stderr),
        "{refused}"
    );
    let by_expiry = machine.run_sh("--try --expiry 1h --at-least 1m other", "true");
    assert!(
        by_expiry.code == Some(69) && !names_both(&by_expiry.stderr),
        "{by_expiry}"
    );
    let waiter = machine.start_sh("--at-least 1h third", "true");
    wait_until("the waiter says why", SOON, || names_both(&waiter.stderr()));
}
