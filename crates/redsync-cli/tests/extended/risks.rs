//! With `--quiet`, redsync names a lasting risk the first time, and again when it changes.

use crate::support::Machine;
use redsync_testkit::RedisServer;

#[test]
fn a_quiet_command_names_a_servers_risk_when_it_is_new() {
    let server = RedisServer::builder().config("maxmemory", "100mb").start();
    let machine = Machine::with_nodes([&server]);
    let said = |options: &str| machine.run_sh(options, "true").stderr;
    for policy in [
        "allkeys-lru",
        "allkeys-lfu",
        "noeviction",
        "allkeys-lfu",
        "volatile-lru",
    ] {
        server.command(&["CONFIG", "SET", "maxmemory-policy", policy]);
        let is_risk = policy.starts_with("allkeys");
        assert_eq!(said("-q job").contains(policy), is_risk, "{policy}");
        assert_eq!(
            (said("-q job"), said("-q other")),
            (String::new(), String::new()),
            "{policy}"
        );
        assert_eq!(said("job").contains(policy), is_risk, "{policy}");
        assert_eq!(
            machine
                .redsync(["doctor", "-q"])
                .stdout
                .contains("even locks"),
            is_risk,
            "{policy}"
        );
    }
}

#[test]
fn an_outage_is_no_change_of_a_risk() {
    let server = RedisServer::builder()
        .config("maxmemory", "100mb")
        .config("maxmemory-policy", "allkeys-lru")
        .start();
    let machine = Machine::with_nodes([&server]);
    assert!(
        machine
            .run_sh("-q job", "true")
            .stderr
            .contains("allkeys-lru")
    );
    server.kill();
    machine.run_sh("-q --try job", "true").exits(69);
    server.restart();
    machine.run_sh("-q job", "true").stderr_is("");
}
