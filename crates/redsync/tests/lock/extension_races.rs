//! A caller's extension meets a background request with the former, shorter expiry.

use std::sync::atomic::{AtomicI32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use futures_util::FutureExt;
use redsync::Guard;
use redsync::clock::DrivenClock;
use redsync::node::MemoryNode;
use redsync_testkit::{ms, secs};
use tokio::time::{Instant, sleep};

use crate::support::calendar::Calendar;
use crate::support::delayed_node::settle;
use crate::support::hooked_clock::HookedClock;
use crate::support::scripted::Kind;
use crate::support::{Held, assert_taken, client_on};

#[tokio::test(start_paused = true)]
async fn an_extension_that_overtakes_a_renewal_lasts() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let mutex = calendar.client(&nodes).mutex("name");
    let guard = mutex.held().await;
    nodes[0].applies_after(&[Kind::Extend], || sleep(ms(100)));
    while nodes[0].count(Kind::Extend) == 0 {
        sleep(ms(20)).await;
    }
    nodes[0].answers(Kind::ALL);

    guard.extend_by(secs(60)).await.unwrap();

    drop(guard.into_lease());
    sleep(secs(59)).await;
    assert_taken(&mutex).await;
}

#[tokio::test(start_paused = true)]
async fn an_extension_waits_neither_for_a_hung_minority_nor_for_a_cancelled_one() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    let guard = calendar.client(&nodes).mutex("name").held().await;
    let began = Instant::now();

    nodes[0].hangs(Kind::ALL);
    guard.extend().await.unwrap();
    guard.extend_by(secs(30)).await.unwrap();
    nodes[1].hangs(Kind::ALL);
    assert!(guard.extend().now_or_never().is_none());
    nodes[1].answers(Kind::ALL);
    guard.extend_by(secs(60)).await.unwrap();

    assert_eq!(began.elapsed(), secs(0));
}

#[tokio::test]
async fn an_extension_at_any_moment_of_a_renewal_lasts() {
    at_each_reading(1, async |mutex, _, clock| {
        let guard = mutex.held().await;
        settle().await;
        clock.advance(secs(3));
        guard
    })
    .await;
}

#[tokio::test]
async fn an_extension_at_any_moment_after_a_long_wait_lasts() {
    at_each_reading(1, async |mutex, _, clock| {
        let (first, unrenewed) = (mutex.held().await, mutex.clone().renew(false));
        let hand_over = async {
            settle().await;
            clock.advance(secs(2));
            first.unlock().await.unwrap();
        };
        tokio::join!(unrenewed.held(), hand_over).0
    })
    .await;
}

#[tokio::test]
async fn an_extension_at_any_moment_of_a_repair_lasts() {
    at_each_reading(3, async |mutex, nodes, clock| {
        nodes[2].set_down(true);
        let guard = mutex.held().await;
        settle().await;
        nodes[2].set_down(false);
        clock.advance(secs(3));
        guard
    })
    .await;
}

/// `prepare` returns a guard whose background request is about to begin. That request stops at one
/// of its readings of the clock, and another thread extends meanwhile. The extension must last.
async fn at_each_reading(
    nodes: usize,
    prepare: impl AsyncFn(&redsync::Mutex, &[MemoryNode], &DrivenClock) -> Guard,
) {
    let readings = 12 * i32::try_from(nodes).unwrap();
    let mut excused = 0;
    for reading in 1..=readings {
        let ((start, started), (finish, finished)) = (mpsc::channel(), mpsc::channel::<()>());
        let (countdown, finished) = (Arc::new(AtomicI32::new(0)), Mutex::new(finished));
        let (left, start_early) = (Arc::clone(&countdown), start.clone());
        let hook = move || {
            if left.fetch_sub(1, SeqCst) == 1 {
                _ = start_early.send(());
                // The extension may be waiting for this very renewal.
                _ = finished.lock().unwrap().recv_timeout(ms(30));
            }
        };
        let clock = DrivenClock::new();
        let nodes: Vec<_> = (0..nodes)
            .map(|_| MemoryNode::with_clock(clock.clone()))
            .collect();
        let mutex =
            client_on(&HookedClock(clock.clone(), Arc::new(hook)), nodes.clone()).mutex("name");
        let guard = prepare(&mutex, &nodes, &clock).await;
        let runtime = tokio::runtime::Handle::current();
        let extending = thread::spawn(move || {
            started.recv().unwrap();
            let began = Instant::now();
            runtime.block_on(guard.extend_by(secs(60))).unwrap();
            drop(finish);
            (guard, began.elapsed())
        });

        countdown.store(reading, SeqCst);
        settle().await;

        _ = start.send(());
        clock.advance(ms(1));
        while !extending.is_finished() {
            sleep(ms(10)).await;
            clock.advance(ms(1));
        }
        let (guard, took) = extending.join().unwrap();
        // The client waits only that long for a stalled request. Then its guard promises less.
        let promised = guard.remaining();
        if promised <= secs(30) {
            assert!(took >= ms(250), "at reading {reading}");
            excused += 1;
        }
        drop(guard.into_lease());
        clock.advance(promised);
        assert_taken(&mutex).await;
    }
    assert!(excused < readings, "no extension has lasted");
}
