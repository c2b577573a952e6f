//! An overdue renewal sends no further command (protocol §8). Each test takes one path to the server, and
//! so needs one call of [`Overdue::check_send`].

use std::future::poll_fn;
use std::pin::pin;
use std::slice::from_ref;
use std::task::Poll;

use futures_util::future::join_all;
use futures_util::poll;
use redsync_testkit::{Cluster, RedisServer, secs};

use super::RedisNode;
use super::wire::{Command, FEW_CALLERS};
use crate::node::overdue::{Cutoff, Overdue};
use crate::node::{Acquired, Claim, Extended, IfFree, Node, NodeFault};
use crate::protocol::{Expiry, LockName, Token};

#[tokio::test]
async fn an_overdue_renewal_sends_no_source_to_a_single_server() {
    let server = RedisServer::start();
    let node = holding(RedisNode::open(&server.url()).unwrap()).await;
    server.command(&["SCRIPT", "FLUSH"]);

    let renewed = renew_late(&node, &server).await;

    assert_is_cut_off(&renewed);
    assert_is_not_renewed(&server);
}

#[tokio::test]
async fn an_overdue_renewal_sends_no_source_to_a_server_that_may_fail_over() {
    let server = RedisServer::start();
    let node = holding(guarded(&(server.url() + "?failover=on"), from_ref(&server)).await).await;
    server.command(&["SCRIPT", "FLUSH"]);

    let renewed = renew_late(&node, &server).await;

    assert_is_cut_off(&renewed);
    assert_is_not_renewed(&server);
}

#[cfg(feature = "redis-rs")]
#[tokio::test]
async fn an_overdue_renewal_sends_no_source_through_a_program_s_own_client() {
    let server = RedisServer::start();
    let no_timeouts = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(None);
    let client = redis::Client::open(server.url()).unwrap();
    let connection = client.get_multiplexed_async_connection_with_config(&no_timeouts);
    let client = crate::redis::RedisRs::new("the server", connection.await.unwrap());
    let node = holding(RedisNode::with_client(client)).await;
    server.command(&["SCRIPT", "FLUSH"]);

    let renewed = renew_late(&node, &server).await;

    assert_is_cut_off(&renewed);
    assert_is_not_renewed(&server);
}

#[tokio::test]
async fn an_overdue_renewal_joins_no_batch() {
    let server = RedisServer::start();
    let node = holding(RedisNode::open(&server.url()).unwrap()).await;
    server.pause();
    let query = |_| node.route.execute(Command::new("INFO"));
    let mut others = join_all((0..FEW_CALLERS).map(query));
    assert!(poll!(&mut others).is_pending());

    let claim = renewal();
    let renewed = poll!(pin!(overdue(node.extend(&claim, IfFree::Leave))));

    server.resume();
    let Poll::Ready(renewed) = renewed else {
        panic!("the renewal waits for a reply");
    };
    assert_is_cut_off(&renewed);
}

#[tokio::test]
async fn an_overdue_renewal_follows_no_redirection_to_an_importer() {
    let cluster = Cluster::start();
    let node = holding(guarded(&cluster.url(), &cluster.servers()[..3]).await).await;
    let slot = cluster.slot_of(NAME);
    let owner = cluster.owner(slot);
    let importer = (0..3).find(|other| *other != owner).unwrap();
    let slot_move = cluster.begin_move(slot, importer);
    slot_move.move_key(NAME);
    // Connects to the importer.
    node.extend(&claim(SHORT), IfFree::Leave).await.unwrap();

    let renewed = renew_late(&node, cluster.server(owner)).await;

    slot_move.finish();
    assert_is_cut_off(&renewed);
    assert_is_not_renewed(cluster.server(importer));
}

#[tokio::test]
async fn an_overdue_renewal_does_not_ask_for_the_replicas_confirmation() {
    let server = RedisServer::start();
    let node = guarded(&(server.url() + "?replicas=1"), from_ref(&server)).await;
    // There is no replica. So this fails, but leaves the lease and both connections.
    node.acquire(&claim(SHORT)).await.unwrap_err();
    let waits = server.command_count("wait");

    let renewed = renew_late(&node, &server).await;

    assert_is_cut_off(&renewed);
    assert_eq!(server.command_count("wait"), waits);
}

#[tokio::test]
async fn an_overdue_request_sends_no_query() {
    let server = RedisServer::start();
    let node = holding(RedisNode::open(&server.url()).unwrap()).await;
    let connection = node.route.single().unwrap();

    let reply = overdue(connection.exchange(&Command::new("INFO"))).await;

    assert_is_cut_off(&reply);
}

/// Opens a node with the failover guard, on `primaries` that have not failed over for an hour.
async fn guarded(url: &str, primaries: &[RedisServer]) -> RedisNode {
    // Each primary gets its marker when a client first connects to it.
    let first = RedisNode::open(url).unwrap();
    for number in 0..30 {
        let name = LockName::new(number.to_string()).unwrap();
        first.inspect(&name).await.unwrap();
    }
    primaries.iter().for_each(RedisServer::age_markers);
    RedisNode::open(url).unwrap()
}

/// Gives `node` a lease, and renews that once, so that the server has the script.
async fn holding(node: RedisNode) -> RedisNode {
    let claim = claim(SHORT);
    let acquired = node.acquire(&claim).await.unwrap();
    assert!(matches!(acquired, Acquired::Granted(_)), "{acquired:?}");
    node.extend(&claim, IfFree::Leave).await.unwrap();
    node
}

/// Sends a renewal that is overdue by the time `server` answers its first command.
async fn renew_late(node: &RedisNode, server: &RedisServer) -> Result<Extended, NodeFault> {
    let claim = renewal();
    let mut renewing = node.extend(&claim, IfFree::Leave);
    server.pause();
    assert!(poll!(&mut renewing).is_pending());
    server.resume();
    overdue(renewing).await
}

/// Polls `request` as one that must send no further command.
async fn overdue<T>(request: impl Future<Output = T>) -> T {
    let overdue = Overdue {
        patience: secs(LONG),
        may_send: false,
    };
    let mut request = pin!(request);
    poll_fn(|context| overdue.scope(|| request.as_mut().poll(context))).await
}

/// Returns a claim that asks for a longer expiry than the lease has.
fn renewal() -> Claim {
    claim(LONG)
}

fn claim(seconds: u64) -> Claim {
    Claim::new(
        LockName::new(NAME).unwrap(),
        Token::from_text("token").unwrap(),
        Expiry::new(secs(seconds)).unwrap(),
    )
}

#[track_caller]
fn assert_is_cut_off<T: std::fmt::Debug>(result: &Result<T, NodeFault>) {
    let cutoff = result.as_ref().err().and_then(Cutoff::of);
    assert!(cutoff == Some(Cutoff::BeforeCommand), "{result:?}");
}

#[track_caller]
fn assert_is_not_renewed(server: &RedisServer) {
    let left = server.pttl(NAME);
    assert!((1..=SHORT as i64 * 1000).contains(&left), "{left} ms");
}

const NAME: &str = "name";
/// The expiries of the lease and of its renewal, in seconds.
const SHORT: u64 = 600;
const LONG: u64 = 1_200;
