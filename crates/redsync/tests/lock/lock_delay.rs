//! `lock_delay`: a lock that stays closed after its holder has lost it.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};
use std::time::{Duration, Instant};

use crate::support::delayed_node::settle;
use crate::support::hooked_clock::HookedClock;
use crate::support::stores::Stores;
use crate::support::{
    Held, assert_matches, assert_taken, before_expiry, client_for, client_on, connect,
};
use futures_util::FutureExt;
use redsync::clock::DrivenClock;
use redsync::node::MemoryNode;
use redsync::{Error, Lease, Mutex, Redsync};
use redsync_testkit::{ms, secs, servers};

const EXPIRY: Duration = ms(600);
const DELAY: Duration = ms(1200);

fn delayed(redsync: &Redsync) -> Mutex {
    redsync
        .mutex("mail")
        .expiry(EXPIRY)
        .timeout_factor(0.9)
        .lock_delay(DELAY)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_lock_stays_closed_for_the_delay() {
    for (stores, unlocks) in Stores::of_each_kind()
        .into_iter()
        .zip([false, true].into_iter().cycle())
    {
        let (first, second) = (stores.client().await, stores.client().await);
        let guard = delayed(&first).renew(false).held().await;
        let waiting = tokio::spawn(async move {
            delayed(&second)
                .lock()
                .await
                .map(|guard| (Instant::now(), guard))
        });
        let lost = guard.lost().await;
        let lost_at = Instant::now();
        assert!(!lost.was_released());

        // Not even the former holder may open the lock.
        match unlocks {
            true => assert_matches!(guard.unlock().await, Err(Error::Lost(_))),
            false => drop(guard),
        }

        let (next_at, _next) = waiting.await.unwrap().unwrap();
        let closed = next_at - lost_at;
        // The loss may be noticed late on a busy machine, but not by more than the expiry.
        assert!(
            closed + EXPIRY / 2 >= DELAY,
            "{}: closed for {closed:?}",
            stores.kind
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_lock_is_free_at_once() {
    for stores in Stores::of_each_kind() {
        let (first, second) = (stores.client().await, stores.client().await);
        let guard = first.mutex("mail").lock_delay(secs(600)).held().await;

        guard.unlock().await.unwrap();

        assert!(
            second.mutex("mail").try_lock().await.unwrap().is_some(),
            "{}",
            stores.kind
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_gets_the_lock_by_a_hand_over_has_its_own_delay() {
    let servers = servers(3);
    let (first, second) = (connect(&servers).await, connect(&servers).await);
    let guard = first.mutex("mail").held().await;
    let waiting = tokio::spawn(async move {
        second
            .mutex("mail")
            .renew(false)
            .lock_delay(secs(600))
            .lock()
            .await
    });
    while first.inspect("mail").await.unwrap().waiting() == 0 {
        tokio::task::yield_now().await;
    }

    guard.unlock().await.unwrap();
    let next = before_expiry(waiting).await.unwrap().unwrap();

    assert!(next.remaining() <= secs(8));
    let long = servers
        .iter()
        .filter(|server| server.pttl("mail") > 590_000)
        .count();
    assert!(
        long >= 2,
        "{long} of 3 servers keep the lease for the delay"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_lease_keeps_its_delay() {
    let servers = servers(3);
    let (first, second) = (connect(&servers).await, connect(&servers).await);
    let lease = first
        .mutex("mail")
        .lock_delay(secs(600))
        .held()
        .await
        .into_lease();
    let line = lease.to_string();
    assert!(line.starts_with("redsync:8000+600000:mail:"), "{line}");

    let lease: Lease = line.parse().unwrap();
    let guard = second.adopt(&lease).await.unwrap();

    assert_eq!(guard.lease().lock_delay(), secs(600));
    assert!(guard.remaining() <= secs(8));
    assert!(
        servers
            .iter()
            .filter(|server| server.pttl("mail") > 590_000)
            .count()
            >= 2
    );
}

#[tokio::test]
async fn the_longest_expiry_includes_the_delay() {
    let builder = Redsync::builder()
        .urls(["memory:"])
        .restart_guard(true)
        .max_expiry(secs(10));
    let redsync = builder.build().unwrap();
    let mutex = redsync.mutex("mail");
    mutex
        .clone()
        .lock_delay(secs(2))
        .held()
        .await
        .unlock()
        .await
        .unwrap();

    let error = mutex.lock_delay(secs(3)).lock().await.unwrap_err();

    crate::support::assert_contains(
        &error,
        &["11s with lock_delay is longer than max_expiry (10s)"],
    );
    drop(client_for(["memory:".to_owned()]));
}

/// The process stalls for an expiry, at one of its readings of the clock.
#[tokio::test]
async fn a_lock_that_is_lost_while_its_guard_is_dropped_keeps_the_delay() {
    for reading in 1..=4 {
        let (clock, countdown) = (DrivenClock::new(), Arc::new(AtomicI32::new(0)));
        let (stalled, left) = (clock.clone(), Arc::clone(&countdown));
        let hook = move || {
            if left.fetch_sub(1, SeqCst) == 1 {
                stalled.advance(secs(8));
            }
        };
        let node = MemoryNode::with_clock(clock.clone());
        let mutex = client_on(&HookedClock(clock.clone(), Arc::new(hook)), node).mutex("mail");
        let guard = mutex.clone().lock_delay(secs(30)).held().await;
        assert!(guard.run(pending::<()>()).now_or_never().is_none());

        countdown.store(reading, SeqCst);
        drop(guard);

        clock.advance(secs(1));
        settle().await;
        assert_taken(&mutex).await;
    }
}
