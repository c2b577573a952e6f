//! However redsync ends or stalls, no step of its command comes after the first step of the next
//! holder.

mod left_over;
mod watchdog;

use std::fs::{self, File};
use std::io::Write;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::{
    Machine, Running, SOON, finish, is_alive, is_stopped, kill_outright, locks_on,
};
use crate::terminal::Terminal;
use redsync_testkit::{RedisServer, children_of, ms, process_state, secs, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// What happens to the first redsync.
#[derive(Clone, Copy, Debug)]
enum Disruption {
    Signal(Signal),
    Key(&'static str),
    /// Another program of its pipeline reads from the terminal in the background.
    BackgroundRead,
    /// The server refuses its requests, but not those of the next holder.
    Loss,
}

/// The subcommand, and the script that it runs.
const SHAPES: [(&str, &str); 8] = [
    ("run", "exec sh work"),
    ("run", "sh work; :"),
    ("run", "timeout 1h sh work; :"),
    ("run", "setsid sh work; :"),
    ("run", "sh slow; :"),
    (
        "run",
        "trap 'exit 1' TERM INT HUP; setsid env --default-signal sh slow & wait",
    ),
    ("once --every 1h", "timeout 1h sh slow; :"),
    ("lead --once", "setsid sh slow; :"),
];

/// Takes a step for each line in `ticks`, and the next holder writes one. A worker that steps on its
/// own would start so many processes that the copies of this test starve their servers and watchdogs.
const WORK: &str =
    "echo $PPID > parent; echo $$ > worker; while read tick; do echo first >> steps; done < ticks";

/// Works for a further second after a signal.
const SLOW: &str = "trap 'trap \"\" TERM INT HUP; for step in 1 2 3 4 5; do sleep 0.2; echo first >> steps; done; exit' \
                    TERM INT HUP; . ./work";

#[test]
fn no_work_is_left_after_sigterm() {
    check_all(Disruption::Signal(Signal::TERM));
}

#[test]
fn no_work_is_left_after_sighup() {
    check_all(Disruption::Signal(Signal::HUP));
}

#[test]
fn no_work_is_left_after_sigkill() {
    check_all(Disruption::Signal(Signal::KILL));
}

#[test]
fn no_work_is_left_after_sigstop() {
    check_all(Disruption::Signal(Signal::STOP));
}

#[test]
fn no_work_is_left_after_the_interrupt_key() {
    check_all(Disruption::Key("\u{3}"));
}

#[test]
fn no_work_is_left_after_the_suspend_key() {
    check_all(Disruption::Key("\u{1a}"));
}

#[test]
fn no_work_is_left_after_a_read_in_the_background() {
    check_all(Disruption::BackgroundRead);
}

#[test]
fn no_work_is_left_after_a_loss() {
    check_all(Disruption::Loss);
}

fn check_all(disruption: Disruption) {
    // Each call runs 16 commands. All calls at once starve the watchdogs of a small machine for
    // longer than a lock lasts, and the manual names that as a limit.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let server = &RedisServer::start();
    thread::scope(|scope| {
        for (number, shape) in SHAPES.into_iter().enumerate() {
            scope.spawn(move || check(server, &format!("job{number}"), disruption, shape));
            scope.spawn(move || {
                let subcommand = format!("{} --signal-command-only", shape.0);
                check(
                    server,
                    &format!("service{number}"),
                    disruption,
                    (&subcommand, shape.1),
                );
            });
        }
    });
}

fn check(
    server: &RedisServer,
    name: &str,
    disruption: Disruption,
    (subcommand, script): (&str, &str),
) {
    let machine = Machine::with_nodes([server]);
    for (file, text) in [
        ("job", &*format!("echo $PPID > redsync; {script}")),
        ("work", WORK),
        ("slow", SLOW),
    ] {
        fs::write(machine.path(file), text).unwrap();
    }
    // While this is open, no writer blocks, and the worker does not end by itself.
    let path = machine.fifo("ticks");
    let mut ticks = File::options().read(true).write(true).open(path).unwrap();
    server.command(&["ACL", "SETUSER", name, "on", ">secret", "~*", "&*", "+@all"]);
    let node = format!("redis://{name}:secret@127.0.0.1:{}", server.port());
    let first = format!(
        "REDSYNC_NODES={node} $redsync {subcommand} --expiry 8s --timeout-factor 0.25 {name} -- sh job"
    );
    let (mut terminal, running) = match disruption {
        Disruption::Key(_) => (
            Some(Terminal::start(
                &machine,
                &format!("set -m; trap : INT; {first}; read line"),
            )),
            None,
        ),
        Disruption::BackgroundRead => {
            machine.fifo("go");
            let script =
                format!("set -m; {first} | (read line < go; read key < /dev/tty) & read line");
            (Some(Terminal::start(&machine, &script)), None)
        }
        _ => (
            None,
            Some(Running::start(
                &mut machine.shell(&format!("exec env {first}")),
            )),
        ),
    };
    let (redsync, worker) = (
        machine.wait_for_file("redsync"),
        machine.wait_for_file("worker"),
    );
    let next = machine.start_sh(
        &format!("--wait 40s {name}"),
        "echo next >> steps; echo > ticks; sleep 1",
    );
    writeln!(ticks).unwrap();
    machine.wait_for_file("steps");
    if script.starts_with("timeout") {
        wait_until_timeout_knows_its_child(&machine.wait_for_file("parent"));
    }
    match disruption {
        Disruption::Signal(Signal::KILL) => wait_until_the_watchdog_has_scanned(server, name),
        Disruption::Key(_) => wait_until_redsync_listens_for_keys(&redsync),
        _ => {}
    }

    match disruption {
        Disruption::Signal(signal) => send(&redsync, signal),
        Disruption::Key(key) => terminal.as_mut().unwrap().press(key),
        Disruption::BackgroundRead => fs::write(machine.path("go"), "go\n").unwrap(),
        Disruption::Loss => _ = server.command(&["ACL", "SETUSER", name, "-@all"]),
    }

    let next = next.outcome();
    // redsync goes on, and must not continue the command.
    if is_stopped(&redsync) {
        send(&redsync, Signal::CONT);
    }
    let said = running.as_ref().map(Running::stderr).unwrap_or_default();
    let case = format!("{disruption:?}, {subcommand}, {script}, which said {said:?}");
    assert_eq!(next.code, Some(0), "{case}: {next}");
    wait_until(&format!("{case}: the worker is gone"), SOON, || {
        !is_alive(&worker)
    });
    assert_eq!(machine.read("steps").lines().last(), Some("next"), "{case}");
}

/// If a signal reaches GNU's `timeout` before it has returned from `fork`, it exits and leaves its child running.
fn wait_until_timeout_knows_its_child(timeout: &str) {
    wait_until("timeout waits for its child", SOON, || {
        matches!(process_state(timeout.parse().unwrap()), Some('S' | 'I'))
    });
}

/// Waits for two renewals, because the watchdog scans after each. A worker that it does not know would
/// run until it has read all processes of the machine, and the manual names that as a limit.
fn wait_until_the_watchdog_has_scanned(server: &RedisServer, name: &str) {
    let (mut renewals, mut left) = (0, i64::MAX);
    wait_until("the lock is renewed twice", SOON, || {
        // Sixteen threads that poll at the usual rate would take much of a small machine.
        thread::sleep(ms(100));
        let before = std::mem::replace(&mut left, server.command(&["PTTL", name]).int());
        renewals += u32::from(left > before);
        renewals == 2
    });
}

/// The listener starts a moment after the command, and the manual names that as a limit.
pub(crate) fn wait_until_redsync_listens_for_keys(redsync: &str) {
    wait_until("the listener waits for a key", SOON, || {
        let mut children = children_of(redsync.parse().unwrap()).into_iter();
        children.any(|(pid, line)| {
            line.contains("__listen") && matches!(process_state(pid), Some('S' | 'I'))
        })
    });
}

fn send(pid: &str, signal: Signal) {
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), signal).unwrap();
}

/// A worker in another session that ends when the file `done` exists. It starts no children, so a
/// stop shows at once.
const UNTIL_DONE: &str = "setsid sh -c 'echo $$ > worker; read line < done'";

#[test]
fn the_lock_is_renewed_until_the_rest_of_a_signalled_command_has_ended() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let done = machine.fifo("done");
    let running = machine.start_sh(
        "--expiry 3s backup",
        &format!("(trap '' TERM; {UNTIL_DONE}); :"),
    );
    machine.wait_for_file("worker");

    running.signal(Signal::TERM);

    // No event marks that the first lease would have run out.
    thread::sleep(secs(4));
    assert_eq!(locks_on(&server), ["backup"]);
    fs::write(done, "done\n").unwrap();
    running.outcome().exits(143);
    assert!(locks_on(&server).is_empty());
}

#[test]
fn a_hang_up_ends_neither_redsync_nor_its_command_under_nohup() {
    let machine = Machine::new();
    let script = "exec nohup $redsync run -q job -- sh -c 'echo $$ > worker; until [ -e done ]; do sleep 0.02; done; exit 3'";
    let running = Running::start(&mut machine.shell(script));
    let worker = machine.wait_for_file("worker");

    running.signal(Signal::HUP);
    send(&worker, Signal::HUP);

    fs::write(machine.path("done"), "").unwrap();
    running.outcome().exits(3);
}

/// Only a look before the end of its parent can find this worker, if the system has no subreapers.
#[test]
fn sigterm_reaches_an_orphan_that_has_left_the_group_and_the_environment() {
    let machine = Machine::new();
    let script = "(setsid env -i sh -c 'echo $$ > worker; exec sleep 60' & sleep 3); echo > orphaned; sleep 60";
    let running = machine.start_sh("-q job", script);
    let worker = machine.wait_for_file("worker");
    machine.wait_for_file("orphaned");

    running.signal(Signal::TERM);

    let outcome = running.outcome();
    assert!(!is_alive(&worker), "{outcome}");
}

/// Starts a command with a child, and a clean-up that begins with `start` and records whether it
/// finished. Returns the child's pid, too.
fn start_with_clean_up(machine: &Machine, start: &str) -> (Running, String) {
    // The handler disarms itself. Linux may send the parent-death signal twice, and a second
    // clean-up would hide the end of the first.
    let script = format!(
        "trap 'trap : TERM; {start} sh -c \"sleep 0.3 && echo done > result\"; echo > ended; exit' TERM; \
         sleep 60 & sleep 0.3; echo $! > up; wait"
    );
    (
        machine.start_sh("backup", &script),
        machine.wait_for_file("up"),
    )
}

/// Waits for the end of the handler. True if its clean-up ran to the end.
fn has_cleaned_up(machine: &Machine) -> bool {
    machine.wait_for_file("ended");
    machine.read("result") == "done\n"
}

#[test]
fn a_clean_up_gets_no_sigterm() {
    for start in ["", "setsid -w"] {
        let machine = Machine::new();
        let (running, _) = start_with_clean_up(&machine, start);

        running.signal(Signal::TERM);

        let outcome = running.outcome();
        assert!(has_cleaned_up(&machine), "{start}: {outcome}");
    }
}

#[test]
fn a_clean_up_gets_no_sigterm_from_a_watchdog_that_is_on_time() {
    /// The manual's 80 ms, less two ticks of the clock that stamps the start of a process.
    const ON_TIME: Duration = ms(60);
    let is_spared = |start| {
        let machine = Machine::new();
        let (running, child) = start_with_clean_up(&machine, start);
        let began = Instant::now();
        kill_outright(running);
        wait_until("the watchdog ends the child", SOON, || !is_alive(&child));
        let (took, is_done) = (began.elapsed(), has_cleaned_up(&machine));
        assert!(
            is_done || took > ON_TIME,
            "{start}: the clean-up was ended, and the watchdog took {took:?}"
        );
        is_done
    };
    for start in ["", "setsid -w"] {
        // A round proves nothing if the watchdog is late, or scans before the clean-up has started.
        // So all of several must pass.
        let spared = [start; 4].map(is_spared);
        assert!(
            spared.contains(&true),
            "{start}: the watchdog was late in each round"
        );
    }
}

#[test]
fn the_interrupt_key_ends_a_candidate_without_a_promise_to_campaign() {
    for trap in ["", "trap \"exit 1\" INT;"] {
        let machine = Machine::new();
        // Short sleeps, because a child that the shell is just starting can miss the signal.
        let script = format!(
            "exec $redsync lead api -- sh -c '{trap} sleep 1; echo ready; while :; do sleep 0.1; done'"
        );
        let mut terminal = Terminal::start(&machine, &script);
        terminal.wait_for("ready");
        terminal.press("\u{3}");
        assert_eq!(
            terminal.exit_code(),
            Some(if trap.is_empty() { 130 } else { 1 })
        );
        assert!(
            !terminal.screen().contains("campaigns again"),
            "{}",
            terminal.screen()
        );
    }
}

#[test]
fn the_interrupt_key_at_the_prompt_of_a_shell_spares_its_jobs() {
    let machine = Machine::new();
    let mut terminal = Terminal::start(&machine, "exec $redsync run backup -- bash --norc -i");
    terminal.press("sleep 60 & echo $! > job; sleep 0.5; echo slept $?\n");
    terminal.wait_for("slept 0");
    terminal.press("\u{3}");
    terminal.wait_for("^C");
    terminal.press("sleep 0.5; exit 3\n");
    assert_eq!(terminal.exit_code(), Some(3));
    let job = machine.read("job");
    assert!(is_alive(job.trim()));
    send(job.trim(), Signal::KILL);
}

#[test]
fn a_worker_keeps_the_lock_whichever_signal_ends_its_script() {
    for signal in ["PIPE", "USR1", "ALRM"] {
        let machine = Machine::new();
        let outcome = machine.run_sh(
            "-q job",
            &format!("(sleep 0.5; echo done > work) & kill -{signal} $$"),
        );
        assert_eq!(machine.read("work"), "done\n", "{signal}: {outcome}");
    }
}

#[test]
fn a_script_that_ends_its_own_group_leaves_no_daemon_with_the_lock() {
    let script =
        "setsid sh -c 'echo > up; exec sleep 60' & until [ -s up ]; do sleep 0.02; done; kill 0";
    let outcome = Machine::new().run_sh("-q job", script);
    assert!(outcome.net < SOON, "{outcome}");
}

/// The trap counts its signals, and lives long enough for a second one.
#[test]
fn the_command_of_an_inner_redsync_gets_one_sigterm() {
    let machine = Machine::new();
    let script =
        "trap 'echo term >> log' TERM; echo > up; sleep 60 & wait; sleep 1 && echo cleaned >> log";
    let script = &format!("echo $PPID > inner; {script}");
    let inner = [
        env!("CARGO_BIN_EXE_redsync"),
        "run",
        "-q",
        "inner",
        "--",
        "sh",
        "-c",
        script,
    ];
    let running = machine.start(["run", "-q", "outer", "--"].into_iter().chain(inner));
    machine.wait_for_file("up");
    // So its signal comes clearly after one that the outer redsync would send.
    let inner = machine.wait_for_file("inner");
    let signal = |name: &str| {
        assert!(
            machine
                .shell(&format!("kill -{name} {inner}"))
                .status()
                .unwrap()
                .success()
        );
    };
    signal("STOP");
    running.signal(Signal::TERM);
    // No event marks that a signal has not come.
    thread::sleep(ms(300));
    let early = machine.read("log");
    signal("CONT");
    let outcome = running.outcome();
    assert_eq!(
        (&*early, &*machine.read("log")),
        ("", "term\ncleaned\n"),
        "{outcome}"
    );
}

#[test]
fn a_clean_up_gets_no_sigterm_if_redsync_is_killed_after_it_has_forwarded_one() {
    let machine = Machine::new();
    let script = "trap 'trap : TERM; (sleep 0.3; echo > old; sleep 1; echo $? > code); exit' TERM; echo > up; sleep 60 & wait";
    let running = machine.start_sh("-q job", script);
    machine.wait_for_file("up");
    running.signal(Signal::TERM);
    machine.wait_for_file("old");
    running.signal(Signal::KILL);
    assert_eq!(machine.wait_for_file("code"), "0");
}

/// strace delays the search for processes outside the group until the clean-up runs.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: strace")]
fn a_clean_up_in_another_session_gets_no_sigterm() {
    let machine = Machine::new();
    let mut run = machine.shell(
        "exec strace -o /dev/null -e trace=getdents64 -e inject=getdents64:delay_enter=200ms:when=1 \
         $redsync run -q --expiry 12s --max-hold 12s backup -- sh -c \"$WRAPPER\"",
    );
    run.env(
        "WRAPPER",
        "setsid sh -c \"$WORK\" & trap 'kill $!' TERM; wait; wait",
    );
    run.env(
        "WORK",
        "trap 'sleep 0.4 && echo cleaned; exit' TERM; sleep 60 & while :; do wait; done",
    );
    let outcome = finish(&mut run);
    outcome.exits(74);
    // The shell may get two signals: that of the wrapper, and that of redsync.
    outcome.stdout_starts_with("cleaned\n");
    outcome.stderr_lacks("Terminated");
}
