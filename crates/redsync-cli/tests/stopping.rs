//! A signal that stops `redsync run` also stops its command. After SIGCONT, redsync checks the lock
//! before the command continues.

use std::fs;
use std::os::unix::process::CommandExt;

use crate::support::{Machine, Running, SOON, is_alive, is_stopped, locks_on, run_arguments};
use redsync_testkit::{RedisServer, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// Starts redsync in its own process group, as a shell with job control does. The kernel does not
/// stop an orphaned group.
fn start_as_job(machine: &Machine, options: &str, script: &str) -> Running {
    Running::start(
        machine
            .command(run_arguments(options, script))
            .process_group(0),
    )
}

#[test]
fn redsync_and_its_command_stop_and_continue_together() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let go = machine.fifo("go");
    let running = start_as_job(
        &machine,
        "--expiry 1h backup",
        "echo $$ > pid; read line < go; exit 3",
    );
    let (redsync, command) = (running.pid().to_string(), machine.wait_for_file("pid"));
    for _ in 0..3 {
        running.signal(Signal::TSTP);
        wait_until("both are stopped", SOON, || {
            is_stopped(&redsync) && is_stopped(&command)
        });
        // Shortens the lease, so that its extension shows for long.
        server.command(&["PEXPIRE", "backup", "600000"]);
        running.signal(Signal::CONT);
        wait_until("both go on", SOON, || {
            !is_stopped(&redsync) && !is_stopped(&command)
        });
        wait_until("the lock is extended at once", SOON, || {
            server.pttl("backup") > 600_000
        });
    }
    fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(3);
    outcome.stderr_is("");
}

#[test]
fn run_stops_a_command_and_its_children_even_if_they_ignore_sigtstp() {
    let machine = Machine::new();
    let script = "trap '' TSTP; sleep 60 & echo $! > grandchild; echo $$ > pid; wait";
    let running = start_as_job(&machine, "--expiry 1m backup", script);
    let processes = [
        running.pid().to_string(),
        machine.wait_for_file("pid"),
        machine.wait_for_file("grandchild"),
    ];
    running.signal(Signal::TSTP);
    wait_until("all are stopped", SOON, || {
        processes.iter().all(|pid| is_stopped(pid))
    });
    running.signal(Signal::CONT);
    wait_until("all go on", SOON, || {
        !processes.iter().any(|pid| is_stopped(pid))
    });
    running.signal(Signal::TERM);
    running.outcome().exits(143);
}

#[test]
fn a_stopped_command_whose_lock_expired_never_continues() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    // The loops start no children: a shell that is starting one counts as stopped only after that.
    let script = "for n in 1 2 3 4 5 6; do while :; do echo >> stamps; done & done; \
                  echo $$ > pid; while :; do echo >> stamps; done";
    let running = start_as_job(&machine, "--expiry 1s backup", script);
    let (redsync, command) = (running.pid().to_string(), machine.wait_for_file("pid"));
    machine.wait_for_file("stamps");
    running.signal(Signal::TSTP);
    wait_until("both are stopped", SOON, || {
        is_stopped(&redsync) && is_stopped(&command)
    });
    wait_until("the lock has expired", SOON, || {
        locks_on(&server).is_empty()
    });
    let stamps = machine.read("stamps");
    server.set("backup", "another client's token", None);
    running.signal(Signal::CONT);
    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has("lock \"backup\" was lost, so redsync ended the command");
    assert_eq!(machine.read("stamps"), stamps);
    assert_eq!(
        server.get("backup").as_deref(),
        Some("another client's token")
    );
}

#[test]
fn on_lost_warn_continues_a_stopped_command_whose_lock_expired() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let go = machine.fifo("go");
    let running = start_as_job(
        &machine,
        "--on-lost warn --expiry 1s backup",
        "echo $$ > pid; read line < go; exit 3",
    );
    let (redsync, command) = (running.pid().to_string(), machine.wait_for_file("pid"));
    running.signal(Signal::TSTP);
    wait_until("both are stopped", SOON, || {
        is_stopped(&redsync) && is_stopped(&command)
    });
    wait_until("the lock has expired", SOON, || {
        locks_on(&server).is_empty()
    });
    running.signal(Signal::CONT);
    running.wait_for_stderr("the command continues without it");
    fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(3);
    assert_eq!(outcome.stderr.lines().count(), 1, "{outcome}");
}

#[test]
fn run_exits_with_the_code_of_a_command_that_ends_at_sigtstp() {
    let machine = Machine::new();
    let script = "trap 'kill -KILL $!; exit 4' TSTP; sleep 60 & echo $$ > pid; wait";
    let running = start_as_job(&machine, "backup", script);
    let (redsync, command) = (running.pid().to_string(), machine.wait_for_file("pid"));

    running.signal(Signal::TSTP);

    wait_until("redsync ends or stops", SOON, || {
        !is_alive(&redsync) || is_stopped(&redsync)
    });
    // redsync stops a command that needs more than 100 ms to end, and then itself.
    if is_stopped(&redsync) {
        assert!(
            is_alive(&command),
            "redsync has stopped although its command has ended"
        );
        running.signal(Signal::CONT);
        wait_until("the command goes on", SOON, || !is_stopped(&command));
        // SIGCONT discards a pending SIGTSTP.
        let _ = kill_process(
            Pid::from_raw(command.parse().unwrap()).unwrap(),
            Signal::TSTP,
        );
    }
    running.outcome().exits(4);
}
