//! `redsync ask`: a request to the holder, and `--payload`, what the holder says about its work.

use crate::support::{Machine, SOON, is_alive};
use redsync_testkit::{servers, wait_until};

#[test]
fn a_command_gets_its_signal_when_somebody_asks_for_its_lock() {
    let servers = servers(3);
    for machine in [Machine::new(), Machine::with_nodes(&servers)] {
        let script =
            "trap 'echo asked > log; exit 0' USR1; echo > started; while :; do sleep 0.02; done";
        let running = machine.start_sh("--ask-signal USR1 index", script);
        wait_until("the command has started", SOON, || {
            machine.path("started").exists()
        });

        let asked = machine.redsync(["ask", "index", "a deploy", "--json"]);

        asked.exits(0);
        asked.stdout_has("\"outcome\":\"asked\"");
        let outcome = running.outcome();
        outcome.exits(0);
        outcome.stderr_has("asks to release the lock: a deploy");
        assert_eq!(machine.read("log"), "asked\n");
    }
}

#[test]
fn a_signal_that_ends_the_command_also_ends_what_its_shell_has_started() {
    let machine = Machine::new();
    let script = "sh -c 'echo $$ > child; exec sleep 60'; true";
    let running = machine.start_sh("--ask-signal TERM index", script);
    let child = machine.wait_for_file("child");

    machine.redsync(["ask", "index"]).exits(0);

    running.outcome();
    wait_until("no work goes on without the lock", SOON, || {
        !is_alive(&child)
    });
}

#[test]
fn ask_and_unlock_refuse_a_semaphore_and_reach_the_holder_of_one_slot() {
    let servers = servers(3);
    for machine in [Machine::new(), Machine::with_nodes(&servers)] {
        let script =
            "trap 'echo asked > log; exit 0' USR1; echo > started; while :; do sleep 0.02; done";
        let running = machine.start_sh("--ask-signal USR1 --slots 1 render", script);
        machine.wait_for_file("started");

        for arguments in [
            ["ask", "render"].as_slice(),
            &["unlock", "--force", "--yes", "render"],
        ] {
            let refused = machine.redsync(arguments);
            refused.exits(64);
            refused.stderr_has("'{render}:redsync:slot:0'");
        }
        let asked = machine.redsync(["ask", "{render}:redsync:slot:0"]);

        asked.exits(0);
        running.outcome().exits(0);
        assert_eq!(machine.read("log"), "asked\n");
    }
}

#[test]
fn ask_says_that_the_holder_was_asked_already() {
    let machine = Machine::new();
    let _lease = machine.lock("--expiry 10m index");
    assert!(
        machine
            .redsync(["ask", "index", "a deploy"])
            .stdout
            .starts_with("asked ")
    );
    let again = machine.redsync(["ask", "index", "another deploy"]);
    again.exits(0);
    again.stdout_has(" has already been asked ");
}

#[test]
fn ask_says_that_nobody_holds_the_lock() {
    let outcome = Machine::new().redsync(["ask", "index"]);
    outcome.exits(1);
    outcome.stderr_has("lock \"index\" is free");
}

#[test]
fn status_and_ls_show_what_the_holder_says_about_its_work() {
    let machine = Machine::new();
    let locked = machine.redsync([
        "lock",
        "--owner",
        "db-3",
        "--payload",
        "nightly backup",
        "index",
    ]);
    let status = machine.redsync(["status", "index"]);
    status.stdout_has("held by db-3 \"nightly backup\"");
    let listed = machine.redsync(["ls", "--json"]);
    listed.stdout_has("\"payload\":\"nightly backup\"");
    machine.redsync(["unlock", locked.stdout.trim()]).exits(0);
}
