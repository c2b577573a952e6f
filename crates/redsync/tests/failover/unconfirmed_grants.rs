//! Pushed grants of restarted nodes. They do not count until the node's uptime exceeds the expiry
//! plus drift.

use std::time::Duration;

use crate::support::Held as _;
use crate::support::delayed_node::settle;
use crate::support::scripted::Scripted;
use redsync::clock::{Clock, DrivenClock, Instant};
use redsync::node::Node;
use redsync::{Guard, Redsync};
use redsync_testkit::{ms, secs};
use tokio::task::JoinHandle;

const EXPIRY: Duration = secs(8);
/// The expiry plus the drift allowance.
const QUARANTINE: Duration = ms(8_082);

/// The token of the waiter's guard, if that guard is valid.
type Held = Option<String>;

/// Restarts some of three nodes, waits for `before`, and then releases the lock to a waiter.
/// Returns the clock, the waiter, the time of the restart and the token of the new holder.
async fn handed_over(
    restarted: usize,
    before: Duration,
    is_fenced: bool,
) -> (DrivenClock, JoinHandle<Held>, Instant, String) {
    let clock = DrivenClock::new();
    clock.advance(secs(100));
    let nodes = [0; 3].map(|_| Scripted::with_clock(clock.clone()));
    let redsync = || {
        let builder = Redsync::builder().clock(clock.clone()).restart_guard(true);
        builder.nodes(nodes.clone()).build().unwrap()
    };
    let (first, second) = (redsync(), redsync());
    let holder = first.mutex("name").expiry(EXPIRY).held().await;
    settle().await;
    let waiter = tokio::spawn(async move {
        let mutex = second.mutex("name").expiry(EXPIRY);
        match is_fenced {
            true => token_if_valid(&mutex.fenced().held().await),
            false => token_if_valid(&mutex.held().await),
        }
    });
    settle().await;
    nodes[..restarted].iter().for_each(Scripted::restart);
    let at = clock.now();
    while clock.now() < at + before {
        let next = clock
            .next_wake()
            .map_or(at + before, |next| next.min(at + before));
        clock.advance(next.saturating_since(clock.now()));
        settle().await;
    }
    let name = holder.name().clone();
    holder.unlock().await.unwrap();
    let look = nodes[0].inspect(&name).await.unwrap();
    settle().await;
    (
        clock,
        waiter,
        at,
        look.holder
            .expect("the lock has a new holder")
            .token()
            .to_owned(),
    )
}

/// Advances the clock until `task` ends. Returns its output and the time.
async fn drive<T>(clock: &DrivenClock, task: JoinHandle<T>) -> (T, Instant) {
    while !task.is_finished() {
        let next = clock.next_wake().expect("a task waits for the clock");
        clock.advance(next.saturating_since(clock.now()));
        settle().await;
    }
    (task.await.unwrap(), clock.now())
}

#[tokio::test]
async fn a_restarted_minority_does_not_delay_a_hand_over() {
    let (_, waiter, _, token) = handed_over(1, Duration::ZERO, false).await;
    assert!(waiter.is_finished());
    assert_eq!(waiter.await.unwrap(), Some(token));
}

#[tokio::test]
async fn pushed_grants_of_a_restarted_majority_count_only_after_its_quarantine() {
    let (clock, waiter, restarted, token) = handed_over(2, Duration::ZERO, false).await;
    assert!(
        !waiter.is_finished(),
        "a majority may have forgotten another holder"
    );

    let (held, acquired_at) = drive(&clock, waiter).await;

    assert!(
        acquired_at >= restarted + QUARANTINE,
        "{:?} after the restart",
        acquired_at.saturating_since(restarted)
    );
    assert!(
        acquired_at < restarted + QUARANTINE + ms(200),
        "more than 200 ms after the quarantine"
    );
    assert_eq!(
        held,
        Some(token),
        "the waiter keeps the lease of the hand-over"
    );
}

#[tokio::test]
async fn leases_from_the_quarantine_of_a_majority_never_supply_a_fence() {
    for before in [Duration::ZERO, QUARANTINE - ms(40)] {
        let (clock, waiter, restarted, token) = handed_over(2, before, true).await;
        assert!(
            !waiter.is_finished(),
            "a majority may have forgotten another holder"
        );

        let (held, acquired_at) = drive(&clock, waiter).await;

        assert!(
            acquired_at >= restarted + QUARANTINE,
            "{:?} after the restart",
            acquired_at.saturating_since(restarted)
        );
        // The nodes may have used these counter values before the restart. The waiter must draw a
        // new token.
        let held = held.expect("the guard is valid");
        assert_ne!(held, token, "handed over {before:?} after the restart");
    }
}

fn token_if_valid<F>(guard: &Guard<F>) -> Option<String> {
    guard.is_valid().then(|| guard.token().to_string())
}
