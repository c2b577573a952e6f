//! What `doctor` says about the cost of a failover.

use redsync_testkit::{Cluster, RedisServer, Sentinels, secs};

use crate::support::Machine;
use crate::support::doctor::in_json;

#[test]
fn doctor_gives_the_pause_and_what_shortens_it_without_a_finding() {
    let server = RedisServer::start();
    let machine = |query| Machine::with_urls(&(server.url() + query)).with_default_restart_guard();
    machine("?failover=on").redsync(["doctor"]);
    server.age_markers();

    for (query, millis, words) in [
        (
            "?failover=on",
            22_100,
            "for 22 s; a lower --max-expiry and --expiry on every client would shorten that, and the \
             server settings above would make it 13 s",
        ),
        (
            "?failover=5s",
            15_100,
            "; then write failover=3s in the URL",
        ),
        ("?failover=3s", 13_100, "for 13 s; a lower --max-expiry"),
    ] {
        let machine = machine(query);
        machine.redsync(["doctor"]).stdout_has(words);
        assert_eq!(in_json(&machine).0["nodes"][0]["failover_pause_ms"], millis);
        let quiet = machine.redsync(["doctor", "-q"]);
        quiet.exits(0);
        quiet.stdout_is("");
    }
    assert!(in_json(&machine("")).0["nodes"][0]["failover_pause_ms"].is_null());
}

#[test]
fn doctor_explains_the_options_under_sentinel() {
    let sentinels = Sentinels::start();
    let doctor =
        |query| Machine::with_urls(&(sentinels.url("mymaster") + query)).redsync(["doctor"]);

    let unguarded = doctor("?failover=off");
    unguarded.stdout_has("remove failover=off");
    unguarded.stdout_has("would not block new locks");
    let (one, all) = (doctor("?replicas=1"), doctor("?replicas=2"));
    one.stdout_lacks("needs every replica");
    all.stdout_has("note: replicas=2 needs every replica");
    assert_eq!(one.code, all.code);
}

#[test]
fn doctor_fails_if_no_shard_has_enough_replicas() {
    let cluster = Cluster::with_node_timeout(secs(15));
    let machine = Machine::with_urls(&(cluster.url() + "?replicas=2"));

    let (object, kinds) = in_json(&machine);

    assert_eq!(object["can_lock"], false);
    assert_eq!(kinds[0], "error too_few_replicas");
}

#[test]
fn a_try_during_the_pause_does_not_contradict_the_advised_max_expiry() {
    let server = RedisServer::start();
    let machine = Machine::with_urls(&(server.url() + "?failover=on")).with_default_restart_guard();

    let tried = machine.run_sh("--try --expiry 24s --max-expiry 24s job", "true");

    tried.stderr_has("wait for that time");
    tried.stderr_lacks("shorter");
}
