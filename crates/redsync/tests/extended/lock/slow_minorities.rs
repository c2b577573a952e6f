//! No lock waits for a hung, silent, slow or resetting minority of five nodes.
//! `redsync-bench faulty` measures what one costs.

use std::time::Duration;

use redsync::Mutex;
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers};

use crate::support::{Held, assert_near_floor, client_for, timed};

/// How long a request may take here, which is the most that the library allows.
const TIME_OUT: Duration = secs(2);

/// Fails if locks wait for two nodes that are out of order.
async fn assert_no_lock_waits(out_of_order: fn(&RedisServer, &Proxy)) {
    let servers = servers(5);
    let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
    let mutex = client_for(proxies.iter().map(Proxy::url))
        .mutex("name")
        .expiry(20 * TIME_OUT);
    mutex
        .clone()
        .fail_fast(false)
        .held()
        .await
        .unlock()
        .await
        .unwrap();
    let healthy = client_for(proxies[2..].iter().map(Proxy::url)).mutex("other");
    servers
        .iter()
        .zip(&proxies)
        .take(2)
        .for_each(|(server, proxy)| out_of_order(server, proxy));

    let pair = async |mutex: &Mutex| {
        timed(async { mutex.held().await.unlock().await.unwrap() })
            .await
            .0
    };
    let (mut times, mut floors) = (Vec::new(), Vec::new());
    for _ in 0..30 {
        floors.push(pair(&healthy).await);
        let took = pair(&mutex).await;
        assert!(took < TIME_OUT / 3, "a pair took {took:?}");
        times.push(took);
    }

    // The shortest wait for a node: that for a new connection.
    assert_near_floor(times, floors, ms(30));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lock_waits_for_hung_nodes() {
    assert_no_lock_waits(|server, _| server.pause()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lock_waits_for_silent_nodes() {
    assert_no_lock_waits(|_, proxy| proxy.black_hole()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lock_waits_for_slow_nodes() {
    assert_no_lock_waits(|_, proxy| proxy.delay(TIME_OUT / 2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lock_waits_for_nodes_that_reset_on_requests() {
    assert_no_lock_waits(|_, proxy| proxy.reset_on_request()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lock_waits_for_nodes_that_reset_new_connections() {
    assert_no_lock_waits(|_, proxy| {
        proxy.reset_each_new();
        proxy.reset();
    })
    .await;
}
