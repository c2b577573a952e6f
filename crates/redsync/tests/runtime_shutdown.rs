//! Runtimes that end before their guards, processes that end with guards alive, and guards without async.

use std::fmt;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::{DEADLINE, connect, connect_to};
use redsync::clock::{Clock, SystemClock};
use redsync::{Guard, blocking};
use redsync_testkit::{RedisServer, servers, wait_until};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);

/// How late a loss may be reported. The best of up to three rounds counts, because the machine may be busy.
const ON_TIME: Duration = Duration::from_millis(20);
const ROUNDS: usize = 3;

/// Pairs of a current-thread and a multi-thread runtime, in both orders.
fn runtimes() -> [[Runtime; 2]; 2] {
    let one = || Builder::new_current_thread().enable_all().build().unwrap();
    let several = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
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
    assert!(waited != Err(mpsc::RecvTimeoutError::Timeout), "the action hangs");
    thread.join().expect("the action does not panic")
}

/// True if `holds` succeeds in one of the rounds. If the machine stalls for an expiry, every lock is lost.
fn held_in_some_round(holds: impl Fn() -> bool) -> bool {
    (0..ROUNDS).any(|_| holds())
}

/// Indexes of the pairs: either kind of runtime comes first.
const FLAVOURS: std::ops::Range<usize> = 0..2;

fn pair(flavour: usize) -> [Runtime; 2] {
    { runtimes() }.into_iter().nth(flavour).unwrap()
}

/// Returns a guard with an expiry of one second. Its runtime has ended.
fn orphan(runtime: Runtime, server: &RedisServer) -> Guard {
    let guard = runtime.block_on(async {
        let redsync = connect_to(server).await;
        redsync.mutex("name").expiry(SECOND).timeout_factor(0.25).lock().await.unwrap()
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
                    let mutex = redsync.mutex(number.to_string()).expiry(SECOND / 2).timeout_factor(0.5);
                    guards.push(mutex.lock().await.unwrap());
                }
                servers.iter().for_each(RedisServer::pause);
                // Until renewals have started. The paused servers do not answer them.
                tokio::time::sleep(SECOND / 5).await;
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
        let guard = orphan(runtime, &server);
        let end = guard.valid_until();

        assert!(guard.is_valid());
        wait_until("the guard's time is over", DEADLINE, || SystemClock.now() >= end);

        assert!(!guard.is_valid());
    }
}

#[test]
fn the_library_warns_when_the_runtime_that_renews_guards_ends() {
    let server = RedisServer::start();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let warnings = WarningLog::default();

    let _guard = runtime.block_on(async {
        let redsync = connect_to(&server).await;
        let guard = redsync.mutex("name").expiry(SECOND).timeout_factor(0.25).lock().await.unwrap();
        // Until the guard has been renewed.
        tokio::time::sleep(SECOND / 2).await;
        guard
    });

    tracing::subscriber::with_default(warnings.clone(), || drop(runtime));

    assert!(warnings.has("the runtime that renewed guards has ended"), "{warnings:?}");
}

#[test]
fn a_guard_dropped_after_its_runtime_is_released_or_logged() {
    for [runtime, another] in runtimes() {
        let server = RedisServer::start();
        let guard = orphan(runtime, &server);
        // The `Redsync` has now worked in this runtime too.
        another.block_on(async { timeout(SECOND / 10, guard.lost()).await.unwrap_err() });
        let warnings = WarningLog::default();

        tracing::subscriber::with_default(warnings.clone(), || drop(guard));

        let has_warning = warnings.has("no runtime is left to release this lock in");
        // Less than the rest of the lease, so that an expiry does not count as a release.
        wait_until("the lock is released", SECOND / 3, || has_warning || server.get("name").is_none());
    }
}

#[test]
fn the_lost_signal_completes_on_time_in_another_runtime_after_the_first_has_ended() {
    for flavour in FLAVOURS {
        let mut late = Duration::MAX;
        for round in 0..ROUNDS {
            let [runtime, another] = pair(flavour);
            let server = RedisServer::start();
            let guard = orphan(runtime, &server);
            server.pause();

            let lost = another.block_on(async { timeout(DEADLINE, guard.lost()).await });
            let reported = SystemClock.now();

            assert!(!lost.expect("the signal completes").was_released());
            assert!(reported >= guard.valid_until(), "the loss was reported before valid_until");
            late = late.min(reported.saturating_since(guard.valid_until()));
            println!("flavour {flavour}, round {round}: reported {late:?} late at best");
            if late < ON_TIME {
                break;
            }
        }
        assert!(late < ON_TIME, "{late:?}");
    }
}

#[test]
fn the_lost_signal_completes_on_time_in_another_runtime_while_the_first_is_stalled() {
    let [first, another] = [(); 2].map(|()| Builder::new_current_thread().enable_all().build().unwrap());
    let server = RedisServer::start();
    let redsync = first.block_on(connect_to(&server));
    let guard = first.block_on(redsync.mutex("name").expiry(SECOND).timeout_factor(0.25).lock()).unwrap();
    server.pause();

    // No thread drives the first runtime any more, but it still exists.
    let lost = another.block_on(async { timeout(3 * SECOND, guard.lost()).await });
    let late = SystemClock.now().saturating_since(guard.valid_until());

    assert!(lost.is_ok());
    // Far more than a busy machine needs. The time-out would also poll the signal, after three seconds.
    assert!(late < SECOND, "{late:?} late");
    drop(first);
}

#[test]
fn a_runtime_that_awaits_the_lost_signal_takes_over_renewal_after_the_first_has_ended() {
    for flavour in FLAVOURS {
        let is_held = held_in_some_round(|| {
            let [runtime, another] = pair(flavour);
            let server = RedisServer::start();
            let guard = orphan(runtime, &server);
            let lost = another.block_on(async { timeout(2 * SECOND, guard.lost()).await });
            lost.is_err() && server.get("name").as_deref() == Some(guard.token().as_str())
        });
        assert!(is_held, "the guard was lost in every round");
    }
}

#[test]
fn a_runtime_that_awaits_the_lost_signal_takes_over_renewal_when_the_first_ends() {
    for flavour in FLAVOURS {
        let is_held = held_in_some_round(|| {
            let [runtime, another] = pair(flavour);
            let server = RedisServer::start();
            let guard = runtime.block_on(async {
                let redsync = connect_to(&server).await;
                redsync.mutex("name").expiry(SECOND).timeout_factor(0.25).lock().await.unwrap()
            });
            let signal = guard.lost();
            let waiting = move || another.block_on(async { timeout(2 * SECOND, signal).await.is_err() });
            let waiting = thread::spawn(waiting);
            // The other thread awaits the signal while the first runtime still runs.
            thread::sleep(SECOND / 5);
            drop(runtime);
            waiting.join().unwrap()
        });
        assert!(is_held, "the guard was lost in every round");
    }
}

#[test]
fn a_runtime_that_takes_another_lock_takes_over_renewal() {
    for flavour in FLAVOURS {
        let is_held = held_in_some_round(|| {
            let [runtime, another] = pair(flavour);
            let server = RedisServer::start();
            let redsync = runtime.block_on(connect_to(&server));
            let guard =
                runtime.block_on(redsync.mutex("name").expiry(SECOND).timeout_factor(0.25).lock()).unwrap();
            drop(runtime);
            another.block_on(async {
                let _other = redsync.mutex("other").lock().await.unwrap();
                // Longer than the guard lasts without renewal.
                tokio::time::sleep(3 * SECOND / 2).await;
            });
            guard.is_valid()
        });
        assert!(is_held, "the guard was lost in every round");
    }
}

/// Tells this test binary how to end with guards alive, and the server's URL.
const ENDING: &str = "REDSYNC_TEST_ENDING";

static KEPT: OnceLock<Vec<Guard>> = OnceLock::new();

/// Kills the process if the test ends early.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The part of the child process: it takes locks and ends with guards alive.
fn end_with_guards_alive(way: &str, url: &str) {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let guards = runtime.block_on(async {
        let redsync = redsync::Redsync::connect([url]).await.unwrap();
        let mut guards = Vec::new();
        for number in 0..10 {
            let mutex = redsync.mutex(format!("{way} {number}")).expiry(SECOND).timeout_factor(0.25);
            guards.push(mutex.lock().await.unwrap());
        }
        guards
    });
    let redsync = blocking::Redsync::connect([url]).unwrap();
    let without_async =
        redsync.mutex(format!("{way} without async")).expiry(SECOND).timeout_factor(0.25).lock().unwrap();
    // Until renewals have started.
    thread::sleep(SECOND / 2);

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
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", &format!("runtime_shutdown::{test}"), "--nocapture"])
        .env(ENDING, format!("{} {way}", server.url()));
    let mut process = Process(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut written = BufReader::new(process.0.stdout.take().unwrap()).lines();
    assert!(written.any(|line| line.unwrap() == "@ending"), "the child process reaches its end");
    let began = Instant::now();

    wait_until("the child process ends", DEADLINE, || process.0.try_wait().unwrap().is_some());

    assert_eq!(process.0.wait().unwrap().code(), Some(0));
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
}

#[test]
fn a_process_that_exits_with_guards_alive_exits_promptly() {
    assert_ends("at once", "a_process_that_exits_with_guards_alive_exits_promptly");
}

#[test]
fn a_process_whose_runtime_ends_before_its_guards_exits_normally() {
    assert_ends("with its runtime", "a_process_whose_runtime_ends_before_its_guards_exits_normally");
}

#[test]
fn a_process_that_leaks_its_guards_and_runtime_exits_normally() {
    assert_ends("without its runtime", "a_process_that_leaks_its_guards_and_runtime_exits_normally");
}

#[test]
fn a_process_that_drops_its_runtime_before_its_guards_exits_normally() {
    assert_ends("in order", "a_process_that_drops_its_runtime_before_its_guards_exits_normally");
}

/// Holds a lock without async for longer than one expiry. Returns the guard if it is still valid.
fn hold_past_expiry() -> Option<(RedisServer, blocking::Guard)> {
    let server = RedisServer::start();
    let redsync = blocking::Redsync::connect([server.url()]).unwrap();
    let guard = redsync.mutex("name").expiry(SECOND).timeout_factor(0.25).lock().unwrap();
    drop(redsync);
    // Longer than the guard lasts without renewal.
    thread::sleep(3 * SECOND / 2);
    guard.is_valid().then_some((server, guard))
}

#[test]
fn a_blocking_guard_renews_itself_after_its_redsync_was_dropped() {
    assert!(held_in_some_round(|| {
        hold_past_expiry()
            .is_some_and(|(server, guard)| server.get("name").as_deref() == Some(guard.token().as_str()))
    }));
}

#[tokio::test(flavor = "current_thread")]
async fn a_blocking_guard_renews_itself_inside_a_blocked_current_thread_runtime() {
    assert!(held_in_some_round(|| hold_past_expiry().is_some()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_blocking_guard_renews_itself_inside_a_task_of_a_multi_thread_runtime() {
    let task = tokio::spawn(async { held_in_some_round(|| hold_past_expiry().is_some()) });

    assert!(task.await.expect("the action does not panic"));
}

/// Returns how late the library calls `on_lost` while all servers hang, for a guard without async. The best
/// round counts.
fn delay_of_a_blocking_loss() -> Duration {
    let servers = servers(3);
    let builder = redsync::Redsync::builder().restart_guard(false);
    let builder = builder.urls(servers.iter().map(RedisServer::url));
    let redsync = blocking::Redsync::build(builder).unwrap();
    let mut best = Duration::MAX;
    for round in 0..ROUNDS {
        let (reported, lost) = mpsc::channel();
        let mutex = redsync.mutex(format!("round {round}")).expiry(SECOND).timeout_factor(0.25);
        let mutex = mutex.on_lost(move |_| reported.send(SystemClock.now()).unwrap());
        let guard = mutex.lock().unwrap();
        servers.iter().for_each(RedisServer::pause);

        let reported = lost.recv_timeout(DEADLINE).expect("the library calls on_lost");

        servers.iter().for_each(RedisServer::resume);
        assert!(
            !guard.is_valid() && reported >= guard.valid_until(),
            "the loss was reported before valid_until"
        );
        best = best.min(reported.saturating_since(guard.valid_until()));
        println!("without async, round {round}: reported {best:?} late at best");
        if best < ON_TIME {
            break;
        }
    }
    best
}

#[test]
fn the_loss_of_a_blocking_guard_is_reported_on_time() {
    let late = delay_of_a_blocking_loss();

    assert!(late < ON_TIME, "{late:?}");
}

#[tokio::test(flavor = "current_thread")]
async fn the_loss_of_a_blocking_guard_is_reported_on_time_inside_a_blocked_runtime() {
    let late = delay_of_a_blocking_loss();

    assert!(late < ON_TIME, "{late:?}");
}

/// Collects the library's warnings.
#[derive(Clone, Debug, Default)]
struct WarningLog(Arc<Mutex<Vec<String>>>);

impl WarningLog {
    fn has(&self, text: &str) -> bool {
        self.0.lock().unwrap().iter().any(|reported| reported.contains(text))
    }
}

impl tracing::field::Visit for WarningLog {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn fmt::Debug) {
        self.0.lock().unwrap().push(format!("{field}: {value:?}"));
    }
}

impl tracing::Subscriber for WarningLog {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target().starts_with("redsync") && *metadata.level() == tracing::Level::WARN
    }

    fn event(&self, event: &tracing::Event<'_>) {
        event.record(&mut self.clone());
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}
