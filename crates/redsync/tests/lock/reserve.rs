//! A holder regains a lost lease although a waiter has got it. All in paused time.

use redsync::node::{Node, Succession};
use redsync::{Guard, Redsync};
use redsync_testkit::{ms, secs};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::support::Held;
use crate::support::calendar::Calendar;
use crate::support::scripted::{Kind, Scripted};

#[tokio::test(start_paused = true)]
async fn a_holder_survives_the_loss_of_one_lease_in_each_expiry() {
    for waiters_read in [false, true] {
        let (_, nodes, guard, _waiters) = contended(waiters_read).await;

        for node in nodes.iter().cycle().take(9) {
            lose_lease(node, &guard).await;
            sleep(secs(8)).await;
        }

        assert!(guard.is_valid());
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_in_the_queue_is_shown_as_no_waiter_and_leaves_with_its_release() {
    let (locks, nodes, guard, _waiters) = contended(false).await;
    queue_holder(&nodes[0], &guard).await;
    let name = guard.name().clone();
    let entries = async || nodes[0].inspect(&name).await.unwrap().waiting;
    assert_eq!(entries().await, 3);

    assert_eq!(locks.inspect("name").await.unwrap().nodes()[0].waiting, 2);
    guard.unlock().await.unwrap();
    assert_eq!(entries().await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_freezes_in_the_queue_delays_no_waiter_beside_a_hung_node() {
    let (_locks, nodes, guard, mut waiters) = contended(false).await;
    queue_holder(&nodes[0], &guard).await;
    let froze = Instant::now();

    drop(guard.into_lease());
    nodes[1].hangs(Kind::ALL);

    let _next = waiters.remove(0).await.unwrap();
    assert!(froze.elapsed() <= ms(8_010));
}

#[tokio::test(start_paused = true)]
async fn a_lost_request_to_queue_does_not_shorten_the_trust_in_a_regained_lease() {
    let (_locks, nodes, guard, _waiters) = contended(false).await;
    nodes[0].disconnects(&[Kind::Enter]);
    queue_holder(&nodes[0], &guard).await;
    nodes[0].answers(Kind::ALL);
    sleep(secs(16)).await;

    nodes[1].refuses_connection(Kind::ALL);
    guard.extend().await.unwrap();

    assert!(guard.remaining() > secs(7), "{guard:?}");
}

async fn contended(waiters_read: bool) -> (Redsync, Vec<Scripted>, Guard, Vec<JoinHandle<Guard>>) {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    let locks = calendar.client(&nodes);
    let guard = locks.mutex("name").held().await;
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let both = calendar.client(&nodes).rw_mutex("name");
        let mutex = if waiters_read {
            both.read()
        } else {
            both.write()
        };
        waiters.push(tokio::spawn(async move { mutex.lock().await.unwrap() }));
        sleep(ms(10)).await;
    }
    (locks, nodes, guard, waiters)
}

async fn lose_lease(node: &Scripted, guard: &Guard) {
    let release = node
        .direct
        .release(guard.name(), guard.token(), Succession::HandOver);
    release.await.unwrap();
}

async fn queue_holder(node: &Scripted, guard: &Guard) {
    lose_lease(node, guard).await;
    while !node
        .requests(&[Kind::Enter])
        .iter()
        .any(|it| it.token == *guard.token())
    {
        assert!(guard.is_valid());
        sleep(ms(1)).await;
    }
}
