//! Holders and waiters on real servers whose replies come after the timeout.

use std::time::Duration;

use futures_util::future::join_all;
use redsync::{Guard, Redsync};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers, wait_until};
use tokio::time::sleep;

use crate::support::{DEADLINE, cluster, default_client, soon};

#[derive(Clone, Copy, Debug)]
enum Kind {
    One,
    Three,
    StableAddress,
    Sentinel,
    Cluster,
}

/// Where a server may fail over, a renewal takes two round trips.
#[test]
fn slow_servers_cost_no_lock_and_few_requests_or_connections() {
    let table = [
        (Kind::One, ms(600)),
        (Kind::One, ms(1_500)),
        (Kind::Three, ms(1_200)),
        (Kind::StableAddress, ms(900)),
        (Kind::Sentinel, ms(600)),
        (Kind::Cluster, ms(900)),
    ];
    std::thread::scope(|scope| {
        for (kind, round_trip) in table {
            scope.spawn(move || hold_and_wait(kind, round_trip));
        }
    });
}

#[tokio::main(flavor = "current_thread")]
async fn hold_and_wait(kind: Kind, round_trip: Duration) {
    let deployment = Deployment::start(kind).await;
    let locks = &deployment.locks;
    let lock = |name: usize| locks.mutex(name.to_string()).lock();
    let held = join_all((0..HOLDERS).map(lock)).await;
    let mut guards: Vec<_> = held.into_iter().map(Result::unwrap).collect();
    let waiter = tokio::spawn(lock(HOLDERS - 1));
    let load = || {
        let connections = deployment.proxies.iter().map(Proxy::connections).max();
        (
            deployment.servers[0].command_count("pexpire"),
            connections.unwrap(),
        )
    };

    for proxy in &deployment.proxies {
        proxy.delay(round_trip);
    }
    // The subject is what happens over whole expiries.
    sleep(EXPIRY).await;
    let before = load();
    sleep(EXPIRY).await;
    let after = load();
    guards.pop();
    guards.push(lock(HOLDERS).await.unwrap());
    guards.push(waiter.await.unwrap().unwrap());

    let row = format!("{kind:?} at {round_trip:?}: {before:?}, then {after:?}");
    assert!(guards.iter().all(Guard::is_valid), "{row}");
    assert!(after.0 - before.0 <= 3 * 3 * HOLDERS as u64, "{row}");
    assert!(after.1 - before.1 <= 2, "{row}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_survives_a_dead_connection_to_a_server_that_has_proved_slow() {
    let Deployment {
        locks,
        proxies,
        servers: _servers,
    } = Deployment::start(Kind::One).await;
    let guard = locks.mutex("name").lock().await.unwrap();
    proxies[0].delay(ms(600));
    await_renewal(&guard);

    proxies[0].pass();
    proxies[0].half_open();

    await_renewal(&guard);
    await_renewal(&guard);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_on_the_client_s_own_connection_may_take_nearly_half_of_the_expiry() {
    let deployment = Deployment::start(Kind::One).await;
    let guard = deployment
        .locks
        .mutex("name")
        .expiry(secs(12))
        .lock()
        .await
        .unwrap();
    let before = guard.valid_until();

    deployment.proxies[0].delay(secs(5));

    wait_until("a renewal counts", 2 * DEADLINE, || {
        guard.valid_until() > before
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overdue_renewal_sends_no_script_after_the_caller_has_changed_the_expiry() {
    let Deployment {
        locks,
        proxies,
        servers,
    } = Deployment::start(Kind::One).await;
    let guard = locks.mutex("name").lock().await.unwrap();
    await_renewal(&guard);
    let server = &servers[0];
    // The first connection holds the renewal back until the caller has used a second one.
    proxies[0].hold();
    proxies[0].delay_new(ms(0));
    await_renewal(&guard);
    guard.extend_by(secs(60)).await.unwrap();
    server.command(&["SCRIPT", "FLUSH"]);

    proxies[0].pass();

    wait_until("the first connection ends", DEADLINE, || {
        proxies[0].open_connections() == 1
    });
    assert!(server.pttl("name") > 8_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_is_not_taken_back_once_another_has_opened() {
    let Deployment {
        locks,
        proxies,
        servers,
    } = Deployment::start(Kind::One).await;
    let warm = locks.mutex("warm").expiry(secs(600)).timeout_factor(0.25);
    let _warm = warm.lock().await.unwrap();
    let successor = RedisServer::start();
    let sets = servers[0].command_count("set");
    proxies[0].hold();
    proxies[0].lead_to(&successor);
    proxies[0].delay_new(ms(0));
    let _first = locks.mutex("first").lock().await.unwrap();

    proxies[0].pass();
    wait_until("the former server answers", DEADLINE, || {
        servers[0].command_count("set") > sets
    });
    wait_until("one connection ends", DEADLINE, || {
        proxies[0].open_connections() == 1
    });

    let _second = locks.mutex("second").lock().await.unwrap();
    assert!(successor.get("second").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_still_connecting_at_a_timeout_does_not_vote_twice() {
    let [twice, other] = [RedisServer::start(), RedisServer::start()];
    let proxy = Proxy::before(&twice);
    proxy.hold();
    // In another database, so that the server would grant the name to both nodes.
    let urls = [twice.url(), format!("{}/1", proxy.url()), other.url()];
    let builder = Redsync::builder().restart_guard(false).urls(urls);
    let locks = builder.connect().await.unwrap();
    let waits_for_all = locks.mutex("first").fail_fast(false);
    let _first = waits_for_all.lock().await.unwrap();

    proxy.pass();
    other.kill();

    soon(async {
        loop {
            let error = locks.mutex("second").try_lock().await.unwrap_err();
            if error.to_string().contains("must not vote twice") {
                break;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_holds_writes_back_collects_few_silent_connections() {
    let Deployment {
        locks,
        proxies,
        servers,
    } = Deployment::start(Kind::One).await;
    servers[0].command(&["CLIENT", "PAUSE", "600000", "WRITE"]);

    while proxies[0].connections() < 12 {
        locks.mutex("name").try_lock().await.unwrap_err();
    }

    // Requests that still await their replies keep their own connections open.
    let open = proxies[0].open_connections();
    assert!(open <= 9, "{open} connections");
}

fn await_renewal(guard: &Guard) {
    let before = guard.valid_until();
    wait_until("a renewal counts", DEADLINE, || {
        guard.valid_until() > before
    });
}

/// Servers, each behind a proxy, and a client with the default timeouts.
struct Deployment {
    locks: Redsync,
    proxies: Vec<Proxy>,
    servers: Vec<RedisServer>,
}

impl Deployment {
    async fn start(kind: Kind) -> Self {
        let mut servers = match kind {
            Kind::Three => servers(3),
            Kind::Cluster => vec![cluster()],
            _ => servers(1),
        };
        let mut proxies: Vec<_> = servers.iter().map(Proxy::before).collect();
        let port = proxies[0].port();
        let urls = match kind {
            Kind::One | Kind::Three => proxies.iter().map(Proxy::url).collect(),
            Kind::StableAddress => vec![format!("{}?failover=on", proxies[0].url())],
            Kind::Sentinel => {
                servers.push(
                    RedisServer::builder()
                        .sentinel_of("127.0.0.1", port)
                        .start(),
                );
                proxies.push(Proxy::before(&servers[1]));
                vec![format!("redis+sentinel://{}/main", proxies[1].address())]
            }
            Kind::Cluster => {
                servers[0].command(&["CONFIG", "SET", "cluster-announce-port", &port.to_string()]);
                vec![format!("redis+cluster://{}", proxies[0].address())]
            }
        };

        if !matches!(kind, Kind::One | Kind::Three) {
            // The first client writes the marker.
            let first = default_client(urls.clone());
            soon(async { while first.inspect("name").await.is_err() {} }).await;
            servers[0].age_markers();
        }
        Self {
            locks: default_client(urls),
            proxies,
            servers,
        }
    }
}

const HOLDERS: usize = 20;
const EXPIRY: Duration = secs(8);
