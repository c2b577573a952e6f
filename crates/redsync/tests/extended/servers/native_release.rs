//! Releases without a script. They need Redis 8.4 or Valkey 9, which `scripts/test-other-servers` and
//! `scripts/test-redis-versions` provide.

use redsync::{ErrorKind, Mutex, Redsync};
use redsync_testkit::{Cluster, RedisServer, ms, secs, wait_until};
use tokio::time::{sleep, timeout};

use crate::support::network::{Condition, simulate};
use crate::support::{DEADLINE, Held, connect_to, soon};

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

#[test]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
fn a_release_on_a_cluster_hands_the_lock_over_with_its_first_request() {
    let cluster = Cluster::with_node_timeout(secs(60));
    let server = cluster.server(cluster.owner(cluster.slot_of("name")));
    let command = command_of(server);
    let url = format!("redis+cluster://{}?failover=off", server.address());
    simulate(async |network| {
        let guard = often_free_for(&network.client(&url)).await.held().await;
        let waiter = network.client(&url).mutex("name").expiry(secs(600));
        let waiter = tokio::spawn(waiter.wait(secs(20)).lock());
        sleep(secs(1)).await;
        // The request timeout is 2 s.
        network.set(server, Condition::RoundTrip(ms(1_200)));

        guard.unlock().await.unwrap();

        // The waiter confirms its grant, which takes one round trip.
        let _next = timeout(ms(1_300), waiter).await.unwrap().unwrap().unwrap();
        assert_eq!(server.command_count(command), 0);
    });
}
