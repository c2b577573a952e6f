//! A client leaves a connection that works only for a better one. It first looks for one after 10 s.

use std::time::Duration;

use redsync::{Error, Guard, Redsync};
use redsync_testkit::{Front, Quirk, RedisServer, ms, secs};
use tokio::time::{sleep, timeout};

use crate::support::Held;
use crate::support::network::{Condition, Network, simulate};

#[test]
fn a_holder_moves_from_a_slow_connection_to_a_fast_one() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.client(&server.url());
        let guard = hold(&locks).await;
        network.set(&server, Condition::RoundTrip(ms(600)));
        for _ in 0..10 {
            try_free(&locks).await.unwrap_err();
        }

        network.set_new(&server, Condition::HEALTHY);

        let granted = async { while try_free(&locks).await.is_err() {} };
        timeout(secs(12), granted).await.unwrap();
        guard.unlock().await.unwrap();
        sleep(secs(10)).await;
        assert_eq!(network.open_connections(), 1);
    });
}

/// After an idle second, the failover guard adds a round trip. Each fits into the timeout, but not both.
#[test]
fn a_guarded_client_leaves_a_connection_that_is_too_slow_for_two_round_trips() {
    for idle in [1, 2, 3].map(secs) {
        let server = RedisServer::start();
        simulate(async |network| {
            let locks = guarded(network, &server);
            let granted = || try_until_granted(&locks, idle);
            granted().await;
            network.set(&server, Condition::RoundTrip(ms(394)));
            let before = network.dials();

            timeout(secs(60), granted()).await.unwrap_err();
            assert_eq!(network.dials() - before, 2, "it looks after 10 and 30 s");

            network.set_new(&server, Condition::HEALTHY);
            timeout(secs(30), granted()).await.unwrap();
        });
    }
}

/// The first round trip leaves the second less time than even the new connection needs for one.
#[test]
fn a_guarded_client_moves_to_a_connection_that_is_just_fast_enough_for_two_round_trips() {
    for (round_trip, idle) in [(300, 2), (340, 2), (394, 2), (300, 12)] {
        let server = RedisServer::start();
        simulate(async |network| {
            let locks = guarded(network, &server);
            let granted = || try_until_granted(&locks, secs(idle));
            let keep_trying = async || loop {
                granted().await;
            };
            granted().await;
            network.set(&server, Condition::RoundTrip(ms(round_trip)));
            timeout(secs(60), keep_trying()).await.unwrap_err();

            network.set_new(&server, Condition::RoundTrip(ms(150)));
            timeout(secs(60), keep_trying()).await.unwrap_err();

            for _ in 0..5 {
                sleep(secs(idle)).await;
                assert!(try_free(&locks).await.unwrap().is_some());
            }
        });
    }
}

#[test]
fn a_guarded_client_keeps_a_fast_connection_whose_first_round_trip_has_stalled() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = guarded(network, &server);
        try_until_granted(&locks, secs(2)).await;
        let before = network.dials();

        for _ in 0..5 {
            sleep(secs(12)).await;
            network.set(&server, Condition::RoundTrip(ms(394)));
            try_free(&locks).await.unwrap_err();
            network.set(&server, Condition::HEALTHY);
        }

        assert_eq!(network.dials(), before);
    });
}

#[test]
fn a_search_for_two_round_trips_does_not_delay_the_move_from_a_connection_that_times_out() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = guarded(network, &server);
        try_until_granted(&locks, secs(2)).await;
        network.set(&server, Condition::RoundTrip(ms(394)));
        let granted = try_until_granted(&locks, secs(2));
        timeout(secs(80), granted).await.unwrap_err();
        network.set(&server, Condition::RoundTrip(ms(600)));
        for _ in 0..10 {
            try_free(&locks).await.unwrap_err();
        }

        network.set_new(&server, Condition::HEALTHY);

        let granted = try_until_granted(&locks, ms(0));
        timeout(secs(15), granted).await.unwrap();
    });
}

#[test]
fn a_client_does_not_move_to_a_much_slower_connection() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::ClosesAt("HELLO")]);
    simulate(async |network| {
        let locks = network.client(&format!("redis://localhost:{}", front.port()));
        let _guard = hold(&locks).await;
        let before = network.dials();

        network.set_localhost(&[&server]);
        network.set_new(&server, Condition::RoundTrip(secs(1)));
        sleep(secs(20)).await;

        assert_eq!(network.dials(), before + 1);
        assert_eq!(network.open_connections_to(&server), 0);
    });
}

#[test]
fn looks_at_a_proxy_that_closes_at_hello_become_rare_and_cost_no_lock() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::ClosesAt("HELLO")]);
    simulate(async |network| {
        let guard = hold(&network.client(&front.url())).await;
        let before = network.dials();

        let mut dials = Vec::new();
        for seconds in [9, 2, 18, 2, 3_600] {
            sleep(secs(seconds)).await;
            dials.push(network.dials() - before);
        }

        assert_eq!(dials[..4], [0, 1, 1, 2]);
        assert!(dials[4] < 20, "{dials:?}");
        guard.unlock().await.unwrap();
    });
}

async fn hold(locks: &Redsync) -> Guard {
    locks.mutex("held").expiry(secs(600)).held().await
}

fn guarded(network: &Network, server: &RedisServer) -> Redsync {
    let builder = network.builder().urls([server.url() + "?failover=on"]);
    builder.restart_guard(false).build().unwrap()
}

async fn try_free(locks: &Redsync) -> Result<Option<Guard>, Error> {
    let name = rand::random::<u64>().to_string();
    locks.mutex(name).try_lock().await
}

async fn try_until_granted(locks: &Redsync, idle: Duration) {
    loop {
        sleep(idle).await;
        if let Ok(guard) = try_free(locks).await {
            _ = guard.unwrap().unlock().await;
            return;
        }
    }
}
