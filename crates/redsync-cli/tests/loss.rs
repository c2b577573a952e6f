//! `redsync run` ends its command if the lock is lost, and exits with 74.

use std::time::Instant;

use crate::support::{Machine, Running, SOON, is_alive, is_stopped};
use redsync_testkit::{RedisServer, Stopwatch, ms, secs, servers, wait_until};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn run_ends_a_command_whose_lock_another_client_took_and_leaves_the_lock_alone() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let running = machine.start_sh("--expiry 1s backup", "echo $$ > pid; exec sleep 60");
    machine.wait_for_file("pid");
    server.set("backup", "another client's token", None);
    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has("redsync: lock \"backup\" was lost, so redsync ended the command");
    assert_eq!(
        server.get("backup").as_deref(),
        Some("another client's token")
    );
}

#[test]
fn run_kills_a_command_at_once_if_another_client_holds_its_lock() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap '' TERM; echo $$ > pid; while :; do sleep 0.02; done";
    let running = machine.start_sh("--expiry 1h backup", script);
    let pid = machine.wait_for_file("pid");
    server.set("backup", "another client's token", None);
    // After SIGCONT, redsync checks the lock at once.
    let looked = Stopwatch::start();
    running.signal(Signal::CONT);
    wait_until("the command is gone", SOON, || !is_alive(&pid));
    let took = looked.net();
    assert!(
        took < secs(1),
        "the command lived for {took:?}; {}",
        running.stderr()
    );
    running.outcome().exits(74);
}

#[test]
fn run_sends_sigterm_first_while_the_lock_is_still_held() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script =
        "trap 'echo term > term; exit 0' TERM; echo $$ > pid; while :; do sleep 0.02; done";
    let running = machine.start_sh("--expiry 6s backup", script);
    machine.wait_for_file("pid");
    server.pause();
    assert_eq!(machine.wait_for_file("term"), "term");
    running.outcome().exits(74);
}

#[test]
fn run_kills_a_command_after_sigterm_even_if_a_late_renewal_succeeds() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap 'echo term > term' TERM; echo $$ > pid; while :; do sleep 0.02; done";
    // The renewal outwaits the pause, so that it needs no new connection afterwards.
    let running = machine.start_sh("--expiry 6s --timeout-factor 0.9 backup", script);
    machine.wait_for_file("pid");
    server.pause();
    machine.wait_for_file("term");
    let signalled = Stopwatch::start();
    server.resume();
    // More than the second that was left at SIGTERM.
    wait_until("the lock is renewed", SOON, || server.pttl("backup") > 3000);
    let outcome = running.outcome();
    // A sixth of the expiry, and some time for a busy machine.
    assert!(signalled.net() < secs(4), "the command lived on; {outcome}");
    outcome.exits(74);
    outcome.stderr_has("could not be renewed in time, so redsync ended the command");
}

#[test]
fn on_lost_warn_sends_no_signal_and_warns_once() {
    for (own, code) in [(0, 74), (5, 5)] {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        let go = machine.fifo("go");
        let script = format!(
            "trap 'echo term > term' TERM; echo $$ > pid; read line < go; echo done > done; exit {own}"
        );
        let running = machine.start_sh("--on-lost warn --expiry 1s backup", &script);
        let pid = machine.wait_for_file("pid");
        server.set("backup", "another client's token", None);
        running.wait_for_stderr("the command continues without it: ");
        assert!(is_alive(&pid));
        std::fs::write(go, "go\n").unwrap();
        let outcome = running.outcome();
        outcome.exits(code);
        assert_eq!(outcome.stderr.lines().count(), 1, "{outcome}");
        outcome.stderr_has("it is now held by");
        assert_eq!(machine.read("done"), "done\n", "{outcome}");
        assert!(!machine.path("term").exists(), "{outcome}");
        assert_eq!(
            server.get("backup").as_deref(),
            Some("another client's token")
        );
    }
}

#[test]
fn on_lost_warn_lets_a_command_outlive_hung_servers() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let go = machine.fifo("go");
    let running = machine.start_sh(
        "--on-lost warn --expiry 3s backup",
        "echo $$ > pid; read line < go",
    );
    machine.wait_for_file("pid");
    servers.iter().for_each(RedisServer::pause);
    running.wait_for_stderr("was lost; the command continues");
    assert!(
        running.stderr().contains("did not answer within"),
        "{}",
        running.stderr()
    );
    std::fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(74);
    assert_eq!(outcome.stderr.lines().count(), 1, "{outcome}");
}

#[test]
fn run_kills_a_command_that_ignores_sigterm_and_its_children() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap '' TERM; sleep 60 & echo $! > grandchild; while :; do sleep 0.02; done";
    let running = machine.start_sh("--expiry 1s backup", script);
    let grandchild = machine.wait_for_file("grandchild");
    server.flushall();
    running.outcome().exits(74);
    wait_until("the grandchild is gone", SOON, || !is_alive(&grandchild));
}

#[test]
fn run_kills_children_that_outlive_the_command_after_a_loss() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    // The shell ends at SIGTERM, its child does not.
    let script = "(trap '' TERM; exec sleep 60) & echo $! > grandchild; wait";
    let running = machine.start_sh("--expiry 1s backup", script);
    let grandchild = machine.wait_for_file("grandchild");
    server.flushall();
    running.outcome().exits(74);
    wait_until("the grandchild is gone", SOON, || !is_alive(&grandchild));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a subreaper")]
fn run_ends_an_orphan_in_another_session_after_a_loss() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "(setsid sh -c 'trap : TERM; echo $$ > outside; while :; do sleep 0.02; done' &); exec sleep 60";
    let running = machine.start_sh("--expiry 1s backup", script);
    let outside = machine.wait_for_file("outside");
    server.flushall();
    let outcome = running.outcome();
    let is_left = is_alive(&outside);
    outcome.exits(74);
    assert!(!is_left, "{outcome}");
    outcome.stderr_has("so redsync ended the command");
}

#[test]
fn run_spares_processes_that_are_older_than_the_command() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "sleep 60 & echo $! > before; exec $redsync run --expiry 1s --timeout-factor 0.25 backup \
                  sh -c 'echo $$ > pid; exec sleep 60'";
    let running = Running::start(&mut machine.shell(script));
    let before = machine.wait_for_file("before");
    machine.wait_for_file("pid");
    server.flushall();
    let outcome = running.outcome();
    let is_left = is_alive(&before);
    kill_process(
        Pid::from_raw(before.parse().unwrap()).unwrap(),
        Signal::KILL,
    )
    .unwrap();
    outcome.exits(74);
    assert!(is_left, "{outcome}");
}

#[test]
fn the_command_ends_before_its_lock_expires_if_every_server_hangs() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let expiry = secs(6);
    // The command ignores SIGTERM. The subshell avoids vfork(2), during which a stopped dash does
    // not show as stopped.
    let script = "trap '' TERM; echo $$ > pid; while :; do (sleep 0.02); done";
    let running = machine.start_sh("--expiry 6s backup", script);
    let pid = machine.wait_for_file("pid");
    // No server renews the lock after this.
    servers.iter().for_each(RedisServer::pause);
    let last_extension = Instant::now();
    wait_until("the command runs no more", SOON, || {
        is_stopped(&pid) || !is_alive(&pid)
    });
    let took = last_extension.elapsed();
    assert!(
        took < expiry,
        "the command lived for {took:?}; {}",
        running.stderr()
    );
    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has(&crate::support::as_worded_here(
        "could not be renewed in time, so redsync ended the command: no quorum",
    ));
    assert!(
        ["did not answer within", "sends nothing within"]
            .iter()
            .any(|why| outcome.stderr.contains(why)),
        "{outcome}"
    );
}

#[test]
fn the_lock_survives_a_short_outage_of_every_server() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let go = machine.fifo("go");
    let running = machine.start_sh(
        "--expiry 6s backup",
        "echo $$ > pid; read line < go; exit 3",
    );
    machine.wait_for_file("pid");
    let before = servers[0].pttl("backup");
    servers.iter().for_each(RedisServer::pause);
    // No event marks an outage of this length: longer than the time between two renewals, shorter
    // than the expiry.
    std::thread::sleep(ms(2500));
    servers.iter().for_each(RedisServer::resume);
    wait_until("the lock is extended again", SOON, || {
        servers[0].pttl("backup") > before - 1000
    });
    std::fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(3);
    outcome.stderr_is("");
}

#[test]
fn the_lock_survives_a_rolling_restart_of_servers_without_persistence() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let go = machine.fifo("go");
    let running = machine.start_sh(
        "--expiry 3s backup",
        "echo $REDSYNC_TOKEN > token; read line < go",
    );
    let token = machine.wait_for_file("token");
    // The command starts at a majority, which would not survive the first restart.
    wait_until("all nodes have the lease", SOON, || {
        servers.iter().all(|server| server.get("backup").is_some())
    });
    for server in &servers {
        server.restart();
        wait_until("the lease is there again", SOON, || {
            server.get("backup").as_ref() == Some(&token)
        });
    }
    std::fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(0);
    outcome.stderr_is("");
}

#[test]
fn run_reports_a_loss_that_only_the_release_reveals() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let go = machine.fifo("go");
    let running = machine.start_sh("--expiry 1h backup", "echo $$ > pid; read line < go");
    machine.wait_for_file("pid");
    server.flushall();
    std::fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(74);
    outcome.stderr_has("was lost while the command ran");
}

#[test]
fn on_lost_warn_keeps_the_commands_code_if_only_the_release_reveals_a_loss() {
    for (own, code) in [(0, 74), (5, 5)] {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        let go = machine.fifo("go");
        let script = format!("echo $$ > pid; read line < go; exit {own}");
        let running = machine.start_sh("--on-lost warn --expiry 1h backup", &script);
        machine.wait_for_file("pid");
        server.flushall();
        std::fs::write(go, "go\n").unwrap();
        let outcome = running.outcome();
        outcome.exits(code);
        assert_eq!(
            outcome
                .stderr
                .matches("was lost while the command ran")
                .count(),
            1,
            "{outcome}"
        );
    }
}

#[test]
fn run_reports_a_failed_release_and_keeps_the_commands_code() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let go = machine.fifo("go");
    let running = machine.start_sh(
        "--expiry 1h backup",
        "echo $$ > pid; read line < go; exit 4",
    );
    machine.wait_for_file("pid");
    server.kill();
    std::fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(4);
    outcome.stderr_has("lock \"backup\" may stay taken until it expires");
}
