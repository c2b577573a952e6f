//! Wait limits that end while healthy nodes still work on a request. The error does not blame these nodes.

use std::time::Duration;

use crate::support::{DEADLINE, connect, over};
use redsync::clock::{Clock, SystemClock};
use redsync::{ErrorKind, Wait};
use redsync_testkit::{Proxy, RedisServer, servers, wait_until};

/// The round trip time to each node.
const ROUND_TRIP: Duration = Duration::from_millis(10);

/// Gives the nodes different fence counters, within the tolerance for clocks.
fn set_different_counters(servers: &[RedisServer], name: &str) {
    for (number, server) in servers.iter().enumerate() {
        let counter = SystemClock.wall_micros() + 100_000 * (number as u64 + 1);
        server.set(&format!("{{{name}}}:redsync:fence"), &counter.to_string(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_ends_during_a_fence_agreement_returns_taken() {
    let servers = servers(3);
    let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
    let (near, far) = (connect(&servers).await, over(proxies.iter().map(Proxy::url)));
    far.check_nodes().await.unwrap();
    proxies.iter().for_each(|proxy| proxy.delay(ROUND_TRIP));
    let most = Duration::from_millis(200);
    let mut ends = Vec::new();
    let mut names = (0..100).map(|round| format!("round-{round}"));
    while ends.len() < 24 {
        let name = names.next().expect("enough waiters are in the queue in time");
        let holder = near.mutex(&name).fail_fast(false).lock().await.unwrap();
        set_different_counters(&servers, &name);
        let mutex = far.mutex(&name).fenced().wait(most);
        let began = SystemClock.now();
        let waiter = tokio::spawn(async move { mutex.lock().await });
        wait_until("the waiter is in the queue", DEADLINE, || {
            waiter.is_finished() || servers.iter().all(|server| server.waiting(&name) == 1)
        });
        if SystemClock.now() > began + most * 3 / 4 {
            // The machine has stalled, and the nodes with it. This round does not count.
            waiter.abort();
            continue;
        }
        // The waiter gets its grants shortly before its limit, with too little time for another round trip.
        let left = Duration::from_millis(ends.len() as u64);
        SystemClock.sleep_until(began + most - left).await;
        holder.unlock().await.unwrap();
        ends.push(match waiter.await.unwrap() {
            Ok(guard) => {
                guard.unlock().await.unwrap();
                None
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Taken, "{left:?} before the limit: {error}");
                assert!(!error.to_string().contains("did not answer"), "{left:?}: {error}");
                Some(left)
            }
        });
    }
    let failed = ends.iter().flatten().count();
    println!("{failed} of {} waits failed; the lock was released before the limit by {ends:?}", ends.len());
    assert!(failed >= 8, "the limit never fell into an agreement: {ends:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_shorter_than_a_round_trip_gets_a_free_lock() {
    let servers = servers(3);
    let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
    let far = over(proxies.iter().map(Proxy::url));
    far.check_nodes().await.unwrap();
    proxies.iter().for_each(|proxy| proxy.delay(2 * ROUND_TRIP));
    let mutex = far.mutex("name").fail_fast(false).timeout_factor(0.25);
    for mutex in crate::support::both_ways(&mutex, Wait::up_to(ROUND_TRIP), Duration::from_millis(1)) {
        mutex.lock().await.unwrap().unlock().await.unwrap();
        mutex.fenced().lock().await.unwrap().unlock().await.unwrap();
    }
}
