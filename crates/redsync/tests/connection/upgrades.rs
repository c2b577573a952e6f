//! A client leaves a connection that works only for a better one. It first looks for one after 10 s.

use redsync::{Guard, Redsync};
use redsync_testkit::{Front, Quirk, RedisServer, ms, secs};
use tokio::time::{sleep, timeout};

use crate::support::Held;
use crate::support::network::{Condition, simulate};

#[test]
fn a_holder_moves_from_a_slow_connection_to_a_fast_one() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.client(&server.url());
        let guard = hold(&locks).await;
        let try_free = async || {
            let name = rand::random::<u64>().to_string();
            locks.mutex(name).try_lock().await
        };
        network.set(&server, Condition::RoundTrip(ms(600)));
        for _ in 0..10 {
            try_free().await.unwrap_err();
        }

        network.set_new(&server, Condition::HEALTHY);

        let granted = async { while try_free().await.is_err() {} };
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
            let locks = network.builder().urls([server.url() + "?failover=on"]);
            let locks = locks.restart_guard(false).build().unwrap();
            let try_until_granted = async || loop {
                sleep(idle).await;
                let name = rand::random::<u64>().to_string();
                if locks.mutex(name).try_run(async {}).await.is_ok() {
                    break;
                }
            };
            try_until_granted().await;
            network.set(&server, Condition::RoundTrip(ms(394)));
            let before = network.dials();

            timeout(secs(60), try_until_granted()).await.unwrap_err();
            assert_eq!(network.dials() - before, 2, "it looks after 10 and 30 s");

            network.set_new(&server, Condition::HEALTHY);
            timeout(secs(30), try_until_granted()).await.unwrap();
        });
    }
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
