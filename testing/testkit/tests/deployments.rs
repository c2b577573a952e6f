//! Failovers and moving slots happen in deployments of real servers.

use std::time::Duration;

use redsync_testkit::{Cluster, Sentinels, wait_until};

const DEADLINE: Duration = Duration::from_secs(20);

#[test]
fn sentinels_replace_a_killed_primary_which_comes_back_with_its_data() {
    let sentinels = Sentinels::start();
    let old = sentinels.primary();
    sentinels.server(old).set("key", "value", None);
    // `WAIT` covers only its own connection's writes, and each command has a new connection.
    wait_until("the replicas have the key", DEADLINE, || {
        (0..3).all(|number| sentinels.server(number).get("key").is_some())
    });

    assert_eq!(sentinels.kill_primary(), old);
    let new = sentinels.await_new_primary(old);
    assert_ne!(new, old);
    assert_eq!(sentinels.server(new).get("key").as_deref(), Some("value"));
    sentinels.server(new).set("key", "new value", None);

    sentinels.restart(old);
    assert_eq!(sentinels.server(old).get("key").as_deref(), Some("value"));
    sentinels.await_replicas();
    assert_eq!(
        sentinels.server(old).get("key").as_deref(),
        Some("new value")
    );
}

#[test]
fn sentinels_replace_a_stopped_primary_and_make_it_a_replica_when_it_resumes() {
    let sentinels = Sentinels::start();
    let old = sentinels.stop_primary();
    let new = sentinels.await_new_primary(old);
    sentinels.resume(old);
    sentinels.await_replicas();
    assert_eq!(sentinels.primary(), new);
}

#[test]
fn sentinels_replace_a_healthy_primary_on_request() {
    let sentinels = Sentinels::builder().replicas(1).start();
    let old = sentinels.failover();
    assert_ne!(sentinels.await_new_primary(old), old);
    sentinels.await_replicas();
}

#[test]
fn a_slot_moves_key_by_key() {
    let cluster = Cluster::start();
    let slot = cluster.slot_of("{orders}:1");
    let old = cluster.owner(slot);
    let new = (old + 1) % 3;
    let ask = |number: usize, command: &[&str]| {
        cluster
            .server(number)
            .try_command(command)
            .unwrap()
            .to_string()
    };
    assert_eq!(
        ask(old, &["MSET", "{orders}:1", "one", "{orders}:2", "two"]),
        "OK"
    );

    let slot_move = cluster.begin_move(slot, new);
    slot_move.move_key("{orders}:1");
    let port_of_new = cluster.server(new).port();
    assert_eq!(
        ask(old, &["GET", "{orders}:1"]),
        format!("(error) ASK {slot} 127.0.0.1:{port_of_new}")
    );
    assert_eq!(ask(old, &["GET", "{orders}:2"]), r#""two""#);

    slot_move.finish();
    assert_eq!(cluster.owner(slot), new);
    assert_eq!(
        ask(old, &["GET", "{orders}:1"]),
        format!("(error) MOVED {slot} 127.0.0.1:{port_of_new}")
    );
    assert_eq!(
        ask(new, &["MGET", "{orders}:1", "{orders}:2"]),
        r#"["one", "two"]"#
    );
}

#[test]
fn a_cluster_replaces_a_killed_primary() {
    let cluster = Cluster::start();
    let slot = cluster.slot_of("key");
    let old = cluster.owner(slot);
    cluster.server(old).set("key", "value", None);
    let replica = cluster.server((old + 3) % 6);
    wait_until("the replica has the key", DEADLINE, || {
        replica.command(&["DBSIZE"]).int() == 1
    });

    cluster.kill_primary(old);
    let new = cluster.await_failover(old);
    assert_eq!(cluster.owner(slot), new);
    assert_eq!(cluster.server(new).get("key").as_deref(), Some("value"));

    cluster.server(old).restart();
    wait_until("the old primary is a replica", DEADLINE, || {
        cluster
            .server(old)
            .info("replication")
            .contains("master_link_status:up")
    });
}
