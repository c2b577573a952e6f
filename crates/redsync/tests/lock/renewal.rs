//! Renewal on a driven clock: exact to the nanosecond, and days pass in milliseconds.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::support::delayed_node::settle;
use crate::support::scripted::{Kind, Scripted};
use crate::support::{DEADLINE, Held, assert_contains, assert_matches, both_ways, client_on};
use redsync::clock::{Clock, DrivenClock, Instant};
use redsync::{Error, ErrorKind, Guard, Redsync, Wait};
use redsync_testkit::{ms, secs};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const NANOSECOND: Duration = Duration::from_nanos(1);
const MINUTE: Duration = secs(60);
const HOUR: Duration = secs(3600);

/// The drift allowance of the default expiry: 1 % of 8 s, and 2 ms.
const DRIFT: Duration = ms(82);
const EXPIRY: Duration = secs(8);
const TRUSTED: Duration = ms(8_000 - 82);

/// Two clients of the same nodes.
struct Simulation {
    clock: DrivenClock,
    nodes: Vec<Scripted>,
    redsync: Redsync,
    rival: Redsync,
}

fn simulated(nodes: usize) -> Simulation {
    let clock = DrivenClock::new();
    clock.advance(secs(1));
    let nodes: Vec<Scripted> = (0..nodes)
        .map(|_| Scripted::with_clock(clock.clone()))
        .collect();
    let client_for = || client_on(&clock, nodes.clone());
    let (redsync, rival) = (client_for(), client_for());
    Simulation {
        clock,
        nodes,
        redsync,
        rival,
    }
}

impl Simulation {
    /// Advances the clock to the next sleeper or to `end`. Returns false at `end`.
    async fn step(&self, end: Instant) -> bool {
        settle().await;
        let next = self.clock.next_wake().map_or(end, |next| next.min(end));
        self.clock.advance(next.saturating_since(self.clock.now()));
        settle().await;
        next < end
    }

    /// Advances the clock by `time` and runs everything that is due.
    async fn pass(&self, time: Duration) {
        let end = self.clock.now() + time;
        while self.step(end).await {}
    }

    /// Advances the clock until `task` ends.
    async fn until_ended<T>(&self, task: JoinHandle<T>) -> T {
        let end = self.clock.now() + 100 * HOUR;
        while !task.is_finished() {
            assert!(self.step(end).await, "the task never ends");
        }
        task.await.unwrap()
    }

    /// Returns when `guard` is lost.
    async fn loss_of(&self, guard: &Guard) -> Instant {
        self.until_ended(tokio::spawn(guard.lost())).await;
        self.clock.now()
    }

    async fn rival_can_lock(&self) -> bool {
        self.rival.mutex("name").try_lock().await.unwrap().is_some()
    }

    fn extensions(&self) -> usize {
        self.nodes.iter().map(|node| node.count(Kind::Extend)).sum()
    }

    fn fail_extensions(&self) {
        self.nodes
            .iter()
            .for_each(|node| node.refuses_connection(&[Kind::Extend]));
    }

    fn answer_extensions_after(&self, delay: Duration) {
        for node in &self.nodes {
            let clock = self.clock.clone();
            node.answers_after(&[Kind::Extend], move || {
                clock.sleep_until(clock.now() + delay)
            });
        }
    }
}

#[tokio::test]
async fn a_guard_renews_itself_for_a_day() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").expiry(HOUR).held().await;
    let begun = simulation.clock.now();

    while simulation.clock.now() < begun + 24 * HOUR {
        // No multiple of a renewal interval, so that the test meets every phase of a lease.
        simulation.pass(ms(1_037_037)).await;
        assert!(
            !simulation.rival_can_lock().await,
            "at {:?}",
            simulation.clock.now()
        );
    }

    assert!(guard.is_valid());
}

/// Returns the pauses between the renewals of one guard.
async fn pauses(renewals: usize) -> Vec<Duration> {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    let (mut pauses, mut renewed, mut end) =
        (Vec::new(), simulation.clock.now(), guard.valid_until());
    while pauses.len() < renewals {
        simulation.step(simulation.clock.now() + HOUR).await;
        if guard.valid_until() != end {
            end = guard.valid_until();
            // The nodes answer without delay.
            assert_eq!(end, simulation.clock.now() + TRUSTED);
            pauses.push(simulation.clock.now().saturating_since(renewed));
            renewed = simulation.clock.now();
        }
    }
    pauses
}

#[tokio::test]
async fn a_guard_renews_itself_after_a_third_of_its_time_less_up_to_a_tenth() {
    for pause in pauses(300).await {
        assert!(pause <= TRUSTED / 3, "{pause:?} is late");
        assert!(pause >= TRUSTED.mul_f64(0.3), "{pause:?} is early");
    }
}

#[tokio::test]
async fn a_guard_with_a_very_short_expiry_pauses_between_renewals() {
    let simulation = simulated(1);
    let _guard = simulation.redsync.mutex("name").expiry(ms(10)).held().await;

    // The clock does not advance meanwhile.
    settle().await;

    assert_eq!(
        simulation.extensions(),
        0,
        "renewed before any time has passed"
    );
}

#[tokio::test]
async fn renewal_times_are_random() {
    let mut pauses = pauses(100).await;

    pauses.sort_unstable();
    pauses.dedup();
    assert!(pauses.len() > 50, "{} different pauses", pauses.len());
    assert!(pauses[pauses.len() - 1] - pauses[0] > ms(100));
}

#[tokio::test]
async fn a_guard_without_renewal_is_lost_exactly_at_its_end() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").renew(false).held().await;
    let end = guard.valid_until();

    assert_eq!(simulation.loss_of(&guard).await, end);
}

#[tokio::test]
async fn the_lost_signal_does_not_complete_a_nanosecond_early() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").renew(false).held().await;
    let waiting = tokio::spawn(guard.lost());

    simulation.pass(TRUSTED - NANOSECOND).await;
    assert!(!waiting.is_finished());
    simulation.pass(NANOSECOND).await;

    assert!(waiting.is_finished());
}

#[tokio::test]
async fn a_guard_without_renewal_asks_no_node() {
    let simulation = simulated(3);
    let _guard = simulation.redsync.mutex("name").renew(false).held().await;

    simulation.pass(2 * EXPIRY).await;

    assert_eq!(simulation.extensions(), 0);
}

#[tokio::test]
async fn a_guard_with_max_hold_is_lost_shortly_before_that_time() {
    for tenths in (80..400).step_by(7) {
        let simulation = simulated(3);
        let max_hold = tenths * secs(1) / 10;
        let begun = simulation.clock.now();
        let guard = simulation
            .redsync
            .mutex("name")
            .max_hold(max_hold)
            .held()
            .await;

        let held = simulation.loss_of(&guard).await.saturating_since(begun);

        assert!(
            held <= max_hold,
            "held for {held:?} of at most {max_hold:?}"
        );
        // The drift allowance of the last lease, and twice that: the client does not renew for a
        // smaller gain.
        assert!(
            held >= max_hold - 3 * DRIFT,
            "held for {held:?} of at most {max_hold:?}"
        );
    }
}

#[tokio::test]
async fn another_client_gets_the_lock_after_max_hold() {
    let simulation = simulated(3);
    let _guard = simulation
        .redsync
        .mutex("name")
        .max_hold(secs(20))
        .held()
        .await;

    simulation.pass(secs(20) - 4 * DRIFT).await;
    assert!(!simulation.rival_can_lock().await);
    simulation.pass(4 * DRIFT).await;

    assert!(simulation.rival_can_lock().await);
}

#[tokio::test]
async fn a_max_hold_shorter_than_the_expiry_is_refused() {
    let simulation = simulated(3);
    let mutex = simulation
        .redsync
        .mutex("name")
        .max_hold(EXPIRY - NANOSECOND);

    let error = mutex.lock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert_contains(
        &error,
        &[
            "invalid max_hold",
            "7.999999999s is shorter than the expiry",
            "8s",
        ],
    );
}

#[tokio::test]
async fn extend_ignores_max_hold() {
    let simulation = simulated(3);
    let guard = simulation
        .redsync
        .mutex("name")
        .max_hold(secs(10))
        .held()
        .await;
    simulation.pass(secs(9)).await;

    guard.extend().await.unwrap();

    assert_eq!(guard.remaining(), TRUSTED);
}

#[tokio::test]
async fn renewals_keep_the_expiry_of_a_shorter_extension() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").expiry(HOUR).held().await;
    guard.extend_by(EXPIRY).await.unwrap();

    for _ in 0..100 {
        simulation.pass(secs(1)).await;
        assert!(
            guard.is_valid() && guard.remaining() <= TRUSTED,
            "{:?}",
            guard.remaining()
        );
    }

    assert!(simulation.extensions() > 60, "{}", simulation.extensions());
}

#[tokio::test]
async fn renewals_keep_the_expiry_of_a_longer_extension() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    guard.extend_by(HOUR).await.unwrap();

    simulation.pass(24 * HOUR).await;

    assert!(guard.remaining() > HOUR / 2, "{:?}", guard.remaining());
}

#[tokio::test]
async fn renewal_keeps_a_guard_after_a_dropped_shorter_extension() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").expiry(HOUR).held().await;
    simulation.answer_extensions_after(ms(10));
    {
        let mut extending = pin!(guard.extend_by(EXPIRY));
        let polled = poll_fn(|context| Poll::Ready(extending.as_mut().poll(context))).await;
        assert!(polled.is_pending());
    }
    assert!(guard.remaining() <= TRUSTED);

    simulation.pass(10 * MINUTE).await;

    assert!(guard.is_valid());
    assert!(!simulation.rival_can_lock().await);
}

#[tokio::test]
async fn failed_renewals_are_retried_until_the_end() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    let first_end = guard.valid_until();
    simulation.fail_extensions();
    simulation.pass(TRUSTED - ms(50)).await;
    assert_eq!(guard.valid_until(), first_end);

    simulation.answer_extensions_after(Duration::ZERO);
    simulation.pass(ms(50)).await;

    assert!(
        guard.valid_until() > first_end + TRUSTED / 2,
        "the guard is renewed"
    );
    assert!(guard.is_valid());
}

#[tokio::test]
async fn a_guard_whose_renewals_all_fail_is_lost_exactly_at_its_end() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    let end = guard.valid_until();
    simulation.fail_extensions();

    assert_eq!(simulation.loss_of(&guard).await, end);
}

#[tokio::test]
async fn failed_renewals_are_retried_with_pauses() {
    let simulation = simulated(1);
    let guard = simulation.redsync.mutex("name").held().await;
    simulation.fail_extensions();

    simulation.loss_of(&guard).await;

    let tries = simulation.extensions();
    assert!((5..100).contains(&tries), "{tries}");
}

#[tokio::test]
async fn a_guard_renews_itself_with_a_failing_minority() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    simulation.nodes[1].refuses_connection(&[Kind::Extend]);

    simulation.pass(5 * MINUTE).await;

    assert!(guard.is_valid());
}

#[tokio::test]
async fn a_lock_converted_to_a_lease_is_not_renewed_and_expires() {
    let simulation = simulated(3);
    let _lease = simulation.redsync.mutex("name").held().await.into_lease();

    simulation.pass(EXPIRY - NANOSECOND).await;
    assert!(!simulation.rival_can_lock().await);
    simulation.pass(NANOSECOND).await;

    assert!(simulation.rival_can_lock().await);
    assert_eq!(simulation.extensions(), 0);
}

#[tokio::test]
async fn an_adopted_guard_renews_itself() {
    let simulation = simulated(3);
    let lease = simulation.redsync.mutex("name").held().await.into_lease();
    let guard = simulation.rival.adopt(&lease).await.unwrap();

    simulation.pass(5 * MINUTE).await;

    assert!(guard.is_valid());
}

#[tokio::test]
async fn ten_thousand_guards_with_the_same_expiry_renew_themselves() {
    let simulation = simulated(1);
    let mut guards = Vec::new();
    for number in 0..10_000 {
        guards.push(simulation.redsync.mutex(number.to_string()).held().await);
    }

    simulation.pass(2 * EXPIRY).await;

    assert_eq!(
        guards.iter().filter(|guard| guard.is_valid()).count(),
        10_000
    );
    // Otherwise their releases would occupy the fallback runtime, which other tests need.
    for guard in guards {
        guard.unlock().await.unwrap();
    }
}

#[tokio::test]
async fn a_dropped_guard_is_not_renewed() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    simulation.pass(EXPIRY).await;
    drop(guard);
    settle().await;
    let extensions = simulation.extensions();
    assert!(extensions > 0, "the guard was renewed before the drop");

    simulation.pass(HOUR).await;

    assert_eq!(simulation.extensions(), extensions);
    assert_eq!(
        simulation.clock.next_wake(),
        None,
        "a task still waits for the clock"
    );
}

#[tokio::test]
async fn a_guard_dropped_during_its_renewal_is_released() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    simulation.answer_extensions_after(ms(10));
    while simulation.extensions() == 0 {
        simulation.step(simulation.clock.now() + HOUR).await;
    }

    drop(guard);
    simulation.pass(secs(1)).await;

    assert!(simulation.rival_can_lock().await);
}

#[tokio::test]
async fn a_renewal_answered_after_the_end_does_not_revive_the_guard() {
    let simulation = simulated(3);
    let guard = simulation
        .redsync
        .mutex("name")
        .timeout_factor(0.9)
        .held()
        .await;
    let end = guard.valid_until();
    simulation.fail_extensions();
    simulation.pass(TRUSTED - ms(100)).await;
    // From here on, the nodes extend at once but answer after the guard's end.
    simulation.answer_extensions_after(ms(200));

    assert_eq!(simulation.loss_of(&guard).await, end);
    simulation.pass(secs(1)).await;

    assert!(!guard.is_valid());
    assert!(simulation.extensions() > 0);
}

#[tokio::test]
async fn after_a_shutdown_locking_fails() {
    let simulation = simulated(3);
    let lease = simulation
        .redsync
        .mutex("handed on")
        .held()
        .await
        .into_lease();
    simulation.redsync.shutdown().await;

    assert_matches!(
        simulation.redsync.mutex("name").lock().await,
        Err(Error::ShutDown)
    );
    assert_matches!(
        simulation.redsync.mutex("name").try_lock().await,
        Err(Error::ShutDown)
    );
    assert_matches!(simulation.redsync.adopt(&lease).await, Err(Error::ShutDown));
}

#[tokio::test]
async fn a_shutdown_ends_waits() {
    let simulation = simulated(3);
    let _held = simulation.rival.mutex("name").held().await;
    let mutex = simulation.redsync.mutex("name");
    let waiting = both_ways(&mutex, Wait::forever(), ms(100))
        .map(|mutex| tokio::spawn(async move { mutex.lock().await }));
    settle().await;

    simulation.redsync.shutdown().await;

    for waiting in waiting {
        let waited = simulation.until_ended(waiting).await;
        assert_matches!(waited, Err(Error::ShutDown));
    }
}

#[tokio::test]
async fn after_a_shutdown_a_guard_is_not_renewed() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    let end = guard.valid_until();
    simulation.redsync.shutdown().await;

    let lost = simulation.loss_of(&guard).await;

    assert_eq!(lost, end);
    assert_eq!(simulation.extensions(), 0);
}

#[tokio::test]
async fn after_a_shutdown_a_guard_stays_valid_until_its_end() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    simulation.redsync.shutdown().await;

    simulation.pass(TRUSTED - NANOSECOND).await;

    assert!(guard.is_valid());
    assert!(!simulation.rival_can_lock().await);
}

#[tokio::test]
async fn after_a_shutdown_extend_still_works() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    simulation.redsync.shutdown().await;
    simulation.pass(secs(1)).await;

    guard.extend().await.unwrap();

    assert_eq!(guard.remaining(), TRUSTED);
}

#[tokio::test]
async fn an_idle_redsync_shuts_down_at_once() {
    let simulation = simulated(3);
    simulation
        .redsync
        .mutex("name")
        .held()
        .await
        .unlock()
        .await
        .unwrap();

    let done = timeout(DEADLINE, simulation.redsync.shutdown()).await;

    assert!(done.expect("shutdown does not wait for the clock"));
}

#[tokio::test]
async fn a_shutdown_waits_for_the_releases_of_dropped_guards() {
    let simulation = simulated(3);
    drop(simulation.redsync.mutex("name").held().await);

    assert!(simulation.redsync.shutdown().await);

    assert!(simulation.rival_can_lock().await);
}

#[tokio::test]
async fn a_shutdown_waits_for_pending_renewals() {
    let simulation = simulated(3);
    let guard = simulation.redsync.mutex("name").held().await;
    simulation.answer_extensions_after(ms(10));
    while simulation.extensions() == 0 {
        simulation.step(simulation.clock.now() + HOUR).await;
    }
    let (redsync, before) = (simulation.redsync.clone(), guard.valid_until());

    let shutdown = tokio::spawn(async move { redsync.shutdown().await });
    settle().await;
    assert!(!shutdown.is_finished());

    simulation.pass(ms(20)).await;
    assert!(!shutdown.await.unwrap(), "the guard is alive");
    assert!(guard.valid_until() > before);
}
