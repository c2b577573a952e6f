//! What a caller sees at the end of a wait, and just after it, in simulated time.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use redsync::clock::DrivenClock;
use redsync::node::MemoryNode;
use redsync::{ErrorKind, Guard, Redsync};
use redsync_simulation::{Connection, Millis, Route, Server, SimulatedClock, simulate};
use redsync_testkit::secs;
use tokio::time::{sleep, timeout};

use crate::support::runtimes::current_thread;
use crate::support::{Held, assert_taken, client_on};

const MINUTE: Duration = secs(60);

/// Returns a client of `servers`. `delay` gets the index of a server, and the time of a message.
fn client(
    servers: &[Server],
    clock: SimulatedClock,
    delay: fn(usize, Millis) -> Millis,
) -> Redsync {
    let connect = |(index, server)| {
        let delay = Arc::new(move |now| delay(index, now));
        Connection::new(
            server,
            &Route {
                delay,
                has_pushes: true,
            },
        )
    };
    let nodes: Vec<_> = servers.iter().enumerate().map(connect).collect();
    client_on(&clock, nodes)
}

/// Returns a guard without renewal, whose caller has waited for two seconds.
async fn guard_after_a_wait(redsync: &Redsync) -> Guard {
    let mutex = redsync.mutex("report");
    let holding = mutex.run(sleep(secs(2)));
    let (held, guard) = tokio::join!(biased; holding, mutex.clone().renew(false).lock());
    held.unwrap();
    guard.unwrap()
}

#[test]
fn an_extension_right_after_a_wait_has_its_whole_expiry() {
    // The background extension has not begun, or is in flight.
    for pause in [None, Some(secs(1) / 1_000)] {
        simulate(async |clock| {
            let redsync = client(&Server::start(1, clock), clock, |_, _| 2);
            let guard = guard_after_a_wait(&redsync).await;
            if let Some(pause) = pause {
                sleep(pause).await;
            }

            guard.extend_by(MINUTE).await.unwrap();

            assert!(guard.remaining() > secs(59), "{guard:?}");
            sleep(secs(58)).await;
            assert!(guard.is_valid());
            assert_taken(&redsync.mutex("report")).await;
            sleep(secs(2)).await;
            assert!(!guard.is_valid());
        });
    }
}

#[test]
fn a_lease_that_is_handed_on_right_after_a_wait_can_be_adopted_for_longer() {
    simulate(async |clock| {
        let redsync = client(&Server::start(1, clock), clock, |_, _| 1);
        let lease = guard_after_a_wait(&redsync).await.into_lease();

        let guard = redsync
            .mutex("report")
            .expiry(MINUTE)
            .adopt(&lease)
            .await
            .unwrap();

        assert!(guard.remaining() > secs(59), "{guard:?}");
        guard.unlock().await.unwrap();
    });
}

#[test]
fn an_extension_after_a_cancelled_one_lasts_as_long_as_it_has_promised() {
    simulate(async |clock| {
        let redsync = client(&Server::start(3, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).held().await;
        assert!(timeout(Duration::ZERO, guard.extend()).await.is_err());

        guard.extend_by(MINUTE).await.unwrap();

        let lost = timeout(MINUTE, guard.lost()).await.map(|_| clock.millis());
        assert!(lost.is_ok_and(|at| at > 58_000));
    });
}

#[test]
fn a_cancelled_extension_right_after_a_wait_leaves_the_guard_its_whole_expiry() {
    simulate(async |clock| {
        let redsync = client(&Server::start(1, clock), clock, |_, _| 2);
        let guard = guard_after_a_wait(&redsync).await;
        assert!(guard.extend_by(MINUTE).now_or_never().is_none());

        sleep(secs(7)).await;
        assert!(guard.is_valid());
        sleep(secs(1)).await;
        assert!(!guard.is_valid());
    });
}

#[test]
fn cancelled_extensions_promise_nothing() {
    simulate(async |clock| {
        let redsync = client(&Server::start(3, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).held().await;

        let extending =
            async { tokio::join!(guard.extend_by(MINUTE), guard.extend_by(2 * MINUTE)) };
        assert!(timeout(Duration::ZERO, extending).await.is_err());

        assert!(timeout(secs(8), guard.lost()).await.is_ok());
    });
}

#[test]
fn a_short_wait_on_a_frozen_server_is_no_quorum() {
    simulate(async |clock| {
        let frozen_later = |_, now| if now < 1_000 { 1 } else { 5_000 };
        let mutex = client(&Server::start(1, clock), clock, frozen_later).mutex("report");
        mutex.run(sleep(secs(1) / 2)).await.unwrap();
        sleep(secs(1)).await;

        let error = mutex.wait(secs(1) / 50).lock().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::NoQuorum);
        sleep(MINUTE).await;
    });
}

#[test]
fn a_leftover_lease_costs_a_permit_two_round_trips_of_a_slow_node() {
    simulate(async |clock| {
        let servers = Server::start(3, clock);
        let pool = client(&servers, clock, |index, _| [1, 1, 50][index]).semaphore("pool", 2);
        for _ in 0..6 {
            drop(pool.acquire_many(2).await.unwrap());
            sleep(secs(1)).await;
        }
        let near = client(&servers[..1], clock, |_, _| 0);
        _ = near
            .mutex("{pool}:redsync:slot:0")
            .held()
            .await
            .into_lease();
        let began = clock.millis();

        let permit = pool.acquire_many(2).await.unwrap();

        assert!(clock.millis() - began < 250, "{}", clock.millis() - began);
        permit.release().await.unwrap();
        sleep(MINUTE).await;
    });
}

#[test]
fn a_waiter_that_was_overtaken_gets_a_larger_fence_after_a_loss_of_data() {
    simulate(async |clock| {
        let servers = Server::start(1, clock);
        let mutex = client(&servers, clock, |_, _| 1).mutex("report");
        let mutex = mutex.expiry(secs(1)).barging(true).fenced();
        let first = mutex.held().await;
        let waiter = tokio::spawn(mutex.lock());
        sleep(secs(1) / 10).await;
        let (released, overtaker) = tokio::join!(biased; first.unlock(), mutex.lock_now());
        let overtaker = released.and(overtaker).unwrap();
        sleep(secs(1) / 10).await;

        servers[0].flush();

        assert!(waiter.await.unwrap().unwrap().fence() > overtaker.fence());
        drop(overtaker);
        sleep(MINUTE).await;
    });
}

#[test]
fn a_call_that_is_polled_too_late_for_an_extension_gets_no_lost_guard() {
    simulate(async |clock| {
        let slow_later = |_, now| {
            if (7_000..8_000).contains(&now) {
                300
            } else {
                1
            }
        };
        let mutex = client(&Server::start(1, clock), clock, slow_later).mutex("report");
        let holder = mutex.held().await;
        let mut call = Box::pin(mutex.lock());
        assert!(timeout(secs(1) / 100, &mut call).await.is_err());
        holder.unlock().await.unwrap();
        clock.until(7_800).await;

        let guard = call.await.unwrap();

        assert!(guard.remaining() > secs(1), "{guard:?}");
        drop(guard);
        sleep(MINUTE).await;
    });
}

#[test]
fn an_outage_that_has_ended_does_not_end_a_later_wait() {
    simulate(async |clock| {
        let servers = Server::start(1, clock);
        let (ours, theirs) = (
            client(&servers, clock, |_, _| 1),
            client(&servers, clock, |_, _| 1),
        );
        // This guard comes from the queue, so the client keeps what it has seen there.
        let holder = guard_after_a_wait(&ours).await;
        holder.extend_by(MINUTE).await.unwrap();
        servers[0].set_down(true);
        assert!(ours.mutex("report").wait(secs(1)).lock().await.is_err());
        servers[0].set_down(false);
        let first = tokio::spawn(theirs.mutex("first").run(sleep(secs(20))));
        sleep(secs(1)).await;

        let both = tokio::spawn(ours.lock_all(["first", "report"]).run(async {}));
        sleep(secs(30)).await;
        holder.unlock().await.unwrap();

        first.await.unwrap().unwrap();
        both.await.unwrap().unwrap();
        sleep(MINUTE).await;
    });
}

#[test]
fn the_repair_after_an_extension_does_not_limit_a_later_one() {
    simulate(async |clock| {
        let servers = Server::start(3, clock);
        servers[2].set_down(true);
        let guard = client(&servers, clock, |_, _| 1)
            .mutex("report")
            .held()
            .await;
        servers[2].set_down(false);
        guard.extend().await.unwrap();
        let began = clock.millis();

        guard.extend_by(MINUTE).await.unwrap();

        assert_eq!(clock.millis() - began, 2, "one round trip");
        assert!(guard.remaining() > secs(59));
        guard.unlock().await.unwrap();
        sleep(MINUTE).await;
    });
}

#[test]
fn a_signal_follows_a_shortened_lease_although_the_runtime_stands_still() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    let runtime = current_thread();
    let clock = DrivenClock::new();
    let redsync = client_on(&clock, MemoryNode::with_clock(clock.clone()));
    let guard = runtime
        .block_on(redsync.mutex("report").renew(false).lock())
        .unwrap();
    let (mut lost, is_woken) = (pin!(guard.lost()), Arc::new(Flag(AtomicBool::new(false))));
    let waker = Waker::from(Arc::clone(&is_woken));
    let mut poll = || lost.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(poll().is_pending());
    runtime.block_on(guard.extend_by(secs(1))).unwrap();
    assert!(poll().is_pending());
    is_woken.0.store(false, Ordering::SeqCst);

    clock.advance(secs(1));

    assert!(is_woken.0.load(Ordering::SeqCst) && poll().is_ready());
}

#[test]
fn the_warning_of_a_risk_follows_a_shortened_lease() {
    simulate(async |clock| {
        let redsync = client(&Server::start(1, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).held().await;

        let ((), shortened) = tokio::join!(biased; guard.at_risk(), guard.extend_by(secs(2)));

        shortened.unwrap();
        assert!(guard.remaining() > secs(1) / 2, "{guard:?}");
    });
}
