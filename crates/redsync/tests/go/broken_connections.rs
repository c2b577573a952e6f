//! `extend` and `unlock` repeat a request once if its connection breaks.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use redis::AsyncConnectionConfig;
use redsync::go::{self, Mutex, Redsync};
use redsync::node::NodeFault;
use redsync::redis::{RedisNode, RedisRs};
use redsync_testkit::{Proxy, RedisServer, ms, secs};

use crate::support::ported::{outcome, scripted_client};
use crate::support::scripted::{Kind, Scripted};

async fn locked(redsync: &Redsync) -> Mutex {
    let mut mutex = redsync.new_mutex("name", [go::set_expiry(secs(600))]);
    mutex.lock().await.unwrap();
    mutex
}

/// Breaks the connection at the next request of this `kind`, which the node applies or not.
fn break_once(node: &Scripted, kind: Kind, is_applied: bool) {
    let has_broken = AtomicBool::new(false);
    node.on(&[kind], move |_, apply| {
        let breaks = !has_broken.swap(true, Relaxed);
        async move {
            if is_applied || !breaks {
                apply.await?;
            }
            if breaks {
                return Err(NodeFault::disconnected("the connection broke"));
            }
            Ok(())
        }
    });
}

#[tokio::test]
async fn calls_succeed_after_the_server_has_closed_an_idle_connection() {
    let server = RedisServer::start();
    let client = redis::Client::open(server.url()).unwrap();
    let mut mutex = locked(&Redsync::new([client]).unwrap()).await;

    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    mutex.extend().await.unwrap();
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    mutex.unlock().await.unwrap();

    assert_eq!(server.get("name"), None);
}

#[tokio::test(start_paused = true)]
async fn only_the_node_whose_connection_breaks_gets_the_request_again() {
    let (nodes, redsync) = scripted_client(3);
    let mut mutex = locked(&redsync).await;
    for kind in [Kind::Extend, Kind::Release] {
        break_once(&nodes[0], kind, false);
        nodes[1].hangs(&[kind]);
    }

    mutex.extend().await.unwrap();
    mutex.unlock().await.unwrap();

    for kind in [Kind::Extend, Kind::Release] {
        assert_eq!([0, 1, 2].map(|at| nodes[at].count(kind)), [2, 1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_is_repeated_only_once() {
    let (nodes, redsync) = scripted_client(1);
    let mut mutex = locked(&redsync).await;
    nodes[0].disconnects(Kind::ALL);

    assert_eq!(outcome(mutex.extend().await), "0 failed");
    assert_eq!(outcome(mutex.unlock().await), "0 failed");

    let counts = [Kind::Extend, Kind::Release].map(|kind| nodes[0].count(kind));
    assert_eq!(counts, [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_unlock_that_finds_no_key_reports_no_loss() {
    let (nodes, redsync) = scripted_client(1);
    let mut mutex = locked(&redsync).await;
    break_once(&nodes[0], Kind::Release, true);

    assert_eq!(outcome(mutex.unlock().await), "0 failed");
}

#[tokio::test(start_paused = true)]
async fn the_first_of_two_requests_limits_the_trust_in_a_longer_extension() {
    let (nodes, redsync) = scripted_client(1);
    let mut mutex = locked(&redsync).await;
    break_once(&nodes[0], Kind::Extend, false);
    for expiry in [secs(8), secs(600)] {
        go::set_expiry(expiry).apply(&mut mutex);
        mutex.extend().await.unwrap();
    }

    // The node may still apply the first request.
    assert!(mutex.until().unwrap() < Instant::now() + secs(8));
}

#[tokio::test]
async fn a_request_that_the_redis_crate_has_timed_out_is_not_repeated() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let client = redis::Client::open(proxy.url()).unwrap();
    let config = AsyncConnectionConfig::new().set_response_timeout(Some(ms(500)));
    let connection = client.get_multiplexed_async_connection_with_config(&config);
    let node = RedisNode::with_client(RedisRs::new("server", connection.await.unwrap()));
    let mut mutex = locked(&Redsync::new([node]).unwrap()).await;
    let [scripts] = server.command_counts(["evalsha"]);
    proxy.drop_replies();

    assert_eq!(outcome(mutex.extend().await), "0 failed");

    assert!(server.command_counts(["evalsha"])[0] <= scripts + 1);
}

#[tokio::test(start_paused = true)]
async fn a_guard_repeats_no_request() {
    let node = Scripted::new();
    let locks = redsync::Redsync::new(node.clone()).unwrap();
    let guard = locks.mutex("name").lock().await.unwrap();
    break_once(&node, Kind::Release, false);

    guard.unlock().await.unwrap_err();
}
