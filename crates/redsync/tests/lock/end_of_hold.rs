//! What happens between an early release and the end of its minimum hold.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use redsync::clock::SystemClock;
use redsync::inspect::TimeLeft;
use redsync::node::{MemoryNode, Node};
use redsync::redis::RedisNode;
use redsync::{Guard, Mutex, Redsync};
use redsync_testkit::{RedisServer, secs};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::support::delayed_node::until;
use crate::support::{DEADLINE, Held, assert_free, assert_matches, assert_taken, client_on};

use crate::support::runtimes::current_thread;
use crate::support::scripted::{Kind, Scripted};
use crate::support::stores::Stores;

const HOUR: Duration = secs(3600);

fn mutex(node: &MemoryNode) -> Mutex {
    Redsync::new(node.clone()).unwrap().mutex("name")
}

async fn unlock_in_outage(guard: Guard, node: &MemoryNode, length: Duration) {
    node.set_down(true);
    guard.unlock().await.unwrap_err();
    sleep(length).await;
    node.set_down(false);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_starts_when_the_hold_ends_although_the_first_has_given_up() {
    let mut plays = Vec::new();
    for is_reader in [false, true] {
        plays.extend(Stores::of_each_kind().map(|stores| async move {
            // Without a push, the waiters would not ask again for 20 minutes.
            let mutex = async || stores.client().await.mutex("name").expiry(HOUR).fenced();
            let (first, second) = (mutex().await, mutex().await);
            let holder = mutex().await.hold_at_least(secs(3));
            let holder = if is_reader { holder.shared() } else { holder };
            let operator = stores.client().await;
            let waiting = async || operator.inspect("name").await.unwrap().waiting();

            let guard = holder.held().await;
            let first = tokio::spawn(async move { first.lock().await.map(drop) });
            until("the first waits", async || waiting().await == 1).await;
            let second = tokio::spawn(async move { second.lock().await.map(drop) });
            until("the second waits", async || waiting().await == 2).await;

            guard.unlock().await.unwrap();
            first.abort();

            let second = timeout(secs(60), second).await.expect(stores.kind);
            second.unwrap().unwrap();
        }));
    }
    futures_util::future::join_all(plays).await;
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_hold_leaves_an_adopted_lease_alone() {
    let node = MemoryNode::new();
    let guard = mutex(&node).hold_at_least(secs(2)).held().await;
    let lease = guard.lease();
    guard.unlock().await.unwrap();
    let adopted = mutex(&node).renew(false).adopt(&lease).await.unwrap();

    sleep(secs(4)).await;

    assert!(adopted.is_valid());
    assert_taken(&mutex(&node)).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_does_not_shorten_an_adopted_lease() {
    for (hold, outage) in [
        (secs(3), secs(1) / 50),
        (secs(3), secs(1)),
        (secs(20), secs(1)),
    ] {
        let node = MemoryNode::new();
        let guard = mutex(&node).hold_at_least(hold).held().await;
        let lease = guard.lease();
        unlock_in_outage(guard, &node, outage).await;
        let adopted = mutex(&node).expiry(HOUR).adopt(&lease).await.unwrap();

        sleep(secs(60)).await;

        assert!(adopted.is_valid());
        assert!(mutex(&node).try_lock().await.unwrap().is_none(), "{hold:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hold_survives_an_outage_that_its_lease_survives() {
    let node = MemoryNode::new();
    let guard = mutex(&node).hold_at_least(HOUR).held().await;
    unlock_in_outage(guard, &node, secs(78) / 10).await;

    sleep(HOUR - secs(10)).await;

    assert_taken(&mutex(&node)).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_does_not_close_a_lock_that_was_released_meanwhile() {
    let node = MemoryNode::new();
    let guard = mutex(&node).hold_at_least(HOUR).held().await;
    let lease = guard.lease();
    unlock_in_outage(guard, &node, secs(1)).await;
    mutex(&node).release(&lease).await.unwrap();

    sleep(secs(2)).await;

    assert_free(&mutex(&node)).await;
}

#[tokio::test(start_paused = true)]
async fn the_retries_end_once_the_nodes_have_answered() {
    let node = Scripted::with_clock(redsync::clock::TokioClock::new());
    let redsync = client_on(&redsync::clock::TokioClock::new(), node.clone());
    let guard = redsync.mutex("name").hold_at_least(HOUR).held().await;
    node.refuses_connection(&[Kind::Extend]);
    guard.unlock().await.unwrap_err();
    sleep(secs(1)).await;
    let failed = node.count(Kind::Extend);

    node.answers(&[Kind::Extend]);
    sleep(secs(60)).await;

    assert_eq!(node.count(Kind::Extend), failed + 1);
}

#[tokio::test(start_paused = true)]
async fn a_drain_does_not_wait_for_the_retries() {
    let node = MemoryNode::new();
    let redsync = Redsync::new(node.clone()).unwrap();
    let guard = redsync.mutex("name").hold_at_least(HOUR).held().await;
    node.set_down(true);

    drop(guard);

    assert!(redsync.drain(secs(1) / 10).await);
}

#[test]
fn the_end_of_a_runtime_does_not_shorten_an_adopted_lease() {
    let [runtime, other] = [(); 2].map(|()| current_thread());
    let node = MemoryNode::new();
    let (holder, adopter) = (mutex(&node).hold_at_least(secs(60)), mutex(&node));
    let lease = runtime.block_on(async {
        let guard = holder.held().await;
        let lease = guard.lease();
        unlock_in_outage(guard, &node, Duration::ZERO).await;
        lease
    });
    let _adopted = other.block_on(adopter.expiry(HOUR).adopt(&lease)).unwrap();

    drop(runtime);

    let look = other.block_on(node.inspect(lease.name())).unwrap();
    assert_matches!(look.holder.unwrap().time_left(), TimeLeft::For(left) if left > HOUR / 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_that_arrives_after_an_adoption_shortens_nothing() {
    let server = RedisServer::start();
    for name in ["writer", "reader"] {
        let redis = Scripted::around(RedisNode::open(&server.url()).unwrap(), SystemClock);
        for node in [redis, Scripted::new()] {
            let redsync = Redsync::new(node.clone()).unwrap();
            let mutex = redsync.mutex(name).expiry(secs(60));
            let mutex = if name == "reader" {
                mutex.shared()
            } else {
                mutex
            };
            let guard = mutex.clone().hold_at_least(secs(600)).held().await;
            let lease = guard.lease();
            node.refuses_connection(&[Kind::Extend]);
            guard.unlock().await.unwrap_err();

            // The retry has seen the short lease, and its extension is on the way.
            let gate = Arc::new(Semaphore::new(0));
            let (opened, is_held_back) = (Arc::clone(&gate), Arc::new(AtomicBool::new(false)));
            let holds_back = Arc::clone(&is_held_back);
            node.applies_after(&[Kind::Extend], move || {
                let (gate, is_first) = (Arc::clone(&opened), !holds_back.swap(true, SeqCst));
                async move {
                    if is_first {
                        drop(gate.acquire().await);
                    }
                }
            });
            until("the retry is sent", async || is_held_back.load(SeqCst)).await;
            let _adopted = mutex.expiry(HOUR).adopt(&lease).await.unwrap();
            gate.add_permits(1);
            redsync.drain(DEADLINE).await;

            let holder = node.inspect(lease.name()).await.unwrap().holder.unwrap();
            assert!(
                matches!(holder.time_left(), TimeLeft::For(left) if left > HOUR / 2),
                "{name}"
            );
        }
    }
}
