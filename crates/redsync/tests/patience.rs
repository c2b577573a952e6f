//! Connecting uses up neither a try nor a request's deadline, and a wait lasts as long as its limit says.

use std::time::Duration;

use redsync::redis::Credentials;
use redsync::{ErrorKind, LockOptions, Redsync, Wait};
use redsync_testkit::{Proxy, RedisServer, servers};
use tokio::time::sleep;

use crate::support::{over, timed};

/// A client that needs 1.5 s for its first connection. A request may take 400 ms.
fn slow_to_connect(server: &RedisServer) -> Redsync {
    let builder = Redsync::builder().urls([server.url()]).credentials(|_| async {
        sleep(Duration::from_millis(1_500)).await;
        Ok(Credentials::new("default", "any"))
    });
    builder.build().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_first_call_waits_for_its_connection() {
    let server = RedisServer::start();
    let client = || slow_to_connect(&server);
    let moment = Duration::from_millis(1);
    let lease = over([server.url()]).mutex("leased").lock().await.unwrap().into_lease();
    tokio::join!(
        async { assert!(client().mutex("try").fenced().try_lock().await.unwrap().is_some()) },
        async { drop(client().mutex("queue").fenced().wait(moment).lock().await.unwrap()) },
        async {
            drop(client().mutex("poll").wait(Wait::up_to(moment).retry_delay(moment)).lock().await.unwrap());
        },
        async { drop(client().lock_all(["a", "b"]).wait(moment).lock().await.unwrap()) },
        async { drop(client().semaphore("slots", 2).wait(moment).acquire().await.unwrap()) },
        async { assert!(!client().once("job", Duration::from_secs(60)).is_done().await.unwrap()) },
        async { assert!(client().inspect("free").await.unwrap().nodes()[0].answer.is_ok()) },
        async { drop(client().adopt(&lease).await.unwrap()) },
        async { client().check_nodes().await.unwrap() },
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn connecting_costs_no_validity() {
    let server = RedisServer::start();
    let mutex = slow_to_connect(&server).mutex("name").renew(false);
    let guard = mutex.try_lock().await.unwrap().unwrap();
    assert!(guard.remaining() > Duration::from_millis(6_700), "{:?}", guard.remaining());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minority_that_hangs_while_connecting_delays_no_first_try() {
    let servers = servers(3);
    servers[2].pause();
    let mutex = over(servers.iter().map(RedisServer::url)).mutex("name");
    let (took, guard) = timed(mutex.try_lock()).await;
    // Connecting may take 3 s.
    assert!(guard.unwrap().is_some() && took < Duration::from_secs(2), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_was_forgotten_on_the_way_does_not_use_up_a_try() {
    let server = RedisServer::start();
    for wait in [Wait::tries(1), Wait::up_to(Duration::from_millis(1))] {
        let proxy = Proxy::before(&server);
        // The time for a new connection is reckoned from the first.
        proxy.delay(Duration::from_millis(50));
        let mutex = over([proxy.url()]).mutex("name").wait(wait);
        mutex.lock().await.unwrap().unlock().await.unwrap();
        // After a second, a connection counts as idle.
        sleep(Duration::from_millis(1_200)).await;
        proxy.half_open();
        mutex.lock().await.unwrap().unlock().await.unwrap();
        assert_eq!(proxy.connections(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_try_on_a_known_server_that_hangs_does_not_wait_for_the_time_out_of_connecting() {
    let server = RedisServer::start();
    let mutex = over([server.url()]).mutex("name");
    mutex.lock().await.unwrap().unlock().await.unwrap();
    // After a second, a connection counts as idle, so the try replaces it.
    sleep(Duration::from_millis(1_200)).await;
    server.pause();
    let (took, tried) = timed(mutex.try_lock()).await;
    assert_eq!(tried.unwrap_err().kind(), ErrorKind::NoQuorum);
    assert!(took < Duration::from_millis(2_500), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_with_a_limit_outlasts_an_outage_that_is_longer_than_the_expiry() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    proxy.refuse();
    let (redsync, limit, expiry) = (over([proxy.url()]), Duration::from_secs(30), Duration::from_secs(1));
    let mutex = |name| redsync.mutex(name).expiry(expiry).timeout_factor(0.4);
    let polling = Wait::up_to(limit).retry_delay(Duration::from_millis(50));
    tokio::join!(
        async { drop(mutex("queue").wait(limit).lock().await.unwrap()) },
        async { drop(mutex("poll").wait(polling).lock().await.unwrap()) },
        async { drop(redsync.lock_all(["a", "b"]).expiry(expiry).wait(limit).lock().await.unwrap()) },
        async { drop(redsync.semaphore("slots", 2).expiry(expiry).wait(limit).acquire().await.unwrap()) },
        async {
            let once = redsync
                .once("job", Duration::from_secs(60))
                .with(LockOptions::new().expiry(expiry).wait(limit));
            assert!(once.begin().await.unwrap().is_some());
        },
        async {
            // A wait without a limit gives up after one expiry.
            assert_eq!(mutex("unlimited").lock().await.unwrap_err().kind(), ErrorKind::NoQuorum);
            sleep(expiry).await;
            proxy.pass();
        },
    );
}
