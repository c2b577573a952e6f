//! `unlock --force`: takes a lock from its holder.

use std::os::unix::process::{CommandExt, ExitStatusExt};

use crate::support::{Machine, SOON, watchdog_of};
use redsync_testkit::{RedisServer, Stopwatch, secs, servers, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

#[test]
#[cfg_attr(
    any(as_mac, not(target_os = "linux")),
    ignore = "needs Linux: finds processes within 20 ms"
)]
fn force_takes_a_lock_and_its_holder_notices_at_the_next_renewal() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let holder = machine.start_sh(
        "--expiry 6s --owner web-1 backup",
        "echo $$ $REDSYNC_FENCE > held; exec sleep 60",
    );
    let held = machine.wait_for_file("held");
    let (group, former) = held.split_once(' ').unwrap();
    let former: u64 = former.parse().unwrap();
    // After a loss, a trap has only 20 ms. The status of a group member shows that SIGTERM came
    // first.
    let mut member = machine
        .shell("exec sleep 60")
        .process_group(group.parse().unwrap())
        .spawn()
        .unwrap();
    // If a busy machine delays SIGTERM by those 20 ms, the watchdog would stop the member first.
    let watchdog = Pid::from_raw(watchdog_of(&holder).parse().unwrap()).unwrap();
    kill_process(watchdog, Signal::STOP).unwrap();
    let forced = machine.redsync(["unlock", "--force", "--yes", "backup"]);
    let since = Stopwatch::start();
    forced.exits(0);
    forced.stdout_starts_with("lock \"backup\" was taken from web-1 and is now free\n");
    forced.stdout_has("keeps working until its next renewal, for at most a third of its expiry\n");
    let stale_below = former + 1;
    forced.stdout_has(&format!(
        "writes with a fence below {stale_below} are stale"
    ));

    let status = member.wait().unwrap();
    _ = kill_process(watchdog, Signal::CONT);
    assert_eq!(status.signal(), Some(15));
    // A third of the expiry, and some time for a busy machine.
    assert!(since.net() < secs(4), "it took {:?}", since.elapsed());
    let outcome = holder.outcome();
    outcome.exits(74);
    outcome.stderr_has("redsync: lock \"backup\" was lost, so redsync ended the command: ");

    let next = machine.run_sh("backup", "echo $REDSYNC_FENCE");
    let next: u64 = next.stdout.trim().parse().unwrap();
    assert!(next >= stale_below, "{next} comes after {former}");
}

#[test]
fn force_hands_the_lock_to_the_next_waiter() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let lease = machine.lock("--owner web-1 --expiry 1h backup");
        let waiter = machine.start_sh("--owner web-2 backup", "echo in > in; exec sleep 60");
        let waits = || {
            let status = machine.redsync(["status", "--json", "backup"]);
            status.json()["waiting"] == 1
        };
        wait_until("the second client waits", SOON, waits);
        let forced = machine.redsync(["unlock", "--force", "--yes", "backup"]);
        let begin = "lock \"backup\" was taken from web-1 and is now held by web-2, renewing (";
        forced.stdout_starts_with(begin);
        forced.stdout_has("the former holder does not renew, so it does not notice");
        machine.wait_for_file("in");
        let late = machine.redsync(["unlock", &lease]);
        late.exits(1);
        drop(waiter);
    }
}

#[test]
fn force_needs_yes_without_a_terminal() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let lease = machine.lock("--owner web-1 --expiry 1h backup");
    let refused = machine.redsync(["unlock", "--force", "backup"]);
    refused.exits(64);
    refused.stdout_is("");
    let said = &refused.stderr;
    assert!(
        said.contains("lock \"backup\" is held by web-1 for another 59 min "),
        "{refused}"
    );
    assert!(
        said.contains("to remove the lock, add --yes or run this at a terminal"),
        "{refused}"
    );
    assert!(!said.contains("data"), "{refused}");
    machine.redsync(["unlock", &lease]).exits(0);
}

#[test]
fn force_warns_that_a_foreign_key_may_be_data() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for (value, expiry) in [
        ("1234", None),
        ("db@host:5432", None),
        ("abcdefghijklmnopqrstuvwx", Some(600_000)),
    ] {
        server.set("session", value, expiry);

        let refused = machine.redsync(["unlock", "--force", "session"]);

        refused.exits(64);
        refused.stderr_has("an application's data");
        assert_eq!(server.get("session").as_deref(), Some(value));
    }
}

#[test]
fn force_takes_locks_of_other_libraries() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    server.set("backup", "q1Zx+/b4u0r3o0B3m9nD3A==", Some(600_000));
    let forced = machine.redsync(["unlock", "--force", "--yes", "--json", "backup"]);
    let json = forced.json();
    assert_eq!(
        (&json["outcome"], &json["stale_below"]),
        (&"forced".into(), &Value::Null),
        "{forced}"
    );
    forced.exits(0);
    assert_eq!(server.get("backup"), None, "{forced}");
    assert_eq!(
        server.keys(),
        Vec::<String>::new(),
        "no counter comes of it"
    );
}

#[test]
fn force_fails_if_no_client_holds_the_lock() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let free = machine.redsync(["unlock", "--force", "--yes", "backup"]);
    free.exits(1);
    free.stderr_has("lock \"backup\" is free; there is nothing to release");
    for (server, token) in servers.iter().zip(["ann", "bob", "cem"]) {
        server.set("backup", token, Some(600_000));
    }
    let contended = machine.redsync(["unlock", "--force", "--yes", "backup"]);
    contended.exits(1);
    contended.stderr_has("no client holds lock \"backup\" on a majority of nodes");
    servers[0].kill();
    servers[1].kill();
    let unknown = machine.redsync(["unlock", "--force", "--yes", "backup"]);
    unknown.exits(69);
    unknown.stderr_has("cannot tell who holds lock \"backup\": ");
}

#[test]
fn force_refuses_a_lease_and_tokens_that_it_cannot_send() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let lease = machine.lock("--expiry 1h backup");
    let given = machine.redsync(["unlock", "--force", "--yes", &lease]);
    given.exits(64);
    given.stderr_has("--force takes a lock's name, but this is a lease");

    server.set("long", &"t".repeat(600), Some(600_000));
    let long = machine.redsync(["unlock", "--force", "--yes", "long"]);
    long.exits(64);
    long.stderr_has("seems to be no lock");
    server.command(&[
        "EVAL",
        "return redis.call('SET', 'binary', '\\255\\254', 'PX', '600000')",
        "0",
    ]);
    let binary = machine.redsync(["unlock", "--force", "--yes", "binary"]);
    binary.exits(64);
    binary.stderr_has("seems to be no lock");
    assert!(server.get("long").is_some() && server.pttl("binary") > 0);
}

#[test]
fn yes_requires_force() {
    let outcome = Machine::new().redsync(["unlock", "--yes", "backup"]);
    outcome.exits(64);
    outcome.stderr_has("--force");
}
