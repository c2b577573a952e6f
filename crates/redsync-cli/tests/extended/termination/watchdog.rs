//! While redsync is stopped, its watchdog stops, continues or kills the command.

use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use redsync::clock::{Clock, SystemClock};
use redsync_testkit::wait_until;
use rustix::process::Signal;

use super::UNTIL_DONE;
use crate::support::{Machine, Running, SOON, is_alive, is_stopped, run_arguments};

#[test]
fn the_watchdog_kills_the_command_of_a_redsync_that_stays_stopped() {
    let machine = Machine::new();
    machine.fifo("done");
    let running = machine.start_sh(
        "--expiry 2s backup",
        &format!("kill -STOP $PPID; {UNTIL_DONE}; :"),
    );
    let worker = machine.wait_for_file("worker");

    wait_until("the worker is gone", SOON, || !is_alive(&worker));

    running.signal(Signal::CONT);
    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has("was lost, so redsync ended the command");
}

#[test]
#[cfg_attr(
    any(as_mac, not(target_os = "linux")),
    ignore = "needs Linux: reads the environment of sh"
)]
fn the_watchdog_ends_an_orphan_of_a_redsync_that_stays_stopped() {
    let machine = Machine::new();
    machine.fifo("done");
    let script = format!("kill -STOP $PPID; ({UNTIL_DONE} &); sleep 60");
    let running = machine.start_sh("--expiry 2s backup", &script);
    let worker = machine.wait_for_file("worker");

    wait_until("the worker is gone", SOON, || !is_alive(&worker));

    running.signal(Signal::CONT);
    let outcome = running.outcome();
    outcome.stderr_lacks("except for any processes that this system hides");
}

#[test]
fn a_short_stop_of_redsync_does_not_disturb_the_command() {
    let machine = Machine::new();
    let script = "kill -STOP $PPID; sleep 0.5; kill -CONT $PPID; exit 3";
    let outcome = Running::start(
        machine
            .command(run_arguments("-q backup", script))
            .process_group(0),
    )
    .outcome();
    outcome.exits(3);
    outcome.stderr_is("");
}

#[test]
fn the_watchdog_continues_a_command_if_a_later_deadline_arrives() {
    let machine = Machine::new();
    let done = machine.fifo("done");
    let command = Running::start(
        machine
            .shell(&format!("{UNTIL_DONE}; exit 3"))
            .process_group(0),
    );
    let processes = [command.pid().to_string(), machine.wait_for_file("worker")];
    let mut watchdog = Watchdog::start(processes[0].parse().unwrap());

    for later in [Watchdog::NEVER, Watchdog::DISMISSED] {
        watchdog.send(SystemClock.now().as_nanos());
        wait_until("both are stopped", SOON, || {
            processes.iter().all(|pid| is_stopped(pid))
        });
        watchdog.send(later);
        wait_until("both go on", SOON, || {
            !processes.iter().any(|pid| is_stopped(pid))
        });
    }

    fs::write(done, "done\n").unwrap();
    command.outcome().exits(3);
    assert!(watchdog.0.wait().unwrap().success());
}

/// A watchdog to which the test writes in place of redsync.
struct Watchdog(Child);

impl Watchdog {
    /// A deadline that does not pass.
    const NEVER: u64 = u64::MAX / 2;
    /// In place of a deadline: the watchdog is no longer needed.
    const DISMISSED: u64 = u64::MAX;
    /// The first bytes on the pipe. No process has this token in its environment.
    const UNUSED_TOKEN: [u8; 40] = [0; 40];

    /// Starts a watchdog for a process group.
    fn start(group: u64) -> Self {
        let (no_parent, kill_after_millis) = ("0", "3600000");
        let mut child = Command::new(env!("CARGO_BIN_EXE_redsync"))
            .args(["__watch", no_parent, kill_after_millis])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let pipe = child.stdin.as_mut().unwrap();
        pipe.write_all(&Self::UNUSED_TOKEN).unwrap();

        let mut watchdog = Self(child);
        watchdog.send(Self::NEVER);
        watchdog.send(group);
        watchdog
    }

    fn send(&mut self, word: u64) {
        let pipe = self.0.stdin.as_mut().unwrap();
        pipe.write_all(&word.to_le_bytes()).unwrap();
    }
}
