//! Holders and waiters on real servers whose replies come after the timeout.

use std::time::Duration;

use futures_util::future::join_all;
use redsync::{Guard, Redsync};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers, wait_until};
use tokio::time::sleep;

use crate::support::network::{Condition, Network, simulate};
use crate::support::{DEADLINE, cluster, default_client, soon};

#[derive(Clone, Copy, Debug)]
enum Kind {
    One,
    Three,
    StableAddress,
    Sentinel,
    Cluster,
}

impl Kind {
    /// Returns the servers, of which the first keeps locks, and the URLs.
    fn start(self) -> (Vec<RedisServer>, Vec<String>) {
        let mut servers = match self {
            Self::Three => servers(3),
            Self::Cluster => vec![cluster()],
            _ => servers(1),
        };
        let urls = match self {
            Self::One | Self::Three => servers.iter().map(RedisServer::url).collect(),
            Self::StableAddress => vec![servers[0].url() + "?failover=on"],
            Self::Sentinel => {
                let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", servers[0].port());
                servers.push(sentinel.start());
                vec![format!("redis+sentinel://{}/main", servers[1].address())]
            }
            Self::Cluster => vec![format!("redis+cluster://{}", servers[0].address())],
        };
        (servers, urls)
    }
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
    for (kind, round_trip) in table {
        let (servers, urls) = kind.start();
        simulate(async |network| hold_and_wait(network, &servers, &urls, round_trip).await);
    }
}

async fn hold_and_wait(
    network: &Network,
    servers: &[RedisServer],
    urls: &[String],
    round_trip: Duration,
) {
    // If the server may fail over, the first client writes the marker.
    network.client(&urls[0]).inspect("name").await.unwrap();
    if !servers[0].keys().is_empty() {
        servers[0].age_markers();
    }
    let locks = network.builder().urls(urls).build().unwrap();
    let lock = |name: usize| locks.mutex(name.to_string()).lock();
    let held = join_all((0..HOLDERS).map(lock)).await;
    let mut guards: Vec<_> = held.into_iter().map(Result::unwrap).collect();
    let waiter = tokio::spawn(lock(HOLDERS - 1));
    let load = || (servers[0].command_count("pexpire"), network.dials());

    for server in servers {
        network.set(server, Condition::RoundTrip(round_trip));
    }
    sleep(EXPIRY).await;
    let before = load();
    sleep(EXPIRY).await;
    let after = load();
    guards.pop();
    guards.push(lock(HOLDERS).await.unwrap());
    guards.push(waiter.await.unwrap().unwrap());

    let row = format!("{urls:?} at {round_trip:?}: {before:?}, then {after:?}");
    assert!(guards.iter().all(Guard::is_valid), "{row}");
    assert!(after.0 - before.0 <= 3 * 3 * HOLDERS as u64, "{row}");
    assert!(after.1 - before.1 <= 2 * servers.len(), "{row}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_survives_a_dead_connection_to_a_server_that_has_proved_slow() {
    let Deployment {
        locks,
        proxy,
        server: _server,
    } = Deployment::start();
    let guard = locks.mutex("name").lock().await.unwrap();
    proxy.delay(ms(600));
    await_renewal(&guard);

    proxy.pass();
    proxy.half_open();

    await_renewal(&guard);
    await_renewal(&guard);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_on_the_client_s_own_connection_may_take_nearly_half_of_the_expiry() {
    let deployment = Deployment::start();
    let guard = deployment
        .locks
        .mutex("name")
        .expiry(secs(12))
        .lock()
        .await
        .unwrap();
    let before = guard.valid_until();

    deployment.proxy.delay(secs(5));

    wait_until("a renewal counts", 2 * DEADLINE, || {
        guard.valid_until() > before
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overdue_renewal_sends_no_script_after_the_caller_has_changed_the_expiry() {
    let Deployment {
        locks,
        proxy,
        server,
    } = Deployment::start();
    let guard = locks.mutex("name").lock().await.unwrap();
    await_renewal(&guard);
    // The first connection holds the renewal back until the caller has used a second one.
    proxy.hold();
    proxy.delay_new(ms(0));
    await_renewal(&guard);
    guard.extend_by(secs(60)).await.unwrap();
    server.command(&["SCRIPT", "FLUSH"]);

    proxy.pass();

    wait_until("the first connection ends", DEADLINE, || {
        proxy.open_connections() == 1
    });
    assert!(server.pttl("name") > 8_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_is_not_taken_back_once_another_has_opened() {
    let Deployment {
        locks,
        proxy,
        server,
    } = Deployment::start();
    let warm = locks.mutex("warm").expiry(secs(600)).timeout_factor(0.25);
    let _warm = warm.lock().await.unwrap();
    let successor = RedisServer::start();
    let sets = server.command_count("set");
    proxy.hold();
    proxy.lead_to(&successor);
    proxy.delay_new(ms(0));
    let _first = locks.mutex("first").lock().await.unwrap();

    proxy.pass();
    wait_until("the former server answers", DEADLINE, || {
        server.command_count("set") > sets
    });
    wait_until("one connection ends", DEADLINE, || {
        proxy.open_connections() == 1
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
        proxy,
        server,
    } = Deployment::start();
    server.command(&["CLIENT", "PAUSE", "600000", "WRITE"]);

    while proxy.connections() < 12 {
        locks.mutex("name").try_lock().await.unwrap_err();
    }

    // Requests that still await their replies keep their own connections open.
    let open = proxy.open_connections();
    assert!(open <= 9, "{open} connections");
}

fn await_renewal(guard: &Guard) {
    let before = guard.valid_until();
    wait_until("a renewal counts", DEADLINE, || {
        guard.valid_until() > before
    });
}

/// A server behind a proxy, and a client with the default timeouts.
struct Deployment {
    locks: Redsync,
    proxy: Proxy,
    server: RedisServer,
}

impl Deployment {
    fn start() -> Self {
        let server = RedisServer::start();
        let proxy = Proxy::before(&server);
        Self {
            locks: default_client(proxy.url()),
            proxy,
            server,
        }
    }
}

const HOLDERS: usize = 20;
const EXPIRY: Duration = secs(8);
