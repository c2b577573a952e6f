//! Several runtimes share the renewal of guards. A runtime that stalls, starts late or ends does
//! not harm the guards of the others.

use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use crate::support::runtimes::{current_thread, in_memory, multi_thread};
use crate::support::scripted::{Kind, Scripted};
use crate::support::timing::{RENEWED, await_renewals};
use crate::support::{DEADLINE, Held};
use redsync::Redsync;
use redsync::clock::DrivenClock;
use redsync_testkit::{RedisServer, ms, secs, servers};
use tokio::time::sleep;

#[test]
fn a_replaced_renewer_does_not_consume_the_notifications_of_its_successor() {
    let redsync = in_memory();
    let (stalled, healthy) = (current_thread(), multi_thread(2));
    let first = redsync
        .mutex("first")
        .expiry(ms(300))
        .timeout_factor(0.5)
        .renew(false);
    let _first = stalled.block_on(async {
        let guard = first.held().await;
        // Long enough for the renewer to start in this runtime.
        sleep(ms(20)).await;
        guard
    });
    // The renewer's first deadline passes while its runtime is stalled.
    thread::sleep(ms(450));

    let (_long, short) = healthy.block_on(async {
        let long = redsync.mutex("long").expiry(secs(60)).held().await;
        // Long enough for the new renewer to start and to sleep until the renewal of the long lock.
        sleep(ms(100)).await;
        (
            long,
            redsync
                .mutex("short")
                .expiry(RENEWED)
                .timeout_factor(0.5)
                .held()
                .await,
        )
    });

    await_renewals(&short);
}

#[test]
fn the_first_runtime_renews_guards_again_after_the_second_has_ended() {
    let redsync = in_memory();
    let lasting = multi_thread(1);
    let expiry = 2 * RENEWED;
    let guard = lasting
        .block_on(redsync.mutex("kept").expiry(expiry).lock())
        .expect("the lock is free");
    // Long enough for the renewal task to start in this runtime.
    thread::sleep(ms(50));
    // Blocks the only worker until the second runtime has taken over and ended.
    let (unblock, is_unblocked) = mpsc::channel::<()>();
    lasting.spawn(async move { is_unblocked.recv() });
    // The renewal is due after a third of the expiry. This makes it overdue.
    thread::sleep(expiry / 3 + ms(120));
    let passing = current_thread();
    passing.block_on(async {
        redsync.mutex("other").held().await.unlock().await.unwrap();
        // Long enough for the renewal task to start in this runtime.
        sleep(ms(20)).await;
    });
    drop(passing);
    drop(unblock);

    await_renewals(&guard);
}

#[test]
fn a_busy_runtime_still_renews_its_guards() {
    let redsync = in_memory();
    let busy = current_thread();
    busy.block_on(async {
        let guard = redsync.mutex("kept").expiry(secs(4)).held().await;
        let callers: Vec<_> = (0..10)
            .map(|caller| {
                let redsync = redsync.clone();
                tokio::spawn(async move {
                    let end = Instant::now() + secs(6);
                    while Instant::now() < end {
                        let mutex = redsync.mutex(format!("busy:{caller}"));
                        let guard = mutex.held().await;
                        // Each caller blocks the only thread for 10 ms, so a new renewer waits
                        // 100 ms for its turn.
                        thread::sleep(ms(10));
                        guard.unlock().await.unwrap();
                        tokio::task::yield_now().await;
                    }
                })
            })
            .collect();
        for caller in callers {
            caller.await.unwrap();
        }
        assert!(
            guard.is_valid(),
            "each new renewal task was replaced before it ran"
        );
    });
}

#[test]
fn another_runtime_repeats_a_renewal_of_a_stalled_one() {
    let node = Scripted::new();
    node.hangs(&[Kind::Extend]);
    let redsync = Redsync::new(node.clone()).unwrap();
    let (stalled, healthy) = (current_thread(), multi_thread(1));
    let guard = stalled.block_on(async {
        let guard = redsync.mutex("name").expiry(secs(4)).held().await;
        // The renewal starts and gets no answer. Then no thread drives this runtime any more.
        while node.count(Kind::Extend) == 0 {
            assert!(guard.is_valid(), "no renewal starts");
            sleep(ms(1)).await;
        }
        node.answers(&[Kind::Extend]);
        guard
    });

    healthy.spawn(guard.lost());

    await_renewals(&guard);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_does_not_wait_for_hung_nodes_once_the_loss_is_certain() {
    let (servers, clock) = (servers(5), DrivenClock::new());
    let builder = Redsync::builder().restart_guard(false).clock(clock.clone());
    let redsync = builder
        .urls(servers.iter().map(RedisServer::url))
        .connect()
        .await
        .unwrap();
    let (called, is_called) = mpsc::channel();
    servers[3..].iter().for_each(RedisServer::pause);
    let guard = redsync
        .mutex("name")
        .on_lost(move |_| called.send(()).unwrap())
        .held()
        .await;
    servers[0].flushall();

    // A renewal is due. The clock stops there, so the requests to the hung nodes never time out.
    clock.advance(guard.remaining() / 2);

    is_called
        .recv_timeout(DEADLINE)
        .expect("on_lost does not wait for the hung nodes");
    assert!(!guard.is_valid());
    servers[3..].iter().for_each(RedisServer::resume);
}
