//! `Guard::at_risk`: the warning before a loss.

use crate::support::delayed_node::settle;
use crate::support::stores::Stores;
use crate::support::{Held, client_on, connect, soon};
use redsync::clock::{Clock, DrivenClock};
use redsync::node::MemoryNode;
use redsync_testkit::{ms, secs, servers};

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_is_at_risk_when_renewal_fails_and_half_of_the_expiry_is_left() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("report").expiry(secs(6)).held().await;
    servers.iter().for_each(|server| server.pause());

    soon(guard.at_risk()).await;

    assert!(guard.is_valid(), "the warning came too late");
    assert!(
        guard.remaining() <= secs(3),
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
            .expiry(secs(4))
            .timeout_factor(0.5)
            .renew(false);
        let guard = mutex.held().await;

        guard.at_risk().await;

        let left = guard.remaining();
        assert!(
            guard.is_valid() && left <= secs(2),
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
    let client = || client_on(&clock, node.clone());
    let (first, second) = (client(), client());
    // A waiter's lease counts from its last request. So less than half of the expiry is left when
    // the guard is first renewed.
    let held = first.mutex("report").held().await;
    let waiting = tokio::spawn(async move { second.mutex("report").lock().await });
    settle().await;
    clock.advance(ms(2_300));
    held.unlock().await.unwrap();
    settle().await;
    let guard = waiting.await.unwrap().unwrap();
    assert!(guard.remaining() < secs(6));
    let at_risk = tokio::spawn(guard.at_risk());
    let end = clock.now() + secs(3600);
    while clock.now() < end {
        settle().await;
        let next = clock.next_wake().map_or(end, |next| next.min(end));
        clock.advance(next.saturating_since(clock.now()));
    }
    settle().await;
    assert!(guard.is_valid() && !at_risk.is_finished());

    guard.unlock().await.unwrap();

    soon(at_risk).await.unwrap();
}

#[tokio::test]
async fn a_guard_is_at_risk_after_its_last_renewal_under_a_maximum_hold() {
    let clock = DrivenClock::new();
    let guard = client_on(&clock, MemoryNode::with_clock(clock.clone()))
        .mutex("report")
        .max_hold(secs(12))
        .held()
        .await;
    let at_risk = tokio::spawn(guard.at_risk());

    while !at_risk.is_finished() {
        clock.advance(secs(1) / 10);
        settle().await;
    }

    let left = guard.remaining();
    assert!(secs(3) < left && left <= secs(4), "{left:?} were left");
}
