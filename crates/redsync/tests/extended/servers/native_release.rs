//! Releases without a script. They need Redis 8.4 or Valkey 9, which `scripts/test-other-servers` and
//! `scripts/test-redis-versions` provide.

use futures_util::future::join_all;
use redsync::{ErrorKind, Mutex, Redsync};
use redsync_testkit::{Cluster, RedisServer, ms, secs, wait_until};
use tokio::time::{sleep, timeout};

use crate::support::network::{Condition, simulate};
use crate::support::{DEADLINE, Held, client_for, connect_to, soon};

/// A lock of a client that has found many locks free. Waiters renew their places only after the
/// test's deadline.
async fn often_free(server: &RedisServer) -> Mutex {
    often_free_for(&connect_to(server).await).await
}

async fn often_free_for(locks: &Redsync) -> Mutex {
    let mutex = locks.mutex("name").expiry(secs(600));
    for _ in 0..110 {
        mutex.held().await.unlock().await.unwrap();
    }
    mutex
}

/// Starts a server. Returns it and its own command for a release.
fn modern_server() -> (RedisServer, &'static str) {
    let server = RedisServer::start();
    let command = command_of(&server);
    (server, command)
}

fn command_of(server: &RedisServer) -> &'static str {
    let is_known = |name: &&str| !server.command(&["COMMAND", "INFO", name]).array()[0].is_nil();
    let command = ["delifeq", "delex"].into_iter().find(is_known);
    command.expect(
        "the server needs DELIFEQ or DELEX; install Valkey and run this test with: scripts/test-other-servers",
    )
}

#[tokio::test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_client_whose_locks_are_free_uses_the_servers_own_command() {
    let (server, command) = modern_server();
    often_free(&server).await;
    assert!(server.command_count(command) > 0);
    assert!(server.keys().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_waiter_gets_the_lock_at_once_and_later_releases_run_the_script() {
    let (server, command) = modern_server();
    let (mutex, other) = (often_free(&server).await, often_free(&server).await);
    let guard = mutex.held().await;
    let waiter = tokio::spawn(async move { other.lock().await?.unlock().await });
    wait_until("the other client waits", DEADLINE, || {
        server.waiting("name") == 1
    });
    let before = server.command_count(command);

    guard.unlock().await.unwrap();

    assert_eq!(server.command_count(command), before + 1);
    soon(waiter).await.unwrap().unwrap();
    server.command(&["CONFIG", "RESETSTAT"]);
    for _ in 0..110 {
        mutex.held().await.unlock().await.unwrap();
    }
    assert_eq!(server.command_count(command), 0);
}

#[tokio::test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn another_tokens_lease_stays() {
    let (server, command) = modern_server();
    let guard = often_free(&server).await.held().await;
    server.set("name", "another", None);
    let before = server.command_count(command);
    assert_eq!(guard.unlock().await.unwrap_err().kind(), ErrorKind::Taken);
    assert_eq!(server.keys(), ["name"]);
    assert_eq!(server.command_count(command), before + 1);
}

#[tokio::test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_user_without_the_permission_releases_by_the_script() {
    let (server, command) = modern_server();
    server.command(&["ACL", "SETUSER", "default", &format!("-{command}")]);
    often_free(&server).await;
    let refusals = server.command(&["ACL", "LOG"]).to_string();
    assert!(refusals.contains(command), "{refusals}");
    assert!(server.keys().is_empty());
}

/// Starts a cluster that does not fail over by itself. Returns it, and the number of the lock's primary.
fn modern_cluster() -> (Cluster, usize) {
    let cluster = Cluster::with_node_timeout(secs(600));
    let owner = cluster.owner(cluster.slot_of("name"));
    (cluster, owner)
}

fn client_of(cluster: &Cluster) -> Redsync {
    client_for([cluster.url() + "?failover=off"])
}

fn native_releases(server: &RedisServer) -> u64 {
    server.command_count(command_of(server))
}

#[tokio::test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn many_tasks_release_on_a_cluster_without_scripts() {
    let (cluster, _) = modern_cluster();
    let locks = client_of(&cluster);
    often_free_for(&locks).await;
    let lock_all_names = || {
        let mutexes = (0..64).map(|number| locks.mutex(number.to_string()));
        join_all(mutexes.map(async |mutex| mutex.run(async {}).await.unwrap()))
    };
    lock_all_names().await;
    let counts = || [0, 1, 2].map(|at| cluster.server(at).command_counts(["eval", "evalsha"]));
    let before = counts();

    lock_all_names().await;

    assert_eq!(counts(), before);
    assert!((0..3).all(|at| cluster.server(at).keys().is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_waiter_on_a_cluster_gets_the_lock_at_once() {
    let (cluster, owner) = modern_cluster();
    let server = cluster.server(owner);
    let other = often_free_for(&client_of(&cluster)).await;
    let guard = often_free_for(&client_of(&cluster)).await.held().await;
    let waiter = tokio::spawn(async move { other.lock().await?.unlock().await });
    wait_until("the other client waits", DEADLINE, || {
        server.waiting("name") == 1
    });
    let before = native_releases(server);

    guard.unlock().await.unwrap();

    assert_eq!(native_releases(server), before + 1);
    soon(waiter).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_release_follows_its_slot_and_later_ones_need_no_script_there() {
    let (cluster, owner) = modern_cluster();
    let (slot, next) = (cluster.slot_of("name"), (owner + 1) % 3);
    let mutex = often_free_for(&client_of(&cluster)).await;
    let guard = mutex.held().await;
    cluster.move_slot(slot, next);

    guard.unlock().await.unwrap();

    assert_eq!(cluster.server(next).get("name"), None);
    mutex.held().await.unlock().await.unwrap();
    assert_eq!(native_releases(cluster.server(next)), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_release_in_a_half_moved_slot_frees_the_lock_and_keeps_the_fast_path() {
    let (cluster, owner) = modern_cluster();
    let (slot, next) = (cluster.slot_of("name"), (owner + 1) % 3);
    let mutex = often_free_for(&client_of(&cluster)).await;
    let guard = mutex.held().await;
    let moving = cluster.begin_move(slot, next);

    let unlocking = tokio::spawn(guard.unlock());
    wait_until("the key is gone", DEADLINE, || {
        cluster.server(owner).keys().is_empty()
    });
    moving.finish();

    soon(unlocking).await.unwrap().unwrap();
    for _ in 0..2 {
        mutex.held().await.unlock().await.unwrap();
    }
    assert!(native_releases(cluster.server(next)) > 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_release_finds_the_successor_of_a_silent_primary() {
    let (cluster, owner) = modern_cluster();
    let (primary, replica) = (cluster.server(owner), cluster.server(owner + 3));
    let guard = often_free_for(&client_of(&cluster)).await.held().await;
    wait_until("the replica has the lock", DEADLINE, || {
        primary.command(&["SET", "{name}last", ""]);
        replica.keys().contains(&"{name}last".to_owned())
    });
    primary.pause();
    replica.command(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    let greetings = replica.command_count("hello");

    _ = guard.unlock().await;

    wait_until("the release reaches the successor", DEADLINE, || {
        replica.command_count("hello") > greetings && replica.get("name").is_none()
    });
}

#[tokio::test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn a_user_without_the_permission_releases_on_a_cluster_by_the_script() {
    let (cluster, owner) = modern_cluster();
    let server = cluster.server(owner);
    let command = command_of(server);
    server.command(&["ACL", "SETUSER", "default", &format!("-{command}")]);

    often_free_for(&client_of(&cluster)).await;

    let refusals = server.command(&["ACL", "LOG"]).to_string();
    assert!(refusals.contains(command), "{refusals}");
    assert!(server.keys().is_empty());
}

#[test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
fn the_second_round_trip_of_a_release_on_a_cluster_has_its_own_timeout() {
    let (cluster, owner) = modern_cluster();
    let server = cluster.server(owner);
    let url = format!("redis+cluster://{}?failover=off", server.address());
    // The request timeout is 2 s.
    let slow = Condition::RoundTrip(ms(1_200));

    simulate(async |network| {
        let guard = often_free_for(&network.client(&url)).await.held().await;
        let waiter = network.client(&url).mutex("name").expiry(secs(600));
        let waiter = tokio::spawn(waiter.wait(secs(20)).lock());
        sleep(secs(1)).await;
        let before = native_releases(server);
        network.set(server, slow);

        guard.unlock().await.unwrap();

        assert_eq!(native_releases(server), before + 1);
        let _next = timeout(secs(1), waiter).await.unwrap().unwrap().unwrap();
    });

    simulate(async |network| {
        let guard = often_free_for(&network.client(&url)).await.held().await;
        server.command(&["DEL", "name"]);
        network.set(server, slow);

        let error = guard.unlock().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::AlreadyExpired, "{error}");
    });

    simulate(async |network| {
        let guard = often_free_for(&network.client(&url)).await.held().await;
        let denial = format!("-{}", command_of(server));
        server.command(&["ACL", "SETUSER", "default", &denial]);
        network.set(server, slow);

        guard.unlock().await.unwrap();
    });
}

#[test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
fn a_release_on_a_silent_cluster_gets_no_second_timeout() {
    let (cluster, owner) = modern_cluster();
    let server = cluster.server(owner);
    simulate(async |network| {
        let url = format!("redis+cluster://{}?failover=off", server.address());
        let guard = often_free_for(&network.client(&url)).await.held().await;
        network.set(server, Condition::Silent);

        let unlocked = timeout(ms(2_100), guard.unlock()).await.unwrap();

        assert_eq!(unlocked.unwrap_err().kind(), ErrorKind::NoQuorum);
    });
}
