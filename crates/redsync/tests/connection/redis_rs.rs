//! Locks on connections of the redis crate that a program has already.

use std::time::Duration;

use redis::aio::{ConnectionLike, ConnectionManager, ConnectionManagerConfig};
use redsync::Redsync;
use redsync::redis::{RedisNode, RedisRs, RedisRsPushes};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, Stopwatch, ms, secs, servers, wait_until};

use crate::support::{
    DEADLINE, Held, assert_contains, assert_taken, before_expiry, connect, patient_builder, soon,
};

/// An expiry with which no lease ends, and no waiter sends a heartbeat, before a test's deadline.
const LONG: Duration = secs(120);

async fn connect_through<C: ConnectionLike + Clone + Send + Sync + 'static>(
    client: RedisRs<C>,
) -> Redsync {
    let redsync = patient_builder()
        .nodes([RedisNode::with_client(client)])
        .build()
        .unwrap();
    redsync.check_nodes().await.unwrap();
    redsync
}

async fn manager(server: &RedisServer, pushes: &RedisRsPushes) -> ConnectionManager {
    let client = redis::Client::open(format!("{}?protocol=resp3", server.url())).unwrap();
    let config = ConnectionManagerConfig::new().set_push_sender(pushes.sender());
    client
        .get_connection_manager_with_config(config)
        .await
        .unwrap()
}

/// Fails unless a waiter of `waiting` gets the lock `name` when another client releases it. The
/// release comes after `before_release`.
async fn hand_over(
    name: &str,
    servers: &[RedisServer],
    waiting: &Redsync,
    before_release: fn(&[RedisServer]),
) {
    let holder = connect(servers)
        .await
        .mutex(name)
        .expiry(LONG)
        .fail_fast(false)
        .held()
        .await;
    let mutex = waiting.mutex(name).expiry(LONG);
    let waiter = tokio::spawn(async move { mutex.held().await });
    wait_until("the waiter is in the queue", DEADLINE, || {
        servers.iter().all(|server| server.waiting(name) == 1)
    });
    before_release(servers);

    holder.unlock().await.unwrap();

    let next = before_expiry(waiter).await.unwrap();
    next.unlock().await.unwrap();
}

/// Waits until no client polls. From then on, only a push can tell a waiter of its grant.
fn await_silence(servers: &[RedisServer]) {
    let scripts = || {
        servers
            .iter()
            .flat_map(|server| server.command_counts(["eval", "evalsha"]))
            .sum::<u64>()
    };
    wait_until("the waiter does not poll", DEADLINE, || {
        let before = scripts();
        // A waiter that expects no pushes asks every 50 ms.
        std::thread::sleep(ms(300));
        scripts() == before
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multiplexed_connection_takes_locks_also_without_resp3() {
    let server = RedisServer::start();
    let client = redis::Client::open(server.url()).unwrap();
    let connection = client.get_multiplexed_async_connection().await.unwrap();
    let redsync = connect_through(
        RedisRs::new("the server", connection).with_pushes(&RedisRsPushes::default()),
    )
    .await;
    let guard = redsync.mutex("name").fenced().held().await;
    assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));
    assert_taken(&redsync.mutex("name")).await;
    guard.unlock().await.unwrap();
    hand_over("name", std::slice::from_ref(&server), &redsync, |_| ()).await;

    server.command(&["RPUSH", "list", "no lock"]);
    let error = redsync.mutex("list").try_lock().await.unwrap_err();
    assert_contains(
        &error.to_string(),
        &["the server: the key with this name holds something other than a lock"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_manager_is_notified_also_after_its_connection_broke() {
    let (servers, pushes) = (servers(1), RedisRsPushes::default());
    let waiting = connect_through(
        RedisRs::new("the server", manager(&servers[0], &pushes).await).with_pushes(&pushes),
    )
    .await;
    hand_over("before", &servers, &waiting, await_silence).await;

    servers[0].command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    servers[0].command(&["CLIENT", "KILL", "TYPE", "normal"]);
    let began = Stopwatch::start();
    // The first requests may fail until the manager has connected again.
    while waiting.mutex("name").try_lock().await.is_err() {
        assert!(began.net() < DEADLINE);
        tokio::task::yield_now().await;
    }

    hand_over("after", &servers, &waiting, await_silence).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_from_a_function_is_notified_also_after_its_replacement() {
    let (servers, pushes) = (servers(1), RedisRsPushes::default());
    let proxy = Proxy::before(&servers[0]);
    let client = redis::Client::open(format!("{}?protocol=resp3", proxy.url())).unwrap();
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(None)
        .set_push_sender(pushes.sender());
    let connect = move || {
        let (client, config) = (client.clone(), config.clone());
        async move {
            client
                .get_multiplexed_async_connection_with_config(&config)
                .await
        }
    };
    let waiting =
        connect_through(RedisRs::from_fn("the server", connect).with_pushes(&pushes)).await;
    hand_over("before", &servers, &waiting, await_silence).await;

    // The redis crate reports no disconnection for this.
    proxy.half_open();
    soon(async { while waiting.mutex("name").try_lock().await.is_err() {} }).await;

    hand_over("after", &servers, &waiting, await_silence).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_counts_for_its_own_node_if_connections_share_their_pushes() {
    let (servers, pushes) = (servers(3), RedisRsPushes::default());
    let mut builder = patient_builder().restart_guard(false);
    for server in &servers {
        let client =
            RedisRs::new(server.url(), manager(server, &pushes).await).with_pushes(&pushes);
        builder = builder.nodes(RedisNode::with_client(client));
    }

    hand_over(
        "name",
        &servers,
        &builder.connect().await.unwrap(),
        await_silence,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_polls_as_a_backup_if_publish_does_not_count_its_connection() {
    let (servers, pushes) = (servers(1), RedisRsPushes::default());
    let front = Front::before(&servers[0], &[Quirk::PublishCountsZero]);
    let client = redis::Client::open(format!("{}?protocol=resp3", front.url())).unwrap();
    let config = ConnectionManagerConfig::new().set_push_sender(pushes.sender());
    let connection = client
        .get_connection_manager_with_config(config)
        .await
        .unwrap();
    let waiting = connect_through(RedisRs::new("the proxy", connection).with_pushes(&pushes)).await;
    servers[0].set("name", "another holder's token", Some(600_000));
    let waiter = tokio::spawn(waiting.mutex("name").expiry(LONG).lock());
    wait_until("the waiter is in the queue", DEADLINE, || {
        servers[0].waiting("name") == 1
    });

    servers[0].command(&["DEL", "name"]);

    let locked = soon(waiter).await;
    locked.unwrap().unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_info_breaks_still_locks() {
    for count in [1, 3] {
        let servers = servers(count);
        let closes = |server| Front::before(server, &[Quirk::ClosesAt("INFO")]);
        let fronts = Vec::from_iter(servers.iter().map(closes));
        let mut builder = patient_builder().restart_guard(false);
        for front in &fronts {
            let client = redis::Client::open(front.url()).unwrap();
            let connection = client.get_connection_manager().await.unwrap();
            let client = RedisRs::new(front.url(), connection);
            builder = builder.nodes(RedisNode::with_client(client));
        }
        let mutex = builder.build().unwrap().mutex("name").expiry(LONG);

        let guard = soon(mutex.lock()).await.unwrap();

        assert_taken(&mutex).await;
        guard.unlock().await.unwrap();
    }
}
