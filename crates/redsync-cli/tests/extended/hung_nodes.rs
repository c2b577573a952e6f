//! A hung minority delays no command, and redsync still releases its lease on a slow node.

use std::net::TcpListener;

use crate::support::{Machine, SOON};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers, wait_until};

/// Fails if `run`, `lock` or `unlock` waits for a node's time-out.
///
/// Only time shows that. The median of three runs counts, because a stall of the machine looks the
/// same.
#[track_caller]
fn assert_not_delayed(machine: &Machine) {
    let mut are_fast = [0; 3];
    for _ in 0..3 {
        let limit = machine.less_than_a_time_out();
        // With this factor, a request times out after 2 s.
        let ran = machine.redsync(["run", "--timeout-factor", "0.25", "name", "--", "true"]);
        let locked = machine.redsync(["lock", "--timeout-factor", "0.25", "name"]);
        let unlocked = machine.redsync(["unlock", locked.stdout.trim()]);
        for (are_fast, outcome) in are_fast.iter_mut().zip([ran, locked, unlocked]) {
            outcome.exits(0);
            *are_fast += u32::from(outcome.net < limit);
        }
    }
    assert!(
        are_fast.iter().all(|runs| *runs >= 2),
        "fast runs of run, lock and unlock: {are_fast:?}"
    );
}

#[test]
fn one_hung_server_of_three_delays_no_command() {
    let servers = servers(3);
    servers[2].pause();
    assert_not_delayed(&Machine::with_nodes(&servers));
}

#[test]
fn two_hung_servers_of_five_delay_no_command() {
    let servers = servers(5);
    servers[1].pause();
    servers[4].pause();
    assert_not_delayed(&Machine::with_nodes(&servers));
}

#[test]
fn a_silent_listener_delays_no_command() {
    let (servers, silent) = (servers(2), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = silent.local_addr().unwrap();
    let urls = format!(
        "redis://{address},{},{}",
        servers[0].url(),
        servers[1].url()
    );
    assert_not_delayed(&Machine::with_urls(&urls));
}

#[test]
fn run_releases_a_slow_node_without_waiting_for_its_answer() {
    let servers = servers(3);
    let proxy = Proxy::before(&servers[2]);
    proxy.delay(ms(100));
    let urls = format!("{},{},{}", servers[0].url(), servers[1].url(), proxy.url());
    let machine = Machine::with_urls(&urls);
    machine.fifo("go");
    let running = machine.start_sh("name", "read line < go");
    wait_until("the slow node grants the lock, too", SOON, || {
        servers[2].get("name").is_some()
    });
    std::fs::write(machine.path("go"), "\n").unwrap();
    running.outcome().exits(0);
    wait_until("all nodes are released", secs(2), || {
        servers.iter().all(|server| server.get("name").is_none())
    });
}

#[test]
fn unlock_and_the_run_record_of_once_reach_a_far_node() {
    let servers = servers(3);
    let proxy = Proxy::before(&servers[2]);
    let machine = Machine::with_urls(&format!(
        "{},{},{}",
        servers[0].url(),
        servers[1].url(),
        proxy.url()
    ));
    for is_forced in [false, true] {
        proxy.pass();
        let lease = machine.lock_on_all(&servers, "--expiry 1h name");
        proxy.delay(ms(100));
        let words = if is_forced {
            vec!["unlock", "--force", "--yes", "name"]
        } else {
            vec!["unlock", &lease]
        };
        let outcome = machine.redsync(words);
        outcome.exits(0);
        assert_eq!(servers[2].get("name"), None, "{outcome}");
    }
    let outcome = machine.redsync(["once", "--every", "1h", "job", "true"]);
    outcome.exits(0);
    let records = |server: &RedisServer| {
        server
            .keys()
            .iter()
            .filter(|key| key.starts_with("job:done:"))
            .count()
    };
    assert!(
        records(&servers[2]) > 0 && records(&servers[2]) == records(&servers[0]),
        "{:?}",
        servers[2].keys()
    );
}

#[test]
fn run_reports_a_duplicate_server_that_answers_late_and_ignores_its_vote() {
    let servers = servers(2);
    let proxy = Proxy::before(&servers[0]);
    // Until the command runs, because redsync refuses a duplicate that answers before the majority.
    proxy.hold();
    let urls = format!("{},{},{}", servers[0].url(), servers[1].url(), proxy.url());
    let machine = Machine::with_urls(&urls);
    machine.fifo("go");
    let running = machine.start_sh("name", "echo > started; read line < go");
    machine.wait_for_file("started");
    proxy.pass();
    running.wait_for_stderr("is the same server as another");
    proxy.delay(ms(150));
    std::fs::write(machine.path("go"), "\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(0);
    // If the remaining server voted twice, it would be a majority.
    servers[1].pause();
    let outcome = machine.redsync(["run", "--try", "name", "--", "true"]);
    assert!(matches!(outcome.code, Some(64 | 69)), "{outcome}");
    servers[1].resume();
}

#[test]
fn run_refuses_a_duplicate_server_that_answers_just_after_the_majority() {
    let servers = servers(2);
    // redsync waits for the last node in proportion to the time that the majority took.
    let proxies = [(0, 100), (1, 100), (0, 110)].map(|(server, millis)| {
        let proxy = Proxy::before(&servers[server]);
        proxy.delay(ms(millis));
        proxy
    });
    let machine = Machine::with_urls(&proxies.each_ref().map(Proxy::url).join(","));

    let outcome = machine.redsync(["run", "name", "--", "echo", "ran"]);

    outcome.exits(64);
    outcome.stdout_is("");
    outcome.stderr_has("are the same server");
}
