//! The loss of a lock is reported once and on time, whatever the servers do.

use std::collections::BTreeSet;
use std::future::{pending, poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::support::delayed_node::settle;
use crate::support::network::simulate;
use crate::support::timing::{RENEWED, await_renewals, lost_on_time};
use crate::support::{
    DEADLINE, Held, assert_contains, assert_matches, connect, driven, soon, wait_until_empty,
};
use redsync::clock::{Clock, DrivenClock, Instant, SystemClock};
use redsync::{Error, ErrorKind, Guard, Lost, NodeError, Redsync};
use redsync_testkit::{RedisServer, ms, secs, servers, wait_until};

/// The default.
const EXPIRY: Duration = secs(8);

/// Holds ten locks while the `hung` servers are paused, so that renewals are in every phase at the
/// end.
async fn assert_losses_on_time(servers: &[RedisServer], hung: &[RedisServer], expiry: Duration) {
    let redsync = connect(servers).await;
    let mut guards = Vec::new();
    for number in 0..10 {
        guards.push(
            redsync
                .mutex(number.to_string())
                .expiry(expiry)
                .held()
                .await,
        );
    }
    hung.iter().for_each(RedisServer::pause);
    let waiting = guards
        .into_iter()
        .map(|guard| tokio::spawn(async move { lost_on_time(&guard).await }));
    for waiting in waiting.collect::<Vec<_>>() {
        assert!(!waiting.await.unwrap().was_released());
    }
    hung.iter().for_each(RedisServer::resume);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_is_reported_on_time_while_every_server_hangs() {
    let servers = servers(3);

    assert_losses_on_time(&servers, &servers, secs(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_is_reported_on_time_while_a_majority_hangs() {
    let servers = servers(3);

    assert_losses_on_time(&servers, &servers[..2], secs(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_minority_loses_no_lock() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    servers[1].pause();

    let guard = redsync.mutex("name").expiry(RENEWED).held().await;

    // Until the first lease is over.
    await_renewals(&guard);
    await_renewals(&guard);
    servers[1].resume();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_guard_is_never_valid_for_longer_than_a_majority_of_its_keys() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // Without the drift allowance, even a small error in the start of the lease shows.
    let mutex = |number: usize| {
        redsync
            .mutex(number.to_string())
            .drift_factor(0.0)
            .expiry(RENEWED)
            .timeout_factor(0.5)
    };
    let mut guards = Vec::new();
    for number in 0..40 {
        guards.push(mutex(number).held().await);
    }
    let began = std::time::Instant::now();
    let first_ends: Vec<Instant> = guards.iter().map(Guard::valid_until).collect();
    // The ends that a renewal has set, and that the test has compared.
    let mut compared = BTreeSet::new();

    while compared.len() < 3 * guards.len() {
        assert!(
            began.elapsed() < 3 * DEADLINE,
            "only {} renewals were compared",
            compared.len()
        );
        for guard in &guards {
            let before = guard.valid_until();
            let mut server_times: Vec<i64> = servers
                .iter()
                .map(|s| s.pttl(guard.name().as_str()))
                .collect();
            server_times.sort_unstable();
            // Asks the servers first: until the test reads `remaining`, their time can only
            // decrease.
            let (guard_time, after) = (guard.remaining(), guard.valid_until());
            // A renewal in between may give the guard more time than the servers reported.
            if after != before {
                continue;
            }
            let majority_time = ms(u64::try_from(server_times[1]).unwrap_or_default());
            assert!(
                guard_time <= majority_time,
                "{guard_time:?} of {majority_time:?}, {server_times:?}"
            );
            if !guard_time.is_zero() && !first_ends.contains(&after) {
                compared.insert((guard.name().to_string(), after));
            }
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_is_lost_at_the_next_renewal_after_a_majority_lost_its_keys() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // Waits for all answers, so that no key arrives later.
    let guard = redsync
        .mutex("name")
        .expiry(secs(3))
        .fail_fast(false)
        .held()
        .await;
    let end = guard.valid_until();
    servers[..2].iter().for_each(RedisServer::flushall);

    let lost = soon(guard.lost()).await;

    assert!(!lost.was_released());
    let early = end.saturating_since(SystemClock.now());
    assert!(
        early > secs(1),
        "reported {early:?} before the end; the next renewal is after a third of 3 s"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_is_lost_at_the_next_renewal_after_another_client_took_the_lock() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").expiry(secs(3)).held().await;
    let end = guard.valid_until();
    servers[..2]
        .iter()
        .for_each(|server| server.set("name", "5f1c@other:1", Some(60_000)));

    let lost = soon(guard.lost()).await;

    assert!(!lost.was_released());
    let early = end.saturating_since(SystemClock.now());
    assert!(
        early > secs(1),
        "reported {early:?} before the end; the next renewal is after a third of 3 s"
    );
}

/// Returns the texts of the signal and of `on_lost` after another client took the lock on two
/// servers. The third server hangs, so the renewal continues after the verdict is certain.
async fn texts_after_a_take_over() -> [String; 2] {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let called: Arc<Mutex<Option<String>>> = Arc::default();
    let hook = Arc::clone(&called);
    let mutex = redsync.mutex("name").expiry(secs(2)).fail_fast(false);
    let mutex = mutex.on_lost(move |lost| *hook.lock().unwrap() = Some(lost.to_string()));
    let guard = mutex.held().await;
    servers[..2]
        .iter()
        .for_each(|server| server.set("name", "5f1c@other:1", Some(60_000)));
    servers[2].pause();

    let lost = soon(guard.lost()).await;
    wait_until("on_lost is called", DEADLINE, || {
        called.lock().unwrap().is_some()
    });

    [lost.to_string(), called.lock().unwrap().clone().unwrap()]
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lost_signal_names_the_new_holder() {
    let [signal, _] = texts_after_a_take_over().await;

    assert_contains(&signal, &["lock \"name\" was lost", "held by other:1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_names_the_new_holder() {
    let [_, hook] = texts_after_a_take_over().await;

    assert_contains(&hook, &["lock \"name\" was lost", "held by other:1"]);
}

#[test]
fn each_of_300_concurrent_losses_has_its_cause() {
    let server = RedisServer::start();
    let reported: Arc<Mutex<Vec<String>>> = Arc::default();
    simulate(async |network| {
        let redsync = network.client(&server.url());
        let mut guards = Vec::new();
        for number in 0..300 {
            let reported = Arc::clone(&reported);
            let mutex = redsync.mutex(number.to_string()).expiry(secs(3));
            let mutex = mutex.on_lost(move |lost| reported.lock().unwrap().push(lost.to_string()));
            guards.push(mutex.held().await);
        }
        for guard in &guards {
            server.set(guard.name().as_str(), "5f1c@other:1", Some(60_000));
        }

        tokio::time::sleep(secs(3)).await;
    });

    let reported = reported.lock().unwrap();
    assert_eq!(reported.len(), 300);
    let without = reported
        .iter()
        .filter(|reported| reported.contains("its time ran out"))
        .count();
    assert_eq!(without, 0, "losses without a cause");
}

/// The names of the locks for which `on_lost` was called.
#[derive(Clone, Default)]
struct LostNames(Arc<Mutex<Vec<String>>>);

impl LostNames {
    fn hook(&self) -> impl Fn(&Lost) + Send + Sync + 'static {
        let called = Arc::clone(&self.0);
        move |lost| called.lock().unwrap().push(lost.name().to_string())
    }

    fn names(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    fn wait(&self) {
        wait_until("on_lost is called", DEADLINE, || !self.names().is_empty());
    }
}

/// Calls every operation of the lost `guard`. None may call `on_lost` again.
async fn end_after_loss(redsync: &Redsync, guard: Guard) {
    guard.extend().await.unwrap_err();
    let signal = guard.lost();
    guard.unlock().await.unwrap_err();
    signal.await;
    assert!(redsync.drain(DEADLINE).await);
    // Gives a second call of `on_lost` time to happen.
    tokio::time::sleep(ms(100)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_is_called_once_when_the_time_runs_out() {
    let (clock, redsync) = driven();
    let called = LostNames::default();
    let mutex = redsync
        .mutex("orders:42")
        .renew(false)
        .on_lost(called.hook());
    let guard = mutex.held().await;

    clock.advance(EXPIRY);
    called.wait();
    end_after_loss(&redsync, guard).await;

    assert_eq!(called.names(), ["orders:42"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_is_called_once_when_another_client_took_the_lock() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let called = LostNames::default();
    let guard = redsync
        .mutex("orders:42")
        .expiry(secs(1))
        .on_lost(called.hook())
        .held()
        .await;
    servers
        .iter()
        .for_each(|server| server.set("orders:42", "other", Some(60_000)));

    called.wait();
    end_after_loss(&redsync, guard).await;

    assert_eq!(called.names(), ["orders:42"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_is_not_called_for_a_released_lock() {
    let (clock, redsync) = driven();
    let called = LostNames::default();
    let mutex = redsync.mutex("name").on_lost(called.hook());

    mutex.held().await.unlock().await.unwrap();
    drop(mutex.held().await);
    assert!(redsync.drain(DEADLINE).await);
    let lease = mutex.held().await.into_lease();

    // This loss comes after the end of all those leases.
    let last = redsync.mutex("last").expiry(2 * EXPIRY).renew(false);
    let _last = last.on_lost(called.hook()).held().await;
    clock.advance(2 * EXPIRY);
    called.wait();
    assert_eq!(called.names(), ["last"]);
    assert_eq!(lease.name().as_str(), "name");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_on_lost_affects_no_other_guard() {
    let (clock, redsync) = driven();
    let called = LostNames::default();
    // `resume_unwind` prints no message.
    let panicking = |_: &Lost| std::panic::resume_unwind(Box::new("a panic"));

    let mutex = |name, seconds| redsync.mutex(name).expiry(secs(seconds)).renew(false);
    let renewing = redsync.mutex("renewing").held().await;
    let first = mutex("first", 1).on_lost(panicking).held().await;
    let _second = mutex("second", 2).on_lost(called.hook()).held().await;
    let end = renewing.valid_until();

    clock.advance(secs(1));
    first.lost().await;
    clock.advance(secs(3));

    called.wait();
    wait_until("it is renewed", DEADLINE, || renewing.valid_until() > end);
}

/// Sets its flag when it is dropped.
struct Dropped(Arc<AtomicBool>);

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn run_drops_the_work_before_it_returns_the_loss() {
    let (clock, redsync) = driven();
    let guard = redsync.mutex("name").renew(false).held().await;
    let dropped = Arc::new(AtomicBool::new(false));
    let work = Dropped(Arc::clone(&dropped));

    let run = guard.run(async move {
        let _work = work;
        clock.advance(EXPIRY);
        pending::<()>().await;
    });
    let lost = soon(run).await.unwrap_err();

    assert!(dropped.load(Ordering::SeqCst));
    assert!(!lost.was_released());
}

#[tokio::test(flavor = "multi_thread")]
async fn run_returns_the_output_of_finished_work() {
    let (_, redsync) = driven();
    let guard = redsync.mutex("name").held().await;

    let output = guard.run(async { "report" }).await;

    assert_eq!(output.unwrap(), "report");
    assert!(guard.is_valid());
}

#[tokio::test]
async fn run_does_not_poll_work_under_a_lost_guard() {
    let (clock, redsync) = driven();
    let guard = redsync.mutex("name").renew(false).held().await;
    clock.advance(EXPIRY);
    let begun = AtomicBool::new(false);

    guard
        .run(async { begun.store(true, Ordering::SeqCst) })
        .await
        .unwrap_err();

    assert!(!begun.load(Ordering::SeqCst));
}

#[tokio::test]
async fn all_clones_of_a_signal_complete() {
    let (clock, redsync) = driven();
    let guard = redsync.mutex("name").renew(false).held().await;
    let signal = guard.lost();
    let waiting: Vec<_> = (0..20).map(|_| tokio::spawn(signal.clone())).collect();

    settle().await;
    clock.advance(EXPIRY);

    for waiting in waiting {
        soon(waiting).await.unwrap();
    }

    soon(signal.clone()).await;
}

/// Returns the output of the signal when `ends` ends the guard.
async fn signal_when(ends: impl AsyncFnOnce(Guard)) -> Lost {
    let (_, redsync) = driven();
    let guard = redsync.mutex("name").held().await;
    let waits = Arc::new(AtomicBool::new(false));
    let reported = tokio::spawn({
        let (mut signal, waits) = (guard.lost(), Arc::clone(&waits));
        poll_fn(move |context| {
            let polled = Pin::new(&mut signal).poll(context);
            waits.store(true, Ordering::SeqCst);
            polled
        })
    });
    wait_until("a task waits", DEADLINE, || waits.load(Ordering::SeqCst));

    ends(guard).await;

    soon(reported).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn unlocking_completes_the_signal_as_released() {
    let lost = signal_when(async |guard| guard.unlock().await.unwrap()).await;

    assert!(lost.was_released());
    assert_eq!(lost.to_string(), "lock \"name\" was released");
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_completes_the_signal_as_released() {
    let lost = signal_when(async |guard| drop(guard)).await;

    assert!(lost.was_released());
}

#[tokio::test(flavor = "multi_thread")]
async fn into_lease_completes_the_signal_as_released() {
    let lost = signal_when(async |guard| drop(guard.into_lease())).await;

    assert!(lost.was_released());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_that_is_not_awaited_does_not_keep_the_lock() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").held().await;
    let _signal = guard.lost();

    drop(guard);

    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_and_unlocking_a_lost_guard_fail_at_once_while_all_servers_hang() {
    let servers = servers(3);
    let guard = connect(&servers)
        .await
        .mutex("name")
        .expiry(RENEWED)
        .held()
        .await;
    servers.iter().for_each(RedisServer::pause);
    soon(guard.lost()).await;
    let mut context = Context::from_waker(Waker::noop());

    let extended = pin!(guard.extend()).poll(&mut context);
    assert_matches!(extended, Poll::Ready(Err(Error::Lost(_))));
    let unlocked = pin!(guard.unlock()).poll(&mut context);
    assert_matches!(&unlocked, Poll::Ready(Err(Error::Lost(lost))) if !lost.was_released());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cause_of_a_loss_names_the_nodes_that_did_not_answer() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // The healthy server has 300 ms to answer. If it is late, the cause names it, too.
    let guard = redsync
        .mutex("name")
        .expiry(RENEWED)
        .timeout_factor(0.2)
        .held()
        .await;
    servers[1..].iter().for_each(RedisServer::pause);

    let lost = soon(guard.lost()).await;

    let cause = lost.cause().expect("renewals failed");
    assert_eq!(cause.kind(), ErrorKind::NoQuorum);
    let named: BTreeSet<&str> = cause.nodes().iter().map(NodeError::node).collect();
    let hung: Vec<String> = servers[1..].iter().map(RedisServer::url).collect();
    assert_eq!(named, hung.iter().map(String::as_str).collect());
}

#[tokio::test]
async fn a_loss_without_a_renewal_has_no_cause() {
    let (clock, redsync) = driven();
    let guard = redsync.mutex("name").renew(false).held().await;

    clock.advance(EXPIRY);
    let lost = guard.lost().await;

    assert!(lost.cause().is_none());
    assert_eq!(
        lost.to_string(),
        "lock \"name\" was lost: its time ran out, because renewal is off"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_the_keys_of_a_lost_lock_after_the_servers_resume() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // With this drift factor, the guard is valid for 1.2 s of the 40 s.
    let mutex = redsync.mutex("name").expiry(secs(40)).drift_factor(0.97);
    let guard = mutex.held().await;
    servers.iter().for_each(RedisServer::pause);
    soon(guard.lost()).await;
    drop(guard);

    servers.iter().for_each(RedisServer::resume);

    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_lock_stays_lost_after_the_servers_resume() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync.mutex("name").expiry(secs(40)).drift_factor(0.97);
    let guard = mutex.held().await;
    servers.iter().for_each(RedisServer::pause);
    soon(guard.lost()).await;

    servers.iter().for_each(RedisServer::resume);
    // The servers answer a renewal that was in flight.
    tokio::time::sleep(secs(1) / 2).await;

    assert!(!guard.is_valid());
    assert_eq!(
        guard.run(ready(())).await.unwrap_err().name().as_str(),
        "name"
    );
    assert!(guard.valid_until() <= SystemClock.now() || guard.valid_until() == Instant::default());
}

#[tokio::test]
async fn a_loss_is_not_its_own_cause() {
    let (server, clock) = (RedisServer::start(), DrivenClock::new());
    let redsync = Redsync::builder()
        .urls([server.url()])
        .clock(clock.clone())
        .build()
        .unwrap();
    let guard = redsync.mutex("b").renew(false).held().await;
    clock.advance(ms(7_900));
    let (late, ()) = tokio::join!(biased; guard.extend(), async { clock.advance(ms(100)) });
    for error in [late.unwrap_err(), guard.extend().await.unwrap_err()] {
        assert_eq!(
            error.to_string(),
            "lock \"b\" was lost: its time ran out, because renewal is off"
        );
    }
}
