//! Several runtimes share the renewal of guards. A runtime that stalls, starts late or ends does not harm the
//! guards of the others.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::scripted::{Kind, Scripted};
use crate::support::{DEADLINE, connect};
use redsync::Redsync;
use redsync::node::MemoryNode;
use redsync_testkit::{servers, wait_until};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

const MILLIS: Duration = Duration::from_millis(1);

/// The best round counts. If the machine stalls for an expiry, every lock is lost.
const ROUNDS: usize = 3;

fn held_in_some_round(holds: impl Fn() -> bool) -> bool {
    (0..ROUNDS).any(|_| holds())
}

fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn multi_thread(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap()
}

/// A client of a memory node, which needs no runtime.
fn in_memory() -> Redsync {
    Redsync::new(MemoryNode::new()).unwrap()
}

#[test]
fn a_replaced_keeper_does_not_consume_the_notifications_of_its_successor() {
    let is_held = held_in_some_round(|| {
        let redsync = in_memory();
        let (stalled, healthy) = (current_thread(), multi_thread(2));
        let first = redsync.mutex("first").expiry(300 * MILLIS).timeout_factor(0.5).renew(false);
        let _first = stalled.block_on(async {
            let guard = first.lock().await.unwrap();
            // Long enough for the keeper to start in this runtime.
            sleep(20 * MILLIS).await;
            guard
        });
        // The keeper's first deadline passes while its runtime is stalled.
        thread::sleep(450 * MILLIS);

        let (_long, short) = healthy.block_on(async {
            let long = redsync.mutex("long").expiry(Duration::from_secs(60)).lock().await.unwrap();
            // Long enough for the new keeper to start and to sleep until the renewal of the long lock.
            sleep(100 * MILLIS).await;
            (long, redsync.mutex("short").expiry(600 * MILLIS).timeout_factor(0.5).lock().await.unwrap())
        });
        // Several expiries of the short lock.
        thread::sleep(2_000 * MILLIS);
        short.is_valid()
    });
    assert!(is_held, "the guard was not renewed");
}

#[test]
fn the_first_runtime_renews_guards_again_after_the_second_has_ended() {
    let is_held = held_in_some_round(|| {
        let redsync = in_memory();
        let lasting = multi_thread(1);
        let guard =
            lasting.block_on(redsync.mutex("kept").expiry(1_500 * MILLIS).lock()).expect("the lock is free");
        // Blocks the only worker until after the renewal is due.
        lasting.spawn(async { thread::sleep(700 * MILLIS) });
        // The renewal is overdue now.
        thread::sleep(620 * MILLIS);
        let passing = current_thread();
        passing.block_on(async {
            redsync.mutex("other").lock().await.unwrap().unlock().await.unwrap();
        });
        drop(passing);

        // Several expiries of the lock.
        thread::sleep(4_000 * MILLIS);
        guard.is_valid()
    });
    assert!(is_held, "the remaining runtime did not renew the guard");
}

#[test]
fn a_busy_runtime_still_renews_its_guards() {
    // A keeper that is replaced every time could still run in some rounds. So all rounds but one must
    // succeed.
    let mut held = 0;
    for _ in 0..ROUNDS {
        let redsync = in_memory();
        let busy = current_thread();
        held += usize::from(busy.block_on(async {
            let guard = redsync.mutex("kept").expiry(Duration::from_secs(4)).lock().await.unwrap();
            let callers: Vec<_> = (0..10)
                .map(|caller| {
                    let redsync = redsync.clone();
                    tokio::spawn(async move {
                        let end = Instant::now() + Duration::from_secs(6);
                        while Instant::now() < end {
                            let mutex = redsync.mutex(format!("busy:{caller}"));
                            let guard = mutex.lock().await.unwrap();
                            // Each caller blocks the only thread for 10 ms, so a new keeper waits 100 ms for
                            // its turn.
                            thread::sleep(10 * MILLIS);
                            guard.unlock().await.unwrap();
                            tokio::task::yield_now().await;
                        }
                    })
                })
                .collect();
            for caller in callers {
                caller.await.unwrap();
            }
            guard.is_valid()
        }));
        if held == ROUNDS - 1 {
            return;
        }
    }
    panic!("each new keeper was replaced before it ran");
}

#[test]
fn another_runtime_repeats_a_renewal_of_a_stalled_one() {
    let is_held = held_in_some_round(|| {
        let node = Scripted::new();
        node.hangs(&[Kind::Extend]);
        let redsync = Redsync::new(node.clone()).unwrap();
        let (stalled, healthy) = (current_thread(), multi_thread(1));
        let guard = stalled.block_on(async {
            let guard = redsync.mutex("name").expiry(Duration::from_secs(4)).lock().await.unwrap();
            // The renewal starts and gets no answer. Then no thread drives this runtime any more.
            while node.count(Kind::Extend) == 0 {
                sleep(MILLIS).await;
            }
            node.answers(&[Kind::Extend]);
            guard
        });

        let lost = healthy.block_on(async { timeout(Duration::from_secs(6), guard.lost()).await });
        lost.is_err()
    });
    assert!(is_held, "no other runtime repeated the renewal");
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_does_not_wait_for_hung_nodes_once_the_loss_is_certain() {
    let mut least = Duration::MAX;
    for _ in 0..ROUNDS {
        let servers = servers(5);
        let redsync = connect(&servers).await;
        let called_at: Arc<Mutex<Option<Instant>>> = Arc::default();
        let hook = Arc::clone(&called_at);
        // With this expiry, each request may take 500 ms.
        let mutex = redsync.mutex("name").expiry(10_000 * MILLIS);
        let mutex = mutex.on_lost(move |_| *hook.lock().unwrap() = Some(Instant::now()));
        servers[3..].iter().for_each(|server| server.pause());
        let guard = mutex.lock().await.unwrap();
        servers[0].flushall();

        while guard.is_valid() {
            sleep(MILLIS).await;
        }
        let lost = Instant::now();
        wait_until("on_lost is called", DEADLINE, || called_at.lock().unwrap().is_some());

        let late = called_at.lock().unwrap().unwrap().saturating_duration_since(lost);
        println!("on_lost was called {late:?} after the loss");
        least = least.min(late);
        servers[3..].iter().for_each(|server| server.resume());
        if least < 100 * MILLIS {
            break;
        }
    }
    assert!(least < 100 * MILLIS, "{least:?}: on_lost waited for the hung nodes");
}
