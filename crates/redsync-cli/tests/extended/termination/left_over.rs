//! Which of the processes that a command leaves behind keep its lock: its work does, its daemons do
//! not.

use std::fs;
use std::thread::sleep;

use redsync_testkit::{ms, wait_until};
use rustix::process::Signal;

use super::send;
use crate::support::{Machine, Running, SOON, is_alive};
use crate::terminal::Terminal;

const DAEMON: &str = "setsid -f sh -c 'echo $$ > daemon; exec sleep 60' > /dev/null 2>&1";

/// Ignores HUP, INT and QUIT, and ends when the file `done` exists.
const NOHUP: &str = "nohup sh -c 'echo $$ > worker; until [ -e done ] || [ ! -e worker ]; do sleep 0.05; done' > /dev/null 2>&1 &";

const CTRL_C: &str = "\u{3}";

#[test]
#[cfg_attr(
    any(as_mac, not(target_os = "linux")),
    ignore = "needs Linux: finds daemons among its orphans"
)]
fn a_daemon_survives_the_interrupt_key_and_a_hang_up_without_the_lock() {
    for (option, is_key) in [
        ("", true),
        ("", false),
        ("--signal-command-only", true),
        ("outer $redsync run", true),
    ] {
        let machine = Machine::new();
        let script = format!("{DAEMON}; setsid sh -c 'echo $$ > worker; exec sleep 60'; :");
        let mut terminal = at_terminal(&machine, &format!("run {option}"), &script);
        let (daemon, worker) = (settled_daemon(&machine), machine.wait_for_file("worker"));

        if is_key {
            terminal.press(CTRL_C);
        } else {
            terminal.signal(Signal::HUP);
        }

        assert_eq!(terminal.exit_code(), Some(if is_key { 130 } else { 129 }));
        assert_eq!(
            (is_alive(&daemon), is_alive(&worker), is_held(&machine)),
            (true, false, false)
        );
        send(&daemon, Signal::KILL);
    }
}

#[test]
#[cfg_attr(
    any(as_mac, not(target_os = "linux")),
    ignore = "needs Linux: finds daemons among its orphans"
)]
fn a_daemon_survives_a_crash_of_the_command_without_the_lock() {
    let machine = Machine::new();
    let running = machine.start_sh(
        "-q job",
        &format!("{DAEMON}; echo $$ > command; exec sleep 60"),
    );
    let daemon = settled_daemon(&machine);

    send(&machine.wait_for_file("command"), Signal::KILL);

    let outcome = running.outcome();
    assert_eq!(
        (outcome.code, is_alive(&daemon), is_held(&machine)),
        (Some(137), true, false),
        "{outcome}"
    );
    send(&daemon, Signal::KILL);
}

#[test]
#[cfg_attr(
    any(as_mac, not(target_os = "linux")),
    ignore = "needs Linux: inherits its orphans"
)]
fn a_daemon_ends_with_sigterm_with_a_hang_up_without_a_terminal_and_with_its_leader() {
    for (subcommand, signal) in [
        ("run", Signal::TERM),
        ("run", Signal::HUP),
        ("lead --once", Signal::KILL),
    ] {
        let machine = Machine::new();
        fs::write(
            machine.path("job"),
            format!("{DAEMON}; echo $$ > command; exec sleep 60"),
        )
        .unwrap();
        let running = Running::start(
            &mut machine.shell(&format!("exec setsid $redsync {subcommand} job sh job")),
        );
        let daemon = settled_daemon(&machine);

        match signal {
            Signal::KILL => send(&machine.wait_for_file("command"), signal),
            _ => running.signal(signal),
        }

        let outcome = running.outcome();
        assert!(!is_alive(&daemon), "{subcommand}, {signal:?}: {outcome}");
    }
}

/// The script outlives the signal by two seconds, but the parent of its worker does not.
#[test]
#[cfg_attr(
    any(as_mac, not(target_os = "linux")),
    ignore = "needs Linux: inherits its orphans"
)]
fn a_process_that_a_signal_has_made_an_orphan_is_no_daemon() {
    let step = "env --default-signal sh -c 'setsid sh work & wait'";
    for (script, is_key) in [
        (
            format!("trap : INT; sleep 1; {step}; sleep 2; exit 3"),
            true,
        ),
        // As system(3) does.
        (
            format!("trap '' INT; sleep 1; {step}; sleep 2; trap - INT; kill -INT $$"),
            true,
        ),
        (
            format!("trap : TERM; echo $$ > group; {step}; sleep 2; trap - TERM; kill $$"),
            false,
        ),
    ] {
        let machine = Machine::new();
        let worker = "trap '' INT TERM; echo $$ > worker; until [ -e done ] || [ ! -e worker ]; do sleep 0.05; done";
        fs::write(machine.path("work"), worker).unwrap();
        let mut terminal = at_terminal(&machine, "run", &script);
        let worker = machine.wait_for_file("worker");

        if is_key {
            terminal.press(CTRL_C);
        } else {
            assert!(
                machine
                    .shell("kill -TERM -$(cat group)")
                    .status()
                    .unwrap()
                    .success()
            );
        }

        terminal.wait_for(&format!("(pid {worker})"));
        assert!(is_held(&machine), "{script}");
        fs::write(machine.path("done"), "").unwrap();
        terminal.status();
    }
}

#[test]
fn a_worker_under_nohup_keeps_the_lock_after_a_hang_up() {
    let machine = Machine::new();
    let mut terminal = at_terminal(&machine, "run", &format!("{NOHUP} wait"));
    let worker = machine.wait_for_file("worker");

    terminal.signal(Signal::HUP);

    terminal.wait_for(&format!("sh (pid {worker})"));
    assert!(is_held(&machine) && is_alive(&worker));
    fs::write(machine.path("done"), "").unwrap();
    assert_eq!(terminal.exit_code(), Some(129));
}

#[test]
fn further_interrupt_keys_send_the_rest_sigterm_and_then_sigkill() {
    let machine = Machine::new();
    let script = "sh -c 'trap \"echo > term\" TERM; echo $$ > worker; while [ -e worker ]; do sleep 0.05; done' & wait";
    let mut terminal = at_terminal(&machine, "run", script);
    let worker = machine.wait_for_file("worker");
    terminal.press(CTRL_C);
    terminal.wait_for("Ctrl-C sends SIGTERM, and then SIGKILL");
    if cfg!(all(target_os = "linux", not(as_mac))) {
        // As a parent does that forwards the key.
        terminal.signal(Signal::INT);
    }
    assert!(is_held(&machine) && machine.read("term").is_empty());

    terminal.press(CTRL_C);
    machine.wait_for_file("term");
    assert!(is_held(&machine) && is_alive(&worker));
    terminal.press(CTRL_C);

    assert_eq!(terminal.exit_code(), Some(130));
    assert!(!is_held(&machine) && !is_alive(&worker));
}

#[test]
fn the_rest_is_named_under_quiet_and_without_a_terminal_and_sigint_does_not_escalate() {
    let machine = Machine::new();
    let worker = "trap 'echo >> interrupts' INT; echo $$ > worker; until [ -e done ] || [ ! -e worker ]; do sleep 0.05; done";
    fs::write(machine.path("work"), worker).unwrap();
    let script = "exec setsid $redsync run -q job -c 'env --default-signal sh work & wait'";
    let running = Running::start(&mut machine.shell(script));
    let worker = machine.wait_for_file("worker");

    for count in 1..=3 {
        running.signal(Signal::INT);
        wait_until("it gets SIGINT", SOON, || {
            machine.read("interrupts").len() == count
        });
        wait_until("it is named", SOON, || {
            running.stderr().contains(&format!("sh (pid {worker})"))
        });
    }

    fs::write(machine.path("done"), "").unwrap();
    let outcome = running.outcome();
    outcome.exits(130);
    assert_eq!(outcome.stderr.lines().count(), 1, "{outcome}");
}

/// redsync leads the terminal's session, so it gets a hang-up first.
fn at_terminal(machine: &Machine, subcommand: &str, script: &str) -> Terminal {
    fs::write(machine.path("job"), script).unwrap();
    Terminal::start(
        machine,
        &format!("exec $redsync {subcommand} -q job sh job"),
    )
}

/// Waits until the process of [`DAEMON`] counts as a daemon. That takes a second, and no event
/// marks it.
fn settled_daemon(machine: &Machine) -> String {
    let daemon = machine.wait_for_file("daemon");
    // In steps, so that a stall of the machine lengthens the wait as it delays redsync's looks.
    (0..25).for_each(|_| sleep(ms(100)));
    daemon
}

fn is_held(machine: &Machine) -> bool {
    machine.redsync(["status", "--exit-code", "job"]).code == Some(0)
}
