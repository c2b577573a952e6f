//! `redsync run`: the command's output, environment, exit code and signals.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::support::{Machine, Running, SOON, finish, is_alive, locks_on};
use redsync_testkit::{RedisServer, wait_until};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn run_passes_on_the_commands_output_and_exit_code() {
    let machine = Machine::new();
    let outcome = machine.run_sh("--quiet backup", "echo out; echo err >&2; exit 3");
    outcome.exits(3);
    outcome.stdout_is("out\n");
    outcome.stderr_is("err\n");
}

#[test]
fn run_locks_on_this_machine_without_nodes() {
    let machine = Machine::new();
    let outcome = machine.run_sh("backup", "true");
    outcome.exits(0);
    outcome.stderr_has("on this machine only");
    let directory = machine.path("state/redsync");
    assert_eq!(
        fs::metadata(&directory).unwrap().permissions().mode() & 0o777,
        0o700
    );
    assert!(directory.join("locks.db").exists());
}

#[test]
fn run_prints_nothing_with_nodes() {
    let server = RedisServer::start();
    let outcome = Machine::with_nodes([&server]).run_sh("backup", "true");
    outcome.exits(0);
    outcome.stderr_is("");
    assert_eq!(locks_on(&server), Vec::<String>::new());
}

#[test]
fn run_exits_with_127_for_a_missing_command_and_releases_the_lock() {
    let machine = Machine::new();
    let outcome = machine.redsync(["run", "backup", "--", "no-such-command-anywhere"]);
    outcome.exits(127);
    outcome.stderr_has("redsync: command \"no-such-command-anywhere\" not found");
    machine.run_sh("--try backup", "true").exits(0);
}

#[test]
fn run_exits_with_126_for_a_file_that_it_cannot_execute_and_releases_the_lock() {
    let machine = Machine::new();
    fs::write(machine.path("script"), "#!/bin/sh\n").unwrap();
    for command in ["./script", "/"] {
        let outcome = machine.redsync(["run", "backup", "--", command]);
        outcome.exits(126);
        outcome.stderr_has("cannot execute");
    }
    machine.run_sh("--try backup", "true").exits(0);
}

#[test]
fn run_reports_a_command_that_it_cannot_start_once() {
    let machine = Machine::new();
    fs::write(machine.path("script"), "#!/bin/sh\n").unwrap();
    for on_lost in ["terminate", "warn"] {
        for (command, code, kind) in [
            ("no-such-command", 127, "command_not_found"),
            ("./script", 126, "command_not_executable"),
        ] {
            let text =
                machine.redsync(["run", "-q", "--on-lost", on_lost, "backup", "--", command]);
            text.exits(code);
            assert_eq!(text.stderr.lines().count(), 1, "{text}");
            text.stderr_starts_with("redsync: c");
            text.stderr_has(command);
            let json = machine.redsync([
                "run",
                "-q",
                "--json",
                "--on-lost",
                on_lost,
                "backup",
                "--",
                command,
            ]);
            json.exits(code);
            let said = json.stderr_json();
            assert_eq!(
                (&said["error"], &said["nodes"]),
                (&kind.into(), &serde_json::json!([])),
                "{json}"
            );
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn the_command_inherits_the_same_signal_actions_as_without_redsync() {
    let machine = Machine::new();
    let signals = ["grep", "-E", "^Sig(Blk|Ign|Cgt)", "/proc/self/status"];
    let mut plain = Command::new("env");
    plain
        .arg("--default-signal=INT,QUIT,HUP,TERM,USR1,USR2,TSTP,TTIN,TTOU,CONT")
        .args(signals);
    let plain = finish(&mut plain);
    for on_lost in ["terminate", "warn"] {
        let arguments = ["run", "-q", "--on-lost", on_lost, "backup", "--"]
            .into_iter()
            .chain(signals);
        let outcome = machine.redsync(arguments);
        outcome.exits(0);
        assert_eq!(
            signal_masks(&outcome.stdout),
            signal_masks(&plain.stdout),
            "{outcome}"
        );
    }
}

/// The masks without signals 32 and 33. The C library keeps these for itself, and its
/// posix_spawn(3) ignores them.
fn signal_masks(status: &str) -> Vec<u64> {
    let masks = status
        .lines()
        .map(|line| line.split_whitespace().last().unwrap());
    masks
        .map(|mask| u64::from_str_radix(mask, 16).unwrap() & !(0b11 << 31))
        .collect()
}

#[test]
fn the_command_finds_the_lock_in_its_environment() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let go = machine.fifo("go");
    let script = "echo \"$REDSYNC_NAME $REDSYNC_TOKEN\" > seen; read line < go";
    let running = machine.start_sh("--owner nightly orders:42", script);
    let seen = machine.wait_for_file("seen");
    let token = server.get("orders:42").expect("the key is there");
    assert_eq!(seen, format!("orders:42 {token}"));
    assert!(token.ends_with("@nightly"), "{token}");
    fs::write(go, "go\n").unwrap();
    running.outcome().exits(0);
}

#[test]
fn run_forwards_a_signal_and_exits_with_the_commands_code() {
    let machine = Machine::new();
    for (signal, name) in [
        (Signal::TERM, "TERM"),
        (Signal::INT, "INT"),
        (Signal::HUP, "HUP"),
        (Signal::QUIT, "QUIT"),
        (Signal::USR1, "USR1"),
        (Signal::USR2, "USR2"),
    ] {
        let ready = format!("ready-{name}");
        let script =
            format!("trap 'exit 7' {name}; echo ready > {ready}; while :; do sleep 0.02; done");
        let running = machine.start_sh("backup", &script);
        machine.wait_for_file(&ready);
        running.signal(signal);
        let outcome = running.outcome();
        assert_eq!(outcome.code, Some(7), "{name}: {outcome}");
    }
}

#[test]
fn run_exits_with_128_plus_the_signal_that_killed_the_command() {
    let machine = Machine::new();
    let killed = machine.run_sh("backup", "kill -KILL $$");
    killed.exits(137);
    let running = machine.start_sh("backup", "echo ready > ready; exec sleep 60");
    machine.wait_for_file("ready");
    running.signal(Signal::TERM);
    let terminated = running.outcome();
    terminated.exits(143);
}

#[test]
fn run_forwards_a_signal_to_the_commands_children() {
    let machine = Machine::new();
    let running = machine.start_sh("backup", "sleep 60 & echo $! > grandchild; wait");
    let grandchild = machine.wait_for_file("grandchild");
    assert!(is_alive(&grandchild));
    running.signal(Signal::TERM);
    running.outcome().exits(143);
    wait_until("the grandchild is gone", SOON, || !is_alive(&grandchild));
}

#[test]
fn run_keeps_signals_ignored_for_nohup() {
    let machine = Machine::new();
    let go = machine.fifo("go");
    let script =
        "trap '' HUP; exec $redsync run backup -- sh -c 'echo $$ > pid; read line < go; exit 5'";
    let mut running = Running::start(&mut machine.shell(script));
    let command = machine.wait_for_file("pid");
    running.signal(Signal::HUP);
    kill_process(
        Pid::from_raw(command.parse().unwrap()).unwrap(),
        Signal::HUP,
    )
    .unwrap();
    assert!(running.is_running());
    fs::write(go, "go\n").unwrap();
    running.outcome().exits(5);
}

#[test]
fn messages_keep_vowel_signs_and_escape_what_reorders_text() {
    for (name, shown) in [
        ("สำรองข้อมูล", "\"สำรองข้อมูล\""),
        ("a\u{202e}\"b", r#""a\u{202e}\"b""#),
    ] {
        let machine = Machine::new();
        let _holder = machine.hold(name);
        machine
            .redsync(["run", "--try", name, "true"])
            .stderr_has(shown);
        machine.redsync(["ask", name]).stdout_has(shown);
    }
    let path = Machine::new().redsync([
        "run",
        "--node",
        "sqlite:///dev/null/a\u{202e}b/locks.db",
        "job",
        "true",
    ]);
    assert!(
        path.stderr.contains("/dev/null/a") && !path.stderr.contains('\u{202e}'),
        "{path}"
    );
}

#[test]
fn the_value_of_the_restart_guard_may_be_in_capitals() {
    Machine::new()
        .run_sh("--restart-guard OFF job", "true")
        .exits(0);
}
