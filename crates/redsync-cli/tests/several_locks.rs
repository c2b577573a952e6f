//! `redsync run NAME --and NAME`: a command that holds several locks.

use std::fs;
use std::thread;

use crate::support::{Machine, SOON, finish, locks_on, run_arguments};
use redsync_testkit::{RedisServer, servers, wait_until};

#[test]
fn the_command_runs_under_all_locks_and_knows_their_fences() {
    let servers = servers(3);
    for machine in [Machine::new(), Machine::with_nodes(&servers)] {
        let script = "$redsync run -q --try b true; echo $?
            echo $REDSYNC_NAME $REDSYNC_FENCE $REDSYNC_FENCE_2 $REDSYNC_FENCE_3
            $redsync status -q b --json";
        let mut command =
            machine.shell("exec $redsync run -q c --and b --and a -- sh -c \"$script\"");
        let outcome = finish(command.env("script", script));
        outcome.exits(0);
        outcome.stderr_is("");
        let lines: Vec<&str> = outcome.stdout.lines().collect();
        let [taken, known, status] = lines[..] else {
            panic!("{outcome}")
        };
        assert_eq!(taken, "75");
        let known: Vec<&str> = known.split(' ').collect();
        let [name, _, second, _] = known[..] else {
            panic!("{outcome}")
        };
        assert_eq!(name, "c");
        assert!(status.contains(&format!("\"fence\":{second}")), "{outcome}");
        for name in ["a", "b", "c"] {
            assert_eq!(
                machine.redsync(["status", name, "--exit-code"]).code,
                Some(1),
                "{name}"
            );
        }
    }
}

#[test]
fn an_inner_command_does_not_see_the_fences_of_the_outer_locks() {
    let machine = Machine::new();
    let script = "$redsync run -q a --and b -- $redsync run -q --no-fence c -- env";
    let outcome = finish(&mut machine.shell(script));
    outcome.exits(0);
    outcome.stdout_lacks("REDSYNC_FENCE");
}

#[test]
fn run_does_not_start_the_command_while_one_lock_is_taken() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let held = machine.hold("b");

    let tried = machine.redsync(["run", "--try", "a", "--and", "b", "--", "echo", "ran"]);
    tried.exits(75);
    tried.stdout_is("");
    tried.stderr_has("lock \"b\" is held by");
    assert_eq!(locks_on(&server), ["b"]);

    let waiting = machine.start([
        "run", "-v", "a", "--and", "b", "--and", "c", "--", "echo", "ran",
    ]);
    waiting.wait_for_stderr("still waiting for lock \"b\"");
    assert_eq!(waiting.stdout(), "");
    drop(held);
    let outcome = waiting.outcome();
    outcome.exits(0);
    outcome.stdout_is("ran\n");
    assert!(locks_on(&server).is_empty());
}

#[test]
fn run_refuses_a_lock_of_any_enclosing_run() {
    let machine = Machine::new();
    for script in [
        "$redsync run -q a --and b -- $redsync run -q c --and b -- true",
        "$redsync run -q a --and b -- $redsync run -q b -- true",
        "$redsync run -q a -- $redsync run -q b --and a -- true",
    ] {
        let outcome = finish(&mut machine.shell(script));
        outcome.exits(64);
        outcome.stderr_has("would deadlock");
    }
}

#[test]
fn run_ends_the_command_if_one_of_its_locks_is_lost() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let arguments = run_arguments(
        "-q --timeout-factor 0.25 a --and b",
        "echo > started; exec sleep 60",
    );
    let running = machine.start(arguments);
    wait_until("the command runs", SOON, || {
        machine.path("started").exists()
    });

    server.command(&["DEL", "b"]);

    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has("lock \"b\"");
    assert!(locks_on(&server).is_empty());
}

#[test]
fn commands_that_name_their_locks_in_different_orders_do_not_deadlock() {
    let machine = Machine::new();
    fs::write(machine.path("f"), "0\n").unwrap();
    thread::scope(|scope| {
        for names in ["x --and y", "y --and x", "x --and y --and z", "z --and x"] {
            let machine = &machine;
            scope.spawn(move || {
                for _ in 0..10 {
                    let options = format!("--quiet {names}");
                    let outcome = machine.run_sh(&options, "n=$(cat f); n=$((n+1)); echo $n > f");
                    outcome.exits(0);
                    outcome.stderr_is("");
                }
            });
        }
    });
    assert_eq!(machine.read("f"), "40\n");
}

#[test]
fn at_least_keeps_all_locks_closed_after_a_short_command() {
    let machine = Machine::new();
    let first = machine.run_sh("-q --at-least 1h a --and b", "true");
    first.exits(0);
    for name in ["a", "b"] {
        let second = machine.run_sh(&format!("-q --try {name}"), "true");
        second.exits(75);
    }
}

#[test]
fn all_locks_stay_closed_for_the_lock_delay_after_redsync_ended_the_command() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let options = "-q --expiry 1s --max-hold 1s --lock-delay 1h a --and b";
    let lost = machine.run_sh(options, "exec sleep 60");
    lost.exits(74);
    for name in ["a", "b"] {
        assert!(server.pttl(name) > 3_500_000, "{name} is open");
    }
}

#[test]
fn the_command_gets_the_warning_signal_if_its_locks_are_at_risk() {
    let machine = Machine::new();
    let script = "trap 'echo warned > log; exit 0' USR1; while :; do sleep 0.02; done";
    // The limit ends the renewal.
    let outcome = machine.run_sh(
        "-q --expiry 6s --max-hold 6s --warn-signal USR1 a --and b",
        script,
    );
    outcome.exits(0);
    assert_eq!(machine.read("log"), "warned\n");
}

#[test]
fn once_refuses_a_second_lock() {
    let outcome =
        Machine::new().redsync(["once", "--every", "1h", "a", "--and", "b", "--", "true"]);
    outcome.exits(64);
    outcome.stderr_has("--and is for `run`");
}
