//! A failover behind a stable address. Existing connections stay on the demoted server; new
//! connections reach the new primary.

use std::time::{Duration, Instant};

use crate::support::{DEADLINE, Held, assert_contains, before_expiry, client_for};
use redsync::{Mutex, Redsync};
use redsync_testkit::{Pair, secs, wait_until};

/// The expiry of all locks here. Guards renew themselves several times during a test.
const EXPIRY: Duration = secs(3);

/// Connects before the failover.
async fn connect_through_proxy(pair: &Pair) -> Redsync {
    let redsync = client_for([pair.proxy.url()]);
    redsync.check_nodes().await.unwrap();
    redsync
}

fn mutex(redsync: &Redsync) -> Mutex {
    redsync.mutex("name").expiry(EXPIRY).timeout_factor(0.25)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_during_a_failover() {
    let pair = Pair::start();
    let redsync = connect_through_proxy(&pair).await;
    let guard = mutex(&redsync).held().await;
    let first_end = guard.valid_until();
    pair.fail_over();
    wait_until("the guard is renewed", DEADLINE, || {
        guard.valid_until() >= first_end + EXPIRY
    });
    assert_eq!(
        pair.second.get("name").as_deref(),
        Some(guard.token().as_str())
    );
    guard.unlock().await.unwrap();
    assert_eq!(pair.second.get("name"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_call_after_a_failover_succeeds() {
    let pair = Pair::start();
    let redsync = connect_through_proxy(&pair).await;
    let (plain, fenced) = (redsync.mutex("plain"), redsync.mutex("fenced").fenced());
    // Each of these calls is the first on its connection after the failover.
    let [released, adopted] = [plain.held().await, redsync.mutex("kept").held().await];
    let lease = adopted.into_lease();
    pair.fail_over();
    released.unlock().await.unwrap();
    let again = connect_through_proxy(&pair).await;
    again.adopt(&lease).await.unwrap().unlock().await.unwrap();
    drop((
        plain.try_lock().await.unwrap().unwrap(),
        fenced.try_lock().await.unwrap().unwrap(),
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_try_lock_after_a_failover_takes_a_free_lock() {
    for is_fenced in [false, true] {
        let pair = Pair::start();
        let redsync = connect_through_proxy(&pair).await;
        pair.fail_over();
        match is_fenced {
            true => drop(mutex(&redsync).fenced().try_lock().await.unwrap().unwrap()),
            false => drop(mutex(&redsync).try_lock().await.unwrap().unwrap()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_get_the_lock_in_order_after_a_failover() {
    let pair = Pair::start();
    let [holder, waiter, later] = [
        connect_through_proxy(&pair).await,
        connect_through_proxy(&pair).await,
        connect_through_proxy(&pair).await,
    ];
    let guard = mutex(&holder).held().await;
    let waiting = tokio::spawn({
        let mutex = mutex(&waiter);
        async move { mutex.lock().await.map(|guard| (guard, Instant::now())) }
    });
    wait_until("the waiter is in the queue", DEADLINE, || {
        pair.first.waiting("name") == 1
    });
    let behind = tokio::spawn({
        let mutex = mutex(&later);
        async move { mutex.lock().await.map(|guard| (guard, Instant::now())) }
    });
    wait_until("the second waiter is in the queue", DEADLINE, || {
        pair.first.waiting("name") == 2
    });
    pair.fail_over();
    // Every client renews its lease or place each expiry/3, and notices the failover then.
    wait_until(
        "both waiters are connected to the new primary",
        DEADLINE,
        || {
            let clients = pair
                .second
                .command(&["PUBSUB", "CHANNELS", "*redsync*"])
                .array()
                .len();
            clients == 2
        },
    );
    guard.unlock().await.unwrap();
    let (guard, first) = before_expiry(waiting).await.unwrap().unwrap();
    let token = guard.token().as_str().to_owned();
    guard.unlock().await.unwrap();
    assert_ne!(pair.second.get("name"), Some(token));
    let (guard, second) = before_expiry(behind).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
    assert!(first < second);
}

/// A server forwards published messages to its replicas, and these to their clients. A waiter
/// connected to the demoted server would receive grants that the new primary took back: no client
/// had received them there.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_on_the_demoted_server_receives_no_grant_that_the_new_primary_took_back() {
    let pair = Pair::start();
    let (holder, waiter) = (
        connect_through_proxy(&pair).await,
        connect_through_proxy(&pair).await,
    );
    let guard = mutex(&holder).held().await;
    let waiting = tokio::spawn({
        // With this expiry, the waiter does not renew its place during the test.
        let mutex = waiter.mutex("name").expiry(secs(60));
        async move { mutex.lock().await }
    });
    wait_until("the waiter is in the queue", DEADLINE, || {
        pair.first.waiting("name") == 1
    });
    pair.fail_over();
    let newcomer = connect_through_proxy(&pair).await;
    let behind = tokio::spawn({
        let mutex = newcomer.mutex("name").expiry(secs(60));
        async move { mutex.lock().await }
    });
    wait_until("the newcomer is in the queue", DEADLINE, || {
        pair.second.waiting("name") == 2
    });
    guard.unlock().await.unwrap();
    let leases = behind.await.unwrap().unwrap();
    // The waiter asks again when the lease of the last known holder ends.
    tokio::time::sleep(EXPIRY).await;
    assert!(leases.is_valid());
    assert!(!waiting.is_finished(), "two clients hold the lock");
    leases.unlock().await.unwrap();
    before_expiry(waiting)
        .await
        .unwrap()
        .unwrap()
        .unlock()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_does_not_reconnect_all_the_time_to_a_replica() {
    let pair = Pair::start();
    let redsync = connect_through_proxy(&pair).await;
    pair.fail_over();
    pair.proxy.lead_to(&pair.first);
    let before = pair.proxy.connections();
    let began = Instant::now();
    while began.elapsed() < secs(3) {
        let error = mutex(&redsync).try_lock().await.unwrap_err();
        assert_contains(&error, &["READONLY"]);
    }
    let connections = pair.proxy.connections() - before;
    assert!(connections <= 8, "{connections} connections in 3 s");
}
