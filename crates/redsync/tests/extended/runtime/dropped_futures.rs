//! Futures dropped at random await points, under load. Another client can always take the lock
//! afterwards.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::support::{DEADLINE, both_ways, connect, wait_until_empty};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redsync::{Error, Guard, Redsync, Wait};
use redsync_testkit::{ms, secs, servers};
use tokio::task::{JoinSet, yield_now};

const EXPIRY: Duration = secs(2);
const TASKS: u64 = 8;
const ROUNDS: usize = 125;

/// What a busy machine may add to the time that the other client waits.
const TOLERANCE: Duration = secs(3);

/// Polls `future` up to `polls` times with short pauses, and drops it then. Returns its output if
/// it completes.
async fn dropped_after<T>(
    polls: usize,
    chance: &mut StdRng,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..polls {
        let polled = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
        if let Poll::Ready(output) = polled {
            return Some(output);
        }
        // Between none and all of the answers arrive in this pause.
        for _ in 0..chance.random_range(0..6) {
            yield_now().await;
        }
    }
    None
}

/// How many futures of each kind were dropped.
#[derive(Debug, Default)]
struct Dropped {
    locks: usize,
    extensions: usize,
    unlocks: usize,
    runs: usize,
}

/// Takes a lock, extends it, works under it and releases it. Drops one of these futures midway.
async fn one_round(
    redsync: &Redsync,
    name: &str,
    chance: &mut StdRng,
    dropped: &mut Dropped,
) -> Result<(), Error> {
    let polls = chance.random_range(0..8);
    let mutex = redsync.mutex(name).expiry(EXPIRY).timeout_factor(0.5);
    match chance.random_range(0..4) {
        0 => match dropped_after(polls, chance, mutex.lock()).await {
            None => dropped.locks += 1,
            Some(guard) => drop(guard?),
        },
        1 => {
            let guard = mutex.lock().await?;
            let extending = async { guard.extend().await };
            dropped.extensions +=
                usize::from(dropped_after(polls, chance, extending).await.is_none());
        }
        2 => {
            let guard = mutex.lock().await?;
            dropped.unlocks +=
                usize::from(dropped_after(polls, chance, guard.unlock()).await.is_none());
        }
        _ => {
            let guard = mutex.lock().await?;
            let work = guard.run(async {
                for _ in 0..40 {
                    yield_now().await;
                }
            });
            dropped.runs += usize::from(dropped_after(polls, chance, work).await.is_none());
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn another_client_gets_the_lock_after_any_dropped_future() {
    let seed = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(rand::random::<u64>);
    println!("SEED={seed}");
    let servers = servers(3);
    let (redsync, rivals) = (connect(&servers).await, connect(&servers).await);
    let mut load = JoinSet::new();
    for task in 0..TASKS {
        let redsync = redsync.clone();
        load.spawn(async move {
            loop {
                redsync
                    .mutex(format!("load:{task}"))
                    .lock()
                    .await?
                    .unlock()
                    .await?;
            }
            #[expect(unreachable_code, reason = "says what the errors are")]
            Ok::<(), Error>(())
        });
    }

    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let (redsync, rivals) = (redsync.clone(), rivals.clone());
        tasks.spawn(async move {
            let mut chance = StdRng::seed_from_u64(seed.wrapping_add(task));
            let mut dropped = Dropped::default();
            let mut longest = Duration::ZERO;
            for round in 0..redsync_testkit::repetitions(25, ROUNDS) {
                let name = format!("dropped:{task}:{}", round % 10);
                one_round(&redsync, &name, &mut chance, &mut dropped)
                    .await
                    .unwrap();
                let begun = Instant::now();
                let rival = rivals.mutex(&name).expiry(EXPIRY).timeout_factor(0.5);
                let [in_queue, polling] = both_ways(&rival, Wait::up_to(EXPIRY + TOLERANCE), ms(2));
                let rival = if chance.random() { in_queue } else { polling };
                let locked: Result<Guard, Error> = rival.lock().await;
                locked.unwrap().unlock().await.unwrap();
                longest = longest.max(begun.elapsed());
            }
            (dropped, longest)
        });
    }
    let (mut all, mut longest) = (Dropped::default(), Duration::ZERO);
    while let Some(done) = tasks.join_next().await {
        let (dropped, waited) = done.unwrap();
        all.locks += dropped.locks;
        all.extensions += dropped.extensions;
        all.unlocks += dropped.unlocks;
        all.runs += dropped.runs;
        longest = longest.max(waited);
    }
    load.shutdown().await;

    println!("{all:?}; the longest wait of a rival: {longest:?}");
    let least = redsync_testkit::repetitions(3, 50);
    assert!(
        [all.locks, all.extensions, all.unlocks, all.runs]
            .iter()
            .all(|dropped| *dropped > least),
        "{all:?}"
    );
    assert!(longest < EXPIRY + TOLERANCE);
    assert!(redsync.drain(DEADLINE).await);
    wait_until_empty(&servers);
}
