//! Agreement on a fence while some nodes answer slowly or not at all. Time is paused, so durations
//! are exact.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redsync::clock::{Clock, TokioClock};
use redsync::node::{Claim, Expiry, IfFree, Node, Proposal, Succession, Uptime};
use redsync::{Fence, LockName, Redsync, Token, Wait};
use redsync_testkit::{ms, secs};
use tokio::time::Instant;

use crate::support::Held;
use crate::support::scripted::{Kind, Scripted};

/// The paused clock of the test on this thread. Its nodes and clients share it.
fn clock() -> TokioClock {
    thread_local!(static CLOCK: TokioClock = TokioClock::new());
    CLOCK.with(Clone::clone)
}

fn node() -> Scripted {
    Scripted::with_clock(clock())
}

fn guarded_client(nodes: &[Scripted]) -> Redsync {
    Redsync::builder()
        .clock(clock())
        .restart_guard(true)
        .nodes(nodes.to_vec())
        .build()
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn nodes_with_a_delayed_uptime_hand_over_with_a_fence() {
    let nodes = [0; 3].map(|_| node());
    for node in &nodes {
        node.reports_uptime(|| async {
            tokio::task::yield_now().await;
            Ok(Uptime::AtLeast(secs(3_600)))
        });
    }
    let last = Arc::new(AtomicUsize::new(0));
    let callers: Vec<_> = (0..8)
        .map(|_| {
            // Short, because a caller reports an error only after it has failed for one expiry.
            let mutex = guarded_client(&nodes)
                .mutex("name")
                .expiry(ms(500))
                .fenced();
            let last = Arc::clone(&last);
            tokio::spawn(async move {
                for _ in 0..100 {
                    let guard = mutex.lock().await.unwrap_or_else(|error| panic!("{error}"));
                    let mine = usize::try_from(guard.fence().as_u64()).unwrap();
                    assert!(
                        last.fetch_max(mine, Ordering::SeqCst) < mine,
                        "fence {mine}"
                    );
                    guard.unlock().await.unwrap();
                }
            })
        })
        .collect();
    for caller in callers {
        caller.await.unwrap();
    }
}

/// Raises the counter of `node` to `ahead` beyond its clock.
async fn count(node: &Scripted, ahead: Duration) {
    let (name, token) = (
        LockName::new("name").unwrap(),
        Token::from_text("before").unwrap(),
    );
    let fence = clock().wall_micros() + u64::try_from(ahead.as_micros()).unwrap();
    let mut claim = Claim::new(name, token, Expiry::new(secs(8)).unwrap());
    claim.fence = Some(Proposal::new(Fence::new(fence).unwrap(), secs(60)));
    node.acquire(&claim).await.unwrap();
    node.release(&claim.name, &claim.token, Succession::HandOver)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn two_nodes_agree_on_a_fence_without_a_silent_third() {
    let nodes = [0; 3].map(|_| node());
    nodes[0].hangs(&[Kind::Extend]);
    count(&nodes[1], ms(500)).await;
    count(&nodes[2], ms(900)).await;
    let began = Instant::now();

    let guard = guarded_client(&nodes)
        .mutex("name")
        .fenced()
        .try_lock()
        .await
        .unwrap()
        .expect("the lock is free");

    // Less than the request deadline of the silent node, 400 ms.
    assert!(began.elapsed() < ms(350), "{:?}", began.elapsed());
    let highest = nodes[2].inspect(guard.name()).await.unwrap().fence;
    assert_eq!(Some(guard.fence()), highest);
}

/// Returns three nodes with different counters. Two of them do not answer `extend`.
async fn nodes_that_cannot_agree() -> [Scripted; 3] {
    let nodes = [0; 3].map(|_| node());
    nodes[..2]
        .iter()
        .for_each(|node| node.hangs(&[Kind::Extend]));
    count(&nodes[1], ms(500)).await;
    count(&nodes[2], ms(900)).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn nodes_that_cannot_agree_extend_the_wait_limit_by_one_try_at_most() {
    // A try has two requests that hang, of 400 ms each. Without the limit, the caller would go on
    // for 8 s.
    let mutex = |nodes: &[Scripted]| guarded_client(nodes).mutex("name").fenced();
    let (ends, most) = (ms(300), ms(2_500));

    for polling in [true, false] {
        let nodes = nodes_that_cannot_agree().await;
        // These nodes do not answer the releases either.
        nodes[..2]
            .iter()
            .for_each(|node| node.hangs(&[Kind::Release]));
        let wait = Wait::up_to(ends);
        let wait = if polling {
            wait.retry_delay(ms(10))
        } else {
            wait
        };
        let mutex = mutex(&nodes).wait(wait);
        let began = Instant::now();

        let error = mutex.lock().await.unwrap_err();

        assert!(
            began.elapsed() >= ends,
            "polling: {polling}, {:?}: {error}",
            began.elapsed()
        );
        assert!(
            began.elapsed() < most,
            "polling: {polling}, {:?}: {error}",
            began.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_retries_the_fence_agreement_for_a_full_expiry_after_a_long_wait() {
    let nodes = nodes_that_cannot_agree().await;
    let until_asked = async |more: usize| {
        let least = nodes[0].count(Kind::Extend) + more;
        while nodes[0].count(Kind::Extend) < least {
            tokio::time::sleep(ms(1)).await;
        }
    };
    let mutex = guarded_client(&nodes)
        .mutex("name")
        .expiry(ms(600))
        .fenced();
    let caller = tokio::spawn(async move { mutex.lock().await });
    until_asked(1).await;
    let holder = guarded_client(&nodes).mutex("name").held().await;
    // Longer than the caller retries an agreement.
    tokio::time::sleep(ms(1_500)).await;

    holder.unlock().await.unwrap();

    // The caller's second agreement has failed, and its third has started.
    until_asked(2).await;
    for node in &nodes {
        node.answers(&[Kind::Extend]);
    }
    let _guard = caller
        .await
        .unwrap()
        .unwrap_or_else(|error| panic!("{error}"));
}

#[tokio::test(start_paused = true)]
async fn a_fenced_lease_is_adopted_although_the_counter_has_grown() {
    let node = self::node();
    let mutex = guarded_client(std::slice::from_ref(&node))
        .mutex("name")
        .fenced();
    let guard = mutex.held().await;
    let (fence, lease) = (guard.fence(), guard.into_lease());
    // The node loses the lease. Another client takes and releases the lock. Then the first token
    // takes it again.
    node.release(lease.name(), lease.token(), Succession::HandOver)
        .await
        .unwrap();
    count(&node, ms(1)).await;
    let expiry = Expiry::new(secs(8)).unwrap();
    let again = Claim::new(lease.name().clone(), lease.token().clone(), expiry);
    node.acquire(&again).await.unwrap();
    assert!(node.inspect(lease.name()).await.unwrap().fence > Some(fence));

    let adopted = mutex.adopt(&lease).await.unwrap();

    assert_eq!(adopted.fence(), fence);
}

#[tokio::test(start_paused = true)]
async fn a_counter_far_ahead_does_not_raise_the_fence_while_another_node_is_only_slow() {
    // One node is slow to grant the lock, to raise its counter, or to queue the caller.
    for slow in [Kind::Acquire, Kind::Extend, Kind::Enter] {
        let nodes = [0; 3].map(|_| node());
        count(&nodes[1], ms(500)).await;
        raise(&nodes[2], Fence::MAX.as_u64() - 1).await;
        let redsync = guarded_client(&nodes);
        if slow == Kind::Enter {
            let held = redsync.mutex("name").held().await;
            let second = redsync.mutex("name");
            let waits = tokio::spawn(async move { second.held().await.unlock().await });
            while nodes[0].inspect(held.name()).await.unwrap().waiting == 0 {
                tokio::time::sleep(ms(1)).await;
            }
            held.unlock().await.unwrap();
            waits.await.unwrap().unwrap();
        }
        nodes[0].applies_after(&[slow], || tokio::time::sleep(ms(60)));
        // The caller must not wait for the request deadline, which is 1 s with this factor.
        let (mutex, began) = (
            redsync.mutex("name").timeout_factor(0.125).fenced(),
            Instant::now(),
        );

        let guard = mutex.held().await;

        let ahead = guard.fence().as_u64().saturating_sub(clock().wall_micros());
        assert!(
            ahead < 2_000_000,
            "slow {slow:?}: the fence is {ahead} us ahead"
        );
        assert!(
            began.elapsed() < ms(900),
            "slow {slow:?}: {:?}",
            began.elapsed()
        );
        guard.unlock().await.unwrap();
        let _guard = mutex
            .lock()
            .await
            .unwrap_or_else(|error| panic!("slow {slow:?}: {error}"));
    }
}

/// Raises the counter of `node` to `fence`, far beyond its clock.
async fn raise(node: &Scripted, fence: u64) {
    let (name, token) = (
        LockName::new("name").unwrap(),
        Token::from_text("before").unwrap(),
    );
    let mut claim = Claim::new(name, token, Expiry::new(secs(8)).unwrap());
    claim.fence = Some(Proposal::new(Fence::MIN, secs(60)));
    node.acquire(&claim).await.unwrap();
    claim.fence = Some(Proposal::new(Fence::new(fence).unwrap(), secs(60)));
    node.extend(&claim, IfFree::Leave).await.unwrap();
    node.release(&claim.name, &claim.token, Succession::HandOver)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hangs_on_a_release_does_not_extend_the_wait_limit() {
    let nodes = [0; 3].map(|_| node());
    let expiry = secs(60);
    let _held = guarded_client(&nodes)
        .mutex("name")
        .expiry(expiry)
        .held()
        .await;
    nodes[0].hangs(&[Kind::Release]);
    let began = Instant::now();

    let waiting = guarded_client(&nodes)
        .mutex("name")
        .expiry(expiry)
        .wait(ms(300));
    waiting.lock().await.unwrap_err();

    // At this expiry, the node may take 2 s to answer.
    assert!(began.elapsed() < secs(1), "{:?}", began.elapsed());
}
