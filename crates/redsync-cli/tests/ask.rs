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

        assert_eq!(asked.code, Some(0), "{asked}");
        assert!(asked.stdout.contains("\"outcome\":\"asked\""), "{asked}");
        let outcome = running.outcome();
        assert_eq!(outcome.code, Some(0), "{outcome}");
        assert!(
            outcome
                .stderr
                .contains("asks to release the lock: a deploy"),
            "{outcome}"
        );
        assert_eq!(machine.read("log"), "asked\n");
    }
}

#[test]
fn a_signal_that_ends_the_command_also_ends_what_its_shell_has_started() {
    let machine = Machine::new();
    let script = "sh -c 'echo $$ > child; exec sleep 60'; true";
    let running = machine.start_sh("--ask-signal TERM index", script);
    let child = machine.wait_for_file("child");

    assert_eq!(machine.redsync(["ask", "index"]).code, Some(0));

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
            assert_eq!(refused.code, Some(64), "{refused}");
            assert!(
                refused.stderr.contains("'{render}:redsync:slot:0'"),
                "{refused}"
            );
        }
        let asked = machine.redsync(["ask", "{render}:redsync:slot:0"]);

        assert_eq!(asked.code, Some(0), "{asked}");
        assert_eq!(running.outcome().code, Some(0));
        assert_eq!(machine.read("log"), "asked\n");
    }
}

#[test]
fn ask_says_that_the_holder_was_asked_already() {
    let machine = Machine::new();
    let _lease = machine.lock("index");
    assert!(
        machine
            .redsync(["ask", "index", "a deploy"])
            .stdout
            .starts_with("asked ")
    );
    let again = machine.redsync(["ask", "index", "another deploy"]);
    assert_eq!(again.code, Some(0), "{again}");
    assert!(again.stdout.contains(" has already been asked "), "{again}");
}

#[test]
fn ask_says_that_nobody_holds_the_lock() {
    let outcome = Machine::new().redsync(["ask", "index"]);
    assert_eq!(outcome.code, Some(1), "{outcome}");
    assert!(
        outcome.stderr.contains("lock \"index\" is free"),
        "{outcome}"
    );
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
    assert!(
        status.stdout.contains("held by db-3 \"nightly backup\""),
        "{status}"
    );
    let listed = machine.redsync(["ls", "--json"]);
    assert!(
        listed.stdout.contains("\"payload\":\"nightly backup\""),
        "{listed}"
    );
    assert_eq!(
        machine.redsync(["unlock", locked.stdout.trim()]).code,
        Some(0)
    );
}
