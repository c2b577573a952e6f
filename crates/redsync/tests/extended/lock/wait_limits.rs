//! The limit of a wait. It is a deadline for silent nodes. It does not cost a free lock on distant
//! ones, and its error does not blame healthy nodes that still work on a request.

use std::time::Duration;

use crate::support::{DEADLINE, Held, client_for, cluster, connect, timed};
use redsync::clock::{Clock, SystemClock};
use redsync::{Error, ErrorKind, LockOptions, Redsync, Wait};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers, wait_until};

/// The round trip time to each node.
const ROUND_TRIP: Duration = ms(10);

/// Gives the nodes different fence counters, within the tolerance for clocks.
fn set_different_counters(servers: &[RedisServer], name: &str) {
    for (number, server) in servers.iter().enumerate() {
        let counter = SystemClock.wall_micros() + 100_000 * (number as u64 + 1);
        server.set(
            &format!("{{{name}}}:redsync:fence"),
            &counter.to_string(),
            None,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_ends_during_a_fence_agreement_returns_taken() {
    let servers = servers(3);
    let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
    let (near, far) = (
        connect(&servers).await,
        client_for(proxies.iter().map(Proxy::url)),
    );
    far.check_nodes().await.unwrap();
    proxies.iter().for_each(|proxy| proxy.delay(ROUND_TRIP));
    let most = ms(200);
    let mut ends = Vec::new();
    let mut names = (0..100).map(|round| format!("round-{round}"));
    while ends.len() < 24 {
        let name = names
            .next()
            .expect("enough waiters are in the queue in time");
        let holder = near.mutex(&name).fail_fast(false).held().await;
        set_different_counters(&servers, &name);
        let mutex = far.mutex(&name).fenced().wait(most);
        let began = SystemClock.now();
        let waiter = tokio::spawn(async move { mutex.lock().await });
        wait_until("the waiter is in the queue", DEADLINE, || {
            waiter.is_finished() || servers.iter().all(|server| server.waiting(&name) == 1)
        });
        if SystemClock.now() > began + most * 3 / 4 {
            // The machine has stalled, and the nodes with it. This round does not count.
            waiter.abort();
            continue;
        }
        // The waiter gets its grants shortly before its limit, with too little time for another
        // round trip.
        let left = ms(ends.len() as u64);
        SystemClock.sleep_until(began + most - left).await;
        holder.unlock().await.unwrap();
        ends.push(match waiter.await.unwrap() {
            Ok(guard) => {
                guard.unlock().await.unwrap();
                None
            }
            Err(error) => {
                assert_eq!(
                    error.kind(),
                    ErrorKind::Taken,
                    "{left:?} before the limit: {error}"
                );
                assert!(
                    !error.to_string().contains("did not answer"),
                    "{left:?}: {error}"
                );
                Some(left)
            }
        });
    }
    let failed = ends.iter().flatten().count();
    println!(
        "{failed} of {} waits failed; the lock was released before the limit by {ends:?}",
        ends.len()
    );
    assert!(
        failed >= 8,
        "the limit never fell into an agreement: {ends:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_shorter_than_a_round_trip_gets_a_free_lock() {
    let servers = servers(3);
    let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
    let far = client_for(proxies.iter().map(Proxy::url));
    far.check_nodes().await.unwrap();
    proxies.iter().for_each(|proxy| proxy.delay(2 * ROUND_TRIP));
    let mutex = far.mutex("name").fail_fast(false);
    for mutex in crate::support::both_ways(&mutex, Wait::up_to(ROUND_TRIP), ms(1)) {
        mutex.held().await.unlock().await.unwrap();
        mutex.fenced().held().await.unlock().await.unwrap();
    }
}

/// Waits for a free lock of each kind at once, for `limit`. A request's time-out is 2 s.
async fn wait_for_each_kind(redsync: &Redsync, round: &str, limit: Wait) -> [Result<(), Error>; 6] {
    let options = LockOptions::new().timeout_factor(0.25).wait(limit.clone());
    let name = |kind: &str| format!("{round}-{kind}");
    let mutex = |kind| redsync.mutex(name(kind)).with(options.clone());
    let polling = limit.retry_delay(ms(10));
    let all = |kind| {
        redsync
            .lock_all([name(kind), name(kind) + "2"])
            .with(options.clone())
    };
    let job = redsync.once(name("job"), secs(60)).with(options.clone());
    tokio::join!(
        async { mutex("queue").fenced().lock().await.map(drop) },
        async { mutex("poll").wait(polling.clone()).lock().await.map(drop) },
        async { all("all").lock().await.map(drop) },
        async { all("poll-all").wait(polling.clone()).lock().await.map(drop) },
        async {
            redsync
                .semaphore(name("pool"), 2)
                .with(options.clone())
                .acquire()
                .await
                .map(drop)
        },
        async { job.begin().await.map(drop) },
    )
    .into()
}

/// Fails unless all waits end at their limit after `silence`: at the first use, on an open
/// connection, and on one that is being replaced.
async fn assert_deadline_holds(urls: &[String], silence: impl FnOnce()) {
    let (unused, connected) = (client_for(urls.to_vec()), client_for(urls.to_vec()));
    for locked in wait_for_each_kind(&connected, "before", DEADLINE.into()).await {
        locked.unwrap();
    }
    silence();

    for (round, redsync) in [
        ("first", &unused),
        ("open", &connected),
        ("replaced", &connected),
    ] {
        let waiting = wait_for_each_kind(redsync, round, ms(100).into());
        let (took, locked) = timed(waiting).await;

        // Without the deadline, a wait takes a request's time-out or more.
        assert!(took < ms(1_500), "{round}: {took:?}");
        for (kind, error) in locked.into_iter().map(Result::unwrap_err).enumerate() {
            assert_eq!(
                error.kind(),
                ErrorKind::NoQuorum,
                "{round}, kind {kind}: {error}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_wait_ends_at_its_limit_on_silent_servers() {
    for servers in [servers(1), servers(3)] {
        let urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
        assert_deadline_holds(&urls, || {
            servers.iter().take(2).for_each(RedisServer::pause);
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_wait_ends_at_its_limit_on_a_silent_cluster() {
    let server = cluster();
    assert_deadline_holds(&[format!("redis+cluster://{}", server.address())], || {
        server.pause();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_wait_ends_at_its_limit_while_sentinels_name_a_silent_primary() {
    let server = RedisServer::start();
    let sentinel = RedisServer::builder()
        .sentinel_of("127.0.0.1", server.port())
        .start();
    assert_deadline_holds(
        &[format!("redis+sentinel://{}/main", sentinel.address())],
        || server.pause(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_wait_gets_a_free_lock_on_a_distant_server_that_keeps_answering() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    proxy.delay(ms(450));
    let redsync = client_for([proxy.url()]);

    // Connecting and a request take three round trips. Later, the server is known to be far.
    for (round, limit) in [("first", 1_200), ("known", 50)] {
        for locked in wait_for_each_kind(&redsync, round, ms(limit).into()).await {
            locked.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_with_a_whole_first_try_outlasts_a_slow_first_answer() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    proxy.delay(ms(300));
    let wait = Wait::up_to(ms(50)).with_whole_first_try();

    for locked in wait_for_each_kind(&client_for([proxy.url()]), "first", wait).await {
        locked.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_wait_gets_a_free_lock_on_a_server_that_has_moved_away() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let redsync = Redsync::connect(proxy.url()).await.unwrap();
    proxy.delay(ms(300));
    for _ in 0..2 {
        redsync.check_nodes().await.unwrap();
    }

    drop(
        redsync
            .mutex("name")
            .timeout_factor(0.25)
            .wait(ms(50))
            .held()
            .await,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_slow_reply_does_not_prolong_a_later_wait() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mutex = Redsync::connect(proxy.url())
        .await
        .unwrap()
        .mutex("name")
        .timeout_factor(0.25);
    proxy.delay(ms(600));
    let _guard = mutex.held().await;
    server.pause();

    let (took, locked) = timed(mutex.wait(ms(100)).lock()).await;

    assert!(locked.is_err() && took < ms(1_500), "{took:?}");
}
