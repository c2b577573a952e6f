//! Stalled runtimes, busy workers, and futures polled outside any runtime. Guards are still renewed
//! and released, and losses are reported.

use std::future::{Future, pending};
use std::pin::pin;
use std::sync::{Arc, RwLock, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::support::runtimes::{current_thread, in_memory, multi_thread};
use crate::support::timing::{RENEWED, await_renewals, lost_on_time};
use crate::support::{
    DEADLINE, Held, assert_contains, assert_matches, client_for, connect, connect_to, soon,
};
use redsync::clock::{Clock, SystemClock};
use redsync::node::{MemoryNode, Node, Succession};
use redsync::{Error, Guard, Redsync};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers, wait_until};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

const MINUTE: Duration = secs(60);

/// Drives `future` on this thread without a runtime, for `deadline` at most. Returns the number of
/// polls and the output.
fn block_without_runtime<T>(future: impl Future<Output = T>, deadline: Duration) -> (usize, T) {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    let begun = std::time::Instant::now();
    let mut polls = 0;
    loop {
        polls += 1;
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return (polls, output);
        }
        let left = deadline
            .checked_sub(begun.elapsed())
            .expect("the future completes in time");
        thread::park_timeout(left);
    }
}

/// Takes a lock in a runtime and unlocks it outside any runtime. Returns the runtime and the result
/// of `unlock`.
fn unlock_without_runtime(expiry: Duration, server: &RedisServer) -> (Runtime, Result<(), Error>) {
    let runtime = multi_thread(1);
    let redsync = runtime.block_on(connect_to(server));
    let guard = runtime
        .block_on(
            redsync
                .mutex("name")
                .expiry(expiry)
                .timeout_factor(0.9)
                .lock(),
        )
        .unwrap();
    let (_, unlocked) = block_without_runtime(guard.unlock(), DEADLINE);
    (runtime, unlocked)
}

#[test]
fn unlocking_outside_any_runtime_returns_an_error() {
    let server = RedisServer::start();

    let (_runtime, unlocked) = unlock_without_runtime(MINUTE, &server);

    assert_matches!(unlocked, Err(Error::Runtime { .. }));
}

#[test]
fn unlocking_outside_any_runtime_still_releases() {
    let server = RedisServer::start();

    let (_runtime, _) = unlock_without_runtime(MINUTE, &server);

    wait_until("the key is gone", secs(1), || server.get("name").is_none());
}

#[test]
fn unlocking_outside_any_runtime_ends_renewal() {
    let server = RedisServer::start();
    let (_runtime, _) = unlock_without_runtime(secs(1) / 2, &server);
    // By a release or by its expiry.
    wait_until("the key is gone", DEADLINE, || server.get("name").is_none());
    let asked = server.command_count("evalsha");

    // Long enough for two renewals.
    thread::sleep(secs(1) / 2);

    assert_eq!(server.command_count("evalsha"), asked);
}

#[test]
fn a_task_that_blocks_its_worker_keeps_its_own_guard() {
    let server = RedisServer::start();
    let runtime = multi_thread(4);
    let redsync = runtime.block_on(connect_to(&server));

    let busy = runtime.spawn(async move {
        let guard = redsync.mutex("name").expiry(RENEWED).held().await;
        // Blocks the worker, like a handler that computes.
        await_renewals(&guard);
    });

    runtime.block_on(busy).unwrap();
}

#[test]
fn a_task_that_blocks_its_worker_does_not_stop_renewal_of_other_guards() {
    let server = RedisServer::start();
    let runtime = multi_thread(4);
    let redsync = runtime.block_on(connect_to(&server));
    let other = runtime
        .block_on(redsync.mutex("first").expiry(RENEWED).lock())
        .unwrap();

    let busy = runtime.spawn(async move {
        // This guard's renewal is due first, so the renewal task must recalculate its timer.
        let _own = redsync.mutex("second").expiry(RENEWED / 2).held().await;
        // Blocks the worker, like a handler that computes.
        await_renewals(&other);
    });

    runtime.block_on(busy).unwrap();
}

/// Fails unless the guards of a healthy runtime are renewed while the runtime of the renewal task
/// is stalled. The healthy runtime runs `watch` for each guard.
fn assert_renewal_is_taken_over<F>(watch: fn(Arc<Guard>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let (stalled, healthy) = (current_thread(), multi_thread(2));
    let redsync = in_memory();
    let _first = stalled.block_on(async {
        let guard = redsync.mutex("first").held().await;
        // Long enough for the renewal task to start in this runtime.
        sleep(ms(20)).await;
        guard
    });
    let lock = |number: usize| redsync.mutex(number.to_string()).expiry(RENEWED);
    let guards =
        [0, 1, 2, 3, 4].map(|number| Arc::new(healthy.block_on(lock(number).lock()).unwrap()));

    for guard in &guards {
        healthy.spawn(watch(Arc::clone(guard)));
    }

    // Four renewals take longer than the first lease of each guard.
    await_renewals(&guards[0]);
    await_renewals(&guards[4]);
    assert!(guards.iter().all(|guard| guard.is_valid()));
}

#[test]
fn awaiting_lost_takes_over_renewal_from_a_stalled_runtime() {
    assert_renewal_is_taken_over(|guard| async move { drop(guard.lost().await) });
}

#[test]
fn run_takes_over_renewal_from_a_stalled_runtime() {
    assert_renewal_is_taken_over(|guard| async move { drop(guard.run(pending::<()>()).await) });
}

#[test]
fn run_blocking_takes_over_renewal_from_a_stalled_runtime_although_its_future_is_dropped() {
    let (stalled, healthy) = (current_thread(), multi_thread(1));
    let redsync = in_memory();
    let _first = stalled.block_on(async {
        let guard = redsync.mutex("first").expiry(MINUTE).held().await;
        // Long enough for the renewal task to start in this runtime.
        sleep(ms(20)).await;
        guard
    });
    // The work outlasts the first lease.
    let (tell, told) = mpsc::channel();
    let work = move |lost: &redsync::LostSignal| {
        thread::sleep(RENEWED + secs(1) / 2);
        tell.send(lost.is_valid()).unwrap();
    };
    let mutex = redsync.mutex("name").expiry(RENEWED);

    // A memory node grants the lock at the first poll, so the time-out drops the future after the
    // work has started.
    healthy.block_on(async { timeout(ms(1), mutex.run_blocking(work)).await.unwrap_err() });

    assert_eq!(told.recv_timeout(DEADLINE), Ok(true));
}

#[test]
fn a_guard_is_renewed_although_the_runtime_of_earlier_guards_stands_still() {
    let (stalled, healthy) = (current_thread(), multi_thread(1));
    let redsync = in_memory();
    stalled.block_on(async {
        for _ in 0..2 {
            let guard = redsync.mutex("earlier").held().await;
            // The renewal task runs.
            sleep(ms(1)).await;
            guard.unlock().await.unwrap();
        }
    });

    let guard = healthy
        .block_on(redsync.mutex("name").expiry(RENEWED).lock())
        .unwrap();

    await_renewals(&guard);
}

#[test]
fn a_stalled_runtime_loses_its_lock_on_redis_and_does_not_harm_the_next_holder() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let (stalled, healthy) = (current_thread(), multi_thread(1));
        let (first, second) = (
            stalled.block_on(connect(&servers)),
            healthy.block_on(connect(&servers)),
        );
        // From here on, no thread drives the first runtime.
        let old = stalled
            .block_on(first.mutex("name").expiry(secs(1)).fenced().lock())
            .unwrap();

        let next = second.mutex("name").expiry(MINUTE).wait(DEADLINE).fenced();
        let next = healthy.block_on(next.lock()).unwrap();

        assert!(!old.is_valid(), "two clients hold the lock");
        assert!(next.fence() > old.fence());
        // The runtime runs again, with its renewal overdue.
        stalled.block_on(async {
            assert!(!soon(old.lost()).await.was_released());
            assert_matches!(old.extend().await, Err(Error::Lost(_)));
            drop(old);
            assert!(first.drain(DEADLINE).await);
        });
        let has_lease =
            |server: &&RedisServer| server.get("name").as_deref() == Some(next.token().as_str());
        assert!(
            servers.iter().filter(has_lease).count() > nodes / 2,
            "{nodes} nodes"
        );
    }
}

/// The stalled runtime also has the connections, so the other one needs new ones.
#[test]
fn another_runtime_renews_and_releases_a_lock_on_redis_while_the_first_is_stalled() {
    let check = |nodes| {
        let servers = servers(nodes);
        let (stalled, healthy) = (current_thread(), multi_thread(2));
        let guard = stalled.block_on(async {
            let guard = connect(&servers)
                .await
                .mutex("name")
                .expiry(secs(4))
                .held()
                .await;
            // Long enough for the renewal task to start in this runtime.
            sleep(ms(20)).await;
            guard
        });

        healthy.spawn(guard.lost());

        await_renewals(&guard);
        let is_renewed = |server: &&RedisServer| server.pttl("name") > 2_000;
        assert!(
            servers.iter().filter(is_renewed).count() > nodes / 2,
            "{nodes} nodes"
        );
        healthy.block_on(guard.unlock()).unwrap();
        assert!(
            servers
                .iter()
                .filter(|server| server.get("name").is_none())
                .count()
                > nodes / 2
        );
    };
    thread::scope(|scope| {
        [1, 3]
            .map(|nodes| scope.spawn(move || check(nodes)))
            .map(drop)
    });
}

/// Returns how many of 200 guards are lost if their runtime ends during renewal while another
/// runtime uses the same `Redsync`.
fn losses_with_unpolled_renewals(server: &RedisServer) -> usize {
    // The other runtime has more than a second to connect and to renew them all.
    const EXPIRY: Duration = secs(3);
    // Nothing has released the leases of the last round.
    server.flushall();
    let (ending, another) = (multi_thread(1), multi_thread(2));
    let redsync = ending.block_on(connect_to(server));
    let guards = ending.block_on(async {
        let mut guards = Vec::new();
        for number in 0..200 {
            guards.push(
                redsync
                    .mutex(number.to_string())
                    .expiry(EXPIRY)
                    .held()
                    .await,
            );
        }
        guards
    });
    // The only worker is blocked until all renewals are due and the shutdown has begun. It then
    // starts the renewals, but polls only a few of them.
    let (free, is_free) = mpsc::channel::<()>();
    let (alive, is_alive) = mpsc::channel::<()>();
    ending.spawn(async move { is_free.recv() });
    ending.spawn(async move {
        pending::<()>().await;
        drop(alive);
    });
    thread::sleep(guards[199].remaining().saturating_sub(EXPIRY * 6 / 10));
    ending.shutdown_background();
    free.send(()).unwrap();
    is_alive.recv().expect_err("the runtime drops its tasks");

    let ends: Vec<_> = guards.iter().map(Guard::valid_until).collect();
    another.block_on(async {
        // Ends at the latest with the guards.
        while guards
            .iter()
            .zip(&ends)
            .any(|(guard, end)| guard.is_valid() && guard.valid_until() <= *end)
        {
            // The result does not matter. The call lets the runtime take over.
            let _ = redsync.mutex("other").try_lock().await;
            // The pause between two calls.
            sleep(ms(20)).await;
        }
    });
    guards.iter().filter(|guard| !guard.is_valid()).count()
}

#[test]
fn another_runtime_repeats_renewals_that_were_never_polled() {
    let server = RedisServer::start();

    // In some rounds, the ending runtime starts no renewals.
    for round in 0..3 {
        assert_eq!(losses_with_unpolled_renewals(&server), 0, "round {round}");
    }
}

#[test]
fn every_lost_signal_is_on_time_while_slow_on_lost_functions_run() {
    // The guards end one after another, so each function may block a worker of its own.
    let runtime = multi_thread(12);
    let redsync = in_memory();
    // Each function blocks until the end of the test.
    let gate = Arc::new(RwLock::new(()));
    let _closed = gate.write().unwrap();

    runtime.block_on(async {
        let mut signals = Vec::new();
        for number in 0..10 {
            let gate = Arc::clone(&gate);
            let mutex = redsync
                .mutex(number.to_string())
                .expiry(secs(1) / 2)
                .renew(false);
            let guard = mutex.on_lost(move |_| drop(gate.read())).held().await;
            signals.push(tokio::spawn(async move {
                lost_on_time(&guard).await;
                guard
            }));
        }
        for signal in signals {
            drop(signal.await.unwrap());
        }
    });
}

#[test]
fn the_lost_signal_does_not_wait_for_a_slow_on_lost() {
    let runtime = multi_thread(4);
    let node = MemoryNode::new();
    let redsync = Redsync::new(node.clone()).unwrap();
    // The function blocks until the end of the test.
    let gate = Arc::new(RwLock::new(()));
    let _closed = gate.write().unwrap();
    let (gate, (called, is_called)) = (Arc::clone(&gate), mpsc::channel());
    let mutex = redsync.mutex("name").expiry(RENEWED).on_lost(move |_| {
        called.send(()).unwrap();
        drop(gate.read());
    });
    let guard = runtime.block_on(mutex.lock()).unwrap();
    let (end, signal) = (guard.valid_until(), runtime.spawn(guard.lost()));

    // The next renewal finds the loss.
    runtime
        .block_on(node.release(guard.name(), guard.token(), Succession::HandOver))
        .unwrap();

    is_called
        .recv_timeout(DEADLINE)
        .expect("the library calls on_lost");
    wait_until("the signal completes", DEADLINE, || signal.is_finished());
    assert!(
        SystemClock.now() < end,
        "the signal has waited for the end of the lease"
    );
}

/// Returns a guard whose runtime has ended.
fn guard_without_runtime() -> Guard {
    multi_thread(1)
        .block_on(in_memory().mutex("name").expiry(secs(1)).lock())
        .unwrap()
}

#[test]
fn the_lost_signal_is_on_time_outside_any_runtime() {
    let guard = guard_without_runtime();

    let (_, lost) = block_without_runtime(lost_on_time(&guard), DEADLINE);

    assert!(!lost.was_released());
}

#[test]
fn the_lost_signal_is_polled_rarely_outside_any_runtime() {
    let guard = guard_without_runtime();

    let (polls, _) = block_without_runtime(guard.lost(), DEADLINE);

    assert!(polls < 40, "{polls} times in a second");
}

#[test]
fn another_runtime_connects_while_the_first_is_stalled_during_connecting() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let redsync = client_for([proxy.url()]);
    let (stalled, another) = (current_thread(), multi_thread(2));
    proxy.black_hole();
    let mutex = redsync.mutex("name").wait(MINUTE);
    stalled.block_on(async { timeout(secs(1) / 10, mutex.lock()).await.unwrap_err() });
    assert!(proxy.connections() > 0, "the client has started to connect");

    proxy.pass();
    let locked = another.block_on(async { timeout(secs(5), mutex.lock()).await });

    assert!(
        locked
            .expect("the client uses the server in time")
            .unwrap()
            .is_valid()
    );
    drop(stalled);
}

#[test]
fn a_wait_returns_an_error_when_its_runtime_ends() {
    let redsync = in_memory();
    let (home, ending) = (multi_thread(1), multi_thread(1));
    let holder = home.block_on(redsync.mutex("held").lock()).unwrap();
    let (mutex, handle) = (redsync.mutex("held"), ending.handle().clone());
    let waiting = thread::spawn(move || handle.block_on(mutex.lock()));
    wait_until("a task waits", DEADLINE, || {
        home.block_on(redsync.inspect("held")).unwrap().waiting() == 1
    });

    ending.shutdown_background();

    wait_until("the wait has ended", DEADLINE, || waiting.is_finished());
    let error = waiting.join().unwrap().unwrap_err();
    assert_matches!(error, Error::Runtime { .. });
    assert_contains(&error, &["has shut down"]);
    home.block_on(holder.unlock()).unwrap();
}
