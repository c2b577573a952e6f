//! Guards that are dropped as their runtime ends. The servers are read as soon as it has ended,
//! because a program would exit then.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::support::runtimes::current_thread;
use crate::support::scripted::{Kind, Scripted};
use crate::support::timing::{END_WAIT, RENEWED, assert_done_after, await_renewals};
use crate::support::{DEADLINE, Held, assert_contains, client_on, connect, connect_to, keys_on};
use redsync::clock::DrivenClock;
use redsync::node::MemoryNode;
use redsync::{LostSignal, Redsync};
use redsync_testkit::{RedisServer, Stopwatch, ms, secs, servers};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::timeout;

const MINUTE: Duration = secs(60);

fn runtimes() -> [Runtime; 2] {
    [
        current_thread(),
        Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap(),
    ]
}

#[test]
fn a_guard_dropped_at_the_end_of_main_is_released_on_all_nodes() {
    for runtime in runtimes() {
        let servers = servers(3);

        runtime.block_on(async {
            let _guard = connect(&servers)
                .await
                .mutex("name")
                .fail_fast(false)
                .held()
                .await;
        });

        assert_done_after(|| drop(runtime), || keys_on(&servers).is_empty());
    }
}

#[test]
fn the_end_of_main_waits_no_longer_than_its_releases_take() {
    let end = |runtime: Runtime| {
        let node = Scripted::new();
        node.answers_after(&[Kind::Release], || tokio::time::sleep(ms(20)));
        runtime.block_on(async {
            drop(Redsync::new(node).unwrap().mutex("name").held().await);
        });
        let began = Stopwatch::start();
        drop(runtime);
        began.elapsed()
    };
    for flavour in 0..2 {
        // A busy machine only adds time.
        let fastest = (0..10)
            .flat_map(|_| runtimes().into_iter().nth(flavour))
            .map(end)
            .min()
            .unwrap();
        assert!(fastest < END_WAIT, "{fastest:?}");
    }
}

#[test]
fn a_set_and_a_permit_dropped_at_the_end_of_main_are_released() {
    for runtime in runtimes() {
        let server = RedisServer::start();
        let names: Vec<_> = (0..100).map(|number| format!("name {number}")).collect();
        let mut keys = names.clone();

        runtime.block_on(async {
            let redsync = connect_to(&server).await;
            let _set = redsync.lock_all(names).held().await;
            let permits = redsync.semaphore("pool", 2).held().await.into_guards();
            keys.extend(permits.iter().map(|guard| guard.name().to_string()));
        });

        assert_done_after(
            || drop(runtime),
            || !server.keys().iter().any(|key| keys.contains(key)),
        );
    }
}

#[test]
fn a_lock_that_must_stay_closed_is_extended_at_the_end_of_main() {
    for runtime in runtimes() {
        let server = RedisServer::start();

        runtime.block_on(async {
            let mutex = connect_to(&server)
                .await
                .mutex("name")
                .hold_at_least(MINUTE);
            let _guard = mutex.held().await;
        });

        assert_done_after(|| drop(runtime), || server.pttl("name") > 30_000);
    }
}

#[test]
fn a_minimum_hold_that_fails_just_before_the_end_is_sent_again() {
    let [runtime, _] = runtimes();
    let clock = DrivenClock::new();
    let node = Scripted::with_clock(clock.clone());
    let mutex = client_on(&clock, node.clone())
        .mutex("name")
        .hold_at_least(MINUTE);

    runtime.block_on(async {
        let guard = mutex.held().await;
        node.disconnects(&[Kind::Extend]);
        guard.unlock().await.unwrap_err();
        node.answers(&[Kind::Extend]);
    });

    assert_eq!(node.count(Kind::Extend), 1);
    assert_done_after(|| drop(runtime), || node.count(Kind::Extend) == 2);
}

#[test]
fn a_release_that_fails_just_before_the_end_is_sent_again() {
    for runtime in runtimes() {
        let node = Scripted::new();
        let mutex = Redsync::new(node.clone())
            .unwrap()
            .mutex("name")
            .expiry(MINUTE);

        runtime.block_on(async {
            node.disconnects(&[Kind::Release]);
            drop(mutex.held().await);
            while node.count(Kind::Release) < 2 {
                tokio::task::yield_now().await;
            }
            node.answers(&[Kind::Release]);
        });

        let [another, _] = runtimes();
        let is_free = || another.block_on(async { mutex.try_lock().await.unwrap().is_some() });
        assert_done_after(|| drop(runtime), is_free);
    }
}

#[test]
fn a_server_that_hangs_delays_the_end_once_and_briefly() {
    for runtime in runtimes() {
        let server = RedisServer::start();
        let guards = runtime.block_on(async {
            let names = (0..20).map(|number| number.to_string());
            connect_to(&server)
                .await
                .lock_all(names)
                .expiry(MINUTE)
                .held()
                .await
        });
        server.pause();
        let began = Stopwatch::start();

        drop((runtime, guards));

        assert!(began.net() < secs(2), "{:?}", began.elapsed());
    }
}

/// Starts work on a thread of `runtime` that outlasts its first lease. The result says whether it
/// kept its lock.
fn start_blocking_work(runtime: &Runtime, redsync: &Redsync) -> mpsc::Receiver<Result<(), String>> {
    let ((began, has_begun), (tell, told)) = (mpsc::channel(), mpsc::channel());
    let mutex = redsync.mutex("name").expiry(secs(3)).timeout_factor(0.25);
    let work = move |lost: &LostSignal| {
        began.send(()).unwrap();
        thread::sleep(secs(5));
        tell.send(lost.check().map_err(|lost| lost.to_string()))
            .unwrap();
    };
    runtime.spawn(async move { mutex.run_blocking(work).await });
    has_begun.recv().unwrap();
    told
}

#[test]
fn blocking_work_keeps_its_lock_while_its_runtime_ends() {
    let (server, runtime) = (RedisServer::start(), Runtime::new().unwrap());
    let kept = start_blocking_work(&runtime, &runtime.block_on(connect_to(&server)));

    drop(runtime);

    assert_eq!(kept.recv().unwrap(), Ok(()));
}

#[test]
fn blocking_work_keeps_its_lock_while_its_runtime_ends_and_an_earlier_one_is_stalled() {
    let (redsync, [stalled, ending]) = (Redsync::new(MemoryNode::new()).unwrap(), runtimes());
    let _first = stalled.block_on(async {
        let guard = redsync.mutex("first").expiry(secs(3)).held().await;
        // Long enough for the renewal task to start in this runtime.
        tokio::time::sleep(ms(20)).await;
        guard
    });
    let second = ending
        .block_on(redsync.mutex("second").expiry(RENEWED).lock())
        .unwrap();
    ending.spawn(second.lost());
    // The second runtime has taken over.
    await_renewals(&second);
    let kept = start_blocking_work(&ending, &redsync);

    drop(ending);

    assert_eq!(kept.recv().unwrap(), Ok(()));
}

#[test]
fn blocking_work_keeps_no_guard_of_another_client_while_their_runtime_ends() {
    let runtime = Runtime::new().unwrap();
    let [working, other] = [(); 2].map(|()| Redsync::new(MemoryNode::new()).unwrap());
    let forgotten = runtime
        .block_on(other.mutex("name").expiry(RENEWED).lock())
        .unwrap();
    await_renewals(&forgotten);
    let kept = start_blocking_work(&runtime, &working);

    // Waits for the work.
    drop(runtime);

    assert_eq!(
        (kept.recv().unwrap(), forgotten.is_valid()),
        (Ok(()), false)
    );
}

#[test]
fn blocking_work_keeps_its_lock_if_its_runtime_ends_before_the_renewer_has_run() {
    let runtime = current_thread();
    let (began, has_begun) = mpsc::channel();
    let (tell, told) = mpsc::channel();
    let redsync = Redsync::new(MemoryNode::new()).unwrap();
    let mutex = redsync.mutex("name").expiry(secs(3));
    let work = move |lost: &LostSignal| {
        began.send(()).unwrap();
        // Outlasts the first lease.
        thread::sleep(secs(4));
        tell.send(lost.check().map_err(|lost| lost.to_string()))
            .unwrap();
    };
    {
        // A memory node answers at the first poll. The runtime never runs a task.
        let _inside = runtime.enter();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(
            std::pin::pin!(mutex.run_blocking(work))
                .poll(&mut context)
                .is_pending()
        );
    }
    has_begun.recv().unwrap();

    drop(runtime);

    assert_eq!(told.recv().unwrap(), Ok(()));
}

#[tokio::test]
async fn blocking_work_keeps_its_lock_through_a_shutdown_and_is_told_to_stop() {
    let clock = DrivenClock::new();
    let redsync = Redsync::builder()
        .urls("memory:")
        .clock(clock.clone())
        .build()
        .unwrap();
    let ((began, has_begun), (finish, may_finish)) = (oneshot::channel(), mpsc::channel::<()>());
    let mutex = redsync.mutex("name");
    let work = move |lost: &LostSignal| {
        began.send(lost.clone()).unwrap();
        _ = may_finish.recv();
    };
    let task = tokio::spawn(async move { mutex.run_blocking(work).await });
    let signal = has_begun.await.unwrap();

    assert!(!redsync.shutdown().await);
    for second in 1..=20 {
        clock.advance(secs(1));
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        assert_eq!(signal.is_valid(), second < 8, "after {second} s");
    }

    assert!(redsync.inspect("name").await.unwrap().holder().is_some());
    drop(finish);
    assert_contains(
        &task.await.unwrap().unwrap_err().to_string(),
        &["was lost", "shut down"],
    );
}

#[test]
fn a_guard_is_renewed_by_a_runtime_that_has_only_used_its_client_before() {
    for helper_ends in [true, false] {
        let (redsync, [helper, main]) = (Redsync::new(MemoryNode::new()).unwrap(), runtimes());
        main.block_on(redsync.check_nodes()).unwrap();

        let guard = helper
            .block_on(redsync.mutex("name").expiry(RENEWED).lock())
            .unwrap();
        let _idle = (!helper_ends).then_some(helper);

        await_renewals(&guard);
    }
}

#[test]
fn a_host_is_looked_up_and_a_password_is_read_while_the_blocking_pool_is_full() {
    let server = RedisServer::builder().password("sesame").start();
    let file = server.dir().join("password");
    std::fs::write(&file, "sesame").unwrap();
    let runtime = Builder::new_current_thread()
        .max_blocking_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let (_finish, may_finish) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || may_finish.recv());

    let url = format!(
        "redis://localhost:{}?password_file={}",
        server.port(),
        file.display()
    );

    runtime
        .block_on(async { timeout(DEADLINE, Redsync::connect(&url)).await })
        .unwrap()
        .unwrap();
}
