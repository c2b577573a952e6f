//! The blocking interface. Every operation works outside async code and inside it, and the end of a
//! program releases its locks.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::support::{
    DEADLINE, RELEASE_DEADLINE, assert_contains, assert_matches, wait_for_release, wait_until_empty,
};
use redsync::blocking::Redsync;
use redsync::inspect::LockState;
use redsync::{Error, ErrorKind, LockOptions, Lost, Wait};
use redsync_testkit::{RedisServer, Stopwatch, ms, secs, servers, wait_until};

const MINUTE: Duration = secs(60);

fn connect_blocking(server: &RedisServer) -> Redsync {
    Redsync::connect([server.url()]).unwrap()
}

/// Connects to servers that have just started: their votes count at once.
fn trusting(urls: impl IntoIterator<Item = String>) -> Redsync {
    let builder = redsync::Redsync::builder().restart_guard(false);
    Redsync::build(builder.urls(urls)).unwrap()
}

#[test]
fn a_lock_is_taken_extended_and_released() {
    let servers = servers(3);
    let redsync = trusting(servers.iter().map(RedisServer::url));

    let guard = redsync.mutex("name").fail_fast(false).lock().unwrap();
    for server in &servers {
        assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));
    }
    guard.extend_by(MINUTE).unwrap();
    assert!(guard.is_valid() && guard.remaining() > secs(50));
    guard.extend().unwrap();
    assert!(guard.remaining() < secs(8));
    guard.unlock().unwrap();

    wait_until_empty(&servers);
}

#[test]
fn several_locks_are_taken_extended_and_released_together() {
    let servers = servers(3);
    let redsync = trusting(servers.iter().map(RedisServer::url));
    let locks = redsync.lock_all(["b", "a"]).fenced();

    let guards = locks.lock().unwrap();
    assert!(locks.try_lock().unwrap().is_none());
    guards.extend().unwrap();
    let names = guards.run(|lost| {
        lost.check()?;
        Ok::<_, Lost>(
            guards
                .iter()
                .map(|guard| guard.name().as_str())
                .collect::<Vec<_>>(),
        )
    });
    assert_eq!(names.unwrap().unwrap(), ["a", "b"]);
    assert_eq!(
        guards.get("b").unwrap().lease().fence(),
        Some(guards.get("b").unwrap().fence())
    );
    guards.unlock().unwrap();

    let is_held = |server: &RedisServer| server.get("a").is_some() || server.get("b").is_some();
    wait_for_release("no lock is left", || !servers.iter().any(is_held));
}

#[test]
fn a_thread_that_would_wait_for_itself_gets_an_error() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let one = redsync.mutex("a").lock().unwrap();
    let several = redsync.lock_all(["b", "c"]).lock().unwrap();
    for names in [["a", "d"], ["b", "d"]] {
        assert_eq!(
            redsync.lock_all(names).lock().unwrap_err().kind(),
            ErrorKind::WouldDeadlock
        );
    }

    thread::scope(|scope| {
        let waiting = scope.spawn(|| redsync.lock_all(["a", "b"]).lock());
        wait_until("another thread waits", DEADLINE, || {
            server.waiting("a") == 1
        });
        drop((one, several));
        assert!(waiting.join().unwrap().unwrap().is_valid());
    });
}

#[test]
fn try_lock_returns_none_for_a_held_lock() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let held = redsync.mutex("name").try_lock().unwrap().unwrap();

    assert!(redsync.mutex("name").try_lock().unwrap().is_none());

    held.unlock().unwrap();
    assert!(redsync.mutex("name").try_lock().unwrap().is_some());
}

#[test]
fn locking_a_held_lock_fails_and_names_the_holder() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let _held = redsync.mutex("name").owner("web-2:311").lock().unwrap();
    let twice = LockOptions::new().wait(Wait::tries(2).retry_delay(ms(1)));

    let error = redsync.mutex("name").with(twice).lock().unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
    assert_contains(&error, &["lock \"name\" is held by web-2:311"]);
}

#[test]
fn a_lease_is_adopted_and_released() {
    let server = RedisServer::start();
    let (here, there) = (connect_blocking(&server), connect_blocking(&server));
    let lease = here
        .mutex("name")
        .expiry(MINUTE)
        .lock()
        .unwrap()
        .into_lease();

    let guard = there.adopt(&lease).unwrap();
    assert_eq!(guard.lease(), lease);
    guard.unlock().unwrap();

    let again = there.mutex("name").release(&lease).unwrap_err();
    assert_eq!(again.kind(), ErrorKind::AlreadyExpired);
}

#[test]
fn inspect_shows_the_holder() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    assert_eq!(redsync.inspect("name").unwrap().state(), LockState::Free);

    let guard = redsync.mutex("name").lock().unwrap();

    let holder = redsync.inspect("name").unwrap().holder().unwrap();
    assert_eq!(holder.token(), guard.token().as_str());
}

#[test]
fn errors_are_the_same_as_with_async() {
    let nowhere = Redsync::connect(["redis://127.0.0.1:1"]).unwrap_err();
    assert_contains(&nowhere, &["no quorum to connect", "connection refused"]);

    let nonsense = Redsync::connect(["http://127.0.0.1"]).unwrap_err();
    assert_matches!(nonsense, Error::InvalidUrl(_));

    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let refused = redsync.mutex("").lock().unwrap_err();
    assert_eq!(refused.to_string(), "invalid name: it is empty");
    let guard = redsync.mutex("name").lock().unwrap();
    server.command(&["DEL", "name"]);
    assert_eq!(
        guard.unlock().unwrap_err().kind(),
        ErrorKind::AlreadyExpired
    );
}

/// Calls every operation, and drops a guard and a `Redsync`.
fn use_every_operation(url: &str) {
    let redsync = Redsync::connect([url]).unwrap();
    let guard = redsync.mutex("name").lock().unwrap();
    guard.extend().unwrap();
    redsync.inspect("name").unwrap();
    let guard = redsync.adopt(&guard.into_lease()).unwrap();
    guard.unlock().unwrap();
    let guard = redsync.mutex("name").expiry(MINUTE).lock().unwrap();
    drop(guard);
    drop(redsync);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_works_inside_a_multi_thread_runtime() {
    let server = RedisServer::start();
    let url = server.url();

    use_every_operation(&url);
    tokio::spawn(async move { use_every_operation(&url) })
        .await
        .unwrap();

    wait_until_empty(&[server]);
}

#[tokio::test(flavor = "current_thread")]
async fn every_operation_works_inside_a_current_thread_runtime() {
    let server = RedisServer::start();

    use_every_operation(&server.url());

    // This thread blocks the test's runtime, so the release must not depend on that runtime.
    wait_until_empty(&[server]);
}

#[tokio::test(flavor = "current_thread")]
async fn dropping_redsync_does_not_block_a_current_thread_runtime_for_long() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let guard = redsync.mutex("name").lock().unwrap();
    let began = Stopwatch::start();

    drop(guard);
    drop(redsync);

    // Half the longest allowed shutdown time, and far more than one release takes.
    assert!(began.net() < ms(500), "{:?}", began.elapsed());
}

#[test]
fn a_dropped_guard_releases_soon() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let guard = redsync.mutex("name").expiry(MINUTE).lock().unwrap();

    drop(guard);

    wait_until_empty(&[server]);
}

#[test]
fn a_thread_that_ends_releases_its_guards() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let urls: Vec<String> = servers.iter().map(RedisServer::url).collect();

        let thread = thread::spawn(move || {
            let redsync = trusting(urls);
            let _guard = redsync.mutex("name").expiry(MINUTE).lock().unwrap();
            // The thread drops the guard and the `Redsync`, and with it the connections.
        });
        thread.join().unwrap();

        wait_until_empty(&servers);
    }
}

#[test]
fn a_guard_may_outlive_its_redsync() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let guard = redsync.mutex("name").expiry(MINUTE).lock().unwrap();

    drop(redsync);

    guard.extend().unwrap();
    guard.unlock().unwrap();
    assert_eq!(server.get("name"), None);
}

#[test]
fn dropping_redsync_waits_for_a_hung_server_for_2500_ms_at_most() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let guard = redsync.mutex("name").expiry(MINUTE).lock().unwrap();
    server.pause();
    let began = Stopwatch::start();

    drop(guard);
    drop(redsync);

    assert!(began.net() < ms(2500), "{:?}", began.elapsed());
}

fn random_pause(_: u32) -> Duration {
    Duration::from_micros(rand::random_range(1_000..5_000))
}

#[test]
fn waiting_and_polling_threads_exclude_one_another() {
    const THREADS: u32 = 6;
    const ROUNDS: u32 = 30;
    let servers = servers(3);
    let redsync = Redsync::connect(servers.iter().map(RedisServer::url)).unwrap();
    // Each increment is a separate read and write, so two concurrent increments would lose one.
    let counter = AtomicU32::new(0);

    thread::scope(|scope| {
        for thread in 0..THREADS {
            let mutex = redsync.mutex("counter");
            let mutex = match thread % 2 {
                0 => mutex,
                _ => mutex.wait(Wait::up_to(MINUTE).retry_delay_fn(random_pause)),
            };
            let counter = &counter;
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let guard = mutex.lock().unwrap();
                    let read = counter.load(Ordering::Relaxed);
                    thread::yield_now();
                    counter.store(read + 1, Ordering::Relaxed);
                    guard.unlock().unwrap();
                }
            });
        }
    });

    assert_eq!(counter.load(Ordering::Relaxed), THREADS * ROUNDS);
}

#[test]
fn a_builder_makes_a_blocking_redsync() {
    let server = RedisServer::start();
    let builder = redsync::Redsync::builder()
        .urls([server.url()])
        .owner("batch");

    let redsync = Redsync::build(builder).unwrap();

    redsync.check_nodes().unwrap();
    let guard = redsync.mutex("name").lock().unwrap();
    assert_eq!(guard.token().owner(), Some("batch"));
}

/// Returns the error of a `lock` call inside the `on_lost` function of another lock.
fn lock_within_on_lost(redsync: &Redsync) -> Error {
    let (sender, error) = mpsc::channel();
    let ours = redsync.clone();
    let mutex = redsync
        .mutex("lost")
        .expiry(ms(600))
        .timeout_factor(0.5)
        .renew(false);
    let mutex = mutex.on_lost(move |_| {
        sender
            .send(ours.mutex("within").lock().unwrap_err())
            .unwrap();
    });
    let _guard = mutex.lock().unwrap();
    error.recv_timeout(DEADLINE).expect("the call returns")
}

#[test]
fn a_blocking_call_within_on_lost_returns_an_error() {
    let server = RedisServer::start();

    let error = lock_within_on_lost(&connect_blocking(&server));

    assert_matches!(error, Error::Runtime { .. });
    assert_contains(&error, &["on_lost"]);
}

#[test]
fn a_blocking_call_within_on_lost_does_not_delay_other_threads() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let (sender, locked) = mpsc::channel();
    let mutex = redsync.mutex("another").timeout_factor(0.25);
    let holder = mutex.lock().unwrap();
    thread::spawn(move || sender.send(mutex.lock().is_ok()));
    wait_until("it waits", DEADLINE, || server.waiting("another") == 1);

    lock_within_on_lost(&redsync);

    let unlocking = thread::spawn(move || holder.unlock());
    assert_eq!(locked.recv_timeout(RELEASE_DEADLINE), Ok(true));
    unlocking.join().unwrap().unwrap();
}

#[test]
fn run_returns_the_output_of_the_work() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let guard = redsync.mutex("name").lock().unwrap();
    let fenced = redsync.mutex("other").fenced().lock().unwrap();

    assert_eq!(
        guard
            .run(|lost| lost.check().map(|()| "done"))
            .unwrap()
            .unwrap(),
        "done"
    );
    assert!(fenced.run(redsync::LostSignal::is_valid).unwrap());
}

#[test]
fn work_that_checks_the_signal_sees_the_loss_and_run_drops_its_output() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let guard = redsync
        .mutex("name")
        .expiry(secs(1))
        .timeout_factor(0.5)
        .lock()
        .unwrap();

    let mut steps = 0;
    let mut loss_seen = None;
    let lost = guard.run(|lost| {
        server.pause();
        let began = Instant::now();
        while began.elapsed() < DEADLINE {
            if let Err(lost) = lost.check() {
                loss_seen = Some(lost);
                break;
            }
            steps += 1;
            // Stands for one step of work.
            thread::sleep(ms(5));
        }
        "half done"
    });
    server.resume();

    let lost = lost.unwrap_err();
    assert!(steps > 10 && !lost.was_released(), "{steps} steps: {lost}");
    let loss_seen = loss_seen.expect("the guard was lost before the deadline");
    assert_contains(&loss_seen, &["lock \"name\" was lost"]);
}

#[test]
fn run_does_not_start_work_under_a_lost_guard() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let guard = redsync
        .mutex("name")
        .expiry(ms(600))
        .timeout_factor(0.5)
        .renew(false)
        .lock()
        .unwrap();
    wait_until("the guard is lost", DEADLINE, || !guard.is_valid());

    let lost = guard.run(|_| panic!("the guard is lost")).unwrap_err();

    assert_contains(&lost, &["lock \"name\" was lost", "its time ran out"]);
}

#[test]
fn readers_hold_a_lock_together() {
    let redsync = Redsync::connect(["memory:"]).unwrap();
    let lock = redsync.rw_mutex("name");
    let (one, other) = (lock.read().lock().unwrap(), lock.read().try_lock().unwrap());
    assert!(other.is_some() && lock.write().try_lock().unwrap().is_none());
    // The lease says that it is a reader's.
    let adopted = redsync.adopt(&one.into_lease()).unwrap();
    drop(other);
    adopted.unlock().unwrap();
    lock.write().lock().unwrap().unlock().unwrap();
}

#[test]
fn new_accepts_memory_nodes_directly() {
    let redsync = Redsync::new([
        redsync::node::MemoryNode::new(),
        redsync::node::MemoryNode::new(),
    ])
    .unwrap();
    redsync.mutex("name").lock().unwrap().unlock().unwrap();
}

#[test]
fn a_wait_ends_when_another_thread_cancels_it() {
    let redsync = Redsync::connect(["memory:"]).unwrap();
    let held = redsync.mutex("name").lock().unwrap();
    let (cancel, cancelled) = tokio::sync::oneshot::channel::<()>();

    let waiting = thread::spawn({
        let redsync = redsync.clone();
        move || {
            let cancelled = async { drop(cancelled.await) };
            redsync
                .mutex("name")
                .lock_unless(cancelled)
                .unwrap_err()
                .kind()
        }
    });
    cancel.send(()).unwrap();

    assert_eq!(waiting.join().unwrap(), ErrorKind::Cancelled);
    held.unlock().unwrap();
    assert!(
        redsync
            .mutex("name")
            .fenced()
            .lock_unless(std::future::pending())
            .is_ok()
    );
}

#[test]
fn threads_share_the_slots_of_a_semaphore() {
    let redsync = Redsync::connect(["memory:"]).unwrap();
    let semaphore = redsync.semaphore("render", 2);
    let first = semaphore.acquire().unwrap();
    let second = semaphore.try_acquire().unwrap().expect("a slot is free");
    assert_eq!(first.slot() + second.slot(), 1);
    assert!(semaphore.try_acquire().unwrap().is_none());

    let semaphore = semaphore.fenced();
    let waiting = thread::spawn(move || semaphore.acquire_many(2).unwrap().fences().count());
    first.run(|lost| lost.check().unwrap()).unwrap();
    first.release().unwrap();
    drop(second);

    assert_eq!(waiting.join().unwrap(), 2);
}

#[test]
fn a_thread_counts_the_taken_permits_of_a_semaphore() {
    let server = RedisServer::start();
    let redsync = connect_blocking(&server);
    let semaphore = redsync.semaphore("render", 3).expiry(MINUTE);

    let _permit = semaphore.acquire_many(2).unwrap();

    assert_eq!(semaphore.taken_permits().unwrap(), 2);
    assert_eq!(
        redsync
            .inspect_semaphore("render")
            .unwrap()
            .unwrap()
            .taken(),
        2
    );
}

#[test]
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "this tests a fork")]
fn a_client_that_a_fork_has_copied_fails_and_can_be_dropped() {
    // SAFETY: these are the signatures of POSIX. The C library keeps its allocator usable in a child.
    unsafe extern "C" {
        safe fn fork() -> i32;
        safe fn alarm(seconds: u32) -> u32;
        safe fn waitpid(child: i32, status: &mut i32, options: i32) -> i32;
        safe fn _exit(code: i32) -> !;
    }
    let locks = redsync::blocking::Redsync::connect(["memory:"]).unwrap();

    let child = fork();
    if child == 0 {
        alarm(20);
        let error = locks.inspect("name").err().map(|it| it.to_string());
        drop(locks);
        _exit(i32::from(!error.is_some_and(|it| it.contains("fork"))));
    }

    let mut status = -1;
    waitpid(child, &mut status, 0);
    assert_eq!(status, 0);
    locks.mutex("name").run(|_| ()).unwrap();
}
