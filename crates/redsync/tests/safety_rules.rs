//! The rules that docs/protocol.md marks SAFETY, on nodes with exact delays.
//!
//! Each test fails if its rule is broken; `docs/safety.md` lists them.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::delegate::delegate;
use redsync::clock::{Clock, DrivenClock, SystemClock};
use redsync::inspect::Holder;
use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, IfFree, MemoryNode, Node, NodeFault, Place,
    Released, Succession, Uptime,
};
use redsync::{ErrorKind, Guard, LockName, NodeError, Redsync, Token, Wait};

const MILLIS: Duration = Duration::from_millis(1);
const EXPIRY: Duration = Duration::from_secs(8);
const DRIFT: Duration = Duration::from_millis(82);

/// A memory node with delays on a driven clock: `going` passes before the node applies a request, `coming`
/// before the answer arrives.
#[derive(Debug)]
struct DelayedNode {
    node: MemoryNode,
    clock: DrivenClock,
    script: Mutex<Script>,
    uptime: Mutex<Uptime>,
    extensions: AtomicUsize,
    releases: AtomicUsize,
    tokens: Mutex<Vec<String>>,
    /// Each `acquire` takes one permit before the node applies it.
    gate: tokio::sync::Semaphore,
}

#[derive(Clone, Copy, Debug, Default)]
struct Script {
    before_apply: Duration,
    before_answer: Duration,
    fails: bool,
    hangs: bool,
}

impl DelayedNode {
    fn new(clock: &DrivenClock) -> Arc<Self> {
        Arc::new(Self {
            node: MemoryNode::with_clock(clock.clone()),
            clock: clock.clone(),
            script: Mutex::default(),
            uptime: Mutex::new(Uptime::Unbroken),
            extensions: AtomicUsize::new(0),
            releases: AtomicUsize::new(0),
            tokens: Mutex::default(),
            gate: tokio::sync::Semaphore::new(1_000),
        })
    }

    fn script(&self, script: Script) {
        *self.script.lock().unwrap() = script;
    }

    fn delayed<'a, T: Send + 'a>(&'a self, request: Answer<'a, T>) -> Answer<'a, T> {
        Box::pin(async move {
            let script = *self.script.lock().unwrap();
            self.clock.advance(script.before_apply);
            if script.hangs {
                std::future::pending::<()>().await;
            }
            if script.fails {
                return Err(NodeFault::disconnected("the test makes it fail"));
            }
            let answer = request.await;
            self.clock.advance(script.before_answer);
            answer
        })
    }

    fn lease_is_held(&self) -> bool {
        self.node_holder().is_some()
    }

    fn node_holder(&self) -> Option<Holder> {
        let name = LockName::new("name").unwrap();
        let looking = async { self.node.inspect(&name).await };
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(looking).unwrap().holder
    }
}

impl fmt::Display for DelayedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

impl Node for DelayedNode {
    delegate!(node: identity, health_warnings, inspect, list, listen);

    fn uptime<'a>(&'a self, _: &'a LockName) -> Answer<'a, Uptime> {
        Box::pin(std::future::ready(Ok(*self.uptime.lock().unwrap())))
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        self.tokens.lock().unwrap().push(claim.token.to_string());
        Box::pin(async move {
            self.gate.acquire().await.unwrap().forget();
            self.delayed(self.node.acquire(claim)).await
        })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        self.extensions.fetch_add(1, Ordering::SeqCst);
        self.delayed(self.node.extend(claim, if_free))
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        self.tokens.lock().unwrap().extend(places.iter().map(|place| place.claim.token.to_string()));
        Box::pin(async move {
            self.gate.acquire().await.unwrap().forget();
            self.delayed(self.node.enter(client, places)).await
        })
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        self.delayed(self.node.yield_lease(client, place))
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        self.releases.fetch_add(1, Ordering::SeqCst);
        self.delayed(self.node.release(name, token, succession))
    }
}

fn over(nodes: usize) -> (DrivenClock, Vec<Arc<DelayedNode>>, Redsync) {
    let clock = DrivenClock::new();
    clock.advance(1000 * MILLIS);
    let nodes: Vec<Arc<DelayedNode>> = (0..nodes).map(|_| DelayedNode::new(&clock)).collect();
    let redsync = Redsync::builder().clock(clock.clone()).nodes(nodes.clone()).build().unwrap();
    (clock, nodes, redsync)
}

/// Lets background tasks run until they wait. The clock does not advance.
async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

// Protocol §2.

#[test]
fn the_clock_counts_suspended_time() {
    // A time namespace shifts the boot time clock but not the monotonic clock. To the process inside, the
    // machine seems to have been suspended for a day.
    const INSIDE: &str = "REDSYNC_TEST_INSIDE_TIME_NAMESPACE";
    const DAY: u64 = 86_400;
    let now = SystemClock.now().as_nanos() / 1_000_000_000;
    if let Ok(outside) = std::env::var(INSIDE) {
        let outside: u64 = outside.parse().unwrap();
        assert!(
            now >= outside + DAY,
            "{now} s inside, {outside} s outside: the suspended day is not counted"
        );
        return;
    }
    let test = std::env::current_exe().unwrap();
    let run = std::process::Command::new("unshare")
        .args(["--user", "--map-root-user", "--time", "--boottime", &DAY.to_string()])
        .arg(test)
        .args(["--exact", "safety_rules::the_clock_counts_suspended_time"])
        .env(INSIDE, now.to_string())
        .output();
    let output = run.expect("unshare(1) runs; install it with: apt-get install util-linux");
    let error = String::from_utf8_lossy(&output.stderr);
    if error.contains("unshare") && !output.status.success() {
        // Not every user may create namespaces. The unit test of this rule runs in any case.
        eprintln!("a suspended day could not be staged here: {error}");
        return;
    }
    assert!(output.status.success(), "{}{error}", String::from_utf8_lossy(&output.stdout));
}

#[tokio::test]
async fn validity_counts_from_before_the_first_byte() {
    let (clock, nodes, redsync) = over(1);
    let sent = clock.now();
    nodes[0].script(Script { before_apply: 30 * MILLIS, before_answer: 50 * MILLIS, ..Script::default() });

    let guard = redsync.mutex("name").lock().await.unwrap();

    assert_eq!(clock.now(), sent + 80 * MILLIS);
    assert_eq!(guard.valid_until(), sent + EXPIRY - DRIFT);

    let sent = clock.now();
    guard.extend().await.unwrap();
    assert_eq!(
        guard.valid_until(),
        sent + EXPIRY - DRIFT,
        "an extension counts from before its request, too"
    );
}

#[tokio::test]
async fn the_client_releases_a_majority_that_granted_too_late() {
    let (_, nodes, redsync) = over(1);
    let mutex = redsync.mutex("name").expiry(100 * MILLIS).wait(Wait::tries(1));
    nodes[0].script(Script { before_apply: Duration::ZERO, before_answer: 98 * MILLIS, ..Script::default() });

    let error = mutex.lock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::ValidityExhausted);
    assert!(error.to_string().contains("granted too late"), "{error}");
}

// Protocol §3.

#[tokio::test]
async fn a_lock_needs_a_majority_of_leases() {
    for (nodes_in_all, blocked) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3)] {
        let (_, nodes, redsync) = over(nodes_in_all);
        for node in &nodes[..blocked] {
            node.script(Script { fails: true, ..Script::default() });
        }
        assert!(redsync.mutex("name").try_lock().await.is_err(), "{blocked} of {nodes_in_all} failed");
    }
}

#[tokio::test]
async fn valid_until_is_the_mth_largest_lease_end() {
    let (clock, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").lock().await.unwrap();
    let first = guard.valid_until();

    // Two nodes fail to extend, so two of three leases keep their end.
    clock.advance(1000 * MILLIS);
    nodes[0].script(Script { fails: true, ..Script::default() });
    nodes[1].script(Script { fails: true, ..Script::default() });
    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::NoQuorum);
    settle().await;
    assert_eq!(guard.valid_until(), first);

    // Now two of three leases last longer.
    nodes[1].script(Script::default());
    guard.extend().await.unwrap();
    assert_eq!(guard.valid_until(), clock.now() + EXPIRY - DRIFT);
}

#[tokio::test]
async fn a_node_that_answered_taken_receives_no_release() {
    let (_, nodes, redsync) = over(3);
    let other = Redsync::new(nodes[0].node.clone()).unwrap();
    let lease = other.mutex("name").lock().await.unwrap().into_lease();

    let guard = redsync.mutex("name").lock().await.unwrap();
    settle().await;
    guard.unlock().await.unwrap();
    settle().await;

    let releases: Vec<usize> = nodes.iter().map(|node| node.releases.load(Ordering::SeqCst)).collect();
    assert_eq!(releases, [0, 1, 1]);
    other.mutex("name").release(&lease).await.expect("the other client's lease is unchanged");
}

#[tokio::test]
async fn a_node_that_confirmed_a_release_receives_no_other() {
    let (clock, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").lock().await.unwrap();
    settle().await;

    guard.unlock().await.unwrap();

    for _ in 0..20 {
        clock.advance(100 * MILLIS);
        settle().await;
    }
    let releases: Vec<usize> = nodes.iter().map(|node| node.releases.load(Ordering::SeqCst)).collect();
    assert_eq!(releases, [1, 1, 1]);
}

#[tokio::test]
async fn a_refused_attempt_releases_every_lease() {
    let (_, nodes, redsync) = over(3);
    for node in &nodes[..2] {
        let other = Redsync::new(node.node.clone()).unwrap();
        let _lease = other.mutex("name").lock().await.unwrap().into_lease();
    }

    assert!(redsync.mutex("name").try_lock().await.unwrap().is_none());
    settle().await;

    let node = Arc::clone(&nodes[2]);
    let held = std::thread::spawn(move || node.lease_is_held()).join().unwrap();
    assert!(!held, "the client must release the third node's lease");
}

#[tokio::test]
async fn the_client_releases_a_lease_granted_after_the_release() {
    let (clock, nodes, redsync) = over(3);
    let slow = &nodes[2];
    slow.gate.forget_permits(1_000);
    let guard = redsync.mutex("name").lock().await.unwrap();
    guard.unlock().await.unwrap();
    clock.advance(5 * MILLIS);
    settle().await;
    assert_eq!(slow.releases.load(Ordering::SeqCst), 1, "the node received one release before it granted");

    slow.gate.add_permits(1);
    settle().await;

    let node = Arc::clone(slow);
    let held = std::thread::spawn(move || node.lease_is_held()).join().unwrap();
    assert!(!held, "the client must release the late lease");
}

#[tokio::test]
async fn a_failed_extension_releases_nothing() {
    let (_, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").lock().await.unwrap();
    for node in &nodes[..2] {
        node.script(Script { fails: true, ..Script::default() });
    }

    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::NoQuorum);
    settle().await;

    assert!(guard.is_valid());
    assert!(nodes.iter().all(|node| node.releases.load(Ordering::SeqCst) == 0));
    for node in &nodes[..2] {
        node.script(Script::default());
    }
    guard.extend().await.expect("the second extension succeeds");
}

#[tokio::test]
async fn every_try_draws_a_new_token() {
    let (clock, nodes, redsync) = over(1);
    let held = redsync.mutex("name").lock().await.unwrap();
    let rival = redsync.mutex("name").wait(Wait::tries(3));
    let trying = tokio::spawn(async move { rival.lock().await });
    while !trying.is_finished() {
        settle().await;
        clock.advance(300 * MILLIS);
    }

    assert!(trying.await.unwrap().is_err());
    let mut tokens = nodes[0].tokens.lock().unwrap().clone();
    assert_eq!(tokens.len(), 4);
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(tokens.len(), 4, "a token was used twice");
    drop(held);
}

// Protocol §8.

#[tokio::test]
async fn an_extension_answered_after_the_end_does_not_revive_the_guard() {
    let (clock, nodes, redsync) = over(1);
    let guard = redsync.mutex("name").lock().await.unwrap();
    clock.advance(EXPIRY - DRIFT - MILLIS);
    // The guard is valid when the request is sent, and expired when the answer arrives.
    nodes[0].script(Script { before_apply: Duration::ZERO, before_answer: 2 * MILLIS, ..Script::default() });

    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::Lost);

    assert!(!guard.is_valid());
    assert_eq!(guard.remaining(), Duration::ZERO);
}

#[tokio::test]
async fn the_clock_reports_a_loss_while_no_node_answers() {
    let (clock, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").lock().await.unwrap();
    nodes.iter().for_each(|node| node.script(Script { hangs: true, ..Script::default() }));
    let lost = tokio::spawn(guard.lost());
    // In steps, so that renewals start and hang.
    while guard.remaining() > MILLIS {
        clock.advance(MILLIS * 100.min(guard.remaining().as_millis().saturating_sub(1).max(1) as u32));
        settle().await;
    }
    assert!(!lost.is_finished(), "the signal completed early");
    assert!(nodes.iter().all(|node| node.extensions.load(Ordering::SeqCst) > 1), "the client tried to renew");

    clock.advance(guard.remaining());
    settle().await;

    assert!(lost.is_finished(), "the signal completed late");
    assert!(!guard.is_valid());
}

#[tokio::test]
async fn a_lost_guard_stays_lost_when_the_nodes_answer_again() {
    let (clock, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").lock().await.unwrap();
    nodes.iter().for_each(|node| node.script(Script { fails: true, ..Script::default() }));
    clock.advance(EXPIRY - DRIFT);
    settle().await;
    nodes.iter().for_each(|node| node.script(Script::default()));
    let asked: Vec<usize> = nodes.iter().map(|node| node.extensions.load(Ordering::SeqCst)).collect();

    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::Lost);
    clock.advance(EXPIRY);
    settle().await;

    assert!(!guard.is_valid());
    let asked_since: Vec<usize> = nodes.iter().map(|node| node.extensions.load(Ordering::SeqCst)).collect();
    assert_eq!(asked, asked_since, "no node was asked");
}

#[tokio::test]
async fn a_guard_that_expired_during_a_suspend_is_not_renewed() {
    let (clock, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").lock().await.unwrap();
    // Renewal and loss are due at the same moment, as after a suspend.
    clock.advance(EXPIRY - DRIFT);
    settle().await;

    assert!(nodes.iter().all(|node| node.extensions.load(Ordering::SeqCst) == 0));
    assert!(!guard.is_valid());
}

#[tokio::test]
async fn run_does_not_poll_work_after_the_loss() {
    let (clock, _, redsync) = over(1);
    let guard = redsync.mutex("name").renew(false).lock().await.unwrap();
    let polls = Arc::new(AtomicUsize::new(0));
    let ours = Arc::clone(&polls);
    let work = std::future::poll_fn(move |_| {
        ours.fetch_add(1, Ordering::SeqCst);
        std::task::Poll::<()>::Pending
    });
    let mut running = std::pin::pin!(guard.run(work));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(running.as_mut().poll(&mut context).is_pending());
    assert_eq!(polls.load(Ordering::SeqCst), 1);

    clock.advance(EXPIRY);

    let ended = running.as_mut().poll(&mut context);
    assert!(matches!(ended, std::task::Poll::Ready(Err(_))), "{ended:?}");
    assert_eq!(polls.load(Ordering::SeqCst), 1, "the work was polled after the loss");
}

#[tokio::test]
async fn run_rejects_the_output_of_work_that_ends_after_the_loss() {
    let (clock, _, redsync) = over(1);
    let guard = redsync.mutex("name").renew(false).lock().await.unwrap();

    // `run` cannot interrupt work without an await point. Its output comes too late.
    let done = guard.run(async { clock.advance(EXPIRY) }).await;

    assert!(done.is_err());
}

#[tokio::test]
async fn a_guard_is_lost_when_a_majority_lost_its_leases() {
    let (_, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").fail_fast(false).lock().await.unwrap();
    for node in &nodes[..2] {
        node.node.release(guard.name(), guard.token(), Succession::HandOver).await.unwrap();
    }

    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::AlreadyExpired);
    settle().await;

    assert!(!guard.is_valid());
    for node in &nodes[..2] {
        assert_eq!(
            node.node.inspect(guard.name()).await.unwrap().holder,
            None,
            "the client must not retake the lease"
        );
    }
}

#[tokio::test]
async fn a_guard_retakes_a_lease_while_a_majority_is_valid() {
    let (_, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").fail_fast(false).lock().await.unwrap();
    nodes[2].node.release(guard.name(), guard.token(), Succession::HandOver).await.unwrap();

    guard.extend().await.unwrap();
    settle().await;

    assert!(nodes[2].node.inspect(guard.name()).await.unwrap().holder.is_some());
}

#[tokio::test]
async fn on_lost_is_called_once_if_unlock_finds_the_loss() {
    assert_eq!(calls_of_on_lost(async |guard| _ = guard.unlock().await.unwrap_err()).await, 1);
}

#[tokio::test]
async fn on_lost_is_called_once_if_the_drop_finds_the_loss() {
    assert_eq!(calls_of_on_lost(async |guard| drop(guard)).await, 1);
}

/// Returns how often `on_lost` is called if a guard expires while no task runs, and `ends` ends it
/// afterwards.
async fn calls_of_on_lost(ends: impl AsyncFnOnce(Guard)) -> usize {
    let (clock, _, redsync) = over(1);
    let calls = Arc::new(AtomicUsize::new(0));
    let ours = Arc::clone(&calls);
    let mutex = redsync.mutex("name").on_lost(move |_| _ = ours.fetch_add(1, Ordering::SeqCst));
    let guard = mutex.lock().await.unwrap();
    settle().await;

    clock.advance(EXPIRY);
    ends(guard).await;

    settle().await;
    calls.load(Ordering::SeqCst)
}

#[tokio::test]
async fn unlocking_fails_if_the_guard_expired_while_no_task_ran() {
    let (clock, _, redsync) = over(1);
    let guard = redsync.mutex("name").lock().await.unwrap();
    clock.advance(EXPIRY);
    assert_eq!(guard.unlock().await.unwrap_err().kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn the_signal_of_a_guard_converted_in_time_reports_a_release_even_if_polled_late() {
    let (clock, _, redsync) = over(1);
    let guard = redsync.mutex("name").lock().await.unwrap();
    let signal = guard.lost();
    let _lease = guard.into_lease();

    clock.advance(EXPIRY);

    assert!(signal.await.was_released());
}

#[tokio::test]
async fn the_client_releases_a_lock_granted_after_a_shutdown() {
    let (_, nodes, redsync) = over(1);
    nodes[0].gate.forget_permits(1_000);
    let mutex = redsync.mutex("name");
    let locking = tokio::spawn(async move { mutex.lock().await });
    settle().await;

    redsync.shutdown().await;
    nodes[0].gate.add_permits(1);
    let locked = locking.await.unwrap();
    settle().await;

    assert_eq!(locked.unwrap_err().kind(), ErrorKind::ShutDown);
    assert!(is_free(&nodes[0]).await, "the client must release the lease");
}

async fn is_free(node: &DelayedNode) -> bool {
    let look = node.node.inspect(&LockName::new("name").unwrap()).await.unwrap();
    look.holder.is_none() && look.waiting == 0
}

// Protocol §10.

/// Three nodes, two of them with this `uptime`, and a client with the restart guard on.
fn restarted(uptime: Uptime) -> (DrivenClock, Vec<Arc<DelayedNode>>, Redsync) {
    let (clock, nodes, redsync) = over(3);
    nodes[..2].iter().for_each(|node| *node.uptime.lock().unwrap() = uptime);
    (clock, nodes, redsync)
}

#[tokio::test]
async fn a_restarted_node_votes_after_expiry_plus_drift() {
    let (_, _, redsync) = restarted(Uptime::AtLeast(EXPIRY + DRIFT - Duration::from_nanos(1)));
    let error = redsync.mutex("name").try_lock().await.unwrap_err();
    let withheld = |error: &&NodeError| matches!(error, NodeError::Withheld { .. });
    assert_eq!(error.nodes().iter().filter(withheld).count(), 2, "{error}");

    let (_, _, redsync) = restarted(Uptime::AtLeast(EXPIRY + DRIFT));
    assert!(redsync.mutex("name").try_lock().await.unwrap().is_some());
}

#[tokio::test]
async fn a_node_without_an_uptime_does_not_vote() {
    let (_, _, redsync) = restarted(Uptime::Unknown);
    assert!(redsync.mutex("name").try_lock().await.is_err());
    assert!(redsync.mutex("name").restart_guard(false).try_lock().await.unwrap().is_some());
}

#[tokio::test]
async fn an_attempt_from_the_quarantine_does_not_count_the_vote() {
    // The quarantine is over when the answer arrives, but not when the request is sent.
    let (_, nodes, redsync) = restarted(Uptime::AtLeast(EXPIRY + DRIFT));
    nodes.iter().for_each(|node| node.script(Script { before_answer: MILLIS, ..Script::default() }));

    assert!(redsync.mutex("name").try_lock().await.is_err());
}

#[tokio::test]
async fn the_client_releases_the_lease_of_a_withheld_vote() {
    let (_, nodes, redsync) = restarted(Uptime::AtLeast(Duration::ZERO));

    redsync.mutex("name").try_lock().await.unwrap_err();
    settle().await;

    for node in &nodes {
        assert!(is_free(node).await);
    }
}

#[tokio::test]
async fn restarted_nodes_extend_a_valid_guard() {
    let (_, nodes, redsync) = over(3);
    let guard = redsync.mutex("name").lock().await.unwrap();
    nodes.iter().for_each(|node| *node.uptime.lock().unwrap() = Uptime::AtLeast(Duration::ZERO));

    guard.extend().await.expect("the leases are still valid");
}

#[tokio::test]
async fn a_polling_caller_gives_up_on_nodes_that_never_vote() {
    let (clock, nodes, redsync) = over(3);
    nodes.iter().for_each(|node| *node.uptime.lock().unwrap() = Uptime::AtLeast(Duration::ZERO));
    let mutex = redsync.mutex("name").wait(Wait::tries(2));
    let locking = tokio::spawn(async move { mutex.lock().await });

    for _ in 0..10 {
        settle().await;
        clock.advance(2 * EXPIRY);
    }

    assert!(locking.is_finished(), "the wait never ends");
    let error = locking.await.unwrap().unwrap_err();
    assert!(matches!(error.nodes(), [NodeError::Withheld { .. }, ..]), "{error}");
}
