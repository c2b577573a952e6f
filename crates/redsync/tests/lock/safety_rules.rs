//! The rules that docs/internals/protocol.md marks SAFETY, on nodes with exact delays.
//!
//! Each test fails if its rule is broken; `testing/safety-tests.md` lists them.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use crate::support::delayed_node::settle;
use crate::support::scripted::{Kind, Scripted};
use crate::support::{Held, assert_contains, assert_free, assert_matches, assert_taken, client_on};
use redsync::clock::{Clock, DrivenClock};
use redsync::node::{Succession, Uptime};
use redsync::{Error, ErrorKind, Guard, LockName, NodeError, Redsync, Wait};
use redsync_testkit::{ms, secs};
use tokio::sync::Semaphore;

const NANOSECOND: Duration = Duration::from_nanos(1);
const EXPIRY: Duration = secs(8);
const DRIFT: Duration = ms(82);

fn scripted_client(nodes: usize) -> (DrivenClock, Vec<Scripted>, Redsync) {
    let clock = DrivenClock::new();
    clock.advance(ms(1000));
    let nodes: Vec<Scripted> = (0..nodes)
        .map(|_| Scripted::with_clock(clock.clone()))
        .collect();
    let redsync = client_on(&clock, nodes.clone());
    (clock, nodes, redsync)
}

/// Advances the clock by `going` before `node` applies a request, and by `coming` before its answer
/// arrives.
fn delay(node: &Scripted, clock: &DrivenClock, going: Duration, coming: Duration) {
    let clock = clock.clone();
    node.on(Kind::ALL, move |_, apply| {
        let clock = clock.clone();
        async move {
            clock.advance(going);
            let applied = apply.await;
            clock.advance(coming);
            applied
        }
    });
}

/// Makes each request for a lock take a permit before `node` applies it.
fn gate(node: &Scripted) -> Arc<Semaphore> {
    let gate = Arc::new(Semaphore::new(0));
    let permits = Arc::clone(&gate);
    node.applies_after(Kind::LOCK, move || Arc::clone(&permits).acquire_owned());
    gate
}

/// Advances the clock in steps, so that background tasks run in between.
async fn pass(clock: &DrivenClock, time: Duration) {
    for _ in 0..100 {
        clock.advance(time / 100);
        settle().await;
    }
}

// Protocol §2.

#[tokio::test]
async fn validity_counts_from_before_the_first_byte() {
    let (clock, nodes, redsync) = scripted_client(1);
    let sent = clock.now();
    delay(&nodes[0], &clock, ms(30), ms(50));

    let guard = redsync.mutex("name").held().await;

    assert_eq!(clock.now(), sent + ms(80));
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
    let (clock, nodes, redsync) = scripted_client(1);
    let mutex = redsync.mutex("name").expiry(ms(100)).wait(Wait::tries(1));
    delay(&nodes[0], &clock, Duration::ZERO, ms(98));

    let error = mutex.lock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::ValidityExhausted);
    assert_contains(&error, &["granted too late"]);
    settle().await;
    assert_eq!(nodes[0].count(Kind::Release), 1);
}

// Protocol §3.

#[tokio::test]
async fn a_lock_needs_a_majority_of_leases() {
    for (nodes_in_all, blocked) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3)] {
        let (_, nodes, redsync) = scripted_client(nodes_in_all);
        for node in &nodes[..blocked] {
            node.disconnects(Kind::ALL);
        }
        assert!(
            redsync.mutex("name").try_lock().await.is_err(),
            "{blocked} of {nodes_in_all} failed"
        );
    }
}

#[tokio::test]
async fn valid_until_is_the_mth_largest_lease_end() {
    let (clock, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").held().await;
    let first = guard.valid_until();

    // Two nodes fail to extend, so two of three leases keep their end.
    clock.advance(ms(1000));
    nodes[0].disconnects(Kind::ALL);
    nodes[1].disconnects(Kind::ALL);
    assert_eq!(
        guard.extend().await.unwrap_err().kind(),
        ErrorKind::NoQuorum
    );
    settle().await;
    assert_eq!(guard.valid_until(), first);

    // Now two of three leases last longer.
    nodes[1].answers(Kind::ALL);
    guard.extend().await.unwrap();
    assert_eq!(guard.valid_until(), clock.now() + EXPIRY - DRIFT);
}

#[tokio::test]
async fn a_node_that_answered_taken_receives_no_release() {
    let (_, nodes, redsync) = scripted_client(3);
    let other = Redsync::new(nodes[0].direct.clone()).unwrap();
    let lease = other.mutex("name").held().await.into_lease();

    let guard = redsync.mutex("name").held().await;
    settle().await;
    guard.unlock().await.unwrap();
    settle().await;

    let releases: Vec<usize> = nodes.iter().map(|node| node.count(Kind::Release)).collect();
    assert_eq!(releases, [0, 1, 1]);
    other
        .mutex("name")
        .release(&lease)
        .await
        .expect("the other client's lease is unchanged");
}

#[tokio::test]
async fn a_node_that_confirmed_a_release_receives_no_other() {
    let (clock, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").held().await;
    settle().await;

    guard.unlock().await.unwrap();

    for _ in 0..20 {
        clock.advance(ms(100));
        settle().await;
    }
    let releases: Vec<usize> = nodes.iter().map(|node| node.count(Kind::Release)).collect();
    assert_eq!(releases, [1, 1, 1]);
}

#[tokio::test]
async fn a_refused_attempt_releases_every_lease() {
    let (_, nodes, redsync) = scripted_client(3);
    for node in &nodes[..2] {
        let other = Redsync::new(node.direct.clone()).unwrap();
        let _lease = other.mutex("name").held().await.into_lease();
    }

    assert_taken(&redsync.mutex("name")).await;
    settle().await;

    assert!(
        is_free(&nodes[2]).await,
        "the client must release the third node's lease"
    );
}

#[tokio::test]
async fn the_client_releases_a_lease_granted_after_the_release() {
    let (clock, nodes, redsync) = scripted_client(3);
    let slow = &nodes[2];
    let gate = gate(slow);
    let guard = redsync.mutex("name").held().await;
    guard.unlock().await.unwrap();
    clock.advance(ms(5));
    settle().await;
    assert_eq!(
        slow.count(Kind::Release),
        1,
        "the node received one release before it granted"
    );

    gate.add_permits(1);
    settle().await;

    assert!(
        is_free(slow).await,
        "the client must release the late lease"
    );
}

#[tokio::test]
async fn the_client_retries_a_release_for_most_of_the_expiry() {
    let (clock, nodes, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").held().await;
    nodes[0].disconnects(&[Kind::Release]);
    drop(guard);
    pass(&clock, EXPIRY / 2).await;
    assert!(!is_free(&nodes[0]).await);

    nodes[0].answers(&[Kind::Release]);
    pass(&clock, EXPIRY / 2 - ms(200)).await;

    assert!(is_free(&nodes[0]).await);
}

#[tokio::test]
async fn the_client_releases_again_if_its_release_overtook_an_unanswered_request() {
    let (clock, nodes, redsync) = scripted_client(3);
    let (sender, delayed) = std::sync::mpsc::channel();
    nodes[0].on(Kind::LOCK, move |_, apply| {
        sender.send(apply).unwrap();
        std::future::pending()
    });
    drop(redsync.mutex("name").held().await);
    pass(&clock, EXPIRY / 8).await;
    assert!(nodes[0].count(Kind::Release) > 0);

    delayed.try_recv().unwrap().await.unwrap();
    assert!(!is_free(&nodes[0]).await);
    pass(&clock, EXPIRY / 2).await;

    assert!(is_free(&nodes[0]).await);
}

#[tokio::test]
async fn a_failed_extension_releases_nothing() {
    let (_, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").held().await;
    for node in &nodes[..2] {
        node.disconnects(Kind::ALL);
    }

    assert_eq!(
        guard.extend().await.unwrap_err().kind(),
        ErrorKind::NoQuorum
    );
    settle().await;

    assert!(guard.is_valid());
    assert!(nodes.iter().all(|node| node.count(Kind::Release) == 0));
    for node in &nodes[..2] {
        node.answers(Kind::ALL);
    }
    guard.extend().await.expect("the second extension succeeds");
}

#[tokio::test]
async fn a_failed_renewal_releases_nothing() {
    let (clock, nodes, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").held().await;
    nodes[0].disconnects(&[Kind::Extend]);

    pass(&clock, EXPIRY * 3 / 4).await;

    assert!(nodes[0].count(Kind::Extend) > 0);
    assert_eq!(nodes[0].count(Kind::Release), 0);
    assert!(guard.is_valid());
}

#[tokio::test]
async fn every_try_draws_a_new_token() {
    let (clock, nodes, redsync) = scripted_client(1);
    let held = redsync.mutex("name").held().await;
    let rival = redsync.mutex("name").wait(Wait::tries(3));
    let trying = tokio::spawn(async move { rival.lock().await });
    while !trying.is_finished() {
        settle().await;
        clock.advance(ms(300));
    }

    assert!(trying.await.unwrap().is_err());
    let mut tokens: Vec<_> = nodes[0]
        .requests(Kind::LOCK)
        .into_iter()
        .map(|asked| asked.token)
        .collect();
    assert_eq!(tokens.len(), 4);
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(tokens.len(), 4, "a token was used twice");
    drop(held);
}

// Protocol §8.

#[tokio::test]
async fn an_extension_answered_after_the_end_does_not_revive_the_guard() {
    let (clock, nodes, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").held().await;
    clock.advance(EXPIRY - DRIFT - ms(1));
    // The guard is valid when the request is sent, and expired when the answer arrives.
    delay(&nodes[0], &clock, Duration::ZERO, ms(2));

    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::Lost);

    assert!(!guard.is_valid());
    assert_eq!(guard.remaining(), Duration::ZERO);
}

#[tokio::test]
async fn the_clock_reports_a_loss_while_no_node_answers() {
    let (clock, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").held().await;
    nodes.iter().for_each(|node| node.hangs(Kind::ALL));
    let lost = tokio::spawn(guard.lost());
    // In steps, so that renewals start and hang.
    while guard.remaining() > ms(1) {
        clock.advance((guard.remaining() - ms(1)).clamp(ms(1), ms(100)));
        settle().await;
    }
    assert!(!lost.is_finished(), "the signal completed early");
    assert!(
        nodes.iter().all(|node| node.count(Kind::Extend) > 1),
        "the client tried to renew"
    );

    clock.advance(guard.remaining());
    settle().await;

    assert!(lost.is_finished(), "the signal completed late");
    assert!(!guard.is_valid());
}

#[tokio::test]
async fn the_lost_signal_wakes_its_task_while_no_renewal_task_runs() {
    struct Wakes(AtomicUsize);
    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let (clock, _, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").held().await;
    let wakes = Arc::new(Wakes(AtomicUsize::new(0)));
    let waker = Waker::from(Arc::clone(&wakes));
    let mut context = Context::from_waker(&waker);
    let mut lost = Box::pin(guard.lost());
    assert!(lost.as_mut().poll(&mut context).is_pending());

    // Nothing is awaited, so the runtime's only thread runs no other task.
    clock.advance(guard.remaining());

    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    assert!(lost.as_mut().poll(&mut context).is_ready());
}

#[tokio::test]
async fn a_lost_guard_stays_lost_when_the_nodes_answer_again() {
    let (clock, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").held().await;
    nodes.iter().for_each(|node| node.disconnects(Kind::ALL));
    clock.advance(EXPIRY - DRIFT);
    settle().await;
    nodes.iter().for_each(|node| node.answers(Kind::ALL));
    let asked: Vec<usize> = nodes.iter().map(|node| node.count(Kind::Extend)).collect();

    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::Lost);
    clock.advance(EXPIRY);
    settle().await;

    assert!(!guard.is_valid());
    let asked_since: Vec<usize> = nodes.iter().map(|node| node.count(Kind::Extend)).collect();
    assert_eq!(asked, asked_since, "no node was asked");
}

#[tokio::test]
async fn a_guard_that_expired_during_a_suspend_is_not_renewed() {
    let (clock, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").held().await;
    let lost = tokio::spawn(guard.lost());
    settle().await;
    // Renewal and loss are due at the same moment, as after a suspend.
    clock.advance(EXPIRY - DRIFT);
    settle().await;

    assert!(nodes.iter().all(|node| node.count(Kind::Extend) == 0));
    assert!(lost.is_finished());
    assert!(!guard.is_valid());
}

#[tokio::test]
async fn run_does_not_poll_work_after_the_loss() {
    let (clock, _, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").renew(false).held().await;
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
    assert_matches!(ended, std::task::Poll::Ready(Err(_)));
    assert_eq!(
        polls.load(Ordering::SeqCst),
        1,
        "the work was polled after the loss"
    );
}

#[tokio::test]
async fn run_rejects_the_output_of_work_that_ends_after_the_loss() {
    let (clock, _, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").renew(false).held().await;

    // `run` cannot interrupt work without an await point. Its output comes too late.
    let done = guard.run(async { clock.advance(EXPIRY) }).await;

    assert!(done.is_err());
}

#[tokio::test]
async fn a_guard_is_lost_when_a_majority_lost_its_leases() {
    let (_, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").fail_fast(false).held().await;
    for node in &nodes[..2] {
        node.direct
            .release(guard.name(), guard.token(), Succession::HandOver)
            .await
            .unwrap();
    }

    assert_eq!(
        guard.extend().await.unwrap_err().kind(),
        ErrorKind::AlreadyExpired
    );
    settle().await;

    assert!(!guard.is_valid());
    for node in &nodes[..2] {
        assert_eq!(
            node.direct.inspect(guard.name()).await.unwrap().holder,
            None,
            "the client must not retake the lease"
        );
    }
}

#[tokio::test]
async fn a_guard_that_expires_right_after_an_extension_retakes_no_lease() {
    let (clock, nodes, redsync) = scripted_client(3);
    nodes[0].refuses_connection(Kind::LOCK);
    let guard = redsync.mutex("name").held().await;
    guard.extend().await.unwrap();

    // The task that retakes the missing lease has not run yet.
    clock.advance(EXPIRY);
    settle().await;

    assert_eq!(nodes[0].count(Kind::Extend), 0);
}

#[tokio::test]
async fn a_guard_retakes_a_lease_while_a_majority_is_valid() {
    let (_, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").fail_fast(false).held().await;
    nodes[2]
        .direct
        .release(guard.name(), guard.token(), Succession::HandOver)
        .await
        .unwrap();

    guard.extend().await.unwrap();
    settle().await;

    assert!(
        nodes[2]
            .direct
            .inspect(guard.name())
            .await
            .unwrap()
            .holder
            .is_some()
    );
}

#[tokio::test]
async fn on_lost_is_called_once_if_unlock_finds_the_loss() {
    assert_eq!(
        calls_of_on_lost(async |guard| _ = guard.unlock().await.unwrap_err()).await,
        1
    );
}

#[tokio::test]
async fn on_lost_is_called_once_if_the_drop_finds_the_loss() {
    assert_eq!(calls_of_on_lost(async |guard| drop(guard)).await, 1);
}

/// Returns how often `on_lost` is called if a guard expires while no task runs, and `ends` ends it
/// afterwards.
async fn calls_of_on_lost(ends: impl AsyncFnOnce(Guard)) -> usize {
    let (clock, _, redsync) = scripted_client(1);
    let calls = Arc::new(AtomicUsize::new(0));
    let ours = Arc::clone(&calls);
    let mutex = redsync
        .mutex("name")
        .on_lost(move |_| _ = ours.fetch_add(1, Ordering::SeqCst));
    let guard = mutex.held().await;
    settle().await;

    clock.advance(EXPIRY);
    ends(guard).await;

    settle().await;
    calls.load(Ordering::SeqCst)
}

#[tokio::test]
async fn unlocking_fails_if_the_guard_expired_while_no_task_ran() {
    let (clock, _, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").held().await;
    clock.advance(EXPIRY);
    assert_eq!(guard.unlock().await.unwrap_err().kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn the_signal_of_a_guard_converted_in_time_reports_a_release_even_if_polled_late() {
    let (clock, _, redsync) = scripted_client(1);
    let guard = redsync.mutex("name").held().await;
    let signal = guard.lost();
    let _lease = guard.into_lease();

    clock.advance(EXPIRY);

    assert!(signal.await.was_released());
}

#[tokio::test]
async fn the_client_releases_a_lock_granted_after_a_shutdown() {
    let (_, nodes, redsync) = scripted_client(1);
    let gate = gate(&nodes[0]);
    let mutex = redsync.mutex("name");
    let locking = tokio::spawn(async move { mutex.lock().await });
    settle().await;

    redsync.shutdown().await;
    gate.add_permits(1);
    let locked = locking.await.unwrap();
    settle().await;

    assert_eq!(locked.unwrap_err().kind(), ErrorKind::ShutDown);
    assert!(
        is_free(&nodes[0]).await,
        "the client must release the lease"
    );
}

async fn is_free(node: &Scripted) -> bool {
    let look = node
        .direct
        .inspect(&LockName::new("name").unwrap())
        .await
        .unwrap();
    look.holder.is_none() && look.waiting == 0
}

// Protocol §10.

/// Three nodes, two of them with this `uptime`, and a client with the restart guard on.
fn restarted(uptime: Uptime) -> (DrivenClock, Vec<Scripted>, Redsync) {
    let (clock, nodes, redsync) = scripted_client(3);
    nodes[..2]
        .iter()
        .for_each(|node| node.reports_uptime(move || ready(Ok(uptime))));
    (clock, nodes, redsync)
}

/// Returns for how long each withheld vote does not count.
fn withheld(error: &Error) -> Vec<Option<Duration>> {
    let waits = error.nodes().iter().filter_map(|node| match node {
        NodeError::Withheld { wait, .. } => Some(*wait),
        _ => None,
    });
    waits.collect()
}

#[tokio::test]
async fn a_restarted_node_votes_after_expiry_plus_drift() {
    let (_, _, redsync) = restarted(Uptime::AtLeast(EXPIRY + DRIFT - NANOSECOND));
    let error = redsync.mutex("name").try_lock().await.unwrap_err();
    assert_eq!(withheld(&error), [Some(NANOSECOND); 2], "{error}");

    let (_, _, redsync) = restarted(Uptime::AtLeast(EXPIRY + DRIFT));
    assert!(
        redsync
            .mutex("name")
            .try_lock()
            .await
            .unwrap()
            .expect("the lock is free")
            .is_valid()
    );
}

#[tokio::test]
async fn the_quarantine_depends_on_the_locks_own_expiry_and_drift() {
    let (_, _, redsync) = restarted(Uptime::AtLeast(ms(1_000)));

    let error = redsync
        .mutex("name")
        .expiry(ms(10_000))
        .drift_factor(0.5)
        .try_lock()
        .await
        .unwrap_err();

    assert_eq!(
        withheld(&error),
        [Some(ms(10_000 + 5_000 + 2 - 1_000)); 2],
        "{error}"
    );
}

#[tokio::test]
async fn a_node_without_an_uptime_does_not_vote() {
    let (clock, _, redsync) = restarted(Uptime::Unknown);
    clock.advance(1_000 * EXPIRY);

    let error = redsync.mutex("name").try_lock().await.unwrap_err();

    assert_eq!(withheld(&error), [None; 2], "{error}");
    assert_contains(&error, &["do not report their uptime"]);
    assert_free(&redsync.mutex("name").restart_guard(false)).await;
}

#[tokio::test]
async fn an_attempt_from_the_quarantine_does_not_count_the_vote() {
    let (clock, nodes, redsync) = scripted_client(1);
    nodes[0].restart();
    // The quarantine is over when the answer arrives, but not when the request is sent.
    clock.advance(EXPIRY + DRIFT - NANOSECOND);
    delay(&nodes[0], &clock, Duration::ZERO, ms(20));

    let error = redsync
        .mutex("name")
        .restart_guard(true)
        .try_lock()
        .await
        .unwrap_err();

    assert_eq!(withheld(&error), [Some(Duration::ZERO)], "{error}");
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
    let (_, nodes, redsync) = scripted_client(3);
    let guard = redsync.mutex("name").held().await;
    nodes
        .iter()
        .for_each(|node| node.reports_uptime(move || ready(Ok(Uptime::AtLeast(Duration::ZERO)))));

    guard.extend().await.expect("the leases are still valid");
}

#[tokio::test]
async fn a_polling_caller_gives_up_on_nodes_that_never_vote() {
    let (clock, nodes, redsync) = scripted_client(3);
    nodes
        .iter()
        .for_each(|node| node.reports_uptime(move || ready(Ok(Uptime::AtLeast(Duration::ZERO)))));
    let mutex = redsync.mutex("name").wait(Wait::tries(2));
    let locking = tokio::spawn(async move { mutex.lock().await });

    for _ in 0..10 {
        settle().await;
        clock.advance(2 * EXPIRY);
    }

    assert!(locking.is_finished(), "the wait never ends");
    let error = locking.await.unwrap().unwrap_err();
    assert_matches!(error.nodes(), [NodeError::Withheld { .. }, ..]);
}
