//! A member's address leads to a server of another cluster, as that of a dead pod can.

use redsync::Redsync;
use redsync::inspect::Search;
use redsync_testkit::{Cluster, Proxy, RedisServer, ms, secs, wait_until};
use tokio::time::sleep;

use crate::support::{DEADLINE, assign_all_slots, client_for, cluster, soon};

#[tokio::test(flavor = "multi_thread")]
async fn a_client_does_not_follow_a_reused_address_into_another_cluster() {
    let (own, stranger) = (cluster(), cluster());
    let (locks, seed, member) = client_of(&own).await;
    // So the stranger's slot map is the first to arrive.
    seed.delay(ms(50));

    announce(&own, own.port());
    announce(&stranger, member.port());
    redirect(&member, &stranger);

    assert_locks_on(&own, &locks, "name").await;
    assert_eq!(stranger.keys(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_does_not_follow_a_reused_address_to_a_standalone_server() {
    let (own, stranger) = (cluster(), RedisServer::start());
    let (locks, _seed, member) = client_of(&own).await;

    announce(&own, own.port());
    redirect(&member, &stranger);

    assert_locks_on(&own, &locks, "name").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_does_not_lead_a_client_into_its_next_cluster() {
    let own = Cluster::with_node_timeout(secs(60));
    let (locks, _seed, member) = client_of(own.server(2)).await;
    let (removed, id) = (own.server(3), own.id(3));
    // It keeps its id.
    removed.command(&["CLUSTER", "RESET", "SOFT"]);
    for other in [0, 1, 2, 4, 5] {
        own.server(other).command(&["CLUSTER", "FORGET", &id]);
    }
    assign_all_slots(removed);

    announce(own.server(2), own.server(2).port());
    redirect(&member, removed);

    assert_locks_on(own.server(2), &locks, "{a}").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_members_expose_a_stranger_while_the_host_of_the_url_is_down() {
    let (own, stranger) = (Cluster::with_node_timeout(secs(60)), cluster());
    let (locks, seed, member) = client_of(own.server(2)).await;

    seed.refuse();
    announce(own.server(2), own.server(2).port());
    redirect(&member, &stranger);

    assert_locks_on(own.server(2), &locks, "{a}").await;
    assert_eq!(stranger.keys(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_that_joins_its_cluster_after_the_handshake_grants_nothing() {
    let own = cluster();
    let stranger = RedisServer::builder()
        .config("cluster-enabled", "yes")
        .start();
    let (locks, _seed, member) = client_of(&own).await;
    redirect(&member, &stranger);
    while stranger.command_count("info") < 10 || member.open_connections() == 0 {
        locks.mutex("name").try_lock().await.unwrap_err();
    }

    assign_all_slots(&stranger);
    announce(&own, own.port());

    assert_locks_on(&own, &locks, "name").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_follows_a_cluster_that_is_rebuilt_behind_its_url_or_that_nobody_contradicts() {
    let (former, rebuilt) = (cluster(), cluster());
    for is_seed_up in [true, false] {
        let (locks, seed, member) = client_of(&former).await;

        announce(&rebuilt, member.port());
        redirect(&seed, &rebuilt);
        redirect(&member, &rebuilt);
        if !is_seed_up {
            seed.refuse();
        }

        assert_locks_on(&rebuilt, &locks, &is_seed_up.to_string()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_a_hung_member_makes_the_client_ask_the_url_for_a_rebuilt_cluster() {
    let (former, rebuilt) = (cluster(), cluster());
    let (locks, seed, member) = client_of(&former).await;
    member.hold();
    announce(&rebuilt, seed.port());
    redirect(&seed, &rebuilt);

    let _waiter = tokio::spawn(locks.mutex("name").expiry(secs(600)).lock());

    wait_until("it has the lock", DEADLINE, || {
        rebuilt.get("name").is_some()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_includes_a_shard_that_was_added_since_the_last_one() {
    let mut cluster = Cluster::with_node_timeout(secs(60));
    let (locks, search) = (
        client_for([cluster.url()]),
        Search::matching("name").unwrap(),
    );
    locks.list(&search).await.unwrap();
    let new = cluster.add_primary();
    cluster.move_slot(cluster.slot_of("name"), new);
    let holder = client_for([cluster.url()])
        .mutex("name")
        .lock()
        .await
        .unwrap();
    wait_until("the new shard has the lock", DEADLINE, || {
        cluster.server(new).get("name").is_some()
    });

    let listing = locks.list(&search).await.unwrap();

    assert_eq!(listing.held().count(), 1, "{holder:?}");
}

/// Returns a client that has used `server`, the address in its URL, and the one that `server` announces.
async fn client_of(server: &RedisServer) -> (Redsync, Proxy, Proxy) {
    let (seed, member) = (Proxy::before(server), Proxy::before(server));
    announce(server, member.port());
    let locks = client_for([format!("redis+cluster://{}", seed.address())]);
    locks.inspect("{a}").await.unwrap();
    (locks, seed, member)
}

fn announce(server: &RedisServer, port: u16) {
    server.command(&["CONFIG", "SET", "cluster-announce-port", &port.to_string()]);
}

fn redirect(address: &Proxy, server: &RedisServer) {
    address.lead_to(server);
    address.reset();
}

/// Fails unless the first grant comes from `server`.
async fn assert_locks_on(server: &RedisServer, locks: &Redsync, name: &str) {
    let granted = async {
        loop {
            match locks.mutex(name).try_lock().await {
                Ok(Some(guard)) => return guard,
                // The client backs off after a refused connection.
                _ => sleep(ms(20)).await,
            }
        }
    };
    let guard = soon(granted).await;
    assert_eq!(server.get(name).as_deref(), Some(guard.token().as_str()));
}
