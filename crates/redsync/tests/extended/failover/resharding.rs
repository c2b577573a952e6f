//! Which extensions and grants count while a cluster's markers are young.
//!
//! Each guard is valid for 7 s, and a primary that is cut off may grant for 8 s. So no lease
//! outlasts a marker that is written after its last extension.

use std::time::{Duration, Instant};

use redsync::{Guard, LockOptions, Redsync};
use redsync_testkit::{Cluster, RedisServer, secs, wait_until};

use super::clusters::age_markers;
use crate::support::{DEADLINE, Held, assert_contains, assert_free, client_for, soon};

/// Server 0 keeps its slot.
const NAME: &str = "b";

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_follows_its_slot_to_a_new_shard_on_which_new_locks_pause() {
    let mut cluster = settled().await;
    let new = cluster.add_primary();
    await_old_process(cluster.server(new));
    let (locks, guard) = holder(&cluster).await;

    cluster.move_slot(cluster.slot_of(NAME), new);

    guard.extend().await.unwrap();
    guard.extend().await.unwrap();
    let mutex = locks.mutex(NAME);
    mutex.adopt(&guard.into_lease()).await.unwrap_err();
    locks.mutex("{b}:other").try_lock().await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_follows_its_slot_to_a_young_server_that_the_other_primaries_confirm() {
    let mut cluster = settled_for(secs(600)).await;
    let new = cluster.add_primary();
    await_uptime(cluster.server(new), 2);
    let (locks, guard) = holder_for(&cluster, secs(30)).await;
    cluster.move_slot(cluster.slot_of(NAME), new);
    locks.check_nodes().await.unwrap();

    // Without the other primaries, the two servers might be cut off together.
    let others = [1, 2].map(|index| cluster.server(index));
    for other in others {
        other.pause();
    }
    assert_contains(&guard.extend().await.unwrap_err(), &["took over"]);

    for other in others {
        other.resume();
    }
    // They have little time to answer. The guard's end limits this loop.
    while let Err(error) = guard.extend().await {
        assert!(guard.is_valid(), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_follows_its_slot_to_a_former_replica_only_if_that_has_an_old_marker() {
    for is_old in [true, false] {
        let cluster = settled_for(secs(600)).await;
        cluster.server(4).command(&["CLUSTER", "FAILOVER"]);
        let target = cluster.await_failover(1);
        // A name in one of the target's slots makes the client write its marker.
        connect_without_renewal(&cluster)
            .await
            .inspect("c")
            .await
            .unwrap();
        if is_old {
            cluster.server(target).age_markers();
        }
        let (locks, guard) = holder_for(&cluster, secs(300)).await;

        // The target then keeps its marker in this slot.
        let marker = marker_on(cluster.server(2));
        for key in [&marker, NAME] {
            cluster.move_slot(cluster.slot_of(key), target);
        }

        // The client reads the new slot map, and then hears from the former owner.
        locks.check_nodes().await.unwrap();
        let mut extensions = Vec::new();
        for _ in 0..10 {
            extensions.push(guard.extend().await);
        }

        assert_eq!(extensions.iter().any(Result::is_ok), is_old);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_follows_its_slot_although_the_former_owner_is_removed_at_once() {
    let mut cluster = settled_for(secs(600)).await;
    let (former, new) = (cluster.add_primary(), cluster.add_primary());
    await_uptime(cluster.server(new), 2);
    let (_, guard) = holder_for(&cluster, secs(300)).await;
    cluster.move_slot(cluster.slot_of(NAME), former);
    guard.extend().await.unwrap();

    cluster.move_slot(cluster.slot_of(NAME), new);
    let (first, id) = (cluster.server(0).address(), cluster.id(former));
    cluster.manage(&format!("del-node {first} {id}"));

    // The first extension goes to the removed member.
    soon(async { while guard.extend().await.is_err() {} }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_hold_begins_on_a_new_shard() {
    let mut cluster = settled_for(secs(600)).await;
    let new = cluster.add_primary();
    await_uptime(cluster.server(new), 2);
    let mutex = connect_without_renewal(&cluster)
        .await
        .mutex(NAME)
        .hold_at_least(secs(300));
    let guard = mutex.held().await;
    cluster.move_slot(cluster.slot_of(NAME), new);

    guard.unlock().await.unwrap();

    assert!(cluster.server(new).pttl(NAME) > 200_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_on_an_importer_counts_only_if_that_one_s_replica_has_it() {
    let cluster = settled().await;
    let locks = client_for([format!("{}?replicas=1", cluster.url())]);
    let moving = cluster.begin_move(cluster.slot_of(NAME), 1);
    let _confirmed = soon(locks.mutex("{b}:first").lock()).await.unwrap();

    cluster.server(4).pause();

    let error = locks.mutex(NAME).try_lock().await.unwrap_err();
    assert_contains(&error, &["only 0 of 1 replicas"]);
    cluster.server(4).resume();
    moving.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_when_a_new_shard_gets_its_first_replica() {
    let mut cluster = settled().await;
    let (new, replica) = (cluster.add_primary(), cluster.add_primary());
    await_old_process(cluster.server(new));
    let (_, guard) = holder(&cluster).await;
    cluster.move_slot(cluster.slot_of(NAME), new);
    guard.extend().await.unwrap();

    cluster
        .server(replica)
        .command(&["CLUSTER", "REPLICATE", &cluster.id(new)]);

    // The client writes a new marker within a second of the change.
    let marker = || cluster.server(new).get(&marker_on(cluster.server(new)));
    let before = marker();
    soon(async {
        while marker() == before {
            guard.extend().await.unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_extension_counts_on_a_new_shard_that_may_have_forgotten_a_promotion() {
    let mut cluster = settled().await;
    let new = cluster.add_primary();
    cluster
        .server(new)
        .command(&["CONFIG", "SET", "repl-backlog-ttl", "1"]);
    await_old_process(cluster.server(new));
    let (_, guard) = holder(&cluster).await;

    cluster.move_slot(cluster.slot_of(NAME), new);

    assert_contains(&guard.extend().await.unwrap_err(), &["took over"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_on_a_new_shard_counts_only_once_the_former_owner_knows_of_the_move() {
    let mut cluster = settled().await;
    let new = cluster.add_primary();
    await_old_process(cluster.server(new));
    let (locks, guard) = holder(&cluster).await;
    cluster.move_slot(cluster.slot_of(NAME), new);
    cluster.server(0).pause();
    // The client reads the slot map from another member.
    locks.check_nodes().await.unwrap();

    assert_contains(&guard.extend().await.unwrap_err(), &["took over"]);

    cluster.server(0).resume();
    // A former owner has little time to answer. The guard's end limits this loop.
    while let Err(error) = guard.extend().await {
        assert!(guard.is_valid(), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_extension_counts_on_a_new_shard_while_the_former_owner_claims_the_slot() {
    let mut cluster = settled().await;
    let new = cluster.add_primary();
    await_old_process(cluster.server(new));
    let (locks, guard) = holder(&cluster).await;
    let slot = cluster.slot_of(NAME);
    cluster.move_slot(slot, new);
    let former = cluster.server(0);
    former.pause();
    // The client reads the slot map from another member.
    locks.check_nodes().await.unwrap();
    former.resume();

    former.command(&["FLUSHALL"]);
    former.command(&["CLUSTER", "RESET", "HARD"]);
    former.command(&["CLUSTER", "ADDSLOTS", &slot.to_string()]);

    assert_contains(&guard.extend().await.unwrap_err(), &["took over"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_connects_while_the_marker_moves_writes_a_new_one_afterwards() {
    let cluster = settled().await;
    let marker = marker_on(cluster.server(0));
    let moving = cluster.begin_move(cluster.slot_of(&marker), 1);
    moving.move_key(&marker);
    let mutex = connect_without_renewal(&cluster).await.mutex(NAME);
    _ = mutex.try_lock().await;

    moving.finish();

    let is_marker = |key: &String| key.ends_with(":redsync:marker");
    soon(async {
        while !cluster.server(0).keys().iter().any(is_marker) {
            _ = mutex.try_lock().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_while_and_after_its_primary_s_marker_moves() {
    let cluster = settled().await;
    let (_, guard) = holder(&cluster).await;
    let marker = marker_on(cluster.server(0));

    let moving = cluster.begin_move(cluster.slot_of(&marker), 1);
    moving.move_key(&marker);

    // More than the reconnects that a client allows itself.
    for _ in 0..100 {
        guard.extend().await.unwrap();
    }
    moving.finish();
    guard.extend().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_through_a_planned_failover_after_the_marker_has_moved() {
    let cluster = settled().await;
    let (_, guard) = holder(&cluster).await;
    let marker = marker_on(cluster.server(0));
    cluster.move_slot(cluster.slot_of(&marker), 1);

    cluster.server(3).command(&["CLUSTER", "FAILOVER"]);
    cluster.await_failover(0);

    while let Err(error) = guard.extend().await {
        assert!(guard.is_valid(), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_does_not_count_if_the_importer_has_lost_its_data() {
    let cluster = settled().await;
    let moving = cluster.begin_move(cluster.slot_of(NAME), 1);
    let (locks, _guard) = holder(&cluster).await;

    cluster.server(1).flushall();

    let error = locks.mutex(NAME).try_lock().await.unwrap_err();
    assert_contains(&error, &["restarted or failed over"]);
    // The owner's other slots do not pause.
    assert_free(&locks.mutex("f")).await;
    moving.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_slot_wakes_only_its_own_waiters() {
    let cluster = settled().await;
    // With this expiry, no waiter renews its entry during the test.
    let builder = Redsync::builder().expiry(secs(600)).max_expiry(secs(600));
    let locks = builder.urls(cluster.url()).connect().await.unwrap();
    let (moved, _other) = (
        locks.mutex(NAME).held().await,
        locks.mutex("f").held().await,
    );
    let [waiter, _other] = [NAME, "f"].map(|name| tokio::spawn(locks.mutex(name).lock()));
    let source = cluster.server(0);
    wait_until("both wait", DEADLINE, || {
        source.waiting(NAME) + source.waiting("f") == 2
    });
    let entries = source.command_count("zadd");

    cluster.move_slot(cluster.slot_of(NAME), 1);
    moved.unlock().await.unwrap();

    let _next = soon(waiter).await.unwrap().unwrap();
    assert_eq!(source.command_count("zadd"), entries);
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_in_a_half_moved_slot_open_few_connections_to_an_empty_shard() {
    let mut cluster = settled().await;
    let new = cluster.add_primary();
    let (_, guard) = holder(&cluster).await;
    let moving = cluster.begin_move(cluster.slot_of(NAME), new);
    moving.move_key(NAME);
    let handshakes = || cluster.server(new).command_count("hello");
    let (before, began) = (handshakes(), Instant::now());

    while began.elapsed() < secs(2) {
        guard.extend().await.unwrap();
    }

    assert!(handshakes() - before <= 3);
    moving.finish();
}

async fn settled() -> Cluster {
    settled_for(secs(7)).await
}

/// With a long `node_timeout`, a server or marker stays young however slow the machine is.
async fn settled_for(node_timeout: Duration) -> Cluster {
    let cluster = Cluster::with_node_timeout(node_timeout);
    assert_eq!(cluster.owner(cluster.slot_of(NAME)), 0);
    age_markers(&cluster).await;
    cluster
}

async fn holder(cluster: &Cluster) -> (Redsync, Guard) {
    holder_for(cluster, secs(7)).await
}

async fn connect_without_renewal(cluster: &Cluster) -> Redsync {
    let options = LockOptions::new().timeout_factor(0.25).renew(false);
    let builder = Redsync::builder().lock_options(options);
    builder.urls(cluster.url()).connect().await.unwrap()
}

async fn holder_for(cluster: &Cluster, expiry: Duration) -> (Redsync, Guard) {
    let options = LockOptions::new().expiry(expiry).timeout_factor(0.25);
    let builder = Redsync::builder()
        .max_expiry(expiry.max(secs(10)))
        .lock_options(options.renew(false));
    let locks = builder.urls(cluster.url()).connect().await.unwrap();
    let guard = locks.mutex(NAME).held().await;
    (locks, guard)
}

fn await_old_process(server: &RedisServer) {
    await_uptime(server, 9);
}

fn await_uptime(server: &RedisServer, least: u32) {
    wait_until("it has run for long enough", 2 * DEADLINE, || {
        let info = server.info("server");
        let mut lines = info.lines();
        let seconds = lines.find_map(|line| line.strip_prefix("uptime_in_seconds:"));
        seconds.unwrap().parse::<u32>().unwrap() >= least
    });
}

fn marker_on(server: &RedisServer) -> String {
    let mut keys = server.keys().into_iter();
    keys.find(|key| key.ends_with(":redsync:marker")).unwrap()
}
