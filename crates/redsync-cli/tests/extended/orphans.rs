//! After redsync's death, the kernel sends SIGTERM to its command, and the watchdog ends the
//! remaining processes before the lock expires.

use std::fs;
use std::io::Write;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::{Machine, Running, SOON, is_alive, kill_outright, watchdog_of};
use redsync_testkit::{RedisServer, process_state, secs, wait_until};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// The kernel signals at once. The rest is for a busy machine.
const AT_ONCE: Duration = secs(1);

#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the parent-death signal"
)]
fn the_kernel_sends_sigterm_to_the_command_of_a_killed_redsync() {
    let machine = Machine::new();
    let script =
        "trap 'echo told > told; exit 0' TERM; echo $$ > pid; while :; do sleep 0.02; done";
    let running = machine.start_sh("--expiry 1h backup", script);
    let pid = machine.wait_for_file("pid");
    kill_outright(running);
    wait_until("the command gets SIGTERM", AT_ONCE, || {
        machine.read("told") == "told\n"
    });
    wait_until("the command is gone", SOON, || !is_alive(&pid));
}

#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the parent-death signal"
)]
fn a_command_that_calls_exec_still_gets_sigterm_from_the_kernel() {
    let machine = Machine::new();
    let running = machine.start_sh("--expiry 1h backup", "echo $$ > pid; exec sleep 60");
    let pid = machine.wait_for_file("pid");
    kill_outright(running);
    wait_until("the command is gone", AT_ONCE, || !is_alive(&pid));
}

#[test]
fn the_watchdog_sends_sigterm_to_the_commands_children() {
    let machine = Machine::new();
    let script = "(trap 'echo told > told; exit 0' TERM; echo ready > ready; while :; do sleep 0.02; done) & wait";
    let running = machine.start_sh("--expiry 1h backup", script);
    machine.wait_for_file("ready");
    kill_outright(running);
    wait_until("the grandchild gets SIGTERM", SOON, || {
        machine.read("told") == "told\n"
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn the_watchdog_sends_the_command_no_second_sigterm() {
    let machine = Machine::new();
    let script = "trap 'echo TERM >> signals' TERM; trap 'echo WINCH >> signals' WINCH; (trap '' TERM; exec sleep 60) & \
                  (trap 'echo told > follower; exit' TERM; sleep 0.2; echo $$ > pid; sleep 60 & wait) & while :; do wait; done";
    let running = machine.start_sh("--expiry 1m backup", script);
    let pid = Pid::from_raw(machine.wait_for_file("pid").parse().unwrap()).unwrap();
    // The shell handles SIGWINCH after a pending SIGTERM.
    let count_sigterms = || {
        let count = |signal| machine.read("signals").matches(signal).count();
        let before = count("WINCH");
        kill_process(pid, Signal::WINCH).unwrap();
        wait_until("the command has handled all signals", SOON, || {
            count("WINCH") > before
        });
        count("TERM")
    };
    // The watchdog notices redsync's death only when this pipe closes. So the kernel's signals come
    // first: it may send more than one, if a thread of the dying redsync inherits the command.
    let pipe = fs::File::options()
        .write(true)
        .open(format!("/proc/{}/fd/0", watchdog_of(&running)))
        .unwrap();
    kill_outright(running);
    let from_kernel = count_sigterms();

    drop(pipe);

    // The watchdog has sent its signals.
    machine.wait_for_file("follower");
    let in_all = count_sigterms();
    kill_process_group(pid, Signal::KILL).unwrap();
    assert_eq!(in_all, from_kernel.max(1));
}

#[test]
fn the_watchdog_kills_stubborn_processes_before_another_client_holds() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap '' TERM; sleep 60 & echo $! > grandchild; echo $$ > pid; while :; do sleep 0.02; done";
    let running = machine.start_sh("--expiry 10s backup", script);
    let (grandchild, pid) = (
        machine.wait_for_file("grandchild"),
        machine.wait_for_file("pid"),
    );
    kill_outright(running);
    assert!(
        is_alive(&grandchild),
        "the grandchild gets time to end by itself"
    );
    // Ignores zombies, which may wait for their parent, and stopped processes, which get SIGKILL
    // next. On a busy machine, a process may wait for a processor while SIGSTOP (bit 18) or SIGKILL
    // (bit 8) is pending. It executes nothing more.
    let runs = if cfg!(target_os = "linux") {
        "status=$(cat /proc/$pid/status) && ! echo \"$status\" | grep -qE '^State:.[TZX]|Pnd:.*([4-7c-f]..|[13579bdf])..$'"
    } else {
        "ps -o state= -p $pid | grep -q '^[^TZ]'"
    };
    let beside =
        format!("for pid in {pid} {grandchild}; do {runs} && echo beside > beside; done; :");
    let next = machine.run_sh("backup", &beside);
    next.exits(0);
    assert!(
        !machine.path("beside").exists(),
        "the next client held the lock beside an old process"
    );
    wait_until("both are gone", SOON, || {
        !is_alive(&grandchild) && !is_alive(&pid)
    });
}

/// strace records the order of the signals. The process itself may get SIGKILL before it has
/// stopped.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: strace")]
fn the_command_stops_at_the_deadline_before_the_search_for_its_processes() {
    let check = |(is_killed, is_outside): (bool, bool)| {
        let machine = Machine::new();
        let stubborn =
            |file| format!("trap '' TERM; echo $$ $PPID $REDSYNC_TOKEN > {file}; exec sleep 60");
        let mut traced = machine.shell(
            "exec strace -f --seccomp-bpf -o trace -e trace=kill \
             $redsync run --expiry 4s --timeout-factor 0.25 --max-hold 4s backup -- sh -c \"$WORK\"",
        );
        let traced = Running::start(traced.env("WORK", stubborn("leader")));
        let leader = machine.wait_for_file("leader");
        let [group, redsync, token] = leader.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{leader}")
        };
        // The token or the group makes it one of the command's processes.
        let mut member = machine.shell(&stubborn("member"));
        let member = match is_outside {
            true => member.env("REDSYNC_TOKEN", token),
            false => member.process_group(group.parse().unwrap()),
        };
        let mut member = member.spawn().unwrap();
        machine.wait_for_file("member");
        if is_killed {
            // redsync names the command to the watchdog before it next sleeps.
            wait_until("redsync sleeps", SOON, || {
                process_state(redsync.parse().unwrap()) == Some('S')
            });
            kill(redsync);
        }

        assert_eq!(member.wait().unwrap().signal(), Some(9));

        traced.outcome();
        let target = if is_outside {
            member.id().to_string()
        } else {
            format!("-{group}")
        };
        let trace = machine.read("trace");
        let first = |signal| trace.find(&format!("kill({target}, {signal}"));
        assert!(
            first("SIGSTOP").is_some() && first("SIGSTOP") < first("SIGKILL"),
            "{target}: {trace}"
        );
    };
    let cases = [(false, false), (true, false), (true, true)];
    std::thread::scope(|scope| {
        cases
            .into_iter()
            .for_each(|case| _ = scope.spawn(move || check(case)));
    });
}

/// strace makes the search of all processes outlast the lock. Only the watchdog searches so, after
/// redsync's death.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: strace")]
fn the_command_does_not_work_beside_the_next_holder_during_a_slow_search() {
    let cases = [
        // redsync ends the command itself.
        (false, "--max-hold 6s", "setsid sh -c \"$STEPS\""),
        (true, "", "sleep 0.5; kill -9 $PPID; eval \"$STEPS\""),
        // A worker outside the group starts before redsync's death, and during the search.
        (
            true,
            "",
            "setsid sh -c \"$STEPS\" & sleep 0.5; kill -9 $PPID; wait",
        ),
        (
            true,
            "",
            "sleep 0.5; kill -9 $PPID; sleep 0.5; setsid sh -c \"$STEPS\"; :",
        ),
    ];
    let check = |(searches, options, work): &(bool, &str, &str)| {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        let mut first = machine.shell(&format!(
            "exec strace -f --seccomp-bpf -o trace -P /proc -e trace=openat -e inject=openat:delay_enter=7s:when=1 \
             $redsync run --expiry 6s --timeout-factor 0.25 {options} backup -- sh -c \"trap '' TERM; $WORK\""
        ));
        first.env(
            "STEPS",
            "for step in $(seq 1000); do echo $step >> steps; sleep 0.02; done",
        );
        let first = Running::start(first.env("WORK", work));
        wait_until("the command works; apt-get install strace", SOON, || {
            !machine.read("steps").is_empty()
        });

        let next = machine.run_sh("backup", "cp steps before; sleep 0.3; cmp before steps");

        assert_eq!(next.code, Some(0), "{work}: {next}");
        let first = first.outcome();
        assert_eq!(
            machine.read("trace").contains("(DELAYED)"),
            *searches,
            "{work}: {first}"
        );
    };
    std::thread::scope(|scope| {
        cases
            .iter()
            .for_each(|case| _ = scope.spawn(move || check(case)));
    });
}

#[test]
fn the_watchdog_ends_stopped_processes() {
    let machine = Machine::new();
    let running = machine.start_sh(
        "--expiry 1s backup",
        "sleep 60 & echo $! > grandchild; echo $$ > pid; wait",
    );
    let (grandchild, pid) = (
        machine.wait_for_file("grandchild"),
        machine.wait_for_file("pid"),
    );
    for process in [&grandchild, &pid] {
        kill_process(
            Pid::from_raw(process.parse().unwrap()).unwrap(),
            Signal::STOP,
        )
        .unwrap();
    }
    kill_outright(running);
    wait_until("both are gone", SOON, || {
        !is_alive(&grandchild) && !is_alive(&pid)
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a subreaper")]
fn the_watchdog_ends_an_orphan_in_another_session() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "(setsid sh -c 'trap : TERM; echo $$ > outside; while :; do sleep 0.02; done' &); exec sleep 60";
    let running = machine.start_sh("--expiry 2s backup", script);
    let outside = machine.wait_for_file("outside");
    kill_outright(running);
    wait_until("it is gone", SOON, || !is_alive(&outside));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a subreaper")]
fn the_watchdog_ends_an_orphan_without_environment_that_it_saw_at_a_renewal() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "(setsid env -i sh -c 'echo $$ > outside; exec sleep 60' &); exec sleep 60";
    let running = machine.start_sh("--expiry 2s backup", script);
    let outside = machine.wait_for_file("outside");
    // Waits for three renewals: each one raises the remaining time.
    for _ in 0..3 {
        wait_until("the lease is due for renewal", SOON, || {
            server.pttl("backup") < 1_500
        });
        wait_until("redsync renews the lease", SOON, || {
            server.pttl("backup") > 1_700
        });
    }
    let status = format!("/proc/{}/status", watchdog_of(&running));
    wait_until("the watchdog has looked", SOON, || {
        fs::read_to_string(&status).unwrap().contains("State:\tS")
    });
    kill_outright(running);
    wait_until("it is gone", SOON, || !is_alive(&outside));
}

#[test]
fn the_watchdog_spares_processes_that_are_older_than_the_command() {
    let machine = Machine::new();
    let script = "sleep 60 & echo $! > before; exec $redsync run --expiry 1s backup sh -c 'echo $$ > pid; exec sleep 60'";
    let running = Running::start(&mut machine.shell(script));
    let before = machine.wait_for_file("before");
    machine.wait_for_file("pid");
    let watchdog = watchdog_of(&running);
    kill_outright(running);
    wait_until("the watchdog is gone", SOON, || !is_alive(&watchdog));
    assert!(is_alive(&before));
    kill(&before);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a subreaper")]
fn redsync_reaps_orphans_while_the_command_runs() {
    let machine = Machine::new();
    let go = machine.fifo("go");
    let script = "sh -c 'sleep 0.1 & echo $! > orphan'; read line < go";
    let running = machine.start_sh("backup", script);
    let orphan = machine.wait_for_file("orphan");
    wait_until("it is reaped", SOON, || {
        !fs::exists(format!("/proc/{orphan}")).unwrap()
    });
    fs::write(go, "go\n").unwrap();
    running.outcome().exits(0);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn the_watchdog_has_its_own_process_name() {
    let machine = Machine::new();
    let running = machine.hold("backup");
    let watchdog = watchdog_of(&running);
    let name = || fs::read_to_string(format!("/proc/{watchdog}/comm")).unwrap_or_default();
    wait_until("it has its name", SOON, || name() == "redsync-watch\n");
}

#[test]
fn the_watchdog_spares_background_processes_of_a_finished_command() {
    let machine = Machine::new();
    let go = machine.fifo("go");
    let running = machine.start_sh(
        "backup",
        "sleep 60 & echo $! > left; (setsid sh -c 'echo $$ > far; exec sleep 60' &); read line < go; exit 3",
    );
    let (left, far) = (machine.wait_for_file("left"), machine.wait_for_file("far"));
    let watchdog = watchdog_of(&running);
    fs::write(go, "go\n").unwrap();
    running.outcome().exits(3);
    wait_until("the watchdog is gone", SOON, || !is_alive(&watchdog));
    for left in [left, far] {
        assert!(
            is_alive(&left),
            "the lock does not cover background processes"
        );
        kill(&left);
    }
}

#[test]
fn the_watchdog_does_not_keep_the_callers_pipe_open() {
    let machine = Machine::new();
    // `$(…)` ends when all processes have closed the pipe.
    let script = "out=$($redsync run -q backup -- sh -c 'echo $$ > pid; echo out' 2>&1 3>&1); echo \"$out\" > seen";
    let outcome = Running::start(&mut machine.shell(script)).outcome();
    outcome.exits(0);
    assert_eq!(machine.read("seen"), "out\n");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn the_watchdog_survives_signals_to_its_name_or_group() {
    let machine = Machine::new();
    // Only the watchdog signals the command's child.
    let running = machine.start_sh("--expiry 1h backup", "sleep 60 & echo $! > pid; wait");
    let pid = machine.wait_for_file("pid");
    let watchdog = watchdog_of(&running);
    let name = format!("/proc/{watchdog}/comm");
    wait_until("the watchdog has begun", SOON, || {
        fs::read_to_string(&name).unwrap() == "redsync-watch\n"
    });
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        kill_process(Pid::from_raw(watchdog.parse().unwrap()).unwrap(), signal).unwrap();
    }
    kill_outright(running);
    wait_until("the command is gone", SOON, || !is_alive(&pid));
    wait_until("the watchdog is gone", SOON, || !is_alive(&watchdog));
}

#[test]
fn the_watchdog_ends_with_a_redsync_that_was_killed_while_it_waited() {
    let machine = Machine::new();
    let _holder = machine.hold("backup");
    let waiter = machine.start_sh("backup", ":");
    let watchdog = watchdog_of(&waiter);
    kill_outright(waiter);
    wait_until("the watchdog is gone", SOON, || !is_alive(&watchdog));
}

#[test]
fn a_watchdog_that_died_during_the_wait_is_replaced() {
    let machine = Machine::new();
    let holder = machine.hold("backup");
    let waiter = machine.start_sh("backup", "echo $$ > pid; exec sleep 60");
    let watchdog = watchdog_of(&waiter);
    kill(&watchdog);
    // A dying process loses its arguments before it closes its pipe.
    wait_until("the watchdog is gone", SOON, || !is_alive(&watchdog));
    drop(holder);
    machine.wait_for_file("pid");
    watchdog_of(&waiter);
}

/// redsync may die between fork(2) and exec(2) of its command. Then it has not named the command's
/// group.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn the_watchdog_finds_a_command_that_started_while_redsync_died() {
    let token = "0123456789abcdef0123456789abcdef01234567";
    let mut command = Command::new("sleep")
        .arg("60")
        .env("REDSYNC_TOKEN", format!("{token}@host:1"))
        .spawn()
        .unwrap();
    // `spawn` may return before /proc shows the environment.
    let environment = || fs::read(format!("/proc/{}/environ", command.id())).unwrap_or_default();
    wait_until("the command has its token", SOON, || {
        String::from_utf8_lossy(&environment()).contains(token)
    });
    let mut watchdog = Command::new(env!("CARGO_BIN_EXE_redsync"))
        .args(["__watch", "1"])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let deadline = 0_u64.to_le_bytes();
    watchdog
        .stdin
        .take()
        .unwrap()
        .write_all(&[token.as_bytes(), &deadline].concat())
        .unwrap();
    assert_eq!(command.wait().unwrap().signal(), Some(9));
    assert!(watchdog.wait().unwrap().success());
}

fn kill(pid: &str) {
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

#[test]
fn on_lost_warn_spares_the_command_of_a_killed_redsync() {
    let machine = Machine::new();
    let go = machine.fifo("go");
    let script = "trap 'echo told > told' TERM; echo $$ > pid; read line < go; echo done > done";
    let running = machine.start_sh("--on-lost warn --expiry 1h backup", script);
    machine.wait_for_file("pid");
    kill_outright(running);
    fs::write(go, "go\n").unwrap();
    assert_eq!(machine.wait_for_file("done"), "done");
    assert!(!machine.path("told").exists());
}

#[test]
fn run_starts_its_command_after_its_own_file_was_deleted() {
    let machine = Machine::new();
    machine.install(env!("CARGO_BIN_EXE_redsync"), "redsync", "755");
    let holder = machine.hold("backup");
    let mut command = machine.shell("exec ./redsync run -v backup -- echo mine > mine");
    let waiter = Running::start(&mut command);
    waiter.wait_for_stderr("this machine only");
    fs::remove_file(machine.path("redsync")).unwrap();
    drop(holder);
    waiter.outcome().exits(0);
    assert_eq!(machine.read("mine"), "mine\n");
}
