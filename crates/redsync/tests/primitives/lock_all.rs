//! Several locks at once: all or none, without deadlocks.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::delayed_node::settle;
use crate::support::scripted::{Kind, Scripted};
use crate::support::{
    DEADLINE, Held, assert_contains, before_expiry, connect, connect_to, keys_on, wait_for_release,
    wait_until_empty,
};
use redsync::clock::{Clock, DrivenClock};
use redsync::node::MemoryNode;
use redsync::{ErrorKind, Guards, LockAll, LockOptions, Redsync, Wait};
use redsync_testkit::{RedisServer, ms, secs, servers, wait_until};

/// A wait that outlasts a stall of the machine, in which nodes would seem to fail.
const SHORT_WAIT: Duration = ms(400);

#[tokio::test]
async fn free_locks_take_one_round_trip() {
    for nodes in [1, 3] {
        let far = DistantNodes::new(nodes);
        let began = far.clock.now();

        let guards = far
            .run_to_end(all(far.redsync.lock_all(["c", "a", "b", "a"])))
            .await;

        assert_eq!(far.clock.now(), began + ROUND_TRIP);
        let names: Vec<&str> = guards.iter().map(|guard| guard.name().as_str()).collect();
        assert_eq!(names, ["a", "b", "c"]);
        assert_eq!(
            (far.times_of("").len(), far.times_of("Acquire").len()),
            (3 * nodes, 3 * nodes)
        );

        far.run_to_end(async move { guards.unlock().await.unwrap() })
            .await;
        assert_eq!(far.clock.now(), began + ROUND_TRIP * 2);
    }
}

#[tokio::test]
async fn all_locks_are_renewed_together() {
    let far = DistantNodes::new(1);
    let guards = far
        .run_to_end(all(far.redsync.lock_all(["a", "b", "c"])))
        .await;

    while far.times_of("Extend").len() < 30 {
        far.step().await;
    }

    assert!(guards.is_valid());
    let times = far.times_of("Extend");
    assert!(
        times.as_chunks().0.iter().all(|[a, _, c]| a == c),
        "{times:?}"
    );
}

#[tokio::test]
async fn locks_without_renewal_last_while_the_caller_waits_for_others() {
    let options = LockOptions::new();
    for (options, least) in [
        (options.clone().renew(false), 7_500),
        (options.max_hold(secs(8)), 5_000),
    ] {
        let far = DistantNodes::new(1);
        let taken = far.run_to_end(all(far.redsync.lock_all(["b"]))).await;
        let waiting = tokio::spawn(all(far.redsync.lock_all(["a", "b"]).with(options)));
        let end = far.clock.now() + secs(60);
        while far.clock.now() < end {
            far.step().await;
        }
        assert_eq!(far.times_of("Acquire a").len(), 1);
        assert_eq!(
            far.times_of("Enter a").len(),
            0,
            "the first lock was never lost"
        );

        drop(taken);
        let guards = far.run_to_end(async { waiting.await.unwrap() }).await;

        settle().await;
        far.clock.advance(ROUND_TRIP);
        settle().await;
        assert!(guards.remaining() >= ms(least), "{:?}", guards.remaining());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_caller_keeps_only_the_locks_before_the_taken_one() {
    for servers in [servers(1), servers(3)] {
        let (ann, bob) = (connect(&servers).await, connect(&servers).await);
        // A node that a holder misses would grant the caller a lease, and no place.
        let taken = ann.mutex("b").fail_fast(false).held().await;

        let waiting = tokio::spawn(all(bob.lock_all(["a", "b", "c"])));
        wait_until("the caller waits", DEADLINE, || {
            servers.iter().all(|server| server.waiting("b") == 1)
        });

        assert!(ann.mutex("a").try_lock().await.unwrap().is_none());
        wait_for_release("the later lock is free", || {
            servers.iter().all(|it| it.get("c").is_none())
        });
        let later = ann.mutex("c").fail_fast(false).wait(DEADLINE).held().await;
        taken.unlock().await.unwrap();
        wait_until("the caller waits", DEADLINE, || {
            servers.iter().all(|server| server.waiting("c") == 1)
        });
        later.unlock().await.unwrap();
        let guards = before_expiry(waiting).await.unwrap();
        assert!(guards.is_valid() && guards.iter().len() == 3);
        guards.unlock().await.unwrap();
        wait_until_empty(&servers);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_comes_before_later_ones_in_each_queue() {
    let server = RedisServer::start();
    let (ann, bob, eve) = (
        connect_to(&server).await,
        connect_to(&server).await,
        connect_to(&server).await,
    );
    let (a, b) = (ann.mutex("a").held().await, ann.mutex("b").held().await);
    let first = tokio::spawn(all(bob.lock_all(["a", "b"])));
    wait_until("the first caller waits", DEADLINE, || {
        server.waiting("a") == 1
    });
    let second = tokio::spawn(all(eve.lock_all(["b"])));
    wait_until("the second caller waits", DEADLINE, || {
        server.waiting("b") == 1
    });

    a.unlock().await.unwrap();
    wait_until("both wait for the same lock", DEADLINE, || {
        server.waiting("b") == 2
    });
    b.unlock().await.unwrap();

    let guards = first.await.unwrap();
    assert!(!second.is_finished());
    guards.unlock().await.unwrap();
    second.await.unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_is_lost_during_the_wait_is_acquired_again() {
    let server = RedisServer::start();
    let (ann, bob) = (connect_to(&server).await, connect_to(&server).await);
    let taken = ann.mutex("b").held().await;
    let reports = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&reports);
    let locks = bob.lock_all(["a", "b"]).expiry(secs(1));
    let waiting = tokio::spawn(all(
        locks.on_lost(move |_| _ = counted.fetch_add(1, Ordering::SeqCst))
    ));
    wait_until("the caller waits", DEADLINE, || server.waiting("b") == 1);

    server.command(&["SET", "a", "another client"]);
    wait_until("the caller waits for the lost lock", DEADLINE, || {
        server.waiting("a") == 1
    });
    wait_for_release("the caller has left the other queue", || {
        server.waiting("b") == 0
    });
    server.command(&["DEL", "a"]);
    taken.unlock().await.unwrap();

    let guards = before_expiry(waiting).await.unwrap();
    for guard in &guards {
        assert_eq!(
            server.get(guard.name().as_str()).as_deref(),
            Some(guard.token().as_str())
        );
    }
    assert_eq!(
        reports.load(Ordering::SeqCst),
        0,
        "the caller had no locks to lose"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_one_lock_is_reported_once_and_named() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let reports = Arc::new(Mutex::new(Vec::new()));
    let told = Arc::clone(&reports);
    let locks = redsync
        .lock_all(["a", "b", "c"])
        .expiry(secs(1))
        .timeout_factor(0.5);
    let guards = locks
        .on_lost(move |lost| told.lock().unwrap().push(lost.name().to_string()))
        .held()
        .await;

    server.command(&["DEL", "b"]);
    let lost = guards.run(std::future::pending::<()>()).await.unwrap_err();

    assert_eq!(lost.name().as_str(), "b");
    assert!(!guards.is_valid() && guards.get("a").unwrap().is_valid());
    assert_eq!(guards.remaining(), Duration::ZERO);
    assert_eq!(guards.extend().await.unwrap_err().kind(), ErrorKind::Lost);
    server.command(&["DEL", "c"]);
    wait_until("the second lock is lost too", DEADLINE, || {
        !guards.get("c").unwrap().is_valid()
    });
    let error = guards.unlock().await.unwrap_err();
    assert_contains(&error, &["lock \"b\" was lost"]);
    assert_eq!(server.get("a"), None, "the valid lock is released");
    wait_until_empty(&[server]);
    wait_until("the loss is reported", DEADLINE, || {
        !reports.lock().unwrap().is_empty()
    });
    assert_eq!(*reports.lock().unwrap(), ["b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_fails_or_is_cancelled_leaves_nothing() {
    let servers = servers(3);
    let (ann, bob) = (connect(&servers).await, connect(&servers).await);
    let taken = ann.mutex("b").held().await;
    let three = || bob.lock_all(["a", "b", "c"]);
    let is_left = || keys_on(&servers).iter().any(|(_, key)| key != "b");
    wait_until("all nodes have the key", DEADLINE, || {
        keys_on(&servers).len() == 3
    });

    assert!(three().try_lock().await.unwrap().is_none());
    // The call waits only for a majority of the releases.
    for name in ["a", "c"] {
        assert!(
            servers
                .iter()
                .filter(|server| server.get(name).is_some())
                .count()
                <= 1,
            "{name} is held"
        );
    }
    wait_for_release("nothing is left", || !is_left());
    for wait in [Wait::tries(1), Wait::tries(2), Wait::up_to(SHORT_WAIT)] {
        let error = three().wait(wait).lock().await.unwrap_err();
        assert_eq!(
            (error.kind(), error.name().unwrap().as_str()),
            (ErrorKind::Taken, "b")
        );
        wait_for_release("nothing is left", || !is_left());
    }
    let waiting = tokio::spawn(all(three()));
    wait_until("the caller waits", DEADLINE, || {
        servers.iter().all(|server| server.waiting("b") == 1)
    });
    waiting.abort();
    wait_for_release("nothing is left", || !is_left());

    taken.unlock().await.unwrap();
    three()
        .try_lock()
        .await
        .unwrap()
        .expect("all are free")
        .unlock()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_would_wait_for_itself_gets_an_error() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let nested = async |redsync: Redsync| {
        let held = redsync.mutex("b").held().await;
        let error = redsync.lock_all(["a", "b", "c"]).lock().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldDeadlock);
        assert_contains(&error, &["lock \"b\"", "would deadlock"]);
        let limited = redsync.lock_all(["a", "b"]).wait(SHORT_WAIT).lock().await;
        assert_eq!(
            limited.unwrap_err().kind(),
            ErrorKind::Taken,
            "a wait with a limit cannot deadlock"
        );
        held.unlock().await.unwrap();
    };
    nested(redsync.clone()).await;
    let in_a_task = redsync.clone();
    tokio::spawn(async move { nested(in_a_task).await })
        .await
        .unwrap();

    // Another task may have the lock.
    let held = redsync.lock_all(["b"]).held().await;
    let waiting = tokio::spawn(all(redsync.lock_all(["a", "b"])));
    wait_until("the other task waits", DEADLINE, || {
        server.waiting("b") == 1
    });
    held.unlock().await.unwrap();
    before_expiry(waiting)
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_lock_has_its_own_fence() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let earlier = redsync.mutex("a").fenced().held().await;
    let fence = earlier.fence();
    earlier.unlock().await.unwrap();

    let guards = redsync.lock_all(["b", "a"]).fenced().held().await;

    assert!(guards.get("a").unwrap().fence() > fence);
    assert!(guards.get("b").is_some() && guards.get("c").is_none());
}

#[tokio::test]
async fn wrong_names_are_errors_at_the_first_use() {
    let redsync = Redsync::new(MemoryNode::new()).unwrap();
    let none = redsync.lock_all([""; 0]).lock().await.unwrap_err();
    assert_contains(
        &none,
        &["invalid names: the list is empty; name at least one lock"],
    );
    let empty = redsync.lock_all(["a", ""]).try_lock().await.unwrap_err();
    assert_eq!(empty.kind(), ErrorKind::Invalid);
}

/// Acquires all locks, in a task of its own.
async fn all(locks: LockAll) -> Guards {
    locks.held().await
}

/// How long each request to a distant node takes, on the driven clock.
const ROUND_TRIP: Duration = ms(10);

/// Distant nodes on a driven clock.
struct DistantNodes {
    clock: DrivenClock,
    redsync: Redsync,
    nodes: Vec<Scripted>,
}

impl DistantNodes {
    fn new(nodes: usize) -> Self {
        let clock = DrivenClock::new();
        let nodes: Vec<_> = (0..nodes)
            .map(|_| Scripted::with_clock(clock.clone()))
            .collect();
        for node in &nodes {
            let clock = clock.clone();
            node.applies_after(Kind::ALL, move || {
                clock.sleep_until(clock.now() + ROUND_TRIP)
            });
        }
        let builder = Redsync::builder().clock(clock.clone()).restart_guard(false);
        Self {
            redsync: builder.nodes(nodes.clone()).build().unwrap(),
            clock,
            nodes,
        }
    }

    /// The times of all requests whose kind and name begin with `what`, node by node.
    fn times_of(&self, what: &str) -> Vec<redsync::clock::Instant> {
        let requests = self.nodes.iter().flat_map(|node| node.requests(Kind::ALL));
        let matching =
            requests.filter(|asked| format!("{:?} {}", asked.kind, asked.name).starts_with(what));
        matching.map(|asked| asked.sent).collect()
    }

    /// Runs `work` in a task, and advances the clock from sleeper to sleeper until its end.
    async fn run_to_end<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (task, began) = (tokio::spawn(work), Instant::now());
        settle().await;
        while !task.is_finished() {
            assert!(began.elapsed() < DEADLINE, "the task never ends");
            self.step().await;
        }
        task.await.unwrap()
    }

    async fn step(&self) {
        settle().await;
        if let Some(next) = self.clock.next_wake() {
            self.clock.advance(next.saturating_since(self.clock.now()));
        }
        settle().await;
    }
}
