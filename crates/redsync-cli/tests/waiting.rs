//! How commands wait for a lock, and how the wait ends.

use std::collections::HashMap;
use std::fs;
use std::thread;
use std::time::Instant;

use crate::support::{Machine, SOON, locks_on};
use redsync_testkit::{Proxy, RedisServer, Stopwatch, ms, secs, servers, wait_until};
use rustix::process::Signal;

#[test]
fn try_exits_at_once_and_names_the_holder() {
    let machine = Machine::new();
    let _holder = machine.start_sh(
        "--owner web-2:311 backup",
        "echo held > held; exec sleep 60",
    );
    machine.wait_for_file("held");
    let outcome = machine.run_sh("--try backup", "echo in");
    outcome.exits(75);
    outcome.stdout_is("");
    outcome.stderr_has("redsync: lock \"backup\" is held by web-2:311");
    assert!(outcome.net < secs(3), "{outcome}");
}

#[test]
fn wait_exits_after_its_time() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let _holder = machine.hold("backup");
        let outcome = machine.run_sh("--wait 1.2s backup", "echo in");
        outcome.exits(75);
        outcome.stderr_has("(waited 1.");
        assert!(outcome.took >= ms(1200), "{outcome}");
        assert!(outcome.net < secs(4), "{outcome}");
    }
}

#[test]
fn run_waits_without_limit_by_default() {
    let machine = Machine::new();
    let holder = machine.hold("backup");
    let mut waiter = machine.start_sh("-v backup", "echo in > in; exit 5");
    waiter.wait_for_stderr("this machine only");
    assert!(waiter.is_running());
    assert!(!machine.path("in").exists());
    holder.signal(Signal::TERM);
    waiter.outcome().exits(5);
}

#[test]
fn unreachable_nodes_give_69_and_not_75() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");
    for options in ["--try backup", "--wait 700ms backup"] {
        let outcome = machine.run_sh(options, "echo in");
        outcome.exits(69);
        outcome.stdout_is("");
        outcome.stderr_has("no quorum to take lock \"backup\"");
        outcome.stderr_has("\n  run `redsync doctor`");
        outcome.stderr_has("redis://127.0.0.1:1: cannot connect");
        assert_eq!(outcome.stderr.lines().count(), 2, "{outcome}");
        assert!(outcome.net < secs(4), "{outcome}");
    }
}

#[test]
fn run_tolerates_an_unreachable_minority() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    servers[1].kill();
    let outcome = machine.run_sh("--try --expiry 40s backup", "exit 6");
    outcome.exits(6);
    servers[2].kill();
    let outcome = machine.run_sh("--try --expiry 40s backup", "exit 6");
    outcome.exits(69);
    outcome.stderr_has("2 of 3 nodes failed, but 2 must answer");
}

#[test]
fn a_signal_ends_the_wait_and_redsync_leaves_no_lease_behind() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let mut holder = machine.hold("backup");
    // The command starts at a majority.
    wait_until("all nodes have the lease", SOON, || {
        servers.iter().all(|server| server.get("backup").is_some())
    });
    let token = servers[0].get("backup").unwrap();
    for (signal, code) in [
        (Signal::INT, 130),
        (Signal::TERM, 143),
        (Signal::HUP, 129),
        (Signal::QUIT, 131),
    ] {
        // A queue entry that stays behind outlasts the test.
        for command in ["run --expiry 1h backup true", "lock --expiry 1h backup"] {
            let waiter = machine.start(command.split(' '));
            wait_until("it is in the queue", SOON, || {
                servers.iter().all(|server| server.waiting("backup") == 1)
            });
            waiter.signal(signal);
            let outcome = waiter.outcome();
            outcome.exits(code);
            outcome.stdout_is("");
            outcome.stderr_is("");
            wait_until("it has left", SOON, || {
                servers.iter().all(|server| server.waiting("backup") == 0)
            });
        }
    }
    assert!(holder.is_running());
    for server in &servers {
        // The server may read the release after the process has ended.
        wait_until("nothing stays behind", SOON, || {
            locks_on(server) == ["backup"]
        });
        assert_eq!(server.get("backup").as_ref(), Some(&token));
    }
}

#[test]
fn a_signal_releases_a_grant_that_the_waiter_has_not_heard_of() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let machine = Machine::with_urls(&proxy.url());
    let holder = Machine::with_nodes([&server]);
    let lease = holder.lock("--expiry 1h backup");
    let waiter = machine.start_sh("--expiry 1h backup", "true");
    wait_until("it waits", SOON, || server.waiting("backup") == 1);
    // The server hands the lock over, but the waiter hears nothing more of it.
    proxy.drop_replies();
    holder.redsync(["unlock", &lease]).exits(0);
    assert!(server.get("backup").is_some());

    waiter.signal(Signal::TERM);

    waiter.outcome().exits(143);
    wait_until("the grant is undone", SOON, || locks_on(&server).is_empty());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn a_signal_ends_the_wait_for_a_hung_server_and_no_lock_is_taken_later() {
    assert_attempt_is_undone("backup", 1);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn no_lock_is_taken_later_if_the_waiter_has_given_up_its_connection_to_the_hung_server() {
    assert_attempt_is_undone("backup", 2);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn no_read_lock_is_taken_later_either() {
    assert_attempt_is_undone("--shared backup", 1);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn no_read_lock_is_taken_later_if_the_reader_has_given_up_its_connection() {
    assert_attempt_is_undone("--shared backup", 2);
}

/// Ends a waiter once so many of its `connections` hold requests for a paused server.
fn assert_attempt_is_undone(lock: &str, connections: usize) {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    server.set("backup", "another client's token", Some(3_600_000));
    let waiter = machine.start_sh(&format!("--expiry 1h {lock}"), "true");
    wait_until("the waiter has a queue entry", SOON, || {
        server.command_count("zadd") > 0
    });
    let other_lease = secs(3);
    server.command(&["PEXPIRE", "backup", &other_lease.as_millis().to_string()]);
    let began = Instant::now();
    server.pause();
    wait_until("requests are in the paused server's queue", SOON, || {
        queues_at(server.port()).len() >= connections
    });

    waiter.signal(Signal::TERM);
    waiter.outcome().exits(143);

    // From then on, the server would grant the attempt for an hour. It is paused, so no event shows
    // the expiry of the other lease.
    thread::sleep((other_lease + ms(100)).saturating_sub(began.elapsed()));
    server.resume();
    wait_until("the server has read what was sent", SOON, || {
        queues_at(server.port()).is_empty()
    });
    wait_until("the attempt is undone", SOON, || {
        locks_on(&server).is_empty()
    });
}

/// The bytes that the server at this port has not read yet, for each connection that has some.
fn queues_at(port: u16) -> Vec<u64> {
    const LISTENING: &str = "0A";
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let local = format!(":{port:04X}");
    let queues = table.lines().filter_map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let is_connection = columns.get(1)?.ends_with(&local)
            && columns.get(3).is_some_and(|state| *state != LISTENING);
        let (_, received) = columns.get(4)?.split_once(':')?;
        is_connection.then(|| (columns[2], u64::from_str_radix(received, 16).unwrap()))
    });
    // The table repeats rows if other sockets open while it is read.
    let by_client: HashMap<_, _> = queues.collect();
    by_client.into_values().filter(|bytes| *bytes > 0).collect()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn a_signal_ends_redsync_at_once_while_it_identifies_the_servers() {
    let servers = servers(2);
    servers.iter().for_each(RedisServer::pause);
    assert_ends_at_term(&Machine::with_nodes(&servers), servers[0].port());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn a_signal_ends_redsync_at_once_while_an_attempt_hangs() {
    let server = RedisServer::start();
    server.pause();
    assert_ends_at_term(&Machine::with_nodes([&server]), server.port());
}

/// Fails unless SIGTERM ends redsync before its request to the hung server at `port` times out.
fn assert_ends_at_term(machine: &Machine, port: u16) {
    let limit = machine.less_than_a_time_out();
    let queued = || queues_at(port).iter().sum::<u64>();
    let before = queued();
    let waiter = machine.start_sh("--expiry 1h backup", "true");
    wait_until("the waiter has asked", SOON, || queued() > before);
    let signalled = Stopwatch::start();
    waiter.signal(Signal::TERM);
    let outcome = waiter.outcome();
    outcome.exits(143);
    assert!(signalled.net() < limit, "{outcome}");
}

#[test]
fn run_refuses_a_server_that_is_listed_twice() {
    let server = RedisServer::start();
    let twice = format!(
        "{},{},{}",
        server.url(),
        server.url().replace("127.0.0.1", "localhost"),
        "redis://127.0.0.1:1"
    );
    let outcome = Machine::with_urls(&twice).run_sh("--try backup", "true");
    outcome.exits(64);
    outcome.stderr_has("are the same server");
    assert_eq!(locks_on(&server), Vec::<String>::new());
}

#[test]
fn run_finds_a_duplicate_server_beside_a_hung_one() {
    let servers = servers(2);
    servers[1].pause();
    let twice = format!(
        "{},{},{}",
        servers[0].url(),
        servers[0].url().replace("127.0.0.1", "localhost"),
        servers[1].url()
    );
    let outcome = Machine::with_urls(&twice).run_sh("--try backup", "true");
    outcome.exits(64);
    outcome.stderr_has("are the same server");
    assert_eq!(locks_on(&servers[0]), Vec::<String>::new());
}

#[test]
fn run_waits_for_a_slow_server_to_identify_itself() {
    let server = RedisServer::start();
    server.pause();
    let twice = format!(
        "{},{}",
        server.url(),
        server.url().replace("127.0.0.1", "localhost")
    );
    let running = Machine::with_urls(&twice).start_sh("--try backup", "true");
    // The time is the point of this test: the server answers late, but within its second.
    thread::sleep(ms(550));
    server.resume();
    let outcome = running.outcome();
    outcome.exits(64);
    outcome.stderr_has("are the same server");
}

#[test]
fn a_long_wait_writes_a_log_line() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let _holder = machine.start_sh("--owner web-1:20 backup", "echo held > held; exec sleep 60");
    machine.wait_for_file("held");
    server.set("foreign", "q1Zx+/b4u0r3o0B3m9nD3A==", None);
    // Started together, because each waits for five seconds.
    let waiters =
        ["backup", "--quiet backup", "foreign"].map(|options| machine.start_sh(options, "true"));
    let json = machine.start(["run", "--json", "backup", "--", "true"]);
    wait_until("the last of them has said something", SOON, || {
        json.stderr().contains('\n')
    });
    wait_until("all have said something", SOON, || {
        [&waiters[0], &waiters[2]]
            .iter()
            .all(|waiter| waiter.stderr().contains("still waiting"))
    });
    let plain = waiters[0].stderr();
    let (begin, end) = (
        "redsync: still waiting for lock \"backup\" after 5",
        " s left)\n",
    );
    assert!(plain.starts_with(begin) && plain.ends_with(end), "{plain}");

    assert!(
        plain.contains(" in queue; held by web-1:20, renewing ("),
        "{plain}"
    );
    assert_eq!(plain.lines().count(), 1, "{plain}");
    assert_eq!(waiters[1].stderr(), "");
    let foreign = waiters[2].stderr();
    let end = "1st in queue; held by token q1Zx+/b4u0r3o0B3…, never expires\n";
    assert!(foreign.ends_with(end), "{foreign}");
    let said: serde_json::Value = serde_json::from_str(&json.stderr()).unwrap();
    assert_eq!(
        (&said["warning"], &said["name"]),
        (&"waiting".into(), &"backup".into()),
        "{said}"
    );
    assert!(
        said["waited_ms"].as_u64().unwrap() >= 5_000 && said["place"].is_u64(),
        "{said}"
    );
    assert_eq!(
        (&said["owner"], &said["renews"]),
        (&"web-1:20".into(), &true.into()),
        "{said}"
    );
}

#[test]
fn verbose_reports_the_holder_from_the_start_of_the_wait() {
    let machine = Machine::new();
    let _holder = machine.start_sh("--owner web-1:20 backup", "echo held > held; exec sleep 60");
    machine.wait_for_file("held");
    // The position in the queue is missing if the waiter has none yet.
    let reports = |options: &str| {
        let waiter = machine.run_sh(options, "true");
        waiter.exits(75);
        let is_report = |line: &str| {
            line.contains("waiting for lock") && line.contains("held by web-1:20, renewing (")
        };
        waiter.stderr.lines().any(is_report)
    };
    assert!(reports("--verbose --wait 2s backup"));
    assert!(!reports("--wait 2s backup"));
}

#[test]
fn a_name_that_holds_a_list_gets_the_advice_to_rename_and_not_to_run_doctor() {
    let server = RedisServer::start();
    server.command(&["RPUSH", "job", "first"]);

    let run = Machine::with_nodes([&server]).run_sh("--try job", "true");

    run.stderr_has("WRONGTYPE");
    run.stderr_has("use another name or --prefix");
    run.stderr_lacks("doctor");
}

#[test]
fn the_progress_gives_the_servers_refusal() {
    for (code, cause) in [
        ("WRONGTYPE", &["HSET", "job", "field", "value"]),
        ("OOM", &["CONFIG", "SET", "maxmemory", "1"]),
        (
            "NOREPLICAS",
            &["CONFIG", "SET", "min-replicas-to-write", "1"],
        ),
    ] {
        let server = RedisServer::start();
        server.command(cause);
        let machine = Machine::with_nodes([&server]);

        let waiter = machine.start_sh("-v --wait 1h job", "true");

        wait_until(&format!("the progress names {code}"), SOON, || {
            waiter
                .stderr()
                .lines()
                .any(|line| line.contains("still waiting") && line.contains(code))
        });
    }
}
