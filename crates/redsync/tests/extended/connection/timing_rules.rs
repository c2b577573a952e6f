//! When a client dials, gives a connection up, takes it back or closes it, in paused time.

use futures_util::future::join_all;
use redsync::{Error, Redsync, Remedy};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::{Instant, sleep, timeout};

use crate::support::network::{Condition, Network, simulate};

#[test]
fn a_thousand_callers_share_the_first_connection_and_the_one_after_a_reset() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.client(&server.url());
        for dials in [1, 2] {
            let callers = (0..1000)
                .map(|number| tokio::spawn(locks.mutex(format!("{dials} {number}")).try_lock()));
            for caller in join_all(callers).await {
                assert!(caller.unwrap().unwrap().is_some());
            }

            assert_eq!(network.dials(), dials);
            sleep(secs(1)).await;
            network.set_open(&server, Condition::Closing);
        }
    });
}

#[test]
fn a_server_that_refuses_connections_gets_two_to_four_dials_a_second() {
    once_connected(async |network, server, locks| {
        network.set(server, Condition::Refusing);
        keep_trying(locks, 2).await;
        let before = network.dials();

        keep_trying(locks, 10).await;

        let dials = network.dials() - before;
        assert!((18..=41).contains(&dials), "{dials}");
    });
}

#[test]
fn clients_reconnect_within_half_a_second_of_the_server_s_return() {
    once_connected(async |network, server, locks| {
        for _ in 0..20 {
            network.set(server, Condition::Refusing);
            keep_trying(locks, 2).await;
            let before = network.dials();
            while network.dials() == before {
                sleep(ms(10)).await;
                lock_and_release(locks).await.unwrap_err();
            }

            network.heal();
            sleep(ms(500)).await;

            lock_and_release(locks).await.unwrap();
        }
    });
}

#[test]
fn callers_do_not_flood_a_resetting_server_with_connections() {
    once_connected(async |network, server, locks| {
        network.set(server, Condition::Closing);
        keep_trying(locks, 2).await;
        let before = network.dials();

        join_all((0..20).map(|_| keep_trying(locks, 4))).await;

        // At most four attempts a second. Each tries three kinds of handshake, and then TLS.
        let dials = network.dials() - before;
        assert!((1..=4 * 17).contains(&dials), "{dials}");
    });
}

#[test]
fn a_missing_database_is_not_taken_for_a_changed_password() {
    let other = RedisServer::builder().config("databases", "1").start();
    once_connected(async |network, server, _| {
        let locks = network.client(&format!("redis://localhost:{}/1", server.port()));
        lock_and_release(&locks).await.unwrap();

        network.set_localhost(&[&other]);
        network.set_open(server, Condition::Closing);
        sleep(secs(1)).await;

        let error = lock_and_release(&locks).await.unwrap_err();
        assert_eq!(error.remedy(), Some(Remedy::Node), "{error}");
    });
}

#[test]
fn a_second_dial_makes_up_for_one_whose_packets_are_lost() {
    let server = RedisServer::start();
    simulate(async |network| {
        network.set(&server, Condition::Silent);
        let call = tokio::spawn(network.client(&server.url()).mutex("name").lock_now());
        sleep(ms(100)).await;

        network.heal();

        let _guard = timeout(ms(500), call).await.unwrap().unwrap().unwrap();
    });
}

#[test]
fn a_silent_connection_is_replaced_within_the_call() {
    once_connected(async |network, server, locks| {
        network.set_open(server, Condition::Silent);

        lock_and_release(locks).await.unwrap();
    });
}

#[test]
fn a_silent_connection_is_taken_back_if_it_answers_before_another_opens() {
    once_connected(async |network, server, locks| {
        network.set(server, Condition::Silent);
        lock_and_release(locks).await.unwrap_err();

        network.set_open(server, Condition::HEALTHY);
        sleep(ms(10)).await;

        lock_and_release(locks).await.unwrap();
    });
}

#[test]
fn the_connection_to_a_server_that_has_answered_late_stays() {
    once_connected(async |network, server, locks| {
        network.set(server, Condition::RoundTrip(ms(600)));
        keep_trying(locks, 2).await;
        let before = network.dials();

        keep_trying(locks, 6).await;

        assert_eq!(network.dials(), before);
    });
}

#[test]
fn a_faster_connection_to_another_server_is_no_upgrade() {
    let other = RedisServer::start();
    once_connected(async |network, server, locks| {
        network.set(server, Condition::RoundTrip(ms(600)));
        keep_trying(locks, 3).await;

        network.set_localhost(&[&other]);
        keep_trying(locks, 20).await;

        assert_eq!(other.command_counts(["hello", "set"]), [1, 0]);
    });
}

#[test]
fn the_old_connection_stays_open_for_a_moment_after_an_upgrade() {
    once_connected(async |network, server, locks| {
        network.set(server, Condition::RoundTrip(ms(600)));
        keep_trying(locks, 3).await;
        network.heal_new();
        let upgraded = async { while lock_and_release(locks).await.is_err() {} };
        timeout(secs(12), upgraded).await.unwrap();

        for open in [2, 1] {
            sleep(secs(2)).await;
            assert_eq!(network.open_connections(), open);
        }
    });
}

#[test]
fn a_lock_waits_only_briefly_for_a_silent_sentinel() {
    let server = RedisServer::start();
    let sentinel = sentinel_of(&server);
    for query in ["", "?failover=off"] {
        simulate(async |network| {
            let locks = network.client(&format!(
                "redis+sentinel://{}/main{query}",
                sentinel.address()
            ));
            lock_and_release(&locks).await.unwrap();
            sleep(secs(60)).await;
            network.set(&sentinel, Condition::Silent);

            let began = Instant::now();
            lock_and_release(&locks).await.unwrap();

            let took = began.elapsed();
            assert!((ms(200)..ms(250)).contains(&took), "{query}: {took:?}");
        });
    }
}

#[test]
fn a_dial_waits_only_briefly_for_a_silent_sentinel_once_another_has_answered() {
    let server = RedisServer::start();
    let [quick, silent] = [(); 2].map(|()| sentinel_of(&server));
    simulate(async |network| {
        let hosts = format!("{},{}", quick.address(), silent.address());
        let locks = network.client(&format!("redis+sentinel://{hosts}/main"));
        network.set(&silent, Condition::Silent);

        let began = Instant::now();
        lock_and_release(&locks).await.unwrap();

        let took = began.elapsed();
        assert!((ms(200)..ms(250)).contains(&took), "{took:?}");
    });
}

#[test]
fn polls_reuse_their_connections_to_a_slow_sentinel() {
    let server = RedisServer::start();
    let [quick, slow] = [(); 2].map(|()| sentinel_of(&server));
    simulate(async |network| {
        let hosts = format!("{},{}", quick.address(), slow.address());
        let locks = network.client(&format!("redis+sentinel://{hosts}/main"));
        network.set(&slow, Condition::RoundTrip(ms(600)));
        let _guard = locks.mutex("name").lock().await.unwrap();
        sleep(secs(10)).await;
        let before = network.dials();

        sleep(secs(20)).await;

        assert_eq!(network.dials(), before);
    });
}

#[test]
fn a_waiter_trusts_a_promoted_server_after_one_expiry() {
    for (query, is_read_only) in [
        ("", "yes"),
        ("?failover=off", "yes"),
        ("?failover=off", "no"),
    ] {
        let (server, primary) = (RedisServer::start(), RedisServer::start());
        let replica = RedisServer::builder().config("replica-read-only", is_read_only);
        let replica = replica.replica_of(&primary).start();
        simulate(async |network| {
            let holder = network
                .client(&server.url())
                .mutex("name")
                .expiry(secs(600));
            let _guard = holder.lock().await.unwrap();
            network.set_localhost(&[&server]);
            let locks = network
                .builder()
                .urls(format!("redis://localhost{query}"))
                .build()
                .unwrap();
            let waiter = tokio::spawn(locks.mutex("name").expiry(secs(60)).lock());
            sleep(secs(1)).await;
            network.set_localhost(&[&replica]);
            network.set_open(&server, Condition::Closing);
            // After a few refusals, the client keeps its connection to the replica for a while.
            for _ in 0..4 {
                _ = lock_and_release(&locks).await;
                sleep(ms(100)).await;
            }

            replica.command(&["REPLICAOF", "NO", "ONE"]);

            let promoted = Instant::now();
            let _guard = timeout(secs(150), waiter).await.unwrap().unwrap().unwrap();
            let waited = promoted.elapsed();
            // With `failover=off`, the pause counts from the server's start, which was a moment earlier.
            let least = secs(if query.is_empty() { 60 } else { 59 });
            assert!(waited >= least, "{query} {is_read_only}: {waited:?}");
        });
    }
}

/// Runs `test` with a client that is connected to one server, by the name `localhost`.
fn once_connected(test: impl AsyncFnOnce(&Network, &RedisServer, &Redsync)) {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.client(&format!("redis://localhost:{}", server.port()));
        lock_and_release(&locks).await.unwrap();
        test(network, &server, &locks).await;
    });
}

fn sentinel_of(server: &RedisServer) -> RedisServer {
    RedisServer::builder()
        .sentinel_of("127.0.0.1", server.port())
        .start()
}

async fn keep_trying(locks: &Redsync, seconds: u64) {
    let end = Instant::now() + secs(seconds);
    while Instant::now() < end {
        _ = lock_and_release(locks).await;
        sleep(ms(10)).await;
    }
}

async fn lock_and_release(locks: &Redsync) -> Result<(), Error> {
    let name = rand::random::<u64>().to_string();
    locks.mutex(name).lock_now().await?.unlock().await
}
