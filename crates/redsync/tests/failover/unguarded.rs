//! Sentinel with `?failover=off`. The test tells each sentinel whom to name, so the former primary is
//! never demoted.

use redsync::Redsync;
use redsync_testkit::{RedisServer, ms, secs, servers};
use tokio::time::{Instant, sleep};

use crate::support::Held;
use crate::support::network::{Condition, Network, simulate};

#[test]
fn a_holder_renews_on_the_server_that_most_sentinels_name() {
    let watched = Watched::start();
    simulate(async |network| {
        let guard = watched.client(network).mutex("name").held().await;
        watched.servers[1].set("name", guard.token().as_str(), Some(600_000));
        network.set(&watched.sentinels[2], Condition::Frozen);

        watched.name(2, 1);
        sleep(secs(6)).await;

        assert!(watched.servers[1].pttl("name") <= 8_000);
        assert!(watched.servers[0].command_count("pexpire") <= 1);
        guard.unlock().await.unwrap();
    });
}

#[test]
fn a_client_stays_with_its_server_while_most_sentinels_are_dead_or_hung() {
    let watched = Watched::start();
    simulate(async |network| {
        let locks = watched.client(network);
        let guard = locks.mutex("name").held().await;
        network.set(&watched.sentinels[1], Condition::Refusing);
        network.set(&watched.sentinels[2], Condition::Frozen);

        watched.name(1, 1);

        sleep(secs(60)).await;
        guard.unlock().await.unwrap();
        sleep(secs(60)).await;
        assert_eq!(watched.granting(&locks).await, 0);
    });
}

#[test]
fn an_idle_client_closes_its_connections_to_the_sentinels() {
    let watched = Watched::start();
    simulate(async |network| {
        let guard = watched.client(network).mutex("name").held().await;
        sleep(secs(5)).await;
        assert_eq!(network.open_connections(), 4);
        let locks = watched.client(network);
        watched.granting(&locks).await;

        guard.unlock().await.unwrap();

        sleep(secs(10)).await;
        assert_eq!(network.open_connections(), 1);
    });
}

#[test]
fn a_holder_stays_with_its_primary_if_the_sentinels_name_a_server_that_is_none() {
    for condition in [Condition::Refusing, Condition::Silent, Condition::HEALTHY] {
        let watched = Watched::start();
        simulate(async |network| {
            let locks = watched.client(network);
            let guard = locks.mutex("name").held().await;
            let port = watched.servers[0].port().to_string();
            watched.servers[1].command(&["REPLICAOF", "127.0.0.1", &port]);
            network.set(&watched.servers[1], condition);

            watched.name(3, 1);

            sleep(secs(60)).await;
            let began = Instant::now();
            assert_eq!(watched.granting(&locks).await, 0);
            assert!(began.elapsed() < ms(50), "only the first dial is awaited");
            guard.unlock().await.unwrap();

            watched.servers[1].command(&["REPLICAOF", "NO", "ONE"]);
            network.heal();
            sleep(secs(5)).await;
            assert_eq!(watched.granting(&locks).await, 1);
        });
    }
}

#[test]
fn an_idle_client_takes_its_next_lock_on_the_new_primary() {
    let watched = Watched::start();
    let (old, new) = (&watched.servers[0], &watched.servers[1]);
    for kind in ["try", "wait", "all", "semaphore", "once", "prefix"] {
        simulate(async |network| {
            watched.name(3, 0);
            let mut locks = watched.client(network);
            if kind == "prefix" {
                let builder = network.builder().restart_guard(false).prefix("app:");
                locks = builder.urls([watched.url()]).build().unwrap();
            }
            locks.mutex("earlier").held().await.unlock().await.unwrap();
            sleep(secs(60)).await;
            for sentinel in &watched.sentinels {
                network.set(sentinel, Condition::RoundTrip(ms(30)));
            }
            network.set(new, Condition::RoundTrip(ms(150)));

            watched.name(3, 1);
            let writes = old.command_count("set");
            match kind {
                "wait" => drop(locks.mutex(kind).wait(secs(5)).held().await),
                "all" => drop(locks.lock_all(["a", "b"]).held().await),
                "semaphore" => drop(locks.semaphore(kind, 2).held().await),
                "once" => drop(locks.once(kind, secs(60)).begin().await.unwrap().unwrap()),
                _ => drop(locks.mutex(kind).lock_now().await.unwrap()),
            }

            assert_eq!(old.command_count("set"), writes, "{kind}");
        });
    }
}

#[test]
fn one_lost_dial_delays_the_switch_by_half_a_second() {
    let watched = Watched::start();
    simulate(async |network| {
        let locks = watched.client(network);
        watched.granting(&locks).await;
        sleep(secs(60)).await;
        network.set_new(&watched.servers[1], Condition::Silent);
        watched.name(3, 1);
        let began = Instant::now();

        let heal = async {
            sleep(ms(100)).await;
            network.heal();
        };
        let (granting, ()) = tokio::join!(watched.granting(&locks), heal);

        assert_eq!(granting, 1);
        assert!(began.elapsed() < ms(600));
    });
}

#[test]
fn hung_sentinels_delay_only_the_first_lock_after_an_idle_period_and_only_briefly() {
    let watched = Watched::start();
    simulate(async |network| {
        let locks = watched.client(network);
        let mutex = locks.mutex("name");
        let held = locks.mutex("held").expiry(secs(600)).held().await;
        for sentinel in &watched.sentinels {
            network.set(sentinel, Condition::Frozen);
        }

        sleep(secs(60)).await;
        let began = Instant::now();
        held.extend().await.unwrap();
        sleep(secs(60)).await;
        held.unlock().await.unwrap();
        assert!(began.elapsed() < secs(60) + ms(20));

        sleep(secs(60)).await;
        let short = mutex.clone().wait(ms(100));
        short.lock().await.unwrap().unlock().await.unwrap();

        sleep(secs(60)).await;
        for round in 0..100 {
            let began = Instant::now();
            mutex.lock_now().await.unwrap().unlock().await.unwrap();
            let limit = if round == 0 { ms(220) } else { ms(20) };
            assert!(began.elapsed() < limit, "{round}: {:?}", began.elapsed());
            sleep(ms(700)).await;
        }
    });
}

#[test]
fn a_new_lock_stays_with_its_primary_if_the_dial_to_the_named_server_fails() {
    let watched = Watched::start();
    simulate(async |network| {
        let locks = watched.client(network);
        watched.granting(&locks).await;
        sleep(secs(60)).await;
        network.set(&watched.servers[1], Condition::Silent);

        watched.name(3, 1);

        assert_eq!(watched.granting(&locks).await, 0);
    });
}

/// Two primaries, and three sentinels that name the first.
struct Watched {
    servers: Vec<RedisServer>,
    sentinels: [RedisServer; 3],
}

impl Watched {
    fn start() -> Self {
        let servers = servers(2);
        let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", servers[0].port());
        let sentinels = [(); 3].map(|()| sentinel.start());
        Self { servers, sentinels }
    }

    fn url(&self) -> String {
        let hosts = self.sentinels.each_ref().map(RedisServer::address);
        format!("redis+sentinel://{}/main?failover=off", hosts.join(","))
    }

    fn client(&self, network: &Network) -> Redsync {
        network.client(&self.url())
    }

    /// Makes the first `count` sentinels name the server with this `number`.
    fn name(&self, count: usize, number: usize) {
        let port = self.servers[number].port().to_string();
        for sentinel in &self.sentinels[..count] {
            sentinel.command(&["SENTINEL", "REMOVE", "main"]);
            sentinel.command(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "2"]);
        }
    }

    /// Takes and releases a lock. Returns the number of the first server that had its key.
    async fn granting(&self, locks: &Redsync) -> usize {
        let guard = locks.mutex("free").lock_now().await.unwrap();
        let number = self.servers.iter().position(|it| it.get("free").is_some());
        guard.unlock().await.unwrap();
        number.unwrap()
    }
}
