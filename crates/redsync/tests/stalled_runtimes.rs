//! Stalled runtimes, busy workers, and futures polled outside any runtime. Guards are still renewed and
//! released, and losses are reported.

use std::future::{Future, pending};
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::support::{DEADLINE, connect_to, over};
use redsync::clock::{Clock, SystemClock};
use redsync::node::{MemoryNode, Node, Succession};
use redsync::{Error, Guard, Redsync};
use redsync_testkit::{Proxy, RedisServer, wait_until};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

const MILLIS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// How late a loss may be reported.
const ON_TIME: Duration = Duration::from_millis(60);

/// The best round counts. If the machine stalls for an expiry, every lock is lost.
const ROUNDS: usize = 3;

fn held_in_some_round(holds: impl Fn() -> bool) -> bool {
    (0..ROUNDS).any(|_| holds())
}

/// Returns the shortest delay and stops at the first round on time. On a machine with fewer processors than
/// workers, many rounds are late: a worker that takes over from a busy one must wait for a processor.
fn best_of_rounds(lateness: impl Fn() -> Duration) -> Duration {
    let mut best = Duration::MAX;
    for round in 0..4 * ROUNDS {
        best = best.min(lateness());
        println!("round {round}: {best:?} late at best");
        if best < ON_TIME {
            break;
        }
    }
    best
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

/// Drives `future` on this thread without a runtime, for `deadline` at most. Returns the number of polls and
/// the output.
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
        let left = deadline.checked_sub(begun.elapsed()).expect("the future completes in time");
        thread::park_timeout(left);
    }
}

/// Takes a lock in a runtime and unlocks it outside any runtime. Returns the runtime and the result of
/// `unlock`.
fn unlock_without_runtime(expiry: Duration, server: &RedisServer) -> (Runtime, Result<(), Error>) {
    let runtime = multi_thread(1);
    let redsync = runtime.block_on(connect_to(server));
    let guard = runtime.block_on(redsync.mutex("name").expiry(expiry).timeout_factor(0.9).lock()).unwrap();
    let (_, unlocked) = block_without_runtime(guard.unlock(), DEADLINE);
    (runtime, unlocked)
}

#[test]
fn unlocking_outside_any_runtime_returns_an_error() {
    let server = RedisServer::start();

    let (_runtime, unlocked) = unlock_without_runtime(MINUTE, &server);

    assert!(matches!(unlocked, Err(Error::Runtime { .. })), "{unlocked:?}");
}

#[test]
fn unlocking_outside_any_runtime_still_releases() {
    let server = RedisServer::start();

    let (_runtime, _) = unlock_without_runtime(MINUTE, &server);

    wait_until("the key is gone", SECOND, || server.get("name").is_none());
}

#[test]
fn unlocking_outside_any_runtime_ends_renewal() {
    let server = RedisServer::start();
    let (_runtime, _) = unlock_without_runtime(SECOND / 2, &server);
    wait_until("the key is gone", DEADLINE, || server.get("name").is_none());
    let asked = server.command_count("evalsha");

    // Long enough for two renewals.
    thread::sleep(SECOND / 2);

    assert_eq!(server.command_count("evalsha"), asked);
}

#[test]
fn a_task_that_blocks_its_worker_keeps_its_own_guard() {
    let server = RedisServer::start();
    let is_held = held_in_some_round(|| {
        let runtime = multi_thread(4);
        let redsync = runtime.block_on(connect_to(&server));
        let busy = runtime.spawn(async move {
            // If the machine stalls for this expiry, the call fails, and only this round with it.
            let locked = redsync.mutex("name").expiry(300 * MILLIS).lock().await;
            // Stands for a handler that computes.
            thread::sleep(SECOND);
            locked.is_ok_and(|guard| guard.is_valid())
        });
        runtime.block_on(busy).unwrap()
    });
    assert!(is_held, "the guard was lost in every round");
}

#[test]
fn a_task_that_blocks_its_worker_does_not_stop_renewal_of_other_guards() {
    let server = RedisServer::start();
    let is_held = held_in_some_round(|| {
        let runtime = multi_thread(4);
        let redsync = runtime.block_on(connect_to(&server));
        let guard = runtime.block_on(redsync.mutex("first").expiry(400 * MILLIS).lock()).unwrap();
        let busy = runtime.spawn(async move {
            // This guard's renewal is due first, so the keeper must recalculate its timer.
            let own = redsync.mutex("second").expiry(200 * MILLIS).lock().await;
            // Stands for a handler that computes.
            thread::sleep(SECOND);
            // If the machine stalls for this expiry, the call fails, and only this round with it.
            own.is_ok()
        });
        runtime.block_on(busy).unwrap() && guard.is_valid()
    });
    assert!(is_held, "the guard was lost in every round");
}

/// True if the guards of a healthy runtime outlast two seconds while the runtime of the keeper is stalled.
/// `watched` waits for each guard; the expiry is half a second.
fn guards_outlast_a_stalled_keeper<F>(watched: fn(Arc<Guard>) -> F) -> bool
where
    F: Future<Output = bool> + Send + 'static,
{
    let (stalled, healthy) = (current_thread(), multi_thread(2));
    let redsync = in_memory();
    let _first = stalled.block_on(redsync.mutex("first").lock()).unwrap();
    healthy.block_on(async {
        let mut watching = Vec::new();
        for number in 0..5 {
            let mutex = redsync.mutex(number.to_string()).expiry(SECOND / 2);
            watching.push(tokio::spawn(watched(Arc::new(mutex.lock().await.unwrap()))));
        }
        let mut last = true;
        for watching in watching {
            last &= watching.await.unwrap();
        }
        last
    })
}

#[test]
fn awaiting_lost_takes_over_renewal_from_a_stalled_runtime() {
    let is_held = held_in_some_round(|| {
        guards_outlast_a_stalled_keeper(
            |guard| async move { timeout(2 * SECOND, guard.lost()).await.is_err() },
        )
    });
    assert!(is_held, "the guard was lost in every round");
}

#[test]
fn run_takes_over_renewal_from_a_stalled_runtime() {
    let is_held = held_in_some_round(|| {
        guards_outlast_a_stalled_keeper(
            // Stands for the work under the lock.
            |guard| async move { guard.run(sleep(2 * SECOND)).await.is_ok() },
        )
    });
    assert!(is_held, "the guard was lost in every round");
}

#[test]
fn a_guard_is_renewed_although_the_runtime_of_earlier_guards_stands_still() {
    let is_held = held_in_some_round(|| {
        let (stalled, healthy) = (current_thread(), multi_thread(1));
        let redsync = in_memory();
        stalled.block_on(async {
            for _ in 0..2 {
                let guard = redsync.mutex("earlier").lock().await.unwrap();
                // The keeper's task runs.
                sleep(MILLIS).await;
                guard.unlock().await.unwrap();
            }
        });
        healthy.block_on(async {
            let guard = redsync.mutex("name").expiry(SECOND / 2).lock().await.unwrap();
            // Stands for work that does not use redsync.
            sleep(SECOND).await;
            guard.is_valid()
        })
    });
    assert!(is_held, "the guard was lost in every round");
}

/// Returns how many of 200 guards are lost if their runtime ends during renewal while another runtime uses
/// the same `Redsync`.
fn losses_with_unpolled_renewals(server: &RedisServer) -> usize {
    // The other runtime has half a second to connect and to renew them all.
    const EXPIRY: Duration = Duration::from_secs(2);
    // Nothing has released the leases of the last round.
    server.flushall();
    let (ending, another) = (multi_thread(1), multi_thread(2));
    let redsync = ending.block_on(connect_to(server));
    let guards = ending.block_on(async {
        let mut guards = Vec::new();
        for number in 0..200 {
            guards.push(redsync.mutex(number.to_string()).expiry(EXPIRY).lock().await.unwrap());
        }
        guards
    });
    // The only worker is blocked until all renewals are due and the shutdown has begun. It then starts the
    // renewals, but polls only a few of them.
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

    another.block_on(async {
        for _ in 0..80 {
            // The result does not matter. The call lets the runtime take over.
            let _ = redsync.mutex("other").try_lock().await;
            // The pause between two calls.
            sleep(20 * MILLIS).await;
        }
    });
    let lost = guards.iter().filter(|guard| !guard.is_valid()).count();
    println!("{lost} of {} guards were lost", guards.len());
    lost
}

#[test]
fn another_runtime_repeats_renewals_that_were_never_polled() {
    let server = RedisServer::start();

    let lossless = (0..ROUNDS).filter(|_| losses_with_unpolled_renewals(&server) == 0).count();

    // One round may fail if the machine stalls. In some rounds, the ending runtime starts no renewals.
    assert!(lossless + 1 >= ROUNDS, "{lossless} rounds of {ROUNDS} lost no guard");
}

/// Loses ten guards at once, each with an `on_lost` that takes 100 ms. Returns the longest delay of a signal.
fn longest_delay_of_ten_signals() -> Duration {
    // The guards end one after another, so each function may block a worker of its own.
    let runtime = multi_thread(12);
    let redsync = in_memory();
    runtime.block_on(async {
        let (mut guards, mut signals) = (Vec::new(), Vec::new());
        for number in 0..10 {
            let mutex = redsync.mutex(number.to_string()).expiry(SECOND / 2).renew(false);
            // Stands for a function that writes to a slow disk.
            let mutex = mutex.on_lost(|_| thread::sleep(100 * MILLIS));
            let guard = mutex.lock().await.unwrap();
            let (lost, end) = (guard.lost(), guard.valid_until());
            signals.push(tokio::spawn(async move {
                lost.await;
                SystemClock.now().saturating_since(end)
            }));
            guards.push(guard);
        }
        let mut latest = Duration::ZERO;
        for signals in signals {
            latest = latest.max(signals.await.unwrap());
        }
        latest
    })
}

#[test]
fn every_lost_signal_is_on_time_while_slow_on_lost_functions_run() {
    let latest = best_of_rounds(longest_delay_of_ten_signals);

    assert!(latest < ON_TIME, "one was {latest:?} late at best");
}

/// Returns the delay between the call of a slow `on_lost` and the signal of the same guard. The loss is found
/// by a renewal.
fn signal_delay_with_a_slow_on_lost() -> Duration {
    let runtime = multi_thread(4);
    let node = MemoryNode::new();
    let redsync = Redsync::new(node.clone()).unwrap();
    let (called, is_called) = mpsc::channel();
    runtime.block_on(async {
        let mutex = redsync.mutex("name").expiry(SECOND / 2).on_lost(move |_| {
            called.send(SystemClock.now()).unwrap();
            // Stands for a slow function.
            thread::sleep(SECOND);
        });
        let guard = mutex.lock().await.unwrap();
        let signal = guard.lost();
        let signals = tokio::spawn(async move {
            signal.await;
            SystemClock.now()
        });
        node.release(guard.name(), guard.token(), Succession::HandOver).await.unwrap();
        signals.await.unwrap().saturating_since(is_called.recv().unwrap())
    })
}

#[test]
fn the_lost_signal_does_not_wait_for_a_slow_on_lost() {
    let late = best_of_rounds(signal_delay_with_a_slow_on_lost);

    assert!(late < ON_TIME, "{late:?} late at best");
}

/// Drives the lost signal of a guard outside any runtime, after its own runtime has ended. Returns the number
/// of polls and the delay.
fn lost_signal_without_runtime() -> (usize, Duration) {
    let runtime = multi_thread(1);
    let redsync = in_memory();
    let guard = runtime.block_on(redsync.mutex("name").expiry(SECOND).lock()).unwrap();
    drop(runtime);

    let (polls, _) = block_without_runtime(guard.lost(), DEADLINE);

    let now = SystemClock.now();
    assert!(now >= guard.valid_until(), "the loss was reported before valid_until");
    (polls, now.saturating_since(guard.valid_until()))
}

#[test]
fn the_lost_signal_is_on_time_outside_any_runtime() {
    let late = best_of_rounds(|| lost_signal_without_runtime().1);

    assert!(late < ON_TIME, "{late:?} late at best");
}

#[test]
fn the_lost_signal_is_polled_rarely_outside_any_runtime() {
    let (polls, _) = lost_signal_without_runtime();

    assert!(polls < 40, "{polls} times in a second");
}

#[test]
fn another_runtime_connects_while_the_first_is_stalled_during_connecting() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let redsync = over([proxy.url()]);
    let (stalled, another) = (current_thread(), multi_thread(2));
    proxy.black_hole();
    let mutex = redsync.mutex("name").wait(MINUTE);
    stalled.block_on(async { timeout(SECOND / 10, mutex.lock()).await.unwrap_err() });
    assert!(proxy.connections() > 0, "the client has started to connect");

    proxy.pass();
    let locked = another.block_on(async { timeout(5 * SECOND, mutex.lock()).await });

    assert!(locked.expect("the client uses the server in time").unwrap().is_valid());
    drop(stalled);
}

#[test]
fn a_wait_returns_an_error_when_its_runtime_ends() {
    let redsync = in_memory();
    let (home, ending) = (multi_thread(1), multi_thread(1));
    let holder = home.block_on(redsync.mutex("held").lock()).unwrap();
    let (mutex, handle) = (redsync.mutex("held"), ending.handle().clone());
    let waiting = thread::spawn(move || handle.block_on(mutex.lock()));
    wait_until("a task waits", DEADLINE, || home.block_on(redsync.inspect("held")).unwrap().waiting() == 1);

    ending.shutdown_background();

    wait_until("the wait has ended", DEADLINE, || waiting.is_finished());
    let error = waiting.join().unwrap().unwrap_err();
    assert!(matches!(error, Error::Runtime { .. }), "{error}");
    assert!(error.to_string().contains("has shut down"), "{error}");
    home.block_on(holder.unlock()).unwrap();
}
