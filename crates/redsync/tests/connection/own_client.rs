//! `RedisNode` works with the user's own Redis client.

use std::time::Duration;

use crate::support::in_flight::counting_node;
use crate::support::own_client::PlainClient;
use crate::support::{Held, assert_contains, assert_taken, connect_urls, patient_builder};
use redsync::node::Node;
use redsync::redis::RedisNode;
use redsync::{ErrorKind, LockName, Redsync};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::timeout;

/// How long a test waits for an event on a busy machine.
const DEADLINE: Duration = secs(10);

async fn redsync_with_plain_client(server: &RedisServer) -> Redsync {
    let client = PlainClient::connect(&server.address())
        .await
        .expect("a server that just started");
    patient_builder()
        .nodes(RedisNode::with_client(client))
        .build()
        .expect("one node")
}

#[tokio::test]
async fn a_custom_client_and_the_built_in_client_exclude_each_other() {
    let server = RedisServer::start();
    let ours = redsync_with_plain_client(&server).await;
    let theirs = connect_urls([server.url()]).await.unwrap();

    let guard = ours.mutex("shared").held().await;
    assert_taken(&theirs.mutex("shared")).await;
    guard.extend().await.unwrap();
    let holder = theirs
        .inspect("shared")
        .await
        .unwrap()
        .holder()
        .expect("the lock is held");
    assert_eq!(holder.token(), guard.token().as_str());
    guard.unlock().await.unwrap();
    theirs
        .mutex("shared")
        .try_lock()
        .await
        .unwrap()
        .expect("the lock is free again")
        .unlock()
        .await
        .unwrap();
}

#[tokio::test]
async fn two_waiters_with_custom_clients_both_get_the_lock() {
    let server = RedisServer::start();
    let (first, second) = (
        redsync_with_plain_client(&server).await,
        redsync_with_plain_client(&server).await,
    );
    let guard = first.mutex("queue").held().await;
    let waiting = [first.mutex("queue"), second.mutex("queue")]
        .map(|mutex| tokio::spawn(async move { mutex.lock().await?.unlock().await }));
    let in_queue = timeout(DEADLINE, async {
        // The queue sends no event when a waiter enters.
        while first.inspect("queue").await.unwrap().waiting() < 2 {
            tokio::time::sleep(ms(5)).await;
        }
    });
    in_queue.await.expect("both waiters are in the queue");

    guard.unlock().await.unwrap();

    for waited in waiting {
        timeout(DEADLINE, waited)
            .await
            .expect("the waiter gets the lock")
            .unwrap()
            .unwrap();
    }
    assert_eq!(server.keys(), Vec::<String>::new());
}

#[tokio::test]
async fn a_custom_client_passes_on_server_errors() {
    let server = RedisServer::start();
    server.command(&["RPUSH", "queue", "job"]);
    let redsync = redsync_with_plain_client(&server).await;

    let error = redsync
        .mutex("queue")
        .expiry(secs(2))
        .timeout_factor(0.25)
        .try_lock()
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    assert_contains(&error, &["WRONGTYPE"]);
}

#[tokio::test]
async fn a_custom_client_reads_the_uptime_in_one_round_trip() {
    let server = RedisServer::start();
    let (node, in_flight) = counting_node(&server).await;
    let name = LockName::new("name").unwrap();

    node.uptime(&name).await.unwrap();

    assert_eq!(in_flight.most(), 3);
}
