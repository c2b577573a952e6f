//! While a lock is held or awaited, nothing waits for stderr.

use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::process::{Child, Stdio};

use redsync_testkit::{RedisServer, wait_until};
use rustix::fs::{OFlags, fcntl_getfl};
use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Machine, SOON, is_alive};
use crate::terminal::Terminal;

#[test]
fn hold_renews_its_lock_and_exits_after_the_release() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let (_unread, stderr) = full_pipe();
    let mut hold = start_hold(&machine, stderr.try_clone().unwrap());

    kill_process(Pid::from_child(&hold), Signal::TERM).unwrap();

    for _ in 0..2 {
        let mut last = server.pttl("job");
        wait_until("it renews", SOON, || {
            std::mem::replace(&mut last, server.pttl("job")) < last
        });
    }
    assert!(!fcntl_getfl(&stderr).unwrap().contains(OFlags::NONBLOCK));
    hold.stdin.take().unwrap().write_all(b"release\n").unwrap();
    assert_eq!(exit_code(&mut hold), Some(0));
    assert_eq!(server.get("job"), None);
}

#[test]
fn hold_exits_at_a_loss() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let (_unread, stderr) = full_pipe();
    let mut hold = start_hold(&machine, stderr);

    server.flushall();

    assert_eq!(exit_code(&mut hold), Some(74));
}

#[test]
fn run_takes_its_lock_and_ends_its_command_and_only_the_last_line_waits() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let (unread, stderr) = full_pipe();
    let script = "echo $$ > command; exec sleep 60";
    let mut run = machine
        .command(["run", "-v", "job", "-c", script])
        .stderr(stderr)
        .spawn()
        .unwrap();
    let command = machine.wait_for_file("command");

    server.flushall();

    wait_until("the command ends", SOON, || !is_alive(&command));
    let said = io::read_to_string(unread).unwrap();
    let lines: Vec<&str> = said.trim_start_matches('.').lines().collect();
    assert!(
        lines[0].contains("locking on 1 node") && lines[lines.len() - 1].contains("was lost"),
        "{lines:?}"
    );
    assert_eq!(exit_code(&mut run), Some(74));
}

#[test]
fn a_waiter_at_a_stopped_terminal_runs_its_command() {
    let machine = Machine::new();
    let holder = machine.hold("job");
    let mut terminal = Terminal::start(&machine, "exec $redsync run job -c 'echo > ran'");
    terminal.wait_for("waiting for job");
    // Ctrl-S.
    terminal.press("\u{13}");

    drop(holder);

    machine.wait_for_file("ran");
}

#[test]
fn a_signal_ends_the_wait_to_write_the_last_error() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);

    for signal in [Signal::TERM, Signal::HUP, Signal::QUIT] {
        let (_unread, stderr) = full_pipe();
        let name = format!("job{}", signal.as_raw());
        let script = format!("echo $$ > {name}; exec sleep 60");
        let mut run = machine.command([
            "run",
            "--expiry",
            "3s",
            "--timeout-factor",
            "0.25",
            &name,
            "-c",
            &script,
        ]);
        let mut run = run.stderr(stderr).spawn().unwrap();
        let command = machine.wait_for_file(&name);
        server.flushall();
        wait_until("the command ends", SOON, || !is_alive(&command));

        // Nothing shows when redsync begins to wait for stderr, so the signal is repeated.
        wait_until("it exits", SOON, || {
            kill_process(Pid::from_child(&run), signal).unwrap();
            run.try_wait().unwrap().is_some()
        });

        assert_eq!(exit_code(&mut run), Some(128 + signal.as_raw()));
    }
}

fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    ioctl_fionbio(&writer, true).unwrap();
    // A write of one byte fits as long as any other does.
    while writer.write(&[b'.'; 4096]).is_ok() || writer.write(b".").is_ok() {}
    ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

fn start_hold(machine: &Machine, stderr: PipeWriter) -> Child {
    let mut hold = machine.command(["hold", "--timeout-factor", "0.25", "job"]);
    let mut hold = hold
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(stderr)
        .spawn()
        .unwrap();
    let mut held = String::new();
    BufReader::new(hold.stdout.as_mut().unwrap())
        .read_line(&mut held)
        .unwrap();
    assert!(held.contains("\"held\""), "{held}");
    hold
}

fn exit_code(child: &mut Child) -> Option<i32> {
    wait_until("it exits", SOON, || child.try_wait().unwrap().is_some());
    child.wait().unwrap().code()
}
