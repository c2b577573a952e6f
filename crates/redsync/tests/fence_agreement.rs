//! Agreement on a fence while some nodes answer slowly or not at all.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use redsync::clock::{Clock, SystemClock};
use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Expiry, Extended, IfFree, MemoryNode, Node, Place, Proposal,
    Released, Succession, Uptime,
};
use redsync::{Fence, LockName, Redsync, Token, Wait};

use crate::support::delegate::delegate;

/// A memory node with configurable faults.
#[derive(Debug)]
struct FaultyNode {
    node: MemoryNode,
    /// The node answers `uptime` only after a pause.
    delays_uptime: bool,
    never_extends: AtomicBool,
    /// Counts `extend` requests.
    extensions: AtomicUsize,
    never_releases: AtomicBool,
    /// Delays of `acquire`, `extend` and `enter` in milliseconds.
    delays: [AtomicU64; 3],
}

impl FaultyNode {
    fn new(delays_uptime: bool, never_extends: bool) -> Arc<Self> {
        Arc::new(Self {
            node: MemoryNode::new(),
            delays_uptime,
            never_extends: AtomicBool::new(never_extends),
            extensions: AtomicUsize::new(0),
            never_releases: AtomicBool::new(false),
            delays: Default::default(),
        })
    }

    async fn pause(&self, of: usize) {
        let millis = self.delays[of].load(Ordering::SeqCst);
        if millis > 0 {
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
    }
}

impl Node for FaultyNode {
    delegate!(node: identity, health_warnings, yield_lease, inspect, list, listen);

    fn uptime<'a>(&'a self, _: &'a LockName) -> Answer<'a, Uptime> {
        Box::pin(async move {
            if self.delays_uptime {
                tokio::task::yield_now().await;
            }
            Ok(Uptime::AtLeast(Duration::from_secs(3_600)))
        })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        self.extensions.fetch_add(1, Ordering::SeqCst);
        match self.never_extends.load(Ordering::SeqCst) {
            true => Box::pin(std::future::pending()),
            false => Box::pin(async move {
                self.pause(1).await;
                self.node.extend(claim, if_free).await
            }),
        }
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        Box::pin(async move {
            self.pause(0).await;
            self.node.acquire(claim).await
        })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        Box::pin(async move {
            self.pause(2).await;
            self.node.enter(client, places).await
        })
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        match self.never_releases.load(Ordering::SeqCst) {
            true => Box::pin(std::future::pending()),
            false => self.node.release(name, token, succession),
        }
    }
}

impl fmt::Display for FaultyNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

fn over(nodes: &[Arc<FaultyNode>]) -> Redsync {
    Redsync::builder().restart_guard(true).nodes(nodes.to_vec()).build().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_a_delayed_uptime_hand_over_with_a_fence() {
    let nodes = [0; 3].map(|_| FaultyNode::new(true, false));
    let (until, last) = (Instant::now() + Duration::from_secs(2), Arc::new(AtomicUsize::new(0)));
    let callers: Vec<_> = (0..8)
        .map(|_| {
            // Short, because a caller reports an error only after it has failed for one expiry.
            let mutex = over(&nodes).mutex("name").expiry(Duration::from_millis(500)).fenced();
            let last = Arc::clone(&last);
            tokio::spawn(async move {
                while Instant::now() < until {
                    let guard = mutex.lock().await.unwrap_or_else(|error| panic!("{error}"));
                    let mine = usize::try_from(guard.fence().as_u64()).unwrap();
                    assert!(last.swap(mine, Ordering::SeqCst) < mine);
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
async fn count(node: &FaultyNode, ahead: Duration) {
    let (name, token) = (LockName::new("name").unwrap(), Token::from_text("before").unwrap());
    let fence = SystemClock.wall_micros() + u64::try_from(ahead.as_micros()).unwrap();
    let mut claim = Claim::new(name, token, Expiry::new(Duration::from_secs(8)).unwrap());
    claim.fence = Some(Proposal::new(Fence::new(fence).unwrap(), Duration::from_secs(60)));
    node.acquire(&claim).await.unwrap();
    node.release(&claim.name, &claim.token, Succession::HandOver).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_agree_on_a_fence_without_a_silent_third() {
    let nodes = [true, false, false].map(|is_silent| FaultyNode::new(false, is_silent));
    count(&nodes[1], Duration::from_millis(500)).await;
    count(&nodes[2], Duration::from_millis(900)).await;
    let began = Instant::now();

    let guard = over(&nodes).mutex("name").fenced().try_lock().await.unwrap().expect("the lock is free");

    // Less than the request deadline of the silent node, 400 ms.
    assert!(began.elapsed() < Duration::from_millis(350), "{:?}", began.elapsed());
    let highest = nodes[2].inspect(guard.name()).await.unwrap().fence;
    assert_eq!(Some(guard.fence()), highest);
}

/// Returns three nodes with different counters. Two of them do not answer `extend`.
async fn nodes_that_cannot_agree() -> [Arc<FaultyNode>; 3] {
    let nodes = [true, true, false].map(|is_silent| FaultyNode::new(false, is_silent));
    count(&nodes[1], Duration::from_millis(500)).await;
    count(&nodes[2], Duration::from_millis(900)).await;
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_cannot_agree_do_not_extend_the_wait_limit() {
    // At this expiry, each node may take 2 s to answer.
    let mutex =
        |nodes: &[Arc<FaultyNode>]| over(nodes).mutex("name").expiry(Duration::from_secs(60)).fenced();
    let (ends, most) = (Duration::from_millis(300), Duration::from_millis(1_500));

    for polling in [true, false] {
        let nodes = nodes_that_cannot_agree().await;
        // These nodes do not answer the releases either.
        nodes[..2].iter().for_each(|node| node.never_releases.store(true, Ordering::SeqCst));
        let wait = Wait::up_to(ends);
        let wait = if polling { wait.retry_delay(Duration::from_millis(10)) } else { wait };
        let mutex = mutex(&nodes).wait(wait);
        let began = Instant::now();

        let error = mutex.lock().await.unwrap_err();

        assert!(began.elapsed() >= ends, "polling: {polling}, {:?}: {error}", began.elapsed());
        assert!(began.elapsed() < most, "polling: {polling}, {:?}: {error}", began.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_retries_the_fence_agreement_for_a_full_expiry_after_a_long_wait() {
    let nodes = nodes_that_cannot_agree().await;
    let until_asked = async |more: usize| {
        let least = nodes[0].extensions.load(Ordering::SeqCst) + more;
        while nodes[0].extensions.load(Ordering::SeqCst) < least {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let mutex = over(&nodes).mutex("name").expiry(Duration::from_millis(600)).fenced();
    let caller = tokio::spawn(async move { mutex.lock().await });
    until_asked(1).await;
    let holder = over(&nodes).mutex("name").lock().await.unwrap();
    // Longer than the caller retries an agreement.
    tokio::time::sleep(Duration::from_millis(1_500)).await;

    holder.unlock().await.unwrap();

    // The caller's second agreement has failed, and its third has started.
    until_asked(2).await;
    for node in &nodes {
        node.never_extends.store(false, Ordering::SeqCst);
    }
    let _guard = caller.await.unwrap().unwrap_or_else(|error| panic!("{error}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_lease_is_adopted_although_the_counter_has_grown() {
    let node = FaultyNode::new(false, false);
    let mutex = over(std::slice::from_ref(&node)).mutex("name").fenced();
    let guard = mutex.lock().await.unwrap();
    let (fence, lease) = (guard.fence(), guard.into_lease());
    // The node loses the lease. Another client takes and releases the lock. Then the first token takes it
    // again.
    node.release(lease.name(), lease.token(), Succession::HandOver).await.unwrap();
    count(&node, Duration::from_millis(1)).await;
    let expiry = Expiry::new(Duration::from_secs(8)).unwrap();
    let again = Claim::new(lease.name().clone(), lease.token().clone(), expiry);
    node.acquire(&again).await.unwrap();
    assert!(node.inspect(lease.name()).await.unwrap().fence > Some(fence));

    let adopted = mutex.adopt(&lease).await.unwrap();

    assert_eq!(adopted.fence(), fence);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_far_ahead_does_not_raise_the_fence_while_another_node_is_only_slow() {
    // One node is slow to grant the lock, to raise its counter, or to queue the caller.
    for slow in [0, 1, 2] {
        let nodes = [0; 3].map(|_| FaultyNode::new(false, false));
        count(&nodes[1], Duration::from_millis(500)).await;
        raise(&nodes[2], Fence::MAX.as_u64() - 1).await;
        let redsync = over(&nodes);
        if slow == 2 {
            let held = redsync.mutex("name").lock().await.unwrap();
            let second = redsync.mutex("name");
            let waits = tokio::spawn(async move { second.lock().await.unwrap().unlock().await });
            while nodes[0].inspect(held.name()).await.unwrap().waiting == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            held.unlock().await.unwrap();
            waits.await.unwrap().unwrap();
        }
        nodes[0].delays[slow].store(60, Ordering::SeqCst);
        let (mutex, began) = (redsync.mutex("name").fenced(), Instant::now());

        let guard = mutex.lock().await.unwrap();

        let ahead = guard.fence().as_u64().saturating_sub(SystemClock.wall_micros());
        assert!(ahead < 2_000_000, "slow operation {slow}: the fence is {ahead} us ahead");
        assert!(began.elapsed() < Duration::from_millis(350), "slow operation {slow}: {:?}", began.elapsed());
        guard.unlock().await.unwrap();
        let _guard = mutex.lock().await.unwrap_or_else(|error| panic!("slow operation {slow}: {error}"));
    }
}

/// Raises the counter of `node` to `fence`, far beyond its clock.
async fn raise(node: &FaultyNode, fence: u64) {
    let (name, token) = (LockName::new("name").unwrap(), Token::from_text("before").unwrap());
    let mut claim = Claim::new(name, token, Expiry::new(Duration::from_secs(8)).unwrap());
    claim.fence = Some(Proposal::new(Fence::MIN, Duration::from_secs(60)));
    node.acquire(&claim).await.unwrap();
    claim.fence = Some(Proposal::new(Fence::new(fence).unwrap(), Duration::from_secs(60)));
    node.extend(&claim, IfFree::Leave).await.unwrap();
    node.release(&claim.name, &claim.token, Succession::HandOver).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_hangs_on_a_release_does_not_extend_the_wait_limit() {
    let nodes = [0; 3].map(|_| FaultyNode::new(false, false));
    let expiry = Duration::from_secs(60);
    let _held = over(&nodes).mutex("name").expiry(expiry).lock().await.unwrap();
    nodes[0].never_releases.store(true, Ordering::SeqCst);
    let began = Instant::now();

    let waiting = over(&nodes).mutex("name").expiry(expiry).wait(Duration::from_millis(300));
    waiting.lock().await.unwrap_err();

    // At this expiry, the node may take 2 s to answer.
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}
