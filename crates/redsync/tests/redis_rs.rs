//! Locks on connections of the redis crate that a program has already.

use std::time::{Duration, Instant};

use redis::aio::{ConnectionLike, ConnectionManager, ConnectionManagerConfig};
use redsync::Redsync;
use redsync::redis::{RedisNode, RedisRs, RedisRsPushes};
use redsync_testkit::RedisServer;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(10);

/// Without a message, a waiter asks for its turn after some seconds.
const NOTIFIED: Duration = Duration::from_secs(1);

async fn over<C: ConnectionLike + Clone + Send + Sync + 'static>(client: RedisRs<C>) -> Redsync {
    let redsync = Redsync::new([RedisNode::with_client(client)]).unwrap();
    redsync.check_nodes().await.unwrap();
    redsync
}

async fn manager(server: &RedisServer, pushes: &RedisRsPushes) -> ConnectionManager {
    let client = redis::Client::open(format!("{}?protocol=resp3", server.url())).unwrap();
    let config = ConnectionManagerConfig::new().set_push_sender(pushes.sender());
    client.get_connection_manager_with_config(config).await.unwrap()
}

/// Returns how long a waiter of `second` gets the lock after `first` has released it.
async fn hand_over(first: &Redsync, second: &Redsync) -> Duration {
    let holder = first.mutex("name").lock().await.unwrap();
    let mutex = second.mutex("name");
    let waiter = tokio::spawn(async move { mutex.lock().await.unwrap() });
    let began = Instant::now();
    while first.inspect("name").await.unwrap().waiting() == 0 {
        assert!(began.elapsed() < DEADLINE, "nobody waits");
        tokio::task::yield_now().await;
    }
    let released = Instant::now();
    holder.unlock().await.unwrap();
    let next = timeout(DEADLINE, waiter).await.expect("the waiter is next").unwrap();
    let took = released.elapsed();
    next.unlock().await.unwrap();
    took
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multiplexed_connection_takes_locks_also_without_resp3() {
    let server = RedisServer::start();
    let client = redis::Client::open(server.url()).unwrap();
    let connection = client.get_multiplexed_async_connection().await.unwrap();
    let redsync = over(RedisRs::new("the server", connection).with_pushes(&RedisRsPushes::default())).await;
    let guard = redsync.mutex("name").fenced().lock().await.unwrap();
    assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));
    assert!(redsync.mutex("name").try_lock().await.unwrap().is_none());
    guard.unlock().await.unwrap();
    hand_over(&redsync, &redsync).await;

    server.command(&["RPUSH", "list", "no lock"]);
    let error = redsync.mutex("list").try_lock().await.unwrap_err();
    assert!(
        error.to_string().contains("the server: the key of this name holds something other than a lock"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_manager_is_notified_also_after_its_connection_broke() {
    let server = RedisServer::start();
    let pushes = RedisRsPushes::default();
    let waiting =
        over(RedisRs::new("the server", manager(&server, &pushes).await).with_pushes(&pushes)).await;
    let holding = Redsync::connect([server.url()]).await.unwrap();
    let took = hand_over(&holding, &waiting).await;
    assert!(took < NOTIFIED, "the server pushes the grant: {took:?}");

    server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    let began = Instant::now();
    // The first requests may fail until the manager has connected again.
    while waiting.mutex("name").try_lock().await.is_err() {
        assert!(began.elapsed() < DEADLINE);
        tokio::task::yield_now().await;
    }
    let took = hand_over(&holding, &waiting).await;
    assert!(took < NOTIFIED, "the server pushes the grant again: {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_counts_for_its_own_node_if_connections_share_their_pushes() {
    let (servers, pushes) = (redsync_testkit::servers(3), RedisRsPushes::default());
    let mut builder = Redsync::builder().restart_guard(false);
    for server in &servers {
        builder = builder.nodes(RedisNode::with_client(
            RedisRs::new(server.url(), manager(server, &pushes).await).with_pushes(&pushes),
        ));
    }
    let took = hand_over(&crate::support::connect(&servers).await, &builder.connect().await.unwrap()).await;
    assert!(took < NOTIFIED, "three pushes count for three nodes: {took:?}");
}
