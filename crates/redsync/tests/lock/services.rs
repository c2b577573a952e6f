//! What a service needs around its locks: a result for finished work, a clean stop, and tests that
//! do not depend on the background.

use std::future::pending;

use redsync::clock::DrivenClock;
use redsync::{ErrorKind, Redsync};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::timeout;

use crate::support::{Held, client_for, connect_to};

#[tokio::test]
async fn run_holds_the_lock_during_the_work_and_releases_it() {
    let server = RedisServer::start();
    let mutex = connect_to(&server).await.mutex("name");
    assert!(
        mutex
            .run(async { server.get("name").is_some() })
            .await
            .unwrap()
    );
    assert_eq!(server.get("name"), None);
    let fenced = mutex.fenced();
    let first = fenced.run(async |fence| fence).await.unwrap();
    assert!(
        tokio::spawn(async move { fenced.run(|fence| async move { fence > first }).await })
            .await
            .unwrap()
            .unwrap()
    );
}

#[tokio::test]
async fn run_returns_the_result_although_the_release_fails() {
    let server = RedisServer::start();
    let mutex = connect_to(&server).await.mutex("name");
    assert_eq!(
        mutex
            .run(async {
                server.kill();
                "charged"
            })
            .await
            .unwrap(),
        "charged"
    );
}

#[test]
fn a_blocking_run_returns_the_result_although_the_release_fails() {
    let server = RedisServer::start();
    let mutex = redsync::blocking::Redsync::connect([server.url()])
        .unwrap()
        .mutex("name");
    assert!(mutex.run(|lost| lost.is_valid()).unwrap());
    assert_eq!(
        mutex
            .fenced()
            .run(|_, _| {
                server.kill();
                "charged"
            })
            .unwrap(),
        "charged"
    );
}

#[tokio::test]
async fn run_stops_the_work_when_the_lock_is_lost() {
    let clock = DrivenClock::new();
    let mutex = Redsync::builder()
        .urls(["memory:"])
        .clock(clock.clone())
        .build()
        .unwrap()
        .mutex("name");
    let work = async {
        clock.advance(secs(9));
        pending::<()>().await;
    };
    assert_eq!(mutex.run(work).await.unwrap_err().kind(), ErrorKind::Lost);
}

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

#[tokio::test]
async fn a_loss_is_not_its_own_cause() {
    let (server, clock) = (RedisServer::start(), DrivenClock::new());
    let redsync = Redsync::builder()
        .urls([server.url()])
        .clock(clock.clone())
        .build()
        .unwrap();
    let guard = redsync.mutex("b").renew(false).held().await;
    clock.advance(ms(7_900));
    let (late, ()) = tokio::join!(biased; guard.extend(), async { clock.advance(ms(100)) });
    for error in [late.unwrap_err(), guard.extend().await.unwrap_err()] {
        assert_eq!(
            error.to_string(),
            "lock \"b\" was lost: its time ran out, because renewal is off"
        );
    }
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

#[tokio::test]
async fn run_records_a_job_only_if_it_succeeds() {
    let job = client_for(["memory:".to_owned()]).once("report", secs(3_600));
    for (work, expected) in [(Err(1), Some(Err(1))), (Ok(2), Some(Ok(2))), (Ok(3), None)] {
        assert_eq!(job.run(async { work }).await.unwrap(), expected);
    }
}
