//! Releases without a script. Servers before Redis 8.4 and Valkey 9 run the script; `scripts/compatibility` has newer ones.

use std::time::Duration;

use redsync::{ErrorKind, Mutex};
use redsync_testkit::{RedisServer, wait_until};
use tokio::time::timeout;

use crate::support::{DEADLINE, connect_to};

/// A lock of a client that has found many locks free. Waiters renew their places only after the test's deadline.
async fn often_free(server: &RedisServer) -> Mutex {
    let mutex = connect_to(server).await.mutex("name").expiry(Duration::from_secs(600));
    for _ in 0..110 {
        mutex.lock().await.unwrap().unlock().await.unwrap();
    }
    mutex
}

/// The server's own command for a release, if it has one.
fn command_of(server: &RedisServer) -> Option<&'static str> {
    ["delifeq", "delex"]
        .into_iter()
        .find(|name| format!("{:?}", server.command(&["COMMAND", "INFO", name])).contains(name))
}

fn has_deleted(server: &RedisServer) -> bool {
    let calls = server.command(&["INFO", "commandstats"]);
    command_of(server).is_some_and(|name| calls.text().contains(&format!("cmdstat_{name}:")))
}

#[tokio::test]
async fn a_client_whose_locks_are_free_uses_the_servers_own_command() {
    let server = RedisServer::start();
    often_free(&server).await;
    assert_eq!(has_deleted(&server), command_of(&server).is_some());
    assert!(server.keys().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_the_lock_at_once_and_later_releases_run_the_script() {
    let server = RedisServer::start();
    let (mutex, other) = (often_free(&server).await, often_free(&server).await);
    let guard = mutex.lock().await.unwrap();
    let waiter = tokio::spawn(async move { other.lock().await?.unlock().await });
    wait_until("the other client waits", DEADLINE, || server.waiting("name") == 1);

    guard.unlock().await.unwrap();

    timeout(DEADLINE, waiter).await.expect("the lock is handed over").unwrap().unwrap();
    server.command(&["CONFIG", "RESETSTAT"]);
    for _ in 0..110 {
        mutex.lock().await.unwrap().unlock().await.unwrap();
    }
    assert!(!has_deleted(&server));
}

#[tokio::test]
async fn another_tokens_lease_stays() {
    let server = RedisServer::start();
    let guard = often_free(&server).await.lock().await.unwrap();
    server.set("name", "another", None);
    assert_eq!(guard.unlock().await.unwrap_err().kind(), ErrorKind::Taken);
    assert_eq!(server.keys(), ["name"]);
}

#[tokio::test]
async fn a_user_without_the_permission_releases_by_the_script() {
    let server = RedisServer::start();
    if let Some(name) = command_of(&server) {
        server.command(&["ACL", "SETUSER", "default", &format!("-{name}")]);
    }
    often_free(&server).await;
    assert!(server.keys().is_empty());
}
