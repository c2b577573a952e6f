//! redsync's own nodes keep the contract.

mod socket_client;

use std::collections::HashSet;
use std::sync::Arc;

use redsync::node::{MemoryNode, Node, SqliteNode};
use redsync::redis::RedisNode;
use redsync_conformance::check;
use redsync_testkit::{RedisServer, temporary_directory};

use self::socket_client::{SocketClient, Version};

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_node_keeps_the_contract() {
    check(Arc::new(MemoryNode::new())).await.assert_ok();
}

#[tokio::test]
async fn the_memory_node_keeps_the_contract_on_a_single_thread() {
    check(Arc::new(MemoryNode::new())).await.assert_ok();
}

#[tokio::test]
async fn the_sqlite_node_keeps_the_contract_on_a_single_thread() {
    let directory = temporary_directory();
    check(Arc::new(SqliteNode::new(directory.path().join("leases"))))
        .await
        .assert_ok();
}

#[tokio::test]
async fn the_redis_node_keeps_the_contract_on_a_single_thread() {
    let server = RedisServer::start();
    let node = RedisNode::open(&server.url()).unwrap();
    check(Arc::new(node)).await.assert_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_redis_node_keeps_the_contract_with_a_custom_client() {
    let server = Arc::new(RedisServer::start());
    let node = RedisNode::with_client(SocketClient::new(server, Version::Actual));
    check(Arc::new(node)).await.assert_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_redis_node_keeps_the_contract_with_a_subscribing_custom_client() {
    let server = Arc::new(RedisServer::start());
    let node = RedisNode::with_client(SocketClient::subscribing(server, Version::Actual));
    check(Arc::new(node)).await.assert_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_redis_node_keeps_the_contract_on_servers_without_set_nx_get() {
    let server = Arc::new(RedisServer::start());
    let node = RedisNode::with_client(SocketClient::new(server, Version::BeforeSeven));
    check(Arc::new(node)).await.assert_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_redis_node_keeps_the_contract_and_the_suite_leaves_only_short_lived_counters() {
    let server = RedisServer::start();
    let node = RedisNode::open(&server.url()).unwrap();
    let report = check(Arc::new(node)).await;
    for key in server.keys() {
        let left = server.command(&["PTTL", &key]).int();
        assert!(
            key.ends_with(":fence") && (0..=60_000).contains(&left),
            "{key}: {left} ms"
        );
    }
    report.assert_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_redis_node_keeps_the_contract_with_the_ledger() {
    let server = evicting_server();
    let node = RedisNode::open(&server.url()).unwrap();
    check(Arc::new(node)).await.assert_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_redis_node_keeps_the_contract_with_the_ledger_and_a_custom_client() {
    let server = Arc::new(evicting_server());
    let node = RedisNode::with_client(SocketClient::subscribing(server, Version::Actual));
    check(Arc::new(node)).await.assert_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sqlite_node_keeps_the_contract_under_two_suites_at_the_same_time() {
    let directory = temporary_directory();
    let path = directory.path().join("leases");
    let (first, second) = (SqliteNode::new(&path), SqliteNode::new(&path));
    let (first, second) = tokio::join!(check(Arc::new(first)), check(Arc::new(second)));
    first.assert_ok();
    second.assert_ok();
}

#[tokio::test]
async fn two_nodes_have_the_same_identity_exactly_if_they_share_a_store() {
    let (server, other_server) = (RedisServer::start(), RedisServer::start());
    let directory = temporary_directory();
    let (file, other_file) = (
        directory.path().join("leases"),
        directory.path().join("others"),
    );
    let memory = MemoryNode::new();
    let redis = |url: &str| -> Box<dyn Node> { Box::new(RedisNode::open(url).unwrap()) };
    let stores: [Vec<Box<dyn Node>>; 6] = [
        vec![redis(&server.url()), redis(&server.unix_url())],
        vec![redis(&other_server.url())],
        vec![
            Box::new(SqliteNode::new(&file)),
            Box::new(SqliteNode::new(&file)),
        ],
        vec![Box::new(SqliteNode::new(&other_file))],
        vec![Box::new(memory.clone()), Box::new(memory)],
        vec![Box::new(MemoryNode::new())],
    ];

    let mut identities = HashSet::new();
    for store in stores {
        let first = store[0].identity().await.unwrap();
        for node in &store {
            assert_eq!(node.identity().await.unwrap(), first, "{node}");
        }
        assert!(identities.insert(first), "{} is another store", store[0]);
    }
}

/// Starts a server on which clients keep the ledger. It has enough memory to evict nothing.
fn evicting_server() -> RedisServer {
    let server = RedisServer::builder().config("maxmemory", "100mb");
    server.config("maxmemory-policy", "volatile-lru").start()
}
