//! Sentinel with `?failover=off`. The test tells each sentinel whom to name, so the former primary is
//! never demoted.

use redsync::Redsync;
use redsync_testkit::{RedisServer, secs, servers, wait_until};

use crate::support::{DEADLINE, Held, client_for};

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_renews_on_the_server_that_most_sentinels_name() {
    let (locks, servers, sentinels) = start();
    let guard = locks.mutex("name").held().await;
    servers[1].set("name", guard.token().as_str(), Some(600_000));
    sentinels[2].pause();

    name(&sentinels[0], &servers[1]);
    name(&sentinels[1], &servers[1]);
    let renewals = servers[0].command_count("pexpire");

    wait_until("it renews there", DEADLINE, || {
        servers[1].pttl("name") <= 8_000
    });
    assert!(servers[0].command_count("pexpire") <= renewals + 1);
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_stays_with_its_server_while_most_sentinels_are_dead_or_hung() {
    let (locks, servers, sentinels) = start();
    let guard = locks.mutex("name").held().await;
    sentinels[1].kill();
    sentinels[2].pause();

    name(&sentinels[0], &servers[1]);
    let renewals = servers[0].command_count("pexpire");

    wait_until("it has renewed three times", secs(20), || {
        servers[0].command_count("pexpire") >= renewals + 3
    });
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_client_closes_its_connections_to_the_sentinels() {
    let (locks, _servers, sentinels) = start();
    let is_polled = || {
        let clients = sentinels[0].command(&["CLIENT", "LIST"]);
        clients.text().lines().any(|it| {
            it.contains("cmd=sentinel") && !it.contains("name=sentinel-") && !it.contains("age=0")
        })
    };
    let guard = locks.mutex("name").held().await;
    wait_until("it polls", DEADLINE, is_polled);

    guard.unlock().await.unwrap();

    wait_until("it has disconnected", secs(30), || !is_polled());
}

fn start() -> (Redsync, Vec<RedisServer>, [RedisServer; 3]) {
    let servers = servers(2);
    let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", servers[0].port());
    let sentinels = [(); 3].map(|()| sentinel.start());
    let hosts = sentinels.each_ref().map(RedisServer::address).join(",");
    let locks = client_for([format!("redis+sentinel://{hosts}/main?failover=off")]);
    (locks, servers, sentinels)
}

fn name(sentinel: &RedisServer, primary: &RedisServer) {
    let port = primary.port().to_string();
    sentinel.command(&["SENTINEL", "REMOVE", "main"]);
    sentinel.command(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "2"]);
}
