//! Requests on breaking connections: a server receives each at most once, and the client releases
//! leases of cancelled calls.

use std::slice;

use crate::support::route::Route;
use crate::support::{DEADLINE, Held, connect_to, wait_until_empty};
use redsync::{Mutex, Redsync};
use redsync_testkit::{RedisServer, ms, secs, wait_until};
use tokio::time::timeout;

/// Waits until all background work of `redsync` has ended.
async fn drain(redsync: &Redsync) {
    assert!(redsync.drain(DEADLINE).await, "background work never ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_does_not_repeat_a_set_whose_reply_was_lost() {
    let route = Route::open().await;
    let mutex = route.redsync.mutex("name");
    route.proxy.drop_replies();
    let locking = tokio::spawn(async move { mutex.try_lock().await });
    wait_until("the SET is applied", DEADLINE, || {
        route.server.get("name").is_some()
    });
    let first = route.server.get("name").unwrap();

    route.proxy.pass();
    route.proxy.reset();

    // The client cannot know that the server has granted. It releases that token, and tries with a
    // new one.
    let guard = locking
        .await
        .unwrap()
        .unwrap()
        .expect("its own first token is not in the way");
    assert_ne!(guard.token().as_str(), first);
    assert_eq!(
        route.server.get("name").as_deref(),
        Some(guard.token().as_str())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_does_not_repeat_an_extension_whose_reply_was_lost() {
    let route = Route::open().await;
    let guard = route.redsync.mutex("name").renew(false).held().await;
    // The server loads the script with this request.
    guard.extend().await.unwrap();
    let extensions = || route.server.command_count("pexpire");
    route.proxy.drop_replies();
    let extending = tokio::spawn(async move {
        let extended = guard.extend().await;
        (guard, extended)
    });
    wait_until("the EVALSHA is applied", DEADLINE, || extensions() == 2);
    let sent = route.server.command_count("evalsha");

    route.proxy.pass();
    route.proxy.reset();

    let (_guard, extended) = extending.await.unwrap();
    extended.expect_err("the client cannot know that the server extended");
    drain(&route.redsync).await;
    assert_eq!(route.server.command_count("evalsha"), sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_does_not_repeat_a_request_after_a_reset() {
    let route = Route::open().await;
    route.proxy.reset_on_request();
    // The client cannot know whether the server applied the request. It retries the release until
    // the lease's end.
    let mutex = route
        .redsync
        .mutex("name")
        .expiry(secs(1))
        .timeout_factor(0.5);
    mutex
        .try_lock()
        .await
        .expect_err("the connection was reset");

    route.proxy.pass();
    // Reconnects without a SET.
    let reconnected = timeout(DEADLINE, async {
        while route.redsync.check_nodes().await.is_err() {
            tokio::task::yield_now().await;
        }
    });
    reconnected.await.expect("the server answers again");

    drain(&route.redsync).await;
    assert_eq!(route.server.command_count("set"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_sends_each_request_once_when_replies_are_dropped() {
    let route = Route::open().await;
    let mutex = route.redsync.mutex("name");
    // A first lock sends a second SET as a probe.
    mutex.held().await.unlock().await.unwrap();
    let before = route.server.command_count("set");
    route.proxy.drop_replies();

    mutex.try_lock().await.expect_err("no reply comes");

    route.proxy.pass();
    drain(&route.redsync).await;
    assert_eq!(route.server.command_count("set"), before + 1);
}

/// An expiry of one minute, so that a key that disappears was released. The request deadline is
/// 300 ms.
fn one_minute(redsync: &Redsync) -> Mutex {
    redsync.mutex("name").expiry(secs(60)).timeout_factor(0.005)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_lock_cancelled_during_a_delayed_request() {
    // Shorter than the request deadline in one case; in the other, so long that the client abandons
    // the connection.
    for pause in [ms(50), ms(1500)] {
        let route = Route::open().await;
        route.proxy.hold();
        let locking = tokio::time::timeout(ms(100), one_minute(&route.redsync).lock()).await;
        assert!(locking.is_err(), "the call was cancelled");
        // The time for which the network is silent.
        tokio::time::sleep(pause).await;

        route.proxy.pass();

        wait_until("the late SET is applied", DEADLINE, || {
            route.server.command_count("set") > 0
        });
        wait_until_empty(slice::from_ref(&route.server));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_lock_cancelled_while_replies_are_dropped() {
    let route = Route::open().await;
    route.proxy.drop_replies();
    let locking = tokio::spawn({
        let mutex = one_minute(&route.redsync);
        async move { mutex.lock().await.map(drop) }
    });
    wait_until("the SET is applied", DEADLINE, || {
        route.server.get("name").is_some()
    });

    locking.abort();

    wait_until_empty(slice::from_ref(&route.server));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_lock_cancelled_before_its_connection_broke() {
    let route = Route::open().await;
    route.proxy.drop_replies();
    let locking = tokio::spawn({
        let mutex = one_minute(&route.redsync);
        async move { mutex.lock().await.map(drop) }
    });
    wait_until("the SET is applied", DEADLINE, || {
        route.server.get("name").is_some()
    });

    // From here on, the old connection carries nothing. Only a later request can release the lease.
    route.proxy.refuse();
    locking.abort();
    route.proxy.pass();

    wait_until_empty(slice::from_ref(&route.server));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_dropped_guard_over_a_new_connection() {
    let route = Route::open().await;
    let guard = one_minute(&route.redsync).held().await;
    route.proxy.half_open();

    drop(guard);

    wait_until_empty(slice::from_ref(&route.server));
}

/// Returns a guard on a server that has lost its scripts. The statistics start at 0.
async fn guard_without_scripts() -> (RedisServer, Redsync, redsync::Guard) {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    server.command(&["SCRIPT", "FLUSH"]);
    server.command(&["CONFIG", "RESETSTAT"]);
    (server, redsync, guard)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_lost_its_scripts_costs_one_more_request() {
    let (server, _redsync, guard) = guard_without_scripts().await;

    guard.unlock().await.unwrap();

    assert_eq!(
        (
            server.command_count("evalsha"),
            server.command_count("eval")
        ),
        (1, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn that_request_loads_the_script_again() {
    let (server, redsync, guard) = guard_without_scripts().await;
    guard.unlock().await.unwrap();
    let next = redsync.mutex("name").held().await;
    server.command(&["CONFIG", "RESETSTAT"]);

    next.unlock().await.unwrap();

    assert_eq!(
        (
            server.command_count("evalsha"),
            server.command_count("eval")
        ),
        (1, 0)
    );
}
