//! Runtimes that end before their guards, processes that end with guards alive, and guards without
//! async.

use std::io::Write;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use crate::support::runtimes::current_thread;
use crate::support::timing::{
    END_WAIT, RENEWED, assert_done_after, await_later_ends, await_renewals, lost_on_time,
};
use crate::support::warnings::{all_warnings, warnings_during};
use crate::support::{DEADLINE, Held, connect, connect_to, wait_for_release};
use redsync::clock::{Clock, DrivenClock, SystemClock};
use redsync::{Guard, blocking};
use redsync_testkit::{
    ChildTest, RedisServer, Stopwatch, child_test, ms, secs, servers, wait_until,
};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// Pairs of a current-thread and a multi-thread runtime, in both orders.
fn runtimes() -> [[Runtime; 2]; 2] {
    let one = || current_thread();
    let several = || {
        Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap()
    };
    [[one(), several()], [several(), one()]]
}

/// Runs `action` in its own thread. Fails if it panics or takes too long.
fn in_time<T: Send + 'static>(action: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, ended) = mpsc::channel();
    let thread = thread::spawn(move || {
        let output = action();
        let _ = done.send(());
        output
    });
    let waited = ended.recv_timeout(DEADLINE);
    assert!(
        waited != Err(mpsc::RecvTimeoutError::Timeout),
        "the action hangs"
    );
    thread.join().expect("the action does not panic")
}

/// Returns a guard whose runtime has ended.
fn orphan(runtime: Runtime, server: &RedisServer, expiry: Duration) -> Guard {
    let guard = runtime.block_on(async {
        let redsync = connect_to(server).await;
        redsync
            .mutex("name")
            .expiry(expiry)
            .timeout_factor(0.25)
            .held()
            .await
    });
    drop(runtime);
    guard
}

#[test]
fn a_runtime_that_ends_while_guards_are_renewed_neither_panics_nor_hangs() {
    for [runtime, _] in runtimes() {
        in_time(move || {
            let servers = servers(3);
            let _guards = runtime.block_on(async {
                let redsync = connect(&servers).await;
                let mut guards = Vec::new();
                for number in 0..50 {
                    let mutex = redsync
                        .mutex(number.to_string())
                        .expiry(secs(1) / 2)
                        .timeout_factor(0.5);
                    guards.push(mutex.held().await);
                }
                servers.iter().for_each(RedisServer::pause);
                // Until renewals have started. The paused servers do not answer them.
                tokio::time::sleep(secs(1) / 5).await;
                guards
            });
            drop(runtime);
        });
    }
}

#[test]
fn a_guard_whose_runtime_has_ended_stays_valid_until_its_end() {
    for [runtime, _] in runtimes() {
        let server = RedisServer::start();
        let guard = orphan(runtime, &server, secs(1));
        let end = guard.valid_until();

        assert!(guard.is_valid() || SystemClock.now() >= end);
        wait_until("the guard's time is over", DEADLINE, || {
            SystemClock.now() >= end
        });

        assert!(!guard.is_valid());
    }
}

#[test]
fn the_library_warns_when_the_runtime_that_renews_guards_ends() {
    let server = RedisServer::start();
    let runtime = current_thread();

    // The number of guards tells this test's warning from those of others.
    let _guards = runtime.block_on(async {
        let names = (0..37).map(|number| format!("name-{number}"));
        let guards = connect_to(&server)
            .await
            .lock_all(names)
            .expiry(secs(60))
            .held()
            .await;
        // Lets the task that renews them start.
        tokio::task::yield_now().await;
        guards
    });
    let is_ours = |warning: &String| {
        warning.contains("the runtime that renewed guards has ended")
            && warning.contains("guards=37 ")
    };
    assert!(!all_warnings().iter().any(is_ours));

    drop(runtime);

    wait_until("the library warns", DEADLINE, || {
        all_warnings().iter().any(is_ours)
    });
}

fn warnings_of_drop(guard: Guard) -> usize {
    in_time(move || warnings_during(|| drop(guard)).len())
}

#[test]
fn a_guard_dropped_after_its_runtime_is_released() {
    for [runtime, _] in runtimes() {
        let server = RedisServer::start();
        let guard = orphan(runtime, &server, secs(60));
        let end = || {
            let began = Stopwatch::start();
            assert!(
                warnings_of_drop(guard) == 0 || began.elapsed() >= END_WAIT,
                "the drop warns"
            );
        };

        assert_done_after(end, || server.get("name").is_none());
    }
}

#[test]
fn a_guard_dropped_after_its_runtime_warns_if_its_server_hangs() {
    for [runtime, _] in runtimes() {
        let server = RedisServer::start();
        let guard = orphan(runtime, &server, secs(60));
        server.pause();

        assert_eq!(warnings_of_drop(guard), 1);
    }
}

#[test]
fn a_guard_dropped_after_its_runtime_is_released_while_another_runtime_idles() {
    for [runtime, another] in runtimes() {
        let server = RedisServer::start();
        let guard = orphan(runtime, &server, secs(60));
        // The `Redsync` has now worked in this runtime too.
        another.block_on(async { timeout(secs(1) / 10, guard.lost()).await.unwrap_err() });

        drop(guard);

        wait_for_release("the lock is released", || server.get("name").is_none());
    }
}

#[test]
fn the_lost_signal_completes_on_time_in_another_runtime_after_the_first_has_ended() {
    for [runtime, another] in runtimes() {
        let server = RedisServer::start();
        let guard = orphan(runtime, &server, secs(1));
        server.pause();

        let lost = another.block_on(lost_on_time(&guard));

        assert!(!lost.was_released());
    }
}

#[test]
fn the_lost_signal_completes_on_time_in_another_runtime_while_the_first_is_stalled() {
    let [first, another] = [(); 2].map(|()| current_thread());
    let server = RedisServer::start();
    let redsync = first.block_on(connect_to(&server));
    let guard = first
        .block_on(
            redsync
                .mutex("name")
                .expiry(secs(1))
                .timeout_factor(0.25)
                .lock(),
        )
        .unwrap();
    server.pause();

    // No thread drives the first runtime any more, but it still exists.
    let lost = another.block_on(async { timeout(secs(3), guard.lost()).await });
    let late = SystemClock.now().saturating_since(guard.valid_until());

    assert!(lost.is_ok());
    // Far more than a busy machine needs. The time-out would also poll the signal, after three
    // seconds.
    assert!(late < secs(1), "{late:?} late");
    drop(first);
}

#[test]
fn a_runtime_that_awaits_the_lost_signal_takes_over_renewal_after_the_first_has_ended() {
    for [runtime, another] in runtimes() {
        let server = RedisServer::start();
        let guard = Arc::new(orphan(runtime, &server, RENEWED));

        another.spawn(guard.lost());

        await_renewals_in(&another, &guard);
        assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));
    }
}

/// Drives `runtime` until the guard has been renewed twice. Does not use the library in it.
fn await_renewals_in(runtime: &Runtime, guard: &Arc<Guard>) {
    let guard = Arc::clone(guard);
    runtime
        .block_on(runtime.spawn_blocking(move || await_renewals(&guard)))
        .unwrap();
}

#[test]
fn a_runtime_that_awaits_the_lost_signal_takes_over_renewal_when_the_first_ends() {
    for [runtime, another] in runtimes() {
        let server = RedisServer::start();
        let guard = Arc::new(runtime.block_on(async {
            let redsync = connect_to(&server).await;
            redsync
                .mutex("name")
                .expiry(RENEWED)
                .timeout_factor(0.25)
                .held()
                .await
        }));
        another.spawn(guard.lost());
        // The other runtime polls the signal while the first one still exists.
        another.block_on(async { tokio::time::sleep(secs(1) / 10).await });

        drop(runtime);

        await_renewals_in(&another, &guard);
    }
}

#[test]
fn a_runtime_that_takes_another_lock_takes_over_renewal() {
    for [runtime, another] in runtimes() {
        let server = RedisServer::start();
        let redsync = runtime.block_on(connect_to(&server));
        let mutex = redsync.mutex("name").expiry(RENEWED).timeout_factor(0.25);
        let guard = Arc::new(runtime.block_on(mutex.lock()).unwrap());
        drop(runtime);

        let _other = another.block_on(redsync.mutex("other").lock()).unwrap();

        await_renewals_in(&another, &guard);
    }
}

/// Tells this test binary how to end with guards alive, and the server's URL.
const ENDING: &str = "REDSYNC_TEST_ENDING";

static KEPT: OnceLock<Vec<Guard>> = OnceLock::new();

/// The part of the child process: it takes locks and ends with guards alive.
fn end_with_guards_alive(way: &str, url: &str) {
    let runtime = Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let guards = runtime.block_on(async {
        let redsync = redsync::Redsync::connect([url]).await.unwrap();
        let mut guards = Vec::new();
        for number in 0..10 {
            let mutex = redsync
                .mutex(format!("{way} {number}"))
                .expiry(secs(1))
                .timeout_factor(0.25);
            guards.push(mutex.held().await);
        }
        guards
    });
    let redsync = blocking::Redsync::connect([url]).unwrap();
    let without_async = redsync
        .mutex(format!("{way} without async"))
        .expiry(secs(1))
        .timeout_factor(0.25)
        .lock()
        .unwrap();
    // Until renewals have started.
    thread::sleep(secs(1) / 2);

    let _ = writeln!(std::io::stdout().lock(), "\n@ending");
    match way {
        "at once" => std::process::exit(0),
        "with its runtime" => {
            KEPT.get_or_init(|| guards);
            std::mem::forget((without_async, redsync));
        }
        "without its runtime" => std::mem::forget((guards, runtime, without_async, redsync)),
        "in order" => drop((runtime, guards, without_async, redsync)),
        _ => panic!("{way}?"),
    }
}

/// Fails unless the child process ends promptly and with exit code 0.
fn assert_ends(way: &str, test: &str) {
    if let Ok(ending) = std::env::var(ENDING) {
        let (url, way) = ending.split_once(' ').unwrap();
        return end_with_guards_alive(way, url);
    }
    let server = RedisServer::start();
    let ending = format!("{} {way}", server.url());
    let mut process = ChildTest::start(child_test(module_path!(), test).env(ENDING, ending));
    process.await_line("@ending");
    let began = Stopwatch::start();

    wait_until("the child process ends", DEADLINE, || process.has_passed());

    assert!(began.net() < secs(2), "{:?}", began.elapsed());
}

#[test]
fn a_process_that_exits_with_guards_alive_exits_promptly() {
    assert_ends(
        "at once",
        "a_process_that_exits_with_guards_alive_exits_promptly",
    );
}

#[test]
fn a_process_whose_runtime_ends_before_its_guards_exits_normally() {
    assert_ends(
        "with its runtime",
        "a_process_whose_runtime_ends_before_its_guards_exits_normally",
    );
}

#[test]
fn a_process_that_leaks_its_guards_and_runtime_exits_normally() {
    assert_ends(
        "without its runtime",
        "a_process_that_leaks_its_guards_and_runtime_exits_normally",
    );
}

#[test]
fn a_process_that_drops_its_runtime_before_its_guards_exits_normally() {
    assert_ends(
        "in order",
        "a_process_that_drops_its_runtime_before_its_guards_exits_normally",
    );
}

/// Fails unless a guard without async is renewed while this thread is blocked.
fn assert_a_blocking_guard_is_renewed() {
    let server = RedisServer::start();
    let redsync = blocking::Redsync::connect([server.url()]).unwrap();
    let guard = redsync
        .mutex("name")
        .expiry(RENEWED)
        .timeout_factor(0.25)
        .lock()
        .unwrap();
    drop(redsync);

    await_later_ends(|| guard.valid_until());

    assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));
}

#[test]
fn a_blocking_guard_renews_itself_after_its_redsync_was_dropped() {
    assert_a_blocking_guard_is_renewed();
}

#[tokio::test(flavor = "current_thread")]
async fn a_blocking_guard_renews_itself_inside_a_blocked_current_thread_runtime() {
    assert_a_blocking_guard_is_renewed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_blocking_guard_renews_itself_inside_a_task_of_a_multi_thread_runtime() {
    tokio::spawn(async { assert_a_blocking_guard_is_renewed() })
        .await
        .unwrap();
}

/// Fails unless the library calls `on_lost` exactly at the end of a guard without async, while all
/// servers hang. The clock stops there, so no later time-out can cause the call.
fn assert_a_blocking_loss_is_on_time() {
    const MOMENT: Duration = ms(1);
    let (servers, clock) = (servers(3), DrivenClock::new());
    let builder = redsync::Redsync::builder()
        .restart_guard(false)
        .clock(clock.clone());
    let redsync =
        blocking::Redsync::build(builder.urls(servers.iter().map(RedisServer::url))).unwrap();
    let (reported, lost) = mpsc::channel();
    let guard = redsync
        .mutex("name")
        .on_lost(move |_| reported.send(()).unwrap())
        .lock()
        .unwrap();
    servers.iter().for_each(RedisServer::pause);

    clock.advance(guard.remaining() - MOMENT);
    // Meanwhile a renewal starts, and gets no reply.
    assert!(
        lost.recv_timeout(secs(1) / 5).is_err(),
        "the loss was reported before valid_until"
    );
    clock.advance(MOMENT);

    lost.recv_timeout(DEADLINE)
        .expect("the library calls on_lost");
    assert!(!guard.is_valid());
    // The servers still hang, and the clock stands still. The client's thread must end all the
    // same.
    in_time(move || drop((guard, redsync)));
    servers.iter().for_each(RedisServer::resume);
}

#[test]
fn the_loss_of_a_blocking_guard_is_reported_on_time() {
    assert_a_blocking_loss_is_on_time();
}

#[tokio::test(flavor = "current_thread")]
async fn the_loss_of_a_blocking_guard_is_reported_on_time_inside_a_blocked_runtime() {
    assert_a_blocking_loss_is_on_time();
}

#[test]
fn the_end_of_a_blocking_thread_releases_no_lock_of_a_closing_runtime() {
    /// Keeps the runtime dropping its tasks until the blocking thread has dropped the guard.
    struct Handshake(std::sync::mpsc::Sender<()>, std::sync::mpsc::Receiver<()>);

    impl Drop for Handshake {
        fn drop(&mut self) {
            self.0.send(()).unwrap();
            self.1.recv().unwrap();
        }
    }

    let server = RedisServer::start();
    let runtime = current_thread();
    let guard = runtime.block_on(async {
        connect_to(&server)
            .await
            .mutex("name")
            .expiry(secs(300))
            .lock()
            .await
    });
    let (closing, is_closing) = std::sync::mpsc::channel();
    let (dropped, is_dropped) = std::sync::mpsc::channel();
    let handshake = Handshake(closing, is_dropped);
    runtime.spawn(async move {
        let _handshake = handshake;
        std::future::pending::<()>().await;
    });
    runtime.spawn_blocking(move || {
        is_closing.recv().unwrap();
        drop(guard.unwrap());
        dropped.send(()).unwrap();
    });

    // This joins the blocking thread.
    drop(runtime);

    assert!(server.get("name").is_some());
}
