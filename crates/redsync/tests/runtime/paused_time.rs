//! What the unit tests of a program need: tokio's paused time, and a memory node that fails.

use std::time::Duration;

use crate::support::scripted::Scripted;
use crate::support::{Held, assert_free, assert_matches, assert_taken};
use redsync::clock::TokioClock;
use redsync::node::MemoryNode;
use redsync::{Error, Redsync};
use redsync_testkit::secs;
use tokio::time::{Instant, sleep, timeout};

const HOUR: Duration = secs(3600);

fn with_node() -> (MemoryNode, Redsync) {
    let node = MemoryNode::new();
    (node.clone(), Redsync::new(node).unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_lease_in_memory_expires_by_paused_time_by_default() {
    let mutex = Redsync::connect(["memory:"])
        .await
        .unwrap()
        .mutex("name")
        .expiry(HOUR)
        .renew(false);
    let (first, began) = (mutex.held().await, Instant::now());
    let waiting = tokio::spawn(async move { mutex.lock().await });

    let _second = timeout(2 * HOUR, waiting).await.unwrap().unwrap().unwrap();

    assert!(!first.is_valid() && began.elapsed() >= HOUR);
}

#[tokio::test(start_paused = true)]
async fn two_clients_of_a_memory_node_share_the_paused_time() {
    let (node, redsync) = with_node();
    let _first = redsync.mutex("name").expiry(HOUR).renew(false).held().await;
    sleep(HOUR / 2).await;
    let mutex = Redsync::new(node).unwrap().mutex("name");
    assert_taken(&mutex).await;

    sleep(HOUR).await;

    assert_free(&mutex).await;
}

#[tokio::test]
async fn a_memory_node_keeps_the_real_time_of_a_client_that_was_built_before_the_pause() {
    let (node, redsync) = with_node();
    let first = redsync.mutex("name").expiry(HOUR).renew(false).held().await;
    tokio::time::pause();
    let mutex = Redsync::new(node).unwrap().mutex("name");

    sleep(2 * HOUR).await;

    assert!(first.is_valid() && mutex.try_lock().await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_memory_node_keeps_the_real_time_of_a_blocking_client() {
    let node = MemoryNode::new();
    let blocking =
        redsync::blocking::Redsync::build(Redsync::builder().nodes(node.clone())).unwrap();
    let first = blocking
        .mutex("name")
        .expiry(HOUR)
        .renew(false)
        .lock()
        .unwrap();
    let mutex = Redsync::new(node).unwrap().mutex("name");

    sleep(2 * HOUR).await;

    assert!(first.is_valid() && mutex.try_lock().await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_memory_that_others_may_share_keeps_the_real_time() {
    let redsync = Redsync::connect(["memory:paused"]).await.unwrap();
    let guard = redsync.mutex("name").expiry(HOUR).renew(false).held().await;

    sleep(2 * HOUR).await;

    assert!(guard.is_valid());
}

#[tokio::test(start_paused = true)]
async fn a_guard_is_renewed_in_paused_time_and_lost_when_its_node_is_down() {
    let (node, redsync) = with_node();
    let guard = redsync.mutex("name").held().await;
    sleep(HOUR).await;
    assert!(guard.is_valid());

    node.set_down(true);

    timeout(secs(10), guard.lost()).await.unwrap();
    assert_matches!(
        redsync.mutex("other").try_lock().await,
        Err(Error::NoQuorum { .. })
    );
}

#[tokio::test(start_paused = true)]
async fn a_waiter_gets_the_lock_when_the_node_is_back() {
    let (node, redsync) = with_node();
    node.set_down(true);
    let waiting = tokio::spawn(async move { redsync.mutex("name").lock().await });
    sleep(secs(1)).await;
    assert!(!waiting.is_finished());

    node.set_down(false);

    let _guard = timeout(secs(10), waiting).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn adopting_times_out_if_a_node_does_not_tell_its_uptime() {
    let node = Scripted::with_clock(TokioClock::new());
    let builder = Redsync::builder()
        .nodes(node.clone())
        .restart_guard(true)
        .max_expiry(secs(10));
    let redsync = builder.clock(TokioClock::new()).build().unwrap();
    let lease = redsync.mutex("name").held().await.into_lease();
    node.hangs_in_a_failover();

    let adopted = timeout(secs(2), redsync.adopt(&lease)).await.unwrap();

    assert_matches!(adopted, Err(Error::NoQuorum { .. }));
}
