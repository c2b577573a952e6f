//! No lock waits for a hung, unreachable, slow or resetting minority of five nodes. `redsync-bench faulty` measures what one costs.

use std::time::Duration;

use redsync_testkit::{Proxy, RedisServer, servers};

use crate::support::{median, over, timed};

/// Fails if locks wait for the `faulty` nodes that are out of order.
async fn assert_lock_is_as_fast(what: &str, faulty: usize, out_of_order: fn(&RedisServer, &Proxy)) {
    let servers = servers(5);
    let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
    let redsync = over(proxies.iter().map(Proxy::url));
    // A node may take 2 s.
    let mutex = redsync.mutex("name").timeout_factor(0.5);
    mutex.clone().fail_fast(false).lock().await.unwrap().unlock().await.unwrap();
    for (server, proxy) in servers.iter().zip(&proxies).take(faulty) {
        out_of_order(server, proxy);
    }

    let mut times = Vec::new();
    for _ in 0..100 {
        let (took, ()) = timed(async { mutex.lock().await.unwrap().unlock().await.unwrap() }).await;
        assert!(took < LATENCY, "with {faulty} nodes {what}, a pair took {took:?}");
        times.push(took);
    }

    // The shortest wait for a node: that for a new connection.
    assert!(median(times.clone()) < Duration::from_millis(30), "with {faulty} nodes {what}: {times:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_node_hardly_slows_a_lock_down() {
    assert_lock_is_as_fast("hung", 1, |server, _| server.pause()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hung_nodes_hardly_slow_a_lock_down() {
    assert_lock_is_as_fast("hung", 2, |server, _| server.pause()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_hardly_slows_a_lock_down() {
    assert_lock_is_as_fast("silent", 1, |_, proxy| proxy.black_hole()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_silent_nodes_hardly_slow_a_lock_down() {
    assert_lock_is_as_fast("silent", 2, |_, proxy| proxy.black_hole()).await;
}

/// The delay that a slow node adds to every round trip.
const LATENCY: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_node_hardly_slows_a_lock_down() {
    assert_lock_is_as_fast("slow", 1, |_, proxy| proxy.delay(LATENCY)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_slow_nodes_hardly_slow_a_lock_down() {
    assert_lock_is_as_fast("slow", 2, |_, proxy| proxy.delay(LATENCY)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_resets_on_requests_hardly_slows_a_lock_down() {
    assert_lock_is_as_fast("resetting on requests", 1, |_, proxy| proxy.reset_on_request()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_reset_on_requests_hardly_slow_a_lock_down() {
    assert_lock_is_as_fast("resetting on requests", 2, |_, proxy| proxy.reset_on_request()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_resets_new_connections_hardly_slows_a_lock_down() {
    assert_lock_is_as_fast("resetting new connections", 1, reset_every_connection).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_reset_new_connections_hardly_slow_a_lock_down() {
    assert_lock_is_as_fast("resetting new connections", 2, reset_every_connection).await;
}

fn reset_every_connection(_: &RedisServer, proxy: &Proxy) {
    proxy.reset_each_new();
    proxy.reset();
}
