//! Futures dropped at any point, guards dropped anywhere, and runtimes that end. The library
//! releases every key.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use crate::support::runtimes::current_thread;
use crate::support::scripted::{Kind, Scripted};
use crate::support::{
    DEADLINE, DEFAULT_FACTOR, Held, both_ways, client_for, connect, connect_to, keys_on,
    wait_until_empty,
};
use redsync::node::MemoryNode;
use redsync::{Redsync, Wait};
use redsync_testkit::{RedisServer, ms, secs, servers, wait_until};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// The default expiry. A key that disappears well before it was released and did not expire.
const EXPIRY: Duration = secs(8);

/// Polls `future` up to `polls` times and drops it then. Returns its output if it completes.
async fn poll_up_to<T>(future: impl Future<Output = T>, polls: usize) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..polls {
        let polled = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
        if let Poll::Ready(output) = polled {
            return Some(output);
        }
        // A part of one round trip, so that different polls meet different states.
        thread::sleep(Duration::from_micros(60));
    }
    None
}

/// Drops `future` after `time`. Returns its output if it completes before. Busy polling, because
/// runtime timers count whole milliseconds.
async fn within<T>(future: impl Future<Output = T>, time: Duration) -> Option<T> {
    let (mut future, began) = (pin!(future), Instant::now());
    loop {
        let polled = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
        match polled {
            Poll::Ready(output) => return Some(output),
            Poll::Pending if began.elapsed() >= time => return None,
            Poll::Pending => tokio::task::yield_now().await,
        }
    }
}

/// From 0 to 3 ms, which is longer than taking a lock, in steps of 50 µs.
fn instants() -> impl Iterator<Item = Duration> + Clone {
    (0..60).map(|step| step * Duration::from_micros(50))
}

/// Connects to every server. `connect` returns at a majority, and a server that hangs before it is
/// connected receives no request.
async fn connect_to_all(servers: &[RedisServer]) -> Redsync {
    let redsync = connect(servers).await;
    let inspection = redsync.inspect("name").await.unwrap();
    assert!(
        inspection.nodes().iter().all(|node| node.answer.is_ok()),
        "{inspection:?}"
    );
    redsync
}

/// Fails unless all servers become empty soon and stay empty.
async fn assert_servers_stay_empty(servers: &[RedisServer]) {
    // Requests in flight arrive during this pause. Loopback takes microseconds.
    tokio::time::sleep(ms(200)).await;
    wait_until_empty(servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_dropped_at_any_poll_leaves_no_key() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let mut abandoned = 0;
        for polls in (0..16).cycle().take(200) {
            let mutex = redsync
                .mutex(format!("{abandoned} after {polls}"))
                .expiry(secs(600));
            match poll_up_to(mutex.lock(), polls).await {
                Some(locked) => locked.unwrap().unlock().await.unwrap(),
                None => abandoned += 1,
            }
        }
        assert!(abandoned > 10, "{abandoned} were abandoned");
        assert_servers_stay_empty(&servers).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_dropped_at_any_instant_leaves_no_key() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        for (round, time) in instants().cycle().take(180).enumerate() {
            let mutex = redsync.mutex(format!("round {round}"));
            let _guard = within(mutex.lock(), time).await.transpose().unwrap();
        }
        let arrived = servers[0].command_count("set");
        assert!(arrived > 20, "too few requests arrived: {arrived}");
        assert_servers_stay_empty(&servers).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_dropped_during_connecting_leaves_no_key() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        for (round, time) in instants().cycle().take(60).enumerate() {
            let redsync = client_for(servers.iter().map(RedisServer::url));
            let mutex = redsync.mutex(format!("round {round}"));
            let _guard = within(mutex.lock(), 2 * time).await.transpose().unwrap();
        }
        assert_servers_stay_empty(&servers).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_dropped_at_any_instant_leaves_the_holder_alone() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let held = redsync.mutex("name").fail_fast(false).held().await;
    for time in instants() {
        for waiting in both_ways(
            &redsync.mutex("name").expiry(secs(600)),
            Wait::forever(),
            ms(1),
        ) {
            assert!(within(waiting.lock(), time).await.is_none());
        }
    }
    // On a busy machine, the client may miss an answer. It then repeats the release with growing
    // pauses.
    wait_until("no queue entry is left", DEADLINE, || {
        keys_on(&servers)
            .iter()
            .map(|(_, key)| key)
            .all(|key| key == "name")
    });
    for server in &servers {
        assert_eq!(server.get("name").as_deref(), Some(held.token().as_str()));
    }
    held.unlock().await.unwrap();
    assert_servers_stay_empty(&servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_wait_of_a_client_dropped_at_any_instant_leaves_no_queue_entry() {
    let servers = servers(3);
    let held = connect(&servers)
        .await
        .mutex("name")
        .fail_fast(false)
        .held()
        .await;
    for time in instants() {
        // A new client: the nodes do not have its listener yet.
        let redsync = connect(&servers).await;
        let mutex = redsync.mutex("name").expiry(secs(600));
        assert!(within(mutex.lock(), time).await.is_none());
    }

    // On a busy machine, the client may miss an answer. It then repeats the release with growing
    // pauses.
    wait_until("no queue entry is left", DEADLINE, || {
        keys_on(&servers)
            .iter()
            .map(|(_, key)| key)
            .all(|key| key == "name")
    });

    held.unlock().await.unwrap();
    assert_servers_stay_empty(&servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlock_dropped_at_any_instant_still_releases() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        for (round, time) in instants().enumerate() {
            let guard = redsync.mutex(format!("round {round}")).held().await;
            let _ = within(guard.unlock(), time).await;
        }
        assert_servers_stay_empty(&servers).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlock_that_was_never_polled_still_releases() {
    let server = RedisServer::start();
    let guard = connect_to(&server).await.mutex("name").held().await;

    drop(guard.unlock());

    wait_until_empty(&[server]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extend_dropped_at_any_instant_leaves_the_guard_as_it_was() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        for (round, time) in instants().enumerate() {
            let guard = redsync.mutex(format!("round {round}")).held().await;

            let _ = within(guard.extend(), time).await;

            assert!(guard.is_valid(), "round {round}");
            guard.extend().await.unwrap();
            guard.unlock().await.unwrap();
        }
        assert_servers_stay_empty(&servers).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_shorter_extension_shortens_the_guard_at_once() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    server.pause();

    let _ = poll_up_to(guard.extend_by(secs(2)), 1).await;

    assert!(guard.remaining() <= secs(2));
    server.resume();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_grant_of_a_hung_server() {
    // Shorter and longer than the request deadline: the release arrives in one case, and is lost
    // too in the other.
    for pause in [ms(50), ms(1500)] {
        let server = RedisServer::start();
        let redsync = connect_to(&server).await;
        server.pause();
        let abandoned = within(
            redsync.mutex("name").timeout_factor(DEFAULT_FACTOR).lock(),
            ms(20),
        )
        .await;
        assert!(abandoned.is_none());
        // The time for which the server hangs.
        tokio::time::sleep(pause).await;

        server.resume();

        wait_until("the late SET is applied", DEADLINE, || {
            server.command_count("set") > 0
        });
        wait_until_empty(&[server]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_grant_of_a_failed_attempt() {
    let servers = servers(3);
    let redsync = connect_to_all(&servers).await;
    servers[0].pause();
    servers[1].pause();
    redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    servers[0].resume();
    servers[1].resume();

    wait_until("the late SETs are applied", DEADLINE, || {
        servers[..2]
            .iter()
            .all(|server| server.command_count("set") > 0)
    });
    wait_until_empty(&servers);
}

/// Resumes the `hung` servers. Fails unless the leases and places from earlier requests disappear
/// soon.
async fn assert_late_queue_entries_are_released(servers: &[RedisServer], hung: &[RedisServer]) {
    hung.iter().for_each(RedisServer::resume);
    wait_until("the late SETs are applied", DEADLINE, || {
        hung.iter().all(|server| server.command_count("set") > 0)
    });
    assert_servers_stay_empty(servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_queue_entry_of_a_wait_that_timed_out() {
    let servers = servers(3);
    let redsync = connect_to_all(&servers).await;
    servers[..2].iter().for_each(RedisServer::pause);
    // At this expiry, each node may take 2 s to answer.
    let mutex = redsync.mutex("name").expiry(secs(60));
    mutex.wait(ms(300)).lock().await.unwrap_err();

    assert_late_queue_entries_are_released(&servers, &servers[..2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_queue_entry_of_a_dropped_wait() {
    // Drops the wait during the first `acquire`, the first `enter` and the second `enter`.
    for time in [1_000, 3_000, 5_500].map(Duration::from_millis) {
        let servers = servers(3);
        let redsync = connect_to_all(&servers).await;
        servers[..2].iter().for_each(RedisServer::pause);
        let mutex = redsync.mutex("name").expiry(secs(60));
        timeout(time, mutex.lock()).await.unwrap_err();

        assert_late_queue_entries_are_released(&servers, &servers[..2]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_queue_entry_of_an_unlocked_lock() {
    for pause in [ms(50), ms(300), ms(1500)] {
        let servers = servers(3);
        let (holder, redsync) = (connect(&servers).await, connect(&servers).await);
        let held = holder.mutex("name").held().await;
        wait_until("every server has the key", DEADLINE, || {
            keys_on(&servers).len() == 3
        });
        servers[2].pause();
        let mutex = redsync.mutex("name").timeout_factor(DEFAULT_FACTOR);
        let waiting = tokio::spawn(async move { mutex.lock().await });
        // The time for which the server hangs.
        tokio::time::sleep(pause).await;
        held.unlock().await.unwrap();
        waiting.await.unwrap().unwrap().unlock().await.unwrap();

        assert_late_queue_entries_are_released(&servers, &servers[2..]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_grant_of_an_unlocked_lock() {
    for pause in [ms(50), ms(1500)] {
        let servers = servers(3);
        let redsync = connect_to_all(&servers).await;
        servers[2].pause();
        let guard = redsync
            .mutex("name")
            .timeout_factor(DEFAULT_FACTOR)
            .held()
            .await;
        guard.unlock().await.unwrap();
        // The time for which the server hangs.
        tokio::time::sleep(pause).await;

        servers[2].resume();

        wait_until("the late SET is applied", DEADLINE, || {
            servers[2].command_count("set") > 0
        });
        wait_until_empty(&servers);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_grant_of_a_dropped_guard() {
    let servers = servers(3);
    let redsync = connect_to_all(&servers).await;
    servers[2].pause();
    drop(
        redsync
            .mutex("name")
            .timeout_factor(DEFAULT_FACTOR)
            .held()
            .await,
    );
    // Longer than the deadline of the release.
    tokio::time::sleep(ms(1000)).await;

    servers[2].resume();

    wait_until("the late SET is applied", DEADLINE, || {
        servers[2].command_count("set") > 0
    });
    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_lease_that_an_unlocked_guard_retook_late() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync.mutex("name").fail_fast(false);
    let guard = mutex.held().await;
    // The client knows that the third node has no lease. That node hangs during the next extension.
    servers[2].set("name", "another-holder", Some(60_000));
    guard.extend().await.unwrap();
    servers[2].flushall();
    let before = servers[2].command_count("set");
    servers[2].pause();
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();

    servers[2].resume();

    wait_until("the late repair is applied", DEADLINE, || {
        servers[2].command_count("set") > before
    });
    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn unlock_releases_a_lease_that_a_dropped_extension_retook() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync.mutex("name").fail_fast(false);
    let guard = mutex.held().await;
    servers[2].set("name", "another-holder", Some(60_000));
    guard.extend().await.unwrap();
    servers[2].flushall();
    let before = servers[2].command_count("set");
    servers[2].pause();
    assert!(within(guard.extend(), ms(20)).await.is_none());
    servers[2].resume();
    wait_until("the repair is applied", DEADLINE, || {
        servers[2].command_count("set") > before
    });

    guard.unlock().await.unwrap();

    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aborted_task_releases_its_guard() {
    let servers = servers(3);
    let mutex = connect(&servers).await.mutex("name");
    let (leases, held) = tokio::sync::oneshot::channel();
    let task = tokio::spawn(async move {
        let _guard = mutex.held().await;
        leases.send(()).unwrap();
        std::future::pending::<()>().await;
    });
    held.await.unwrap();

    task.abort();

    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panicking_task_releases_its_guard() {
    let server = RedisServer::start();
    let mutex = connect_to(&server).await.mutex("name");
    let task = tokio::spawn(async move {
        let _guard = mutex.held().await;
        std::panic::resume_unwind(Box::new("a panic without a message on the terminal"));
    });

    assert!(task.await.unwrap_err().is_panic());

    wait_until_empty(&[server]);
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

fn runtimes() -> [Runtime; 2] {
    let (mut one, mut several) = (Builder::new_current_thread(), Builder::new_multi_thread());
    [
        one.enable_all().build().unwrap(),
        several.worker_threads(2).enable_all().build().unwrap(),
    ]
}

#[test]
fn a_runtime_that_ends_with_guards_alive_neither_panics_nor_hangs() {
    for runtime in runtimes() {
        let servers = servers(3);
        in_time(move || {
            let redsync = runtime.block_on(connect(&servers));
            for number in 0..20 {
                let mutex = redsync.mutex(format!("name {number}"));
                let guard = runtime.block_on(mutex.lock()).unwrap();
                // Half of the guards are dropped with their task, the others after their runtime.
                if number % 2 == 0 {
                    runtime.spawn(async move {
                        let _guard = guard;
                        std::future::pending::<()>().await;
                    });
                }
            }
            drop(runtime);
        });
    }
}

#[test]
fn failing_releases_are_retried_with_pauses_and_do_not_block_the_runtime() {
    let node = Scripted::new();
    node.refuses_connection(&[Kind::Release]);
    let redsync = Redsync::new(node.clone()).unwrap();
    let [runtime, _] = runtimes();

    let took = in_time(move || {
        runtime.block_on(async move {
            let guard = redsync.mutex("name").held().await;
            let began = Instant::now();
            drop(guard);
            // The period in which the node counts releases.
            tokio::time::sleep(ms(500)).await;
            began.elapsed()
        })
    });

    let asked = node.count(Kind::Release);
    assert!((2..=50).contains(&asked), "{asked} release requests");
    assert!(took < EXPIRY / 2, "the runtime was blocked for {took:?}");
}

#[test]
fn a_guard_dropped_after_its_runtime_but_inside_another_releases() {
    for runtime in runtimes() {
        let server = RedisServer::start();
        let redsync = runtime.block_on(connect_to(&server));
        let guard = runtime.block_on(redsync.mutex("name").lock()).unwrap();
        drop(runtime);
        let another = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();

        another.block_on(async move { drop(guard) });

        wait_until_empty(&[server]);
    }
}

#[test]
fn a_redsync_works_in_another_runtime_after_the_first_has_ended() {
    let servers = servers(3);
    let [first, second] = runtimes();
    let redsync = first.block_on(connect(&servers));
    first.block_on(async {
        redsync.mutex("name").held().await.unlock().await.unwrap();
        // Otherwise requests to slow nodes would end with the runtime.
        assert!(redsync.drain(DEADLINE).await);
    });
    drop(first);

    second.block_on(async {
        // The first request on each connection finds that the connection has ended.
        let guard = redsync.mutex("name").held().await;
        guard.unlock().await.unwrap();
    });

    let _inside = second.enter();
    wait_until("no key is left", EXPIRY / 2, || {
        keys_on(&servers).is_empty()
    });
}

#[test]
fn a_stalled_runtime_does_not_delay_background_tasks_of_another() {
    let answers = Arc::new(AtomicUsize::new(0));
    let (late, counted) = (Scripted::new(), Arc::clone(&answers));
    late.answers_after(&[Kind::Acquire], move || {
        let counted = Arc::clone(&counted);
        async move {
            // Later than the majority.
            tokio::time::sleep(ms(10)).await;
            counted.fetch_add(1, Ordering::SeqCst);
        }
    });
    let builder = Redsync::builder().nodes([MemoryNode::new(), MemoryNode::new()]);
    let redsync = builder.nodes(late).build().unwrap();
    let idle = current_thread();
    let _guard = idle.block_on(redsync.mutex("first").lock()).unwrap();

    let busy = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    busy.block_on(redsync.mutex("second").lock())
        .unwrap()
        .into_lease();

    wait_until("the late answer has arrived", DEADLINE, || {
        answers.load(Ordering::SeqCst) == 1
    });
}
