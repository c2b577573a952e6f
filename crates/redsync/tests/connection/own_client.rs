//! `RedisNode` works with the user's own Redis client.

use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use crate::support::in_flight::counting_node;
use crate::support::own_client::PlainClient;
use crate::support::{Held, assert_contains, assert_taken, connect_urls, patient_builder};
use redsync::node::{Answer, Claim, Expiry, Node, NodeFault, Released, Succession};
use redsync::redis::{Client, Command, Messages, RedisNode, Reply};
use redsync::{ErrorKind, LockName, Redsync, Token};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::sync::watch;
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

#[tokio::test]
async fn a_test_of_pushes_that_a_busy_server_has_refused_is_repeated() {
    let server = RedisServer::start();
    server.set("name", "another", Some(600_000));
    let client = PlainClient::connect(&server.address()).await.unwrap();
    let echoes = Arc::new(AtomicUsize::new(0));
    let node = RedisNode::with_client(BusyAtEcho(client, Arc::clone(&echoes)));
    let mutex = patient_builder().nodes(node).build().unwrap().mutex("name");

    let waiting = async {
        while echoes.load(Relaxed) < 2 {
            mutex.clone().wait(ms(100)).lock().await.unwrap_err();
        }
    };

    timeout(DEADLINE, waiting).await.unwrap();
}

/// A release may reach a slow node between the two requests of a client's first attempt.
#[tokio::test]
async fn a_first_lease_that_is_released_at_once_is_not_written_again() {
    let server = RedisServer::start();
    let client = PlainClient::connect(&server.address()).await.unwrap();
    let (go_on, gate) = watch::channel(false);
    let node = RedisNode::with_client(HoldsScriptAfterSet(client, false.into(), gate));
    let (name, token) = (
        LockName::new("name").unwrap(),
        Token::from_text("token").unwrap(),
    );
    let claim = Claim::new(name, token, Expiry::new(secs(600)).unwrap());

    let releasing = async {
        while server.get("name").is_none() {
            tokio::task::yield_now().await;
        }
        let released = node.release(&claim.name, &claim.token, Succession::HandOver);
        assert_eq!(released.await.unwrap(), Released::Released);
        go_on.send(true).unwrap();
    };
    let both = async { tokio::join!(node.acquire(&claim), releasing).0 };
    timeout(DEADLINE, both).await.unwrap().unwrap_err();

    assert_eq!(server.get("name"), None);
}

/// Holds the command after a `SET` back, until the gate opens.
#[derive(Debug)]
struct HoldsScriptAfterSet(PlainClient, AtomicBool, watch::Receiver<bool>);

impl Client for HoldsScriptAfterSet {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        let follows_set = self.1.swap(command.parts().next() == Some(b"SET"), Relaxed);
        Box::pin(async move {
            if follows_set {
                self.2.clone().wait_for(|is_open| *is_open).await.unwrap();
            }
            self.0.execute(command).await
        })
    }

    fn subscribe<'a>(&'a self, _: &'a str, _: Messages) -> Answer<'a, bool> {
        Box::pin(ready(Ok(false)))
    }
}

impl fmt::Display for HoldsScriptAfterSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("server")
    }
}

/// Refuses the script that tests whether pushes arrive, and counts its calls.
#[derive(Debug)]
struct BusyAtEcho(PlainClient, Arc<AtomicUsize>);

impl Client for BusyAtEcho {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        let is_echo = |part: &[u8]| {
            part.trim_ascii()
                .starts_with(b"return redis.call('PUBLISH'")
        };
        if !command.parts().any(is_echo) {
            return self.0.execute(command);
        }
        self.1.fetch_add(1, Relaxed);
        Box::pin(ready(Err(NodeFault::refused("BUSY", "a script runs"))))
    }

    fn subscribe<'a>(&'a self, _: &'a str, _: Messages) -> Answer<'a, bool> {
        Box::pin(ready(Ok(true)))
    }
}

impl fmt::Display for BusyAtEcho {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("server")
    }
}
