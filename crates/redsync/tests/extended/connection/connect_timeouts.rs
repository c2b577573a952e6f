//! Connecting uses up neither a try nor a request's deadline, and a wait lasts as long as its limit
//! says.

use redsync::redis::Credentials;
use redsync::{ErrorKind, LockOptions, Redsync, Wait};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers};
use tokio::time::sleep;

use crate::support::scripted::{Kind, Scripted};
use crate::support::{DEFAULT_FACTOR, Held, assert_free, client_for, timed};

/// A client that needs 1.5 s for its first connection. A request may take 400 ms.
fn slow_to_connect(server: &RedisServer) -> Redsync {
    let builder = Redsync::builder()
        .urls([server.url()])
        .credentials(|_| async {
            sleep(ms(1_500)).await;
            Ok(Credentials::new("default", "any"))
        });
    builder.build().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_first_call_waits_for_its_connection() {
    let server = RedisServer::start();
    let client = || slow_to_connect(&server);
    let moment = ms(1);
    let lease = client_for([server.url()])
        .mutex("leased")
        .held()
        .await
        .into_lease();
    tokio::join!(
        async {
            assert_free(&client().mutex("try").fenced()).await;
        },
        async {
            drop(client().mutex("queue").fenced().wait(moment).held().await);
        },
        async {
            drop(
                client()
                    .mutex("poll")
                    .wait(Wait::up_to(moment).retry_delay(moment))
                    .held()
                    .await,
            );
        },
        async {
            drop(client().lock_all(["a", "b"]).wait(moment).held().await);
        },
        async {
            drop(client().semaphore("slots", 2).wait(moment).held().await);
        },
        async {
            assert!(!client().once("job", secs(60)).is_done().await.unwrap());
        },
        async {
            assert!(
                client().inspect("free").await.unwrap().nodes()[0]
                    .answer
                    .is_ok()
            );
        },
        async { drop(client().adopt(&lease).await.unwrap()) },
        async { client().check_nodes().await.unwrap() },
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn connecting_costs_no_validity() {
    let server = RedisServer::start();
    let mutex = slow_to_connect(&server).mutex("name").renew(false);
    let guard = mutex.try_lock().await.unwrap().unwrap();
    assert!(guard.remaining() > ms(6_700), "{:?}", guard.remaining());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minority_that_hangs_while_connecting_delays_no_first_try() {
    let servers = servers(3);
    servers[2].pause();
    let mutex = client_for(servers.iter().map(RedisServer::url)).mutex("name");
    let (took, guard) = timed(mutex.try_lock()).await;
    // Connecting may take 3 s.
    assert!(guard.unwrap().is_some() && took < secs(2), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_was_forgotten_on_the_way_does_not_use_up_a_try() {
    let server = RedisServer::start();
    let forgotten = async || {
        let proxy = Proxy::before(&server);
        let options = LockOptions::new().timeout_factor(0.25);
        let redsync = Redsync::builder()
            .urls(proxy.url())
            .lock_options(options)
            .connect()
            .await
            .unwrap();
        proxy.half_open();
        (proxy, redsync)
    };
    let try_with = async |attempt: u32| {
        let (proxy, redsync) = forgotten().await;
        let short = ms(1);
        match attempt {
            0 => drop(redsync.mutex("try").lock_now().await.unwrap()),
            1 => drop(redsync.mutex("wait").wait(short).held().await),
            2 => drop(redsync.lock_all(["a", "b"]).lock_now().await.unwrap()),
            _ => drop(redsync.semaphore("pool", 2).acquire_now().await.unwrap()),
        }
        assert_eq!(proxy.connections(), 2);
    };

    tokio::join!(try_with(0), try_with(1), try_with(2), try_with(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_try_on_a_forgotten_connection_goes_on_if_another_request_has_replaced_it_meanwhile() {
    let server = RedisServer::start();
    let try_beside = async |other: &str| {
        let proxy = Proxy::before(&server);
        let redsync = Redsync::connect(proxy.url()).await.unwrap();
        let guard = redsync
            .mutex(format!("held {other}"))
            .renew(false)
            .held()
            .await;
        proxy.half_open();
        // The other request may take 400 ms, this one 2 s.
        let patient = redsync
            .mutex(format!("beside {other}"))
            .timeout_factor(0.25);
        let (tried, ()) = tokio::join!(patient.lock_now(), async {
            match other {
                "try" => _ = redsync.mutex("other").lock_now().await,
                _ => _ = guard.unlock().await,
            }
        });
        drop(tried.unwrap());
    };

    tokio::join!(try_beside("try"), try_beside("release"));
}

#[tokio::test(start_paused = true)]
async fn a_try_that_times_out_on_a_connection_that_stays_is_not_repeated() {
    let node = Scripted::new();
    let mutex = Redsync::new(node.clone()).unwrap().mutex("name");
    node.hangs(&[Kind::Acquire]);

    assert_eq!(
        mutex.try_lock().await.unwrap_err().kind(),
        ErrorKind::NoQuorum
    );

    assert_eq!(node.count(Kind::Acquire), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_try_waits_for_a_new_connection_that_is_slower_than_the_forgotten_one() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let redsync = Redsync::connect(proxy.url()).await.unwrap();
    let mutex = redsync.mutex("name").timeout_factor(0.25);
    proxy.half_open();
    proxy.delay_new(ms(100));

    mutex.lock_now().await.unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_try_on_a_known_server_that_hangs_does_not_wait_for_the_time_out_of_connecting() {
    let server = RedisServer::start();
    let mutex = client_for([server.url()]).mutex("name");
    mutex.held().await.unlock().await.unwrap();
    // After a second, a connection counts as idle, so the try replaces it.
    sleep(ms(1_200)).await;
    server.pause();
    let (took, tried) = timed(mutex.timeout_factor(DEFAULT_FACTOR).try_lock()).await;
    assert_eq!(tried.unwrap_err().kind(), ErrorKind::NoQuorum);
    assert!(took < ms(2_500), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_with_a_limit_outlasts_an_outage_that_is_longer_than_the_expiry() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    proxy.refuse();
    let (redsync, limit, expiry) = (client_for([proxy.url()]), secs(30), secs(1));
    let mutex = |name| redsync.mutex(name).expiry(expiry).timeout_factor(0.4);
    let polling = Wait::up_to(limit).retry_delay(ms(50));
    tokio::join!(
        async { drop(mutex("queue").wait(limit).held().await) },
        async { drop(mutex("poll").wait(polling).held().await) },
        async {
            drop(
                redsync
                    .lock_all(["a", "b"])
                    .expiry(expiry)
                    .wait(limit)
                    .held()
                    .await,
            );
        },
        async {
            drop(
                redsync
                    .semaphore("slots", 2)
                    .expiry(expiry)
                    .wait(limit)
                    .held()
                    .await,
            );
        },
        async {
            let once = redsync
                .once("job", secs(60))
                .with(LockOptions::new().expiry(expiry).wait(limit));
            assert!(once.begin().await.unwrap().is_some());
        },
        async {
            // A wait without a limit gives up after one expiry.
            assert_eq!(
                mutex("unlimited").lock().await.unwrap_err().kind(),
                ErrorKind::NoQuorum
            );
            sleep(expiry).await;
            proxy.pass();
        },
    );
}
