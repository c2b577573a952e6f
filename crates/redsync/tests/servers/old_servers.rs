//! Servers and proxies that lack commands, and old versions of Redis. `scripts/test-other-servers` runs
//! these tests on Redis 6.2.5 too.

use std::time::Duration;

use crate::support::{
    DEADLINE, Held, assert_contains, before_expiry, client_for, connect_urls, patient_builder,
};
use redsync::{Error, Remedy};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, secs, wait_until};

/// A proxy that answers these commands as unknown.
fn without(server: &RedisServer, commands: &[&str]) -> Proxy {
    let proxy = Proxy::before(server);
    proxy.hide_commands(commands);
    proxy
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_without_resp3_keeps_locks_and_waiters_ask_it() {
    let server = RedisServer::start();
    let proxy = without(&server, &["HELLO"]);
    let redsync = client_for([proxy.url()]);
    redsync.check_nodes().await.unwrap();
    let mutex = redsync.mutex("name").fenced();
    let first = mutex.held().await;
    let waiting = tokio::spawn({
        let mutex = mutex.clone();
        async move { mutex.lock().await }
    });
    wait_until("the waiter is in the queue", DEADLINE, || {
        server.waiting("name") == 1
    });
    let fence = first.fence();
    first.extend().await.unwrap();
    first.unlock().await.unwrap();
    let second = before_expiry(waiting).await.unwrap().unwrap();
    assert!(second.fence() > fence);
    second.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_scripts_grants_nothing_because_it_could_not_release() {
    let server = RedisServer::start();
    let proxy = without(&server, &["EVAL", "EVALSHA", "SCRIPT"]);
    let error = client_for([proxy.url()])
        .mutex("name")
        .try_lock()
        .await
        .unwrap_err();
    let text = error.to_string();
    assert_contains(
        &text,
        &["it does not run scripts, which locks need; load its Lua module"],
    );
    assert_eq!(
        (error.remedy(), server.keys()),
        (Some(Remedy::Node), Vec::new())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_s_own_words_are_passed_on_if_it_refuses_the_login() {
    let server = RedisServer::builder().config("databases", "1").start();
    let error: Error = connect_urls([format!("{}/5", server.url())])
        .await
        .unwrap_err();
    assert_contains(&error, &["DB index is out of range"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_script_grants_or_extends_a_lease_while_replicas_are_missing() {
    let server = RedisServer::start();
    let redsync = patient_builder()
        .urls([server.url()])
        .expiry(LONG)
        .build()
        .unwrap();
    let held = redsync.mutex("held").held().await;
    server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);

    let errors = [
        redsync
            .mutex("fenced")
            .fenced()
            .try_lock()
            .await
            .unwrap_err(),
        redsync
            .rw_mutex("{tag}:read")
            .read()
            .try_lock()
            .await
            .unwrap_err(),
        held.extend().await.unwrap_err(),
    ];

    for error in errors {
        assert_contains(&error, &["NOREPLICAS"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_no_lock_while_replicas_are_missing() {
    let server = RedisServer::builder()
        .config("min-replicas-to-write", "1")
        .start();
    let _replica = RedisServer::builder().replica_of(&server).start();
    wait_until("it takes writes", 2 * DEADLINE, || {
        server.accepts(&["DEL", "name"])
    });
    let mutex = || client_for([server.url()]).mutex("name").expiry(LONG);
    let (held, waiter) = (mutex().held().await, mutex());
    let mut waiting = tokio::spawn(async move { waiter.lock().await });
    wait_until("the waiter is in the queue", DEADLINE, || {
        server.waiting("name") == 1
    });
    server.command(&["CONFIG", "SET", "min-replicas-to-write", "2"]);

    // An old server runs the release, and pushes the grant.
    _ = held.unlock().await;

    assert!(tokio::time::timeout(secs(1), &mut waiting).await.is_err());
    waiting.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_versions_whose_scripts_ignore_missing_replicas_get_a_write_beside_them() {
    let server = RedisServer::start();
    for (version, is_lax) in [
        ("6.0.16", true),
        ("6.0.17", false),
        ("6.2.6", true),
        ("6.2.7", false),
    ] {
        let quirks = [
            Quirk::InfoShows("redis_version", version),
            Quirk::Refuses("SET", "NOREPLICAS Too few"),
        ];
        let front = Front::before(&server, &quirks);
        let tried = client_for([front.url()])
            .mutex(version)
            .expiry(LONG)
            .fenced()
            .try_lock()
            .await;
        assert_eq!(tried.is_err(), is_lax, "{version}: {tried:?}");
    }
}

/// An expiry whose time-outs no stall of the machine reaches.
const LONG: Duration = secs(600);
