//! On a driven clock, every bound is exact, and hours pass in microseconds.

use std::time::Duration;

use crate::support::delayed_node::settle;
use crate::support::{DEADLINE, Held, assert_free, assert_taken, both_ways, client_on};
use redsync::clock::{Clock, DrivenClock, Instant};
use redsync::inspect::{LockState, TimeLeft};
use redsync::node::MemoryNode;
use redsync::{ErrorKind, Guard, Redsync, Wait};
use redsync_testkit::{ms, secs};
use tokio::task::JoinHandle;

const NANOSECOND: Duration = Duration::from_nanos(1);
const HOUR: Duration = secs(3600);

/// An expiry of 8 s, less 1 % and 2 ms.
const TRUSTED: Duration = ms(8_000 - 80 - 2);

fn simulated(nodes: usize) -> (DrivenClock, Redsync) {
    let clock = DrivenClock::new();
    let nodes: Vec<_> = (0..nodes)
        .map(|_| MemoryNode::with_clock(clock.clone()))
        .collect();
    let redsync = client_on(&clock, nodes);
    (clock, redsync)
}

/// Advances the clock from sleeper to sleeper until `task` ends.
async fn run_to_end<T>(clock: &DrivenClock, task: JoinHandle<T>) -> T {
    let mut steps = 0..100_000;
    settle().await;
    while !task.is_finished() {
        assert!(
            steps.next().is_some(),
            "the task never ends, at {:?}",
            clock.now()
        );
        if let Some(next) = clock.next_wake() {
            clock.advance(next.saturating_since(clock.now()));
        }
        settle().await;
    }
    task.await.unwrap()
}

async fn held(redsync: &Redsync, expiry: Duration) -> Guard {
    redsync.mutex("name").expiry(expiry).held().await
}

#[tokio::test]
async fn valid_until_is_the_send_time_plus_expiry_less_drift() {
    for nodes in [1, 3, 5] {
        let (clock, redsync) = simulated(nodes);
        clock.advance(Duration::from_nanos(123_456_789));
        let sent = clock.now();

        let guard = redsync.mutex("name").held().await;

        assert_eq!(guard.valid_until(), sent + TRUSTED);
        assert_eq!(guard.remaining(), TRUSTED);
    }
}

#[tokio::test]
async fn the_drift_factor_is_a_share_of_the_expiry() {
    let (clock, redsync) = simulated(3);
    let mutex = redsync.mutex("name").expiry(secs(10)).drift_factor(0.25);

    let guard = mutex.held().await;

    let trusted = secs(10) - ms(2_500 + 2);
    assert_eq!(guard.valid_until(), clock.now() + trusted);
}

#[tokio::test]
async fn a_guard_is_valid_until_the_exact_nanosecond() {
    let (clock, redsync) = simulated(3);
    let guard = redsync.mutex("name").held().await;

    clock.advance(TRUSTED - NANOSECOND);
    assert!(guard.is_valid());
    assert_eq!(guard.remaining(), NANOSECOND);

    clock.advance(NANOSECOND);
    assert!(!guard.is_valid());
    assert_eq!(guard.remaining(), Duration::ZERO);
}

#[tokio::test]
async fn extending_succeeds_until_the_last_nanosecond() {
    let (clock, redsync) = simulated(3);
    let guard = redsync.mutex("name").held().await;

    clock.advance(TRUSTED - NANOSECOND);
    guard.extend().await.unwrap();
    assert_eq!(guard.valid_until(), clock.now() + TRUSTED);

    clock.advance(TRUSTED);
    assert_eq!(guard.extend().await.unwrap_err().kind(), ErrorKind::Lost);
    assert!(!guard.is_valid());
}

#[tokio::test]
async fn a_guard_ends_before_its_leases() {
    let (clock, redsync) = simulated(3);
    let guard = redsync.mutex("name").held().await;

    clock.advance(TRUSTED);

    assert!(!guard.is_valid());
    assert_taken(&redsync.mutex("name")).await;
    clock.advance(secs(8) - TRUSTED);
    assert_free(&redsync.mutex("name")).await;
}

#[tokio::test]
async fn an_hour_on_the_driven_clock_takes_no_real_time() {
    let began = std::time::Instant::now();
    let (clock, redsync) = simulated(3);
    let guard = held(&redsync, HOUR).await;

    clock.advance(HOUR / 2);
    assert!(guard.is_valid());
    clock.advance(HOUR / 2);

    assert!(!guard.is_valid());
    assert!(began.elapsed() < DEADLINE);
}

#[tokio::test]
async fn a_guard_can_be_extended_for_a_day() {
    let (clock, redsync) = simulated(5);
    let guard = held(&redsync, HOUR).await;
    let begun = clock.now();
    while clock.now() < begun + 24 * HOUR {
        clock.advance(HOUR * 5 / 8);
        guard.extend().await.unwrap();
        assert_taken(&redsync.mutex("name")).await;
    }
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn a_waiter_gets_the_lock_when_the_lease_ends() {
    // A waiter asks shortly after the end of the lease, a polling caller at its next try.
    for (polls, late) in [(false, secs(1) / 100), (true, secs(1))] {
        let (clock, redsync) = simulated(3);
        let abandoned = held(&redsync, secs(100)).await;
        let end = clock.now() + secs(100);
        abandoned.into_lease();
        let wait = if polls {
            Wait::forever().retry_delay(secs(1))
        } else {
            Wait::forever()
        };
        let mutex = redsync.mutex("name").wait(wait);

        let guard = run_to_end(&clock, tokio::spawn(async move { mutex.lock().await }))
            .await
            .unwrap();

        assert!(
            clock.now() >= end && clock.now() <= end + late,
            "{:?}",
            clock.now()
        );
        assert!(guard.is_valid());
    }
}

#[tokio::test]
async fn a_waiter_gets_the_lock_at_the_moment_of_the_unlock() {
    let (clock, redsync) = simulated(3);
    let guard = held(&redsync, HOUR).await;
    let mutex = redsync.mutex("name");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    settle().await;
    let now = clock.now();

    guard.unlock().await.unwrap();

    let _guard = run_to_end(&clock, waiting).await.unwrap();
    assert_eq!(clock.now(), now);
}

#[tokio::test]
async fn a_polling_caller_gets_the_lock_at_its_next_try_after_an_unlock() {
    let (clock, redsync) = simulated(3);
    let guard = held(&redsync, HOUR).await;
    let mutex = redsync
        .mutex("name")
        .wait(Wait::forever().retry_delay(secs(1)));
    let waiting = tokio::spawn(async move { mutex.lock().await });
    settle().await;
    let next_try = clock.now() + secs(1);

    guard.unlock().await.unwrap();

    let _guard = run_to_end(&clock, waiting).await.unwrap();
    assert_eq!(clock.now(), next_try);
}

#[tokio::test]
async fn a_wait_ends_exactly_at_its_limit() {
    let (clock, redsync) = simulated(3);
    let _held = held(&redsync, 10 * HOUR).await;
    for mutex in both_ways(&redsync.mutex("name"), Wait::up_to(secs(300)), secs(7)) {
        let begun = clock.now();

        let error = run_to_end(&clock, tokio::spawn(async move { mutex.lock().await }))
            .await
            .unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Taken);
        assert_eq!(clock.now(), begun + secs(300));
    }
}

#[tokio::test]
async fn a_wait_has_no_limit_by_default() {
    let (clock, redsync) = simulated(3);
    let guard = held(&redsync, 10 * HOUR).await;
    let mutex = redsync.mutex("name").expiry(secs(160));
    let waiting = tokio::spawn(async move { mutex.lock().await });
    let begun = clock.now();
    settle().await;
    while clock.now() < begun + HOUR {
        clock.advance(secs(20));
        settle().await;
    }
    assert!(!waiting.is_finished());

    guard.unlock().await.unwrap();

    assert!(run_to_end(&clock, waiting).await.unwrap().is_valid());
}

#[tokio::test]
async fn polling_gives_up_after_32_tries_and_31_pauses() {
    let (clock, redsync) = simulated(1);
    let _held = held(&redsync, HOUR).await;
    let begun = clock.now();
    let mutex = redsync
        .mutex("name")
        .wait(Wait::tries(32).retry_delay(secs(1)));

    let error = run_to_end(&clock, tokio::spawn(async move { mutex.lock().await }))
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
    assert_eq!(clock.now(), begun + secs(31));
}

#[tokio::test]
async fn polling_pauses_for_50_to_250_ms_by_default() {
    let (clock, redsync) = simulated(1);
    let _held = held(&redsync, HOUR).await;
    let begun = clock.now();
    let mutex = redsync.mutex("name").wait(Wait::tries(32));

    let error = run_to_end(&clock, tokio::spawn(async move { mutex.lock().await }))
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
    let took = clock.now().saturating_since(begun);
    let (least, most) = (ms(50), ms(250));
    assert!(took >= 31 * least && took <= 31 * most, "{took:?}");
}

#[tokio::test]
async fn a_shorter_extension_shortens_the_guard() {
    let (clock, redsync) = simulated(3);
    let guard = held(&redsync, HOUR).await;

    guard.extend_by(secs(8)).await.unwrap();

    assert_eq!(guard.valid_until(), clock.now() + TRUSTED);
}

#[tokio::test]
async fn the_time_of_an_adopted_guard_starts_at_the_adoption() {
    let (clock, redsync) = simulated(3);
    let lease = redsync.mutex("name").held().await.into_lease();
    clock.advance(secs(7));

    let guard = redsync.adopt(&lease).await.unwrap();

    assert_eq!(guard.valid_until(), clock.now() + TRUSTED);
}

#[tokio::test]
async fn inspect_reports_the_exact_remaining_time() {
    let (clock, redsync) = simulated(3);
    let guard = held(&redsync, HOUR).await;
    clock.advance(ms(1234));

    let state = redsync.inspect("name").await.unwrap().state();

    let LockState::Held(holder) = state else {
        panic!("{state:?}");
    };
    assert_eq!(holder.time_left(), TimeLeft::For(HOUR - ms(1234)));
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn no_two_guards_are_valid_at_the_same_time() {
    let (clock, redsync) = simulated(5);
    let mut last: Option<Guard> = None;
    let mut taken_over = 0;
    // No divisor of the expiry, so that the test meets every phase of a lease.
    for _ in 0..2_000 {
        clock.advance(ms(37));
        if let Some(guard) = redsync
            .mutex("name")
            .expiry(secs(1))
            .try_lock()
            .await
            .unwrap()
        {
            let overlaps = last.as_ref().is_some_and(Guard::is_valid);
            assert!(!overlaps, "two guards at {:?}", clock.now());
            taken_over += 1;
            last = Some(guard);
        }
    }
    assert!(taken_over > 50, "{taken_over}");
}

#[tokio::test]
async fn a_driven_clock_starts_at_zero() {
    let (clock, redsync) = simulated(1);

    let guard = redsync.mutex("name").held().await;

    assert_eq!(clock.now(), Instant::default());
    assert_eq!(guard.valid_until(), Instant::default() + TRUSTED);
}
