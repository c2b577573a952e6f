//! Unreliable nodes: recently restarted, or unfit to hold locks.

use std::iter;
use std::time::Instant;

use crate::support::{Machine, Outcome, SOON};
use redsync_testkit::{Client, Proxy, RedisServer, Sentinels, ms, secs, servers};
use serde_json::Value;

/// Longer than any test, so that new servers do not vote until its end.
const LONG: &str = "--expiry 1h backup";

#[test]
fn try_exits_with_69_after_a_restart_and_names_the_nodes() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let outcome = machine.run_sh(&format!("--try {LONG}"), "echo in");
    outcome.exits(69);
    outcome.stdout_is("");
    // Two of three nodes decide the result, so the message may omit the third.
    let named = servers
        .iter()
        .filter(|server| outcome.stderr.contains(&server.url()))
        .count();
    assert!(named >= 2, "{outcome}");
    outcome
        .stderr_has(") are new to redsync, or recently restarted or failed over, so they grant no");
    let short = machine.run_sh("--try --expiry 10s backup", "echo in");
    short.stderr_has("\n  try again after that time, or omit --try to wait");

    let json = machine.redsync([
        "run", "--json", "--try", "--expiry", "1h", "backup", "--", "true",
    ]);
    json.exits(69);
    let said = json.stderr_json();
    assert_eq!(
        (&said["error"], &said["nodes"][0]["error"]),
        (&"no_quorum".into(), &"withheld".into()),
        "{json}"
    );
    assert!(
        (1..3_640_000).contains(&said["nodes"][0]["withheld_for_ms"].as_u64().unwrap()),
        "{json}"
    );
}

#[test]
fn restarted_nodes_vote_at_once_without_the_restart_guard() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let outcome = machine.run_sh(&format!("--restart-guard off --try {LONG}"), "exit 4");
    outcome.exits(4);
    outcome.stderr_is("");
    let mut command = machine.command(["lock", "--try", "other"]);
    let outcome = crate::support::finish(command.env("REDSYNC_RESTART_GUARD", "off"));
    outcome.exits(0);
}

#[test]
fn a_single_restarted_node_votes_unless_the_restart_guard_is_on() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]).with_default_restart_guard();
    let outcome = machine.run_sh(&format!("--try {LONG}"), "exit 4");
    outcome.exits(4);
    outcome.stderr_is("");
    let outcome = machine.run_sh(&format!("--restart-guard on --try {LONG}"), "exit 4");
    outcome.exits(69);
}

#[test]
fn run_waits_for_restarted_nodes_and_says_so() {
    let began = Instant::now();
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let outcome = machine.run_sh("--expiry 2s backup", "exit 4");
    outcome.exits(4);
    assert!(
        began.elapsed() > secs(2),
        "they were up for less: {outcome}"
    );
    let note = "redsync: waiting for lock \"backup\": these nodes do not vote for another ";
    outcome.stderr_starts_with(note);
    assert!(
        servers
            .iter()
            .all(|server| outcome.stderr.contains(&server.url())),
        "{outcome}"
    );
    assert_eq!(outcome.stderr.lines().count(), 1, "{outcome}");
}

#[test]
fn restarted_nodes_do_not_vote_for_as_long_as_the_lock_may_stay_closed() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let outcome = machine.run_sh("--wait 1s --expiry 2s --at-least 1h report", "true");
    outcome.exits(69);
    let note = "redsync: waiting for lock \"report\": these nodes do not vote for another ";
    let time = outcome.stderr.strip_prefix(note).expect(&outcome.stderr);
    assert!(
        time.starts_with("1 h") || time.starts_with("59 min") || time.starts_with("60 min"),
        "{outcome}"
    );
}

#[test]
fn quiet_hides_the_wait_for_restarted_nodes() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let outcome = machine.run_sh("--quiet --wait 1s --expiry 1h backup", "true");
    outcome.exits(69);
    assert_eq!(outcome.said().lines().count(), 1, "{outcome}");
    outcome.stderr_starts_with("redsync: no quorum to take");
}

#[test]
fn status_names_restarted_nodes_and_when_they_vote_again() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let text = machine.redsync(["status", "backup"]);
    text.exits(0);
    text.stdout_starts_with("backup is free, but cannot be taken yet: too few nodes vote\n");
    for server in &servers {
        let line = format!("\n  {}: free; does not vote for another ", server.url());
        text.stdout_has(&line);
    }
    let json = machine.redsync(["status", "--json", "backup"]).json();
    assert_eq!(json["nodes"][2]["withheld"], true, "{json}");
    assert!(
        (1..8100).contains(&json["nodes"][2]["withheld_for_ms"].as_u64().unwrap()),
        "{json}"
    );

    let off = machine.redsync(["status", "--restart-guard", "off", "backup"]);
    off.stdout_starts_with("backup is free\n");
    off.stdout_lacks("vote");
    let json = machine
        .redsync(["status", "--json", "--restart-guard", "off", "backup"])
        .json();
    assert_eq!(
        (
            &json["nodes"][2]["withheld"],
            &json["nodes"][2]["withheld_for_ms"]
        ),
        (&false.into(), &Value::Null)
    );
}

#[test]
fn status_checks_a_single_nodes_uptime_only_with_the_restart_guard() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]).with_default_restart_guard();
    let plain = machine.redsync(["status", "backup"]);
    plain.stdout_is(&format!(
        "backup is free\n  {} (from REDSYNC_NODES)\n",
        server.url()
    ));
    let guarded = machine.redsync(["status", "--restart-guard", "on", "backup"]);
    guarded.stdout_has("grants no lock for another");
}

#[test]
fn each_command_warns_once_of_a_node_that_drops_keys() {
    let evicting = evicting();
    let others = servers(2);
    // No command waits for a slow minority, so the unfit node must answer first.
    let far = [Proxy::before(&others[0]), Proxy::before(&others[1])];
    far.iter().for_each(|proxy| proxy.delay(ms(30)));
    let several = Machine::with_urls(&[far[0].url(), far[1].url(), evicting.url()].join(","));
    let single = Machine::with_nodes([&evicting]);
    for machine in [&several, &single] {
        for arguments in ["run backup -- true", "status backup", "lock backup"] {
            let outcome = machine.redsync(arguments.split(' '));
            others
                .iter()
                .chain([&evicting])
                .for_each(RedisServer::flushall);
            outcome.exits(0);
            assert!(
                names(&outcome, &evicting) && outcome.stderr.lines().count() == 1,
                "{arguments}: {outcome}"
            );
        }
    }
    let json = single.redsync(["status", "--json", "backup"]);
    assert_eq!(json.stderr_json()["warning"], "unfit_node", "{json}");
}

#[test]
fn run_warns_of_an_unfit_node_before_its_command_starts() {
    let evicting = evicting();
    let machine = Machine::with_nodes([&evicting]);
    let outcome = crate::support::finish(
        &mut machine.shell("exec 2>&1; exec $redsync run backup -- echo command"),
    );
    assert_eq!(outcome.stdout.lines().last(), Some("command"), "{outcome}");
    assert_eq!(outcome.stdout.lines().count(), 2, "{outcome}");
}

#[test]
fn run_reports_that_a_node_is_a_replica() {
    let primary = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    let outcome = Machine::with_nodes([&replica]).run_sh("--try backup", "true");
    outcome.exits(69);
    outcome.stderr_has("puts locks at risk: it is a replica of ");
}

#[test]
fn a_hung_node_does_not_delay_health_warnings() {
    let evicting = evicting();
    let others = servers(2);
    let machine = Machine::with_nodes(others.iter().chain([&evicting]));
    others[0].pause();
    let limit = machine.less_than_a_time_out();
    let mut took = [(); 3].map(|()| {
        let outcome = machine.run_sh("--try --expiry 1m backup", "true");
        outcome.exits(0);
        outcome.took
    });
    // The median counts, because a stall of the machine looks like a wait for the node.
    took.sort_unstable();
    assert!(took[1] < limit, "{took:?}");
}

#[test]
fn a_hung_node_does_not_hide_warnings_about_others() {
    let evicting = evicting();
    let others = servers(2);
    let machine = Machine::with_nodes(others.iter().chain([&evicting]));
    others[0].pause();
    let go = machine.fifo("go");
    let running = machine.start_sh("--expiry 1m backup", "read line < go");
    redsync_testkit::wait_until("redsync warns", SOON, || {
        running.stderr().contains("puts locks at risk")
    });
    std::fs::write(go, "go\n").unwrap();
    let outcome = running.outcome();
    outcome.exits(0);
    assert!(names(&outcome, &evicting), "{outcome}");
}

#[test]
fn health_warnings_cost_no_extra_request() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let mut monitor = Client::connect(server.address()).unwrap();
    monitor.ask(&["MONITOR"]).unwrap();
    let mut requests = || {
        server.command(&["ECHO", "the end"]);
        iter::repeat_with(|| monitor.receive_within(SOON).unwrap().to_string())
            .take_while(|line| !line.contains("the end"))
            .filter(|line| !line.contains("[0 lua]"))
            // The two commands need different scripts.
            .filter(|line| !line.contains(r#""SCRIPT" "LOAD""#))
            .collect::<Vec<_>>()
    };

    // `lock` prints health warnings, `unlock` does not.
    let lease = machine.lock("backup");
    let with = requests();
    machine.redsync(["unlock", &lease]).exits(0);
    let without = requests();

    assert_eq!(with.len(), without.len(), "{with:#?} {without:#?}");
}

fn evicting() -> RedisServer {
    RedisServer::builder()
        .config("maxmemory", "100mb")
        .config("maxmemory-policy", "allkeys-lru")
        .start()
}

/// True if redsync warns that this server drops keys.
fn names(outcome: &Outcome, evicting: &RedisServer) -> bool {
    let line = format!(
        "redsync: {} puts locks at risk: it evicts keys",
        evicting.url()
    );
    outcome.stderr.contains(&line) && outcome.stderr.contains("maxmemory-policy allkeys-lru")
}

#[test]
fn turning_the_restart_guard_off_removes_the_pause_after_a_failover() {
    // A new server counts as one that has just taken over. Its pause outlasts this test.
    let server = RedisServer::start();
    let machine = Machine::with_urls(&format!("{}?failover=on", server.url()));
    let options = "--try --max-expiry 1h --timeout-factor 0.25 backup";

    let guarded = machine.run_sh(&format!("--restart-guard on {options}"), "true");
    let unguarded = machine.run_sh(&format!("--restart-guard off {options}"), "true");

    guarded.exits(69);
    guarded.stderr_has("failed over");
    unguarded.exits(0);
}

#[test]
fn the_command_locks_on_the_primary_that_sentinels_name() {
    let sentinels = Sentinels::builder().replicas(1).start();
    let url = format!("{}?failover=0s", sentinels.url("mymaster"));
    let machine = Machine::with_urls(&url);
    let outcome = machine.redsync(
        "--max-expiry 1s run --expiry 1s --timeout-factor 0.25 backup echo done".split(' '),
    );
    outcome.exits(0);
    outcome.stdout_is("done\n");
}

#[test]
fn doctor_notes_that_a_durable_server_can_fail_over_without_the_restart_guard() {
    let server = RedisServer::start();
    server.command(&["CONFIG", "SET", "appendonly", "yes"]);
    server.command(&["CONFIG", "SET", "appendfsync", "always"]);
    let machine = Machine::with_urls(&format!("{}?failover=on", server.url()));

    let outcome = machine.redsync(["doctor", "--restart-guard", "off"]);

    outcome.stdout_has("it can fail over");
}
