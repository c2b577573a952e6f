//! The life of a guard on real servers: taken, extended, lost, released, dropped.

use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use crate::support::{
    DEADLINE, Held, assert_contains, assert_matches, assert_taken, client_for, connect, connect_to,
    connect_urls, driven, keys_on, patient_builder, wait_until_empty,
};
use redsync::{Error, ErrorKind, Guard, Mutex, NodeError, Wait};
use redsync_testkit::{RedisServer, ms, secs, servers, wait_until};
use tokio::time::timeout;

const MINUTE: Duration = secs(60);

/// Returns a guard that has expired on its own clock and on `server`'s.
async fn expired(mutex: Mutex, server: &RedisServer) -> Guard {
    let name = mutex.name().to_owned();
    let guard = mutex
        .expiry(secs(1))
        .timeout_factor(0.9)
        .renew(false)
        .held()
        .await;
    wait_until("the guard and its key have expired", DEADLINE, || {
        !guard.is_valid() && server.get(&name).is_none()
    });
    guard
}

#[tokio::test(flavor = "multi_thread")]
async fn try_lock_returns_none_for_a_held_lock() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let _held = redsync.mutex("name").held().await;

    let tried = redsync.mutex("name").try_lock().await.unwrap();

    assert!(tried.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_a_held_lock_fails_and_names_the_holder() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let _held = redsync.mutex("name").owner("web-2:311").held().await;

    let error = redsync
        .mutex("name")
        .wait(Wait::tries(2))
        .lock()
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
    assert_contains(&error, &["lock \"name\" is held by web-2:311"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlocked_lock_is_free_at_once() {
    let servers = servers(3);
    let (ann, bob) = (connect(&servers).await, connect(&servers).await);
    for _ in 0..50 {
        ann.mutex("name").held().await.unlock().await.unwrap();

        let tried = bob.mutex("name").try_lock().await.unwrap();

        tried.expect("the lock is free").unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_owners_label_is_part_of_the_key() {
    let server = RedisServer::start();
    let redsync = patient_builder()
        .urls([server.url()])
        .owner("batch")
        .build()
        .unwrap();

    let _default = redsync.mutex("default").held().await;
    let _own = redsync.mutex("own").owner("web-2:311").held().await;

    assert!(server.get("default").unwrap().ends_with("@batch"));
    assert!(server.get("own").unwrap().ends_with("@web-2:311"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_is_the_keys_value() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;

    let guard = redsync.mutex("name").held().await;

    assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_renews_the_lease_on_every_node() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let mutex = redsync.mutex("name").expiry(MINUTE).fail_fast(false);
        let guard = mutex.held().await;
        for server in &servers {
            server.command(&["PEXPIRE", "name", "20000"]);
        }

        guard.extend().await.unwrap();

        for server in &servers {
            let left = server.pttl("name");
            assert!(
                (50_000..=60_000).contains(&left),
                "{left} ms on one of {nodes}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extend_by_sets_the_remaining_time() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").timeout_factor(0.5).held().await;

    guard.extend_by(MINUTE).await.unwrap();
    assert!((50_000..=60_000).contains(&server.pttl("name")));
    assert!(guard.remaining() > secs(50));

    guard.extend_by(secs(2)).await.unwrap();
    assert!((1..=2_000).contains(&server.pttl("name")));
    assert!(guard.remaining() < secs(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_by_an_invalid_time_is_refused_and_changes_nothing() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").expiry(MINUTE).held().await;
    for (nonsense, reason) in [
        (Duration::ZERO, "invalid expiry: it is zero"),
        (Duration::from_micros(999), "999µs is less than the 1ms"),
        (ms(2), "leaves no time to hold"),
        (Duration::MAX, "more than the longest expiry"),
    ] {
        let error = guard.extend_by(nonsense).await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert_contains(&error, &[reason]);
    }
    assert!(server.pttl("name") > 50_000);
    assert!(guard.remaining() > secs(50));
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_an_expired_guard_asks_no_server() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    for repair in [false, true] {
        let guard = expired(redsync.mutex("name").repair_on_extend(repair), &server).await;
        let asked = server.command_count("evalsha") + server.command_count("eval");

        let error = guard.extend().await.unwrap_err();

        assert_matches!(&error, Error::Lost(lost) if !lost.was_released() && lost.cause().is_none());
        assert_eq!(
            error.to_string(),
            "lock \"name\" was lost: its time ran out, because renewal is off"
        );
        assert_eq!(
            server.command_count("evalsha") + server.command_count("eval"),
            asked
        );
        assert_eq!(server.get("name"), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_guard_stays_lost_although_its_key_still_exists() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    // With this drift factor, the guard is valid for 300 ms of the 60 s.
    let mutex = redsync
        .mutex("name")
        .expiry(MINUTE)
        .drift_factor(0.995)
        .renew(false);
    let guard = mutex.held().await;
    wait_until("the guard has expired", DEADLINE, || !guard.is_valid());
    let before = server.pttl("name");

    let error = guard.extend().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(!guard.is_valid());
    assert!(server.pttl("name") <= before);
}

#[tokio::test(flavor = "multi_thread")]
async fn unlocking_fails_with_already_expired_after_the_server_lost_the_key() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    server.flushall();

    let error = guard.unlock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::AlreadyExpired);
    assert_contains(
        &error,
        &["cannot release lock \"name\": its lease has ended"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unlocking_fails_and_leaves_the_key_of_a_new_holder() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    server.set("name", "5f1c@other:1", Some(60_000));

    let error = guard.unlock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
    assert_contains(
        &error,
        &["cannot release lock \"name\": it is now held by other:1"],
    );
    assert_eq!(server.get("name").as_deref(), Some("5f1c@other:1"));
    assert!(server.pttl("name") > 50_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_fails_and_leaves_the_key_of_a_new_holder() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    for repair in [false, true] {
        let guard = redsync.mutex("name").repair_on_extend(repair).held().await;
        server.set("name", "5f1c@other:1", Some(60_000));

        let error = guard.extend().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Taken);
        assert_contains(
            &error,
            &["cannot extend lock \"name\": it is now held by other:1"],
        );
        assert!(!guard.is_valid(), "the server has denied the lease");
        assert_eq!(server.get("name").as_deref(), Some("5f1c@other:1"));
        drop(guard);
        redsync.drain(DEADLINE).await;
        assert_eq!(server.get("name").as_deref(), Some("5f1c@other:1"));
        server.flushall();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_guard_leaves_the_key_of_a_new_holder() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    server.set("name", "other", Some(60_000));

    drop(guard);

    assert!(redsync.drain(DEADLINE).await);
    assert_eq!(server.get("name").as_deref(), Some("other"));
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_retakes_the_lease_on_a_node_that_lost_it() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync.mutex("name").fail_fast(false);
    let guard = mutex.held().await;
    servers[1].flushall();

    guard.extend().await.unwrap();

    assert_eq!(
        servers[1].get("name").as_deref(),
        Some(guard.token().as_str())
    );
    assert!((1..=8_000).contains(&servers[1].pttl("name")));
    guard.unlock().await.unwrap();
    assert_eq!(keys_on(&servers), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_takes_the_lease_on_a_node_that_was_down_before() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    servers[1].kill();
    let guard = redsync.mutex("name").held().await;
    servers[1].restart();

    wait_until_repaired(&guard, &servers[1]).await;

    guard.unlock().await.unwrap();
    wait_until_empty(&servers);
}

/// Extends until `server` has the key. The client reconnects after a short pause.
async fn wait_until_repaired(guard: &Guard, server: &RedisServer) {
    let began = std::time::Instant::now();
    while server.get(guard.name().as_str()).is_none() {
        assert!(
            began.elapsed() < DEADLINE,
            "the guard never retakes the key"
        );
        guard.extend().await.unwrap();
        // The pause between two extensions.
        tokio::time::sleep(ms(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_never_overwrites_the_key_of_another_holder() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync.mutex("name").fail_fast(false);
    let guard = mutex.held().await;
    servers[1].set("name", "another-holder", Some(60_000));

    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();

    assert_eq!(servers[1].get("name").as_deref(), Some("another-holder"));
    assert!(servers[1].pttl("name") > 50_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_repair_a_node_that_lost_the_key_stays_empty() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync
        .mutex("name")
        .repair_on_extend(false)
        .fail_fast(false);
    let guard = mutex.held().await;
    servers[1].flushall();

    guard.extend().await.unwrap();

    assert_eq!(servers[1].get("name"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_fails_with_already_expired_after_a_majority_lost_the_lease() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").held().await;
    // `lock` returns at a majority. This waits for the other grants.
    assert!(redsync.drain(DEADLINE).await);
    servers[0].flushall();
    servers[1].flushall();

    let error = guard.extend().await.unwrap_err();

    assert_matches!(&error, Error::AlreadyExpired { nodes, .. }
            if nodes.iter().all(|node| matches!(node, NodeError::NotHeld { .. })));
    assert!(!guard.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_guard_is_never_valid_again() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync
        .mutex("name")
        .repair_on_extend(false)
        .fail_fast(false);
    let guard = mutex.held().await;
    let token = guard.token().to_string();
    servers[0].flushall();
    servers[1].flushall();
    guard.extend().await.unwrap_err();

    // Restores the keys that the nodes had lost.
    servers[0].set("name", &token, Some(60_000));
    servers[1].set("name", &token, Some(60_000));

    guard.extend().await.unwrap_err();
    assert!(!guard.is_valid());
    assert_eq!(guard.remaining(), Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_guard_releases_soon() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let guard = redsync.mutex("name").expiry(MINUTE).held().await;

        drop(guard);

        wait_until_empty(&servers);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_dropped_outside_the_runtime_releases_soon() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let guard = redsync.mutex("name").expiry(MINUTE).held().await;

        thread::spawn(move || drop(guard)).join().unwrap();

        wait_until_empty(&servers);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_waits_for_the_releases_of_dropped_guards() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    for number in 0..100 {
        drop(redsync.mutex(format!("name {number}")).held().await);
    }

    assert!(redsync.drain(DEADLINE).await);

    assert_eq!(keys_on(&servers), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_is_never_valid_for_longer_than_its_key() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    // Without the drift allowance, even a small error in the start of the lease shows.
    let mutex = redsync.mutex("name").drift_factor(0.0).expiry(secs(5));
    for round in 0..100 {
        let guard = mutex.held().await;
        if round % 2 == 1 {
            guard.extend().await.unwrap();
        }
        // Asks the server first: until the test reads `remaining`, the server's time can only
        // decrease.
        let server_time = ms(u64::try_from(server.pttl("name")).unwrap());
        let guard_time = guard.remaining();
        assert!(
            guard_time <= server_time,
            "{guard_time:?} of {server_time:?}, round {round}"
        );
        guard.unlock().await.unwrap();
    }
}

#[tokio::test]
async fn tasks_that_share_a_mutex_have_separate_guards() {
    let (clock, redsync) = driven();
    let mutex = redsync.mutex("name").expiry(MINUTE).renew(false);
    let stale = mutex.held().await;
    clock.advance(2 * MINUTE);
    let sibling = mutex.held().await;

    assert_ne!(stale.token(), sibling.token());
    assert!(sibling.is_valid() && !stale.is_valid());
    stale.unlock().await.unwrap_err();

    assert!(redsync.drain(DEADLINE).await);
    assert_taken(&mutex).await;
    sibling.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_of_a_hundred_concurrent_tries_gets_the_lock() {
    let server = RedisServer::start();
    let mut trying = Vec::new();
    for _ in 0..10 {
        let redsync = connect_to(&server).await;
        for _ in 0..10 {
            let mutex = redsync.mutex("name").expiry(MINUTE).wait(Wait::tries(1));
            trying.push(tokio::spawn(async move { mutex.lock().await }));
        }
    }

    let mut tried = Vec::new();
    for trying in trying {
        tried.push(trying.await.unwrap());
    }

    assert_eq!(tried.iter().filter(|locked| locked.is_ok()).count(), 1);
    assert!(
        tried
            .iter()
            .filter_map(|locked| locked.as_ref().err())
            .all(|error| error.kind() == ErrorKind::Taken)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn names_may_hold_any_character() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let names = [
        " ",
        "two words",
        "new\nline",
        "\r\n",
        "nul\0byte",
        "{tag}rest",
        "*",
        "--",
        "$(rm -rf)",
        "%41",
        "\"quoted\"",
        "héllo 🔒",
        "\u{202e}",
        "0",
        &"long".repeat(256),
    ];
    for name in names {
        let guard = redsync.mutex(name).held().await;
        assert_eq!(server.keys(), [name]);
        assert!(
            redsync.mutex(name).try_lock().await.unwrap().is_none(),
            "{name:?}"
        );
        guard.extend().await.unwrap();
        guard.unlock().await.unwrap();
        assert_eq!(server.keys(), [""; 0], "{name:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_with_a_common_prefix_are_different_locks() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let _longer = redsync.mutex("foobar").held().await;

    let shorter = redsync.mutex("foo").try_lock().await.unwrap();

    shorter.expect("foo is free").unlock().await.unwrap();
    assert_eq!(server.keys(), ["foobar"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn threads_with_separate_runtimes_exclude_one_another() {
    let server = RedisServer::start();
    let (url, start) = (server.url(), Barrier::new(4));
    let holders = thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    let runtime = tokio::runtime::Builder::new_current_thread();
                    let runtime = { runtime }.enable_all().build().unwrap();
                    start.wait();
                    runtime.block_on(async {
                        let redsync = connect_urls([&url]).await.unwrap();
                        let tried = redsync
                            .mutex("name")
                            .expiry(MINUTE)
                            .try_lock()
                            .await
                            .unwrap();
                        tried.map(Guard::into_lease)
                    })
                })
            })
            .collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().unwrap())
            .count()
    });
    assert_eq!(holders, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_free_right_after_a_cancelled_wait_or_a_dropped_guard() {
    let mutex = client_for(["memory:".to_owned()])
        .mutex("name")
        .timeout_factor(0.5);
    for _ in 0..200 {
        let held = mutex
            .try_lock()
            .await
            .unwrap()
            .expect("the guard was dropped");
        assert!(timeout(ms(1), mutex.lock()).await.is_err());
        held.unlock().await.unwrap();
        drop(
            mutex
                .try_lock()
                .await
                .unwrap()
                .expect("the waiter has left"),
        );
    }
}
