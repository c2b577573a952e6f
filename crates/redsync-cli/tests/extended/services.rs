//! What a service and its supervisor expect of the program that stands between them.

use std::fs;
use std::os::unix::process::ExitStatusExt;

use redsync_testkit::{RedisServer, wait_until};
use rustix::process::Signal;

use crate::support::{Machine, Running, SOON, finish};
use crate::terminal::Terminal;
use crate::termination::wait_until_redsync_listens_for_keys;

/// A master and a worker, each of which records its signals. The master ends at QUIT, the worker at
/// TERM.
const MASTER: &str =
    "for s in HUP INT USR1 USR2 TERM WINCH; do trap \"echo $s >> master\" $s; done; trap exit QUIT
    env --default-signal sh work & while [ -e work ]; do sleep 0.02 & wait $!; done";
const WORKER: &str = "for s in HUP INT QUIT USR1 USR2 WINCH; do trap \"echo $s >> worker\" $s; done
    trap 'echo TERM >> worker; exit' TERM; echo > up; while [ -e up ]; do sleep 0.02; done";

#[test]
fn with_the_option_only_the_command_gets_signals_and_the_rest_gets_sigterm_after_its_end() {
    for subcommand in ["run", "lead"] {
        let machine = Machine::new();
        let running = start_master(&machine, &format!("{subcommand} --signal-command-only"));
        let signals = [
            Signal::HUP,
            Signal::USR1,
            Signal::USR2,
            Signal::WINCH,
            Signal::INT,
            Signal::TERM,
        ];
        for (count, signal) in (1..).zip(signals) {
            running.signal(signal);
            wait_until("the master gets it", SOON, || {
                machine.read("master").lines().count() == count
            });
        }
        assert_eq!(machine.read("worker"), "");

        running.signal(Signal::QUIT);

        let outcome = running.outcome();
        assert_eq!(machine.read("worker"), "TERM\n", "{subcommand}: {outcome}");
    }
}

#[test]
fn sigwinch_goes_to_the_group_of_the_command() {
    let machine = Machine::new();
    let running = start_master(&machine, "run");

    running.signal(Signal::WINCH);

    assert_eq!(
        [
            machine.wait_for_file("master"),
            machine.wait_for_file("worker")
        ],
        ["WINCH"; 2]
    );
    running.signal(Signal::TERM);
    running.signal(Signal::QUIT);
}

#[test]
fn a_standby_survives_a_reload_with_the_option_and_says_why_it_ends_without() {
    let machine = Machine::new();
    let leader = machine.hold("job");
    for (signal, name) in [
        (Signal::HUP, "SIGHUP"),
        (Signal::USR1, "SIGUSR1"),
        (Signal::USR2, "SIGUSR2"),
    ] {
        let standby = start_standby(&machine, name, "");
        standby.signal(signal);
        let outcome = standby.outcome();
        outcome.exits(128 + signal.as_raw());
        outcome.stderr_has(&format!("{name} ends this standby"));
    }

    let standby = start_standby(&machine, "survivor", "--signal-command-only");
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2, Signal::WINCH] {
        standby.signal(signal);
    }
    drop(leader);
    let outcome = standby.outcome();
    outcome.exits(0);
    outcome.stdout_is("leads\n");
}

#[test]
fn a_standby_ends_with_its_terminal_also_with_the_option() {
    let machine = Machine::new();
    let _leader = machine.hold("job");
    let mut terminal = Terminal::start(
        &machine,
        "exec $redsync lead --signal-command-only job true",
    );
    terminal.wait_for("waiting for job");
    terminal.signal(Signal::HUP);
    assert_eq!(terminal.exit_code(), Some(129));
}

#[test]
fn quiet_does_not_hide_that_the_command_of_a_leader_fails() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let leader = machine.start(["lead", "-q", "job", "false"]);
    leader.wait_for_stderr("the command has ended (exit status: 1)");
}

#[test]
#[cfg_attr(
    any(as_mac, not(target_os = "linux")),
    ignore = "needs Linux: systemd runs only there"
)]
fn the_variables_of_systemd_name_the_command_if_they_named_redsync() {
    let machine = Machine::new();
    let show = "-c 'echo $$ $LISTEN_PID $WATCHDOG_PID $(cat) $(cat <&3)'";
    for options in ["run", "run --on-lost warn", "lead --once"] {
        let script = format!(
            "echo in > 0; echo socket > 3; export LISTEN_PID=$$ WATCHDOG_PID=1; exec $redsync {options} -q job {show} <0 3<3"
        );
        let outcome = finish(&mut machine.shell(&script));
        let pid = outcome.stdout.split(' ').next().unwrap();
        outcome.stdout_is(&format!("{pid} {pid} 1 in socket\n"));
    }
    let missing =
        finish(&mut machine.shell("export WATCHDOG_PID=$$; exec $redsync run job no-such-program"));
    missing.exits(127);
    missing.stderr_has("not found");
}

#[test]
fn the_interrupt_key_ends_a_loop_of_bash() {
    let machine = Machine::new();
    let _holder = machine.hold("taken");
    let mut loops = vec![
        (
            "job -c 'echo $PPID > redsync; echo runs; exec sleep 60'",
            "runs",
        ),
        (
            "job -c 'trap \"trap \\\"\\\" INT; sleep 0.3; trap - INT; kill -INT $$\" INT; echo $PPID > redsync; echo runs; while :; do sleep 0.05; done'",
            "runs",
        ),
    ];
    if cfg!(all(target_os = "linux", not(as_mac))) {
        loops.extend([
            ("job -c 'echo runs; exec sleep 60' < /dev/null", "runs"),
            (
                "outer $redsync run job -c 'echo runs; exec sleep 60' < /dev/null",
                "runs",
            ),
            ("taken true", "waiting for"),
        ]);
    }
    for (words, sign) in loops {
        fs::write(
            machine.path("loop"),
            format!("for n in 1 2; do echo round $n; $redsync run -v {words}; done"),
        )
        .unwrap();
        let mut terminal = Terminal::start(&machine, "exec bash loop");
        terminal.wait_for(sign);
        if words.contains("$PPID") {
            wait_until_redsync_listens_for_keys(&machine.wait_for_file("redsync"));
        }
        terminal.press("\u{3}");
        assert_eq!(
            terminal.status().signal(),
            Some(Signal::INT.as_raw()),
            "{words}"
        );
        assert!(!terminal.screen().contains("round 2"), "{words}");
    }
}

#[test]
fn sigint_from_a_program_gives_130_also_at_a_terminal() {
    let machine = Machine::new();
    let _holder = machine.hold("taken");
    for (words, sign) in [
        ("job -c 'echo runs; exec sleep 60'", "runs"),
        ("taken true", "waiting for"),
    ] {
        let mut terminal = Terminal::start(&machine, &format!("exec $redsync run -v {words}"));
        terminal.wait_for(sign);
        terminal.signal(Signal::INT);
        assert_eq!(terminal.status().code(), Some(130), "{words}");
    }
}

#[test]
fn a_password_file_that_comes_late_is_waited_for() {
    let server = RedisServer::start();
    server.command(&[
        "ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all",
    ]);
    let machine = Machine::with_urls(&format!(
        "redis://app@127.0.0.1:{}?password_file=token",
        server.port()
    ));
    for options in ["", "--try", "--wait 300ms"] {
        let outcome = machine.run_sh(&format!("{options} job"), "true");
        outcome.exits(77);
        outcome.stderr_has("password_file=");
    }
    let waiters = [
        "run --wait 1m a",
        "once --wait 1m --every 1h b",
        "lead --once -q c",
    ]
    .map(|words| machine.start(words.split(' ').chain(["true"])));
    for waiter in &waiters {
        waiter.wait_for_stderr("waiting for the password file");
    }

    fs::write(machine.path("token"), "secret").unwrap();

    for outcome in waiters.map(Running::outcome) {
        outcome.exits(0);
    }
}

fn start_master(machine: &Machine, options: &str) -> Running {
    fs::write(machine.path("work"), WORKER).unwrap();
    let running = machine.start(options.split(' ').chain(["-q", "job", "-c", MASTER]));
    machine.wait_for_file("up");
    running
}

/// Starts a candidate without a terminal, and waits until it is in the queue.
fn start_standby(machine: &Machine, owner: &str, options: &str) -> Running {
    let script =
        format!("exec setsid $redsync lead --once -q --owner {owner} {options} job echo leads");
    let standby = Running::start(&mut machine.shell(&script));
    wait_until("it waits", SOON, || {
        machine.redsync(["status", "job"]).stdout.contains(owner)
    });
    standby
}
