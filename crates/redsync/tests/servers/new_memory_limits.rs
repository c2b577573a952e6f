//! An operator sets a memory limit while clients are connected. They read `INFO memory` once a minute to notice.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use redsync::Redsync;
use redsync_testkit::{Front, Quirk, RedisServer, secs};
use tokio::time::sleep;

use super::evicting_servers::{LONG, cache, evict, members};
use crate::support::network::{Condition, Network, simulate};
use crate::support::{Held, assert_contains, assert_taken, cluster};

#[test]
fn a_held_lock_survives_an_eviction_a_minute_after_the_limit_was_set() {
    let (server, member) = (RedisServer::start(), cluster());
    let cluster_url = member.url().replace("redis:", "redis+cluster:");
    for (server, url) in [
        (&server, server.url()),
        (&server, server.url() + "?failover=on"),
        (&member, cluster_url + "?failover=off"),
    ] {
        server.command(&["CONFIG", "SET", "maxmemory", "0"]);
        simulate(async |network| {
            if url.ends_with("failover=on") {
                // The server's clock is real, so the marker would still be young for the new connection.
                keep_busy(&network.client(&url), 1).await;
                server.age_markers();
            }
            let mutex = network.client(&url).mutex("name").expiry(LONG);
            let guard = mutex.held().await;

            set_limit(server);
            for _ in 0..7 {
                sleep(secs(10)).await;
                guard.extend().await.unwrap();
            }
            // To the client, this is an eviction.
            assert_eq!(server.command(&["DEL", "name"]).int(), 1);

            assert_taken(&network.client(&url).mutex("name")).await;
            guard.unlock().await.unwrap();
        });
    }
}

#[test]
fn a_holder_that_seldom_renews_enters_the_ledger_at_its_next_renewal() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.builder().urls(server.url()).build().unwrap();
        let guard = locks.mutex("name").expiry(LONG).held().await;

        set_limit(&server);
        sleep(secs(65)).await;
        guard.extend().await.unwrap();
        evict(&server);

        assert_taken(&network.client(&server.url()).mutex("name")).await;
    });
}

#[test]
fn an_idle_client_sends_nothing_and_notices_the_limit_at_its_next_request() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.client(&server.url());
        keep_busy(&locks, 1).await;
        let before = network.requests();

        set_limit(&server);
        sleep(secs(3_600)).await;
        assert_eq!(network.requests(), before);

        keep_busy(&locks, 1).await;
        let _guard = locks.mutex("name").expiry(LONG).held().await;
        assert!(members(&server) > 0);
    });
}

#[test]
fn only_a_genuine_server_without_a_limit_is_asked_and_only_once_a_minute() {
    let (plain, evicting) = (RedisServer::start(), cache().start());
    let proxy = Front::before(&plain, &[Quirk::InfoWithout("run_id")]);
    for (url, expected) in [(plain.url(), 3), (evicting.url(), 0), (proxy.url(), 0)] {
        simulate(async |network| {
            let locks = network.client(&url);
            keep_busy(&locks, 1).await;
            let (readings, dials) = (count_readings(network, None), network.dials());

            keep_busy(&locks, 200).await;

            assert_eq!((readings.load(Relaxed), network.dials()), (expected, dials));
        });
    }
}

#[test]
fn the_readings_end_at_a_lasting_refusal_but_not_at_a_passing_one() {
    let server = RedisServer::start();
    for (refusal, expected) in [
        ("-NOPERM no INFO for this user", 1),
        ("-BUSY a script runs", 3),
    ] {
        simulate(async |network| {
            let locks = network.client(&server.url());
            keep_busy(&locks, 1).await;
            let readings = count_readings(network, Some(refusal));

            keep_busy(&locks, 200).await;

            assert_eq!(readings.load(Relaxed), expected);
        });
    }
}

#[test]
fn a_user_who_may_not_keep_the_ledger_reconnects_once_and_is_warned() {
    let rules = "~name ~{name}:redsync:* &* +@all";
    let server = RedisServer::builder().user("app", "secret", rules).start();
    simulate(async |network| {
        let locks = network.client(&server.url().replace("://", "://app:secret@"));
        keep_busy(&locks, 1).await;
        let before = network.dials();

        set_limit(&server);
        keep_busy(&locks, 200).await;

        assert_eq!(network.dials(), before + 1);
        let warnings = locks.health_warnings().await.unwrap();
        assert_contains(&warnings[0], &["it evicts keys", "ACL SETUSER app"]);
    });
}

#[test]
fn a_client_that_cannot_open_a_new_connection_keeps_the_old_one_and_tries_again() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.client(&server.url());
        keep_busy(&locks, 1).await;
        set_limit(&server);
        network.set_new(&server, Condition::Refusing);
        keep_busy(&locks, 90).await;

        network.heal_new();
        keep_busy(&locks, 40).await;

        let _guard = locks.mutex("name").expiry(LONG).held().await;
        assert!(members(&server) > 0);
    });
}

fn set_limit(server: &RedisServer) {
    server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
}

/// Takes and releases a lock once a second, for so many `seconds`.
async fn keep_busy(locks: &Redsync, seconds: u32) {
    for _ in 0..seconds {
        let guard = locks.mutex("name").expiry(LONG).held().await;
        guard.unlock().await.unwrap();
        sleep(secs(1)).await;
    }
}

/// Counts each `INFO memory` from now on, and answers it with `refusal` if there is one.
fn count_readings(network: &Network, refusal: Option<&'static str>) -> Arc<AtomicUsize> {
    let readings = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&readings);
    network.intercept(move |words| {
        if !words.starts_with(&["INFO", "memory"]) {
            return None;
        }
        counter.fetch_add(1, Relaxed);
        refusal
    });
    readings
}
