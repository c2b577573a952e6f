//! `redsync run` as an ordinary user, with a command that becomes another user. redsync reports the
//! processes that it may not signal.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::time::Instant;

use crate::support::{Machine, Outcome, Running, SOON, is_alive, is_stopped, kill_outright};
use redsync_testkit::{RedisServer, ms, secs, wait_until};
use rustix::process::{Pid, Signal, geteuid, kill_process};

/// A machine with a setuid program that makes its caller root. An ordinary user may use all files.
struct Shared(Machine);

impl Shared {
    #[track_caller]
    fn new(server: &RedisServer) -> Self {
        assert!(
            geteuid().is_root(),
            "these tests make a setuid program: run them as root, as CI does"
        );
        let machine = Machine::with_nodes([server]).on_disk();
        fs::set_permissions(machine.path("."), Permissions::from_mode(0o777)).unwrap();
        machine.install(env!("CARGO_BIN_EXE_redsync"), "redsync", "755");
        machine.install("/usr/bin/setpriv", "setpriv", "4755");
        let shared = Self(machine);
        let user =
            crate::support::finish(&mut shared.0.shell(&format!("exec {USER} {ROOT} id -ru")));
        assert_eq!(
            user.stdout, "0\n",
            "is the directory for temporary files mounted `nosuid`? {user}"
        );
        shared
    }

    /// Expands a script: `run` becomes redsync as an ordinary user, `root` starts a program as
    /// root.
    fn script(script: &str) -> String {
        // By default, a short expiry leaves a node too little time on a busy machine.
        let script = script.replace("--expiry 1s", "--expiry 1s --timeout-factor 0.25");
        script
            .replace("root ", &format!("{ROOT} "))
            .replace("run ", &format!("exec {USER} ./redsync run "))
    }

    fn start(&self, script: &str) -> Running {
        // Starts a process group of its own, as a shell with job control does.
        Running::start(self.0.shell(&Self::script(script)).process_group(0))
    }
}

const USER: &str = "/usr/bin/setpriv --reuid 65534 --regid 65534 --clear-groups";
const ROOT: &str = "./setpriv --reuid 0 --regid 0 --clear-groups";

fn kill(pid: &str) {
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

fn last_line(outcome: &Outcome) -> &str {
    outcome.stderr.lines().last().unwrap_or_default()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_warns_of_a_command_that_it_cannot_end_and_exits_soon_after_the_loss() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let running =
        shared.start("run -q --expiry 3s backup -- root sh -c 'echo $$ > pid; exec sleep 60'");
    let pid = shared.0.wait_for_file("pid");
    server.pause();
    let paused = Instant::now();
    let warning = format!(
        "redsync: lock \"backup\" is lost, but the command (pid {pid}) still runs: no permission to signal it\n"
    );
    wait_until("it warns", SOON, || running.stderr().contains(&warning));
    let after = paused.elapsed();
    // The lock ends 32 ms before its expiry. The rest is for a busy machine.
    assert!(after < ms(3500), "warned after {after:?}");
    assert!(is_alive(&pid));
    let outcome = running.outcome();
    let took = paused.elapsed();
    let is_left = is_alive(&pid);
    kill(&pid);
    outcome.exits(74);
    assert!(
        took < secs(12),
        "redsync ended {took:?} after its last renewal: {outcome}"
    );
    assert!(is_left, "{outcome}");
    let claim = format!(
        "redsync: lock \"backup\" could not be renewed in time, and the command (pid {pid}) still runs"
    );
    assert!(last_line(&outcome).starts_with(&claim), "{outcome}");
    assert_eq!(outcome.stderr.lines().count(), 2, "{outcome}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_reports_how_long_a_command_ran_without_its_lock() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let go = shared.0.fifo("go");
    let running =
        shared.start("run -q --expiry 1s backup -- root sh -c 'echo $$ > pid; read line < go'");
    let pid = shared.0.wait_for_file("pid");
    server.set("backup", "another client's token", None);
    running.wait_for_stderr("still runs: no permission to signal it");
    fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(74);
    let claim = format!(
        "redsync: lock \"backup\" was lost, and the command (pid {pid}) ran without it for "
    );
    assert!(last_line(&outcome).starts_with(&claim), "{outcome}");
    outcome.stderr_lacks("ended the command");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_finds_a_child_that_it_cannot_end() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let running = shared
        .start("run -q --expiry 1s backup -- sh -c 'echo $$ > pid; root sh -c \"echo \\$\\$ > child; exec sleep 60\"; :'");
    let (pid, child) = (
        shared.0.wait_for_file("pid"),
        shared.0.wait_for_file("child"),
    );
    server.pause();
    let warning =
        format!("is lost, but the command (pid {child}) still runs: no permission to signal it");
    wait_until("it warns", SOON, || running.stderr().contains(&warning));
    wait_until("the shell is gone", secs(2), || !is_alive(&pid));
    assert!(is_alive(&child));
    let outcome = running.outcome();
    kill(&child);
    outcome.exits(74);
    assert!(
        last_line(&outcome).contains(&format!("(pid {child}) still runs")),
        "{outcome}"
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_keeps_a_renewed_lock_until_a_command_that_it_cannot_end_has_ended() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let go = shared.0.fifo("go");
    // A second child reports SIGTERM. The lock then has a sixth of its expiry left.
    let teller =
        "(trap \"echo term > term\" TERM; while :; do sleep 0.02; done) & echo $! > teller;";
    let running = shared.start(&format!(
        "run -q --expiry 12s backup -- sh -c '{teller} echo $$ > pid; root sh -c \"echo \\$\\$ > child; read line < go\"'"
    ));
    let (teller, child) = (
        shared.0.wait_for_file("teller"),
        shared.0.wait_for_file("child"),
    );
    server.pause();
    shared.0.wait_for_file("term");
    server.resume();
    wait_until("what can be killed is", SOON, || !is_alive(&teller));
    assert!(is_alive(&child));
    wait_until("the lock is renewed", SOON, || server.pttl("backup") > 3000);
    let warning = format!(
        "redsync: cannot end the command (pid {child}): no permission to signal it; lock \"backup\" was renewed and stays held until it ends\n"
    );
    wait_until("it warns", SOON, || running.stderr().contains(&warning));
    fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(74);
    let claim =
        format!("and the command (pid {child}) ended by itself: no permission to signal it");
    assert!(last_line(&outcome).contains(&claim), "{outcome}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_reports_a_signal_that_it_cannot_forward() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let go = shared.0.fifo("go");
    let running = shared
        .start("run -q --expiry 1h backup -- root sh -c 'echo $$ > pid; read line < go; exit 3'");
    let pid = shared.0.wait_for_file("pid");
    for (signal, name) in [(Signal::TERM, "SIGTERM"), (Signal::INT, "SIGINT")] {
        running.signal(signal);
        let warning = format!(
            "redsync: cannot forward {name} to the command (pid {pid}): no permission to signal it\n"
        );
        wait_until("it says so", SOON, || running.stderr().contains(&warning));
    }
    fs::write(go, "go\n").unwrap();
    running.outcome().exits(3);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_keeps_renewing_the_lock_of_a_command_that_it_cannot_stop() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let go = shared.0.fifo("go");
    let running = shared
        .start("run -q --expiry 1h backup -- root sh -c 'echo $$ > pid; read line < go; exit 3'");
    let pid = shared.0.wait_for_file("pid");
    running.signal(Signal::TSTP);
    let warning = format!(
        "redsync: cannot stop the command (pid {pid}): no permission to signal it; redsync keeps running too\n"
    );
    wait_until("it says so", SOON, || running.stderr().contains(&warning));
    assert!(!is_stopped(&running.pid().as_raw_nonzero().to_string()));
    fs::write(go, "go\n").unwrap();
    running.outcome().exits(3);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_warns_of_a_setuid_command_before_its_start() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let note = "command \"./setpriv\" runs as root (setuid): redsync may be unable to end it if the lock is lost";
    for (options, is_noted) in [("", true), ("-q", false)] {
        let outcome = shared
            .start(&format!("run {options} backup -- root true"))
            .outcome();
        outcome.exits(0);
        assert_eq!(outcome.stderr.contains(note), is_noted, "{outcome}");
    }
    // redsync searches PATH, as for sudo.
    let outcome = shared
        .start("PATH=.:$PATH; run backup -- setpriv --reuid 0 true")
        .outcome();
    outcome.stderr_has("command \"setpriv\" runs as root");
    // Root may signal every process.
    let outcome = crate::support::finish(
        &mut shared
            .0
            .shell(&format!("exec ./redsync run backup -- {ROOT} true")),
    );
    outcome.exits(0);
    outcome.stderr_is("");
}

/// su(1) starts a new session, and so a new process group.
const SU: &str = "su -s /bin/sh nobody -c";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_ends_a_command_that_su_moved_to_another_session() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    // With this expiry, SIGKILL comes 300 ms before the end of the lock.
    let options = "-q --expiry 6s --max-hold 6s";
    let script = format!(
        "exec ./redsync run {options} backup -- {SU} 'trap \"\" TERM; echo $$ > pid; {LOOP}'"
    );
    let running = Running::start(&mut shared.0.shell(&script));
    let pid = shared.0.wait_for_file("pid");

    let outcome = running.outcome();

    assert!(!is_alive(&pid), "{outcome}");
    outcome.exits(74);
    assert!(
        last_line(&outcome).contains("so redsync ended the command"),
        "{outcome}"
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn run_reports_a_process_outside_the_group_that_it_cannot_end() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let running = shared.start(
        "run -q --expiry 1s backup -- sh -c 'root setsid sh -c \"echo \\$\\$ > child; exec sleep 60\"'",
    );
    let child = shared.0.wait_for_file("child");
    server.pause();
    let warning = format!("(pid {child}) still runs: no permission to signal it");
    wait_until("it warns", SOON, || running.stderr().contains(&warning));
    let outcome = running.outcome();
    kill(&child);
    assert!(
        last_line(&outcome).contains(&format!("(pid {child}) still runs")),
        "{outcome}"
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn a_command_that_became_another_user_gets_sigterm_when_redsync_is_killed() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let script = format!(
        "exec ./redsync run -q --expiry 1h backup -- {USER} sh -c 'trap \"echo told > told; exit\" TERM; echo $$ > pid; {LOOP}'"
    );
    let running = Running::start(&mut shared.0.shell(&script));
    shared.0.wait_for_file("pid");
    kill_outright(running);
    assert_eq!(shared.0.wait_for_file("told"), "told");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: setpriv")]
fn the_watchdog_ends_a_command_that_su_moved_to_another_session() {
    let server = RedisServer::start();
    let shared = Shared::new(&server);
    let script = format!(
        "exec ./redsync run -q --expiry 2s backup -- {SU} 'trap \"\" TERM; echo $$ > pid; {LOOP}'"
    );
    let running = Running::start(&mut shared.0.shell(&script));
    let pid = shared.0.wait_for_file("pid");
    kill_outright(running);
    wait_until("it is gone", SOON, || !is_alive(&pid));
}

const LOOP: &str = "while :; do sleep 0.02; done";
