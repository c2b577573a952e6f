//! `Guard::at_risk`: the warning before a loss.

use std::time::Duration;

use crate::support::stores::Stores;
use crate::support::{DEADLINE, connect};
use redsync::Redsync;
use redsync::clock::{Clock, DrivenClock};
use redsync::node::MemoryNode;
use redsync_testkit::servers;
use tokio::task::yield_now;
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_is_at_risk_when_renewal_fails_and_half_of_the_expiry_is_left() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync
        .mutex("report")
        .expiry(6 * SECOND)
        .lock()
        .await
        .unwrap();
    servers.iter().for_each(|server| server.pause());

    timeout(DEADLINE, guard.at_risk()).await.unwrap();

    assert!(guard.is_valid(), "the warning came too late");
    assert!(
        guard.remaining() <= 3 * SECOND,
        "{:?} were left",
        guard.remaining()
    );
    servers.iter().for_each(|server| server.resume());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_without_renewal_is_at_risk_at_half_of_its_expiry() {
    for stores in Stores::of_each_kind() {
        let redsync = stores.client().await;
        let mutex = redsync
            .mutex("report")
            .expiry(4 * SECOND)
            .timeout_factor(0.5)
            .renew(false);
        let guard = mutex.lock().await.unwrap();

        guard.at_risk().await;

        let left = guard.remaining();
        assert!(
            guard.is_valid() && left <= 2 * SECOND,
            "{}: {left:?} were left",
            stores.kind
        );
        guard.unlock().await.unwrap();
    }
}

#[tokio::test]
async fn a_guard_that_is_renewed_is_not_at_risk() {
    let clock = DrivenClock::new();
    let node = MemoryNode::with_clock(clock.clone());
    let client = || {
        Redsync::builder()
            .clock(clock.clone())
            .nodes(node.clone())
            .build()
            .unwrap()
    };
    let (first, second) = (client(), client());
    // A waiter's lease counts from its last request. So less than half of the expiry is left when
    // the guard is first renewed.
    let held = first.mutex("report").lock().await.unwrap();
    let waiting = tokio::spawn(async move { second.mutex("report").lock().await });
    settle().await;
    clock.advance(Duration::from_millis(2_300));
    held.unlock().await.unwrap();
    settle().await;
    let guard = waiting.await.unwrap().unwrap();
    assert!(guard.remaining() < 6 * SECOND);
    let at_risk = tokio::spawn(guard.at_risk());
    let end = clock.now() + 3600 * SECOND;
    while clock.now() < end {
        settle().await;
        let next = clock.next_wake().map_or(end, |next| next.min(end));
        clock.advance(next.saturating_since(clock.now()));
    }
    settle().await;
    assert!(guard.is_valid() && !at_risk.is_finished());

    guard.unlock().await.unwrap();

    timeout(DEADLINE, at_risk).await.unwrap().unwrap();
}

/// Lets all other tasks run until they wait. The driven clock does not advance.
async fn settle() {
    for _ in 0..50 {
        yield_now().await;
    }
}

#[tokio::test]
async fn a_guard_is_at_risk_after_its_last_renewal_under_a_maximum_hold() {
    let clock = DrivenClock::new();
    let redsync = Redsync::builder()
        .clock(clock.clone())
        .nodes(MemoryNode::with_clock(clock.clone()));
    let guard = redsync
        .build()
        .unwrap()
        .mutex("report")
        .max_hold(12 * SECOND)
        .lock()
        .await
        .unwrap();
    let at_risk = tokio::spawn(guard.at_risk());

    while !at_risk.is_finished() {
        clock.advance(SECOND / 10);
        settle().await;
    }

    let left = guard.remaining();
    assert!(
        3 * SECOND < left && left <= 4 * SECOND,
        "{left:?} were left"
    );
}
