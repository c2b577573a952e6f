//! Idle connections that a server closes, error messages with secrets, and other edge cases of
//! connecting.

use std::time::Duration;

use crate::support::{
    DEADLINE, Held, assert_contains, assert_matches, connect, connect_urls, default_client, timed,
    with_causes,
};
use redsync::{Error, ErrorKind, Redsync};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers};

const EXPIRY: Duration = secs(30);

#[tokio::test]
async fn an_idle_connection_that_the_server_closed_fails_no_request() {
    let servers: Vec<RedisServer> = (0..3)
        .map(|_| RedisServer::builder().config("timeout", "1").start())
        .collect();
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").expiry(EXPIRY).held().await;
    let is_closed = |server: &RedisServer| {
        !server
            .command(&["CLIENT", "LIST"])
            .text()
            .contains("resp=3")
    };
    wait_until_async("the servers have closed idle connections", || {
        servers.iter().all(is_closed)
    })
    .await;
    // The runtime must have seen that: once for its sockets, and once for the connections' tasks.
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }

    guard.extend().await.expect("the client reconnects");
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn errors_omit_a_password_that_the_server_quotes() {
    // Without AUTH, Redis 7 quotes the whole command in its error, with the password.
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    proxy.hide_commands(&["HELLO", "AUTH"]);
    let url = proxy.url().replace("redis://", "redis://:hunter2@");

    let error = connect_urls([url]).await.unwrap_err();

    let shown = format!("{}\n{error:?}\n{error:#?}", with_causes(&error));
    assert!(!shown.contains("hunter2"), "{shown}");
    assert_contains(&error, &["unknown command"]);
}

#[tokio::test]
async fn errors_omit_a_token_that_the_server_quotes() {
    let server = RedisServer::builder()
        .config("rename-command", "SET \"\"")
        .start();
    let redsync = connect_urls([server.url()]).await.unwrap();
    let mutex = redsync.mutex("name").token_fn(|| "hunter2".into());

    let error = mutex.try_lock().await.unwrap_err();

    let shown = format!("{}\n{error:?}\n{error:#?}", with_causes(&error));
    assert!(!shown.contains("hunter2"), "{shown}");
    assert_contains(&error, &["unknown command"]);
}

#[tokio::test]
async fn connect_finds_a_duplicate_server_beside_a_hung_node() {
    let servers = servers(2);
    servers[1].pause();
    let twice = [servers[0].url(), servers[0].unix_url(), servers[1].url()];

    let (took, connected) = timed(Redsync::connect(twice)).await;

    let error = connected.unwrap_err();
    assert_matches!(error, Error::DuplicateNode { .. });
    assert!(took < ms(900), "{took:?}: the hung node delayed the error");
}

#[tokio::test]
async fn a_hung_minority_delays_connecting_by_less_than_900_ms() {
    let servers = servers(3);
    servers[2].pause();

    let (took, connected) = timed(Redsync::connect(servers.iter().map(RedisServer::url))).await;

    connected.unwrap();
    assert!(took < ms(900), "{took:?}");
}

#[tokio::test]
async fn the_client_retries_the_release_of_a_lease_after_the_node_resumes() {
    let server = RedisServer::builder().persistent().start();
    let redsync = Redsync::connect([server.url()]).await.unwrap();
    let lease = redsync
        .mutex("name")
        .expiry(EXPIRY)
        .held()
        .await
        .into_lease();
    server.pause();

    let error = redsync
        .mutex("name")
        .expiry(EXPIRY)
        .timeout_factor(0.001)
        .release(&lease)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    server.resume();

    wait_until_async("the lock is released", || server.get("name").is_none()).await;
}

#[test]
fn locking_without_a_runtime_returns_an_error() {
    let redsync = default_client(["redis://127.0.0.1:1"]);
    let mutex = redsync.mutex("name");
    let mut locking = Box::pin(mutex.lock());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());

    let std::task::Poll::Ready(Err(error)) = locking.as_mut().poll(&mut context) else {
        panic!("the future is not ready")
    };

    assert_eq!(error.kind(), ErrorKind::Runtime);
    assert_contains(&error, &["tokio runtime", "redsync::blocking"]);
}

#[tokio::test]
async fn lock_unless_returns_cancelled_if_the_signal_is_already_complete() {
    let redsync = Redsync::connect(["memory:"]).await.unwrap();
    let error = redsync
        .mutex("name")
        .lock_unless(std::future::ready(()))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Cancelled);
}

/// Waits for a condition that needs this thread's runtime.
async fn wait_until_async(what: &str, mut condition: impl FnMut() -> bool) {
    let end = std::time::Instant::now() + DEADLINE;
    while !condition() {
        assert!(
            std::time::Instant::now() < end,
            "timed out waiting until {what}"
        );
        // The server sends no event for this condition.
        tokio::time::sleep(ms(10)).await;
    }
}
