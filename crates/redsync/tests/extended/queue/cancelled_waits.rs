//! Thousands of waits are cancelled at random moments while other clients contend. The lock never
//! gets stuck, and no key is left.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use crate::support::seed::seed;
use crate::support::{DEADLINE, Held, connect, keys_on};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redsync::clock::{Clock, Instant, SystemClock};
use redsync::{Error, Guard, Redsync};
use redsync_testkit::{secs, servers};
use tokio::time::timeout;

const CANCELLED: usize = 10_000;
const EXPIRY: Duration = secs(2);
/// So that a stall of the machine fails no request.
const TIMEOUT_FACTOR: f64 = 0.75;
const CLIENTS: usize = 4;

/// State shared by all tasks.
#[derive(Default)]
struct Shared {
    cancelled: AtomicUsize,
    acquired: AtomicUsize,
    is_over: AtomicBool,
    overlap_count: AtomicUsize,
    /// The time of the last acquisition, and the longest gap between two.
    last: Mutex<(Instant, Duration)>,
    is_held: AtomicBool,
}

impl Shared {
    /// Holds the lock briefly and checks that no other task does.
    async fn hold(&self, guard: Guard, random: &mut StdRng) {
        let now = SystemClock.now();
        {
            let mut last = self.last.lock().unwrap();
            let (before, longest) = *last;
            *last = (now, longest.max(now.saturating_since(before)));
        }
        self.acquired.fetch_add(1, Ordering::Relaxed);
        let overlaps = self.is_held.swap(true, Ordering::SeqCst);
        if overlaps {
            self.overlap_count.fetch_add(1, Ordering::Relaxed);
        }
        for _ in 0..random.random_range(0..4) {
            tokio::task::yield_now().await;
        }
        assert!(guard.is_valid());
        self.is_held.store(false, Ordering::SeqCst);
        if random.random_bool(0.5) {
            guard.unlock().await.unwrap();
        }
    }
}

/// When a task cancels its wait.
enum CancelPoint {
    /// After this number of polls.
    Poll(u32),
    /// After this time, with the precision of timers.
    Later(Duration),
}

impl CancelPoint {
    fn any(random: &mut StdRng) -> Self {
        match random.random_range(0..4) {
            0 => Self::Poll(1),
            1 => Self::Poll(random.random_range(2..12)),
            2 => Self::Later(Duration::from_micros(random.random_range(0..3_000))),
            _ => Self::Later(Duration::from_micros(random.random_range(0..30_000))),
        }
    }
}

/// Locks the mutex until `moment`. Returns `None` if the wait was cancelled.
async fn lock_until(mutex: &redsync::Mutex, moment: CancelPoint) -> Option<Result<Guard, Error>> {
    match moment {
        CancelPoint::Later(time) => timeout(time, mutex.lock()).await.ok(),
        CancelPoint::Poll(most) => {
            let mut wait = pin!(mutex.lock());
            let mut polls = 0;
            poll_fn(|context| {
                polls += 1;
                match wait.as_mut().poll(context) {
                    Poll::Ready(locked) => Poll::Ready(Some(locked)),
                    Poll::Pending if polls >= most => Poll::Ready(None),
                    Poll::Pending => Poll::Pending,
                }
            })
            .await
        }
    }
}

/// Cancels waits until the test is over.
async fn cancel_waits(redsync: Redsync, shared: Arc<Shared>, mut random: StdRng) {
    let mutex = redsync
        .mutex("name")
        .expiry(EXPIRY)
        .timeout_factor(TIMEOUT_FACTOR);
    while !shared.is_over.load(Ordering::Relaxed) {
        match lock_until(&mutex, CancelPoint::any(&mut random)).await {
            Some(locked) => shared.hold(locked.unwrap(), &mut random).await,
            None => {
                let cancelled = shared.cancelled.fetch_add(1, Ordering::Relaxed) + 1;
                if cancelled >= redsync_testkit::repetitions(1_000, CANCELLED) {
                    shared.is_over.store(true, Ordering::Relaxed);
                }
            }
        }
    }
}

/// Contends without cancelling.
async fn contend(redsync: Redsync, shared: Arc<Shared>, mut random: StdRng) {
    let mutex = redsync
        .mutex("name")
        .expiry(EXPIRY)
        .timeout_factor(TIMEOUT_FACTOR);
    while !shared.is_over.load(Ordering::Relaxed) {
        let guard = mutex.held().await;
        shared.hold(guard, &mut random).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_cancelled_waits_leave_no_stuck_lock_and_no_keys() {
    let (seed, mut random) = seed();
    println!("seed {seed}");
    let servers = servers(3);
    let shared = Arc::new(Shared::default());
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(connect(&servers).await);
    }
    shared.last.lock().unwrap().0 = SystemClock.now();
    let mut tasks = Vec::new();
    for number in 0..4 * CLIENTS {
        let (client, shared) = (clients[number % CLIENTS].clone(), Arc::clone(&shared));
        let random = StdRng::seed_from_u64(random.random());
        tasks.push(match number < CLIENTS {
            true => tokio::spawn(contend(client, shared, random)),
            false => tokio::spawn(cancel_waits(client, shared, random)),
        });
    }
    let began = SystemClock.now();
    for task in tasks {
        timeout(secs(120), task)
            .await
            .expect("every task ends")
            .unwrap();
    }
    let took = SystemClock.now().saturating_since(began);
    for client in &clients {
        assert!(
            client.drain(DEADLINE).await,
            "background work ends; seed {seed}"
        );
    }
    let left = keys_on(&servers);
    let longest = shared.last.lock().unwrap().1;
    let (cancelled, acquired) = (
        shared.cancelled.load(Ordering::Relaxed),
        shared.acquired.load(Ordering::Relaxed),
    );
    println!(
        "{cancelled} cancelled and {acquired} acquired in {took:?}; the longest gap between two holders: {longest:?}"
    );
    assert_eq!(
        shared.overlap_count.load(Ordering::Relaxed),
        0,
        "two tasks held the lock; seed {seed}"
    );
    assert!(
        longest <= EXPIRY,
        "the lock was stuck for {longest:?}; seed {seed}"
    );
    assert_eq!(left, [], "keys are left; seed {seed}");
}
