//! `hold_at_least`: a lock that stays closed after its release.

use std::time::{Duration, Instant};

use crate::support::stores::Stores;
use crate::support::{
    DEADLINE, Held, assert_free, client_for, connect, guarded_client, keys_on, timed,
};
use redsync::{ErrorKind, Mutex, NodeError, Redsync};
use redsync_testkit::{RedisServer, ms, secs, servers, wait_until};

const HOLD: Duration = ms(1500);

/// Longer than restarted servers do not vote for a lock of this expiry.
const LONG_HOLD: Duration = secs(10);
const EXPIRY: Duration = secs(2);

fn held(redsync: &Redsync) -> Mutex {
    redsync
        .mutex("report")
        .expiry(secs(3))
        .timeout_factor(0.25)
        .hold_at_least(HOLD)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_the_lock_only_when_the_minimum_hold_is_over() {
    for stores in Stores::of_each_kind() {
        let (first, second) = (stores.client().await, stores.client().await);
        let began = Instant::now();
        let guard = held(&first).held().await;
        let waiting = tokio::spawn(async move {
            held(&second)
                .lock()
                .await
                .map(|guard| (began.elapsed(), guard))
        });
        let is_waiting = async || first.inspect("report").await.unwrap().waiting() == 1;
        while !is_waiting().await {
            tokio::task::yield_now().await;
        }

        let (took, unlocked) = timed(guard.unlock()).await;

        unlocked.unwrap();
        assert!(
            took < HOLD,
            "{}: the caller waited for {took:?}",
            stores.kind
        );
        let (after, _guard) = waiting.await.unwrap().unwrap();
        assert!(
            after >= HOLD,
            "{}: the waiter got the lock after {after:?}",
            stores.kind
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_hold_may_be_longer_than_the_expiry() {
    for stores in Stores::of_each_kind() {
        let (first, second) = (stores.client().await, stores.client().await);
        let short = ms(500);
        let began = Instant::now();
        drop(held(&first).expiry(short).timeout_factor(0.5).held().await);

        let guard = second
            .mutex("report")
            .expiry(short)
            .timeout_factor(0.5)
            .held()
            .await;

        assert!(
            began.elapsed() >= HOLD,
            "{}: free after {:?}",
            stores.kind,
            began.elapsed()
        );
        guard.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_after_the_minimum_hold_frees_the_lock_at_once() {
    for stores in Stores::of_each_kind() {
        let redsync = stores.client().await;
        let mutex = redsync.mutex("report").hold_at_least(ms(1));
        let guard = mutex.held().await;
        // The least hold must be over.
        tokio::time::sleep(ms(5)).await;

        guard.unlock().await.unwrap();

        assert!(mutex.try_lock().await.unwrap().is_some(), "{}", stores.kind);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_release_still_keeps_the_lock_closed() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = held(&redsync).expiry(secs(60)).hold_at_least(secs(30));
    let guard = mutex.held().await;
    let mut unlocking = Box::pin(guard.unlock());
    // One poll begins the release. Without the pause, another thread may finish it during that
    // poll.
    servers.iter().for_each(RedisServer::pause);
    assert!(polled_once(&mut unlocking).is_pending());
    drop(unlocking);
    servers.iter().for_each(RedisServer::resume);

    wait_until("the leases are shorter than the expiry", DEADLINE, || {
        servers
            .iter()
            .all(|server| (1..=30_001).contains(&server.pttl("report")))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_hold_keeps_the_fence_counter() {
    for stores in Stores::of_each_kind() {
        let redsync = stores.client().await;
        let mutex = redsync.mutex("report").hold_at_least(ms(300)).fenced();
        let first = mutex.held().await;
        let fence = first.fence();
        first.unlock().await.unwrap();

        let second = mutex.expiry(ms(900)).timeout_factor(0.5).held().await;

        assert!(fence < second.fence(), "{}", stores.kind);
        second.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_attempt_keeps_nothing_closed() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    for server in &servers[..2] {
        server.set("report", "another client's token", None);
    }

    let refused = held(&redsync).try_lock().await.unwrap();

    assert!(refused.is_none());
    redsync.drain(DEADLINE).await;
    assert_eq!(keys_on(&servers[2..]), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_lock_is_not_kept_closed() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = held(&redsync).held().await;
    servers.iter().for_each(|server| server.flushall());
    guard.extend().await.unwrap_err();

    let error = guard.unlock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Lost);
    assert_free(&redsync.mutex("report")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_servers_keep_a_closed_lock_closed() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let short = |redsync: &Redsync| {
        redsync
            .mutex("report")
            .expiry(EXPIRY)
            .timeout_factor(0.5)
            .hold_at_least(LONG_HOLD)
    };
    let began = Instant::now();
    // The servers have started a moment ago, and no lease is older.
    short(&redsync)
        .restart_guard(false)
        .held()
        .await
        .unlock()
        .await
        .unwrap();
    wait_until("all servers have closed the lock", DEADLINE, || {
        servers.iter().all(|server| server.pttl("report") > 1_000)
    });

    // A majority forgets the lock.
    for server in &servers[..2] {
        server.kill();
        server.restart();
    }
    let urls = servers.iter().map(RedisServer::url);
    let next = guarded_client(urls).await;
    let refused = short(&next).try_lock().await.unwrap_err();
    let guard = short(&next).held().await;

    assert!(
        began.elapsed() >= LONG_HOLD,
        "the lock was open after {:?}",
        began.elapsed()
    );
    let said = refused.nodes().iter().filter_map(|node| match node {
        NodeError::Withheld { wait, .. } => *wait,
        _ => None,
    });
    assert!(said.min().unwrap() > LONG_HOLD / 2, "{refused}");
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn a_minimum_hold_beyond_the_longest_hold_is_refused() {
    let redsync = client_for(["memory:".to_owned()]);
    let mutex = redsync.mutex("report").max_hold(secs(20));

    let error = mutex.hold_at_least(secs(30)).lock().await.unwrap_err();

    assert_eq!(
        error.to_string(),
        "invalid hold_at_least: 30s is longer than max_hold (20s); shorten it, or raise max_hold"
    );
}

/// Polls `future` once.
fn polled_once<F: Future + Unpin>(future: &mut F) -> std::task::Poll<F::Output> {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    std::pin::Pin::new(future).poll(&mut context)
}

#[tokio::test]
async fn a_user_without_the_queues_keys_keeps_the_minimum_hold() {
    let server = RedisServer::start();
    server.command(&["ACL", "SETUSER", "default", "resetkeys", "~report"]);
    let mutex = client_for([server.url()]).mutex("report");
    let guard = mutex.hold_at_least(DEADLINE * 60).held().await;

    guard.unlock().await.unwrap();

    assert!(server.command(&["PTTL", "report"]).int() > 500_000);
}
