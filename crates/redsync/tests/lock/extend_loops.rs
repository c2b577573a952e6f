//! Programs that repeat `extend` during an outage, in simulated time.

use std::time::Duration;

use redsync::node::MemoryNode;
use redsync::{Guard, Redsync};
use redsync_testkit::secs;
use tokio::time::{Instant, sleep};

use crate::support::Held;

async fn lock(nodes: &[MemoryNode], expiry: Duration) -> Guard {
    let redsync = Redsync::new(nodes.to_vec()).unwrap();
    let mutex = redsync.mutex("name").expiry(expiry).renew(false);
    mutex.held().await
}

fn begin_outage(node: &MemoryNode, length: Duration) {
    node.set_down(true);
    let node = node.clone();
    tokio::spawn(async move {
        sleep(length).await;
        node.set_down(false);
    });
}

#[tokio::test(start_paused = true)]
async fn a_loop_around_extend_lets_time_pass() {
    for count in [1, 3] {
        let nodes: Vec<_> = (0..count).map(|_| MemoryNode::new()).collect();
        let guard = lock(&nodes, secs(8)).await;
        for node in &nodes[..count / 2 + 1] {
            begin_outage(node, secs(5));
        }

        let mut failures = 0;
        while guard.extend().await.is_err() {
            failures += 1;
            assert!(failures < 300, "it spins on {count} nodes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_loop_with_a_pause_of_its_own_gets_no_other() {
    let node = MemoryNode::new();
    let guard = lock(std::slice::from_ref(&node), secs(60)).await;
    node.set_down(true);
    guard.extend().await.unwrap_err();
    let began = Instant::now();

    for _ in 0..10 {
        sleep(secs(1) / 10).await;
        guard.extend().await.unwrap_err();
    }

    assert_eq!(began.elapsed(), secs(1));
}

#[tokio::test(start_paused = true)]
async fn an_outage_long_after_the_last_call_gets_a_new_wait() {
    let node = MemoryNode::new();
    let guard = lock(std::slice::from_ref(&node), secs(600)).await;
    begin_outage(&node, secs(10));
    guard.extend().await.unwrap_err();
    sleep(secs(10)).await;

    begin_outage(&node, secs(1));

    guard.extend().await.unwrap();
}
