//! `Redsync::shutdown` waits for releases, and says whether all locks are released.

use std::future::pending;

use redsync_testkit::{RedisServer, ms};
use tokio::time::timeout;

use crate::support::{Held, client_for, connect_to};

#[tokio::test]
async fn a_shutdown_releases_the_lock_of_an_aborted_task() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    tokio::spawn(async move { guard.run(pending::<()>()).await }).abort();
    assert!(redsync.shutdown().await);
    assert_eq!(server.get("name"), None);
}

#[tokio::test]
async fn a_shutdown_returns_false_while_a_guard_is_alive() {
    let redsync = client_for(["memory:".to_owned()]);
    let guard = redsync.mutex("name").held().await;
    assert!(!redsync.shutdown().await);
    drop(guard);
    assert!(redsync.shutdown().await);
}

#[tokio::test]
async fn a_shutdown_waits_for_a_release_that_is_under_way() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").timeout_factor(0.5).held().await;
    server.pause();
    tokio::spawn(guard.unlock());
    assert!(timeout(ms(100), redsync.shutdown()).await.is_err());
    server.resume();
    assert!(redsync.shutdown().await);
}
