//! The simplest client that a user can write: one connection, one command at a time, and no timeout of
//! its own. The server is real, but the network's delays pass in paused time.

use std::fmt;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redsync::Redsync;
use redsync::clock::TokioClock;
use redsync::node::{Answer, NodeFault};
use redsync::redis::{Client, Command, Messages, RedisNode, Reply};
use redsync_testkit::{self as kit, RedisServer, ms, secs};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::support::scripted::{Kind, Scripted};
use crate::support::{Held, assert_free, assert_taken, client_on};

#[tokio::test(start_paused = true)]
async fn the_first_try_takes_two_round_trips() {
    let (locks, client) = client_with_one_connection();
    client.0.lock().await.round_trip = ms(190);
    client
        .0
        .lock()
        .await
        .server
        .set("taken", &"a".repeat(40), Some(600_000));

    assert_taken(&locks.mutex("taken")).await;
    assert_free(&locks.mutex("free")).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_try_for_a_free_lock_takes_three_round_trips() {
    let (locks, client) = client_with_one_connection();
    client.0.lock().await.round_trip = ms(10);
    let began = tokio::time::Instant::now();

    let _guard = locks.mutex("free").try_lock().await.unwrap().unwrap();

    assert!(began.elapsed() < ms(40), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn holders_keep_their_locks_if_the_connection_dies_silently() {
    for (holders, dead_connections) in [(1, 1), (10, 1), (1, 2)] {
        let (locks, client) = client_with_one_connection();
        let guards = join_all((0..holders).map(|name| locks.mutex(name.to_string()).lock())).await;

        client.0.lock().await.dead_connections = dead_connections;
        sleep(secs(30)).await;

        assert_eq!(client.0.lock().await.dead_connections, 0);
        assert!(guards.into_iter().all(|guard| guard.unwrap().is_valid()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_on_a_slow_server() {
    for round_trip in [ms(600), ms(1_300)] {
        let (locks, client) = client_with_one_connection();
        let guard = locks.mutex("name").held().await;
        // This loads the script. Behind its own retries, a renewal may have no time for that.
        guard.extend().await.unwrap();

        client.0.lock().await.round_trip = round_trip;

        assert!(
            timeout(secs(30), guard.lost()).await.is_err(),
            "{round_trip:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_if_one_request_blocks_the_program_s_own_node() {
    let node = Scripted::with_clock(TokioClock::new());
    let guard = client_on(&TokioClock::new(), node.clone())
        .mutex("name")
        .held()
        .await;
    let is_dead = Arc::new(Mutex::new(true));

    node.on(&[Kind::Extend], move |_, apply| {
        let is_dead = Arc::clone(&is_dead);
        async move {
            let mut is_dead = is_dead.lock().await;
            if std::mem::take(&mut *is_dead) {
                pending::<()>().await;
            }
            apply.await
        }
    });

    assert!(timeout(secs(30), guard.lost()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_on_a_very_slow_node_whose_requests_overlap() {
    let node = Scripted::with_clock(TokioClock::new());
    let guard = client_on(&TokioClock::new(), node.clone())
        .mutex("name")
        .held()
        .await;

    node.on(&[Kind::Extend], |_, apply| async {
        sleep(ms(3_500)).await;
        apply.await
    });

    assert!(timeout(secs(60), guard.lost()).await.is_err());
}

fn client_with_one_connection() -> (Redsync, OneConnection) {
    let client = OneConnection(Arc::new(Mutex::new(Link {
        server: RedisServer::start(),
        round_trip: ms(1),
        dead_connections: 0,
    })));
    let node = RedisNode::with_client(client.clone());
    (client_on(&TokioClock::new(), node), client)
}

#[derive(Clone, Debug)]
struct OneConnection(Arc<Mutex<Link>>);

#[derive(Debug)]
struct Link {
    server: RedisServer,
    round_trip: Duration,
    /// So many connections in a row never answer. Dropping a command closes its connection.
    dead_connections: u32,
}

impl Client for OneConnection {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        Box::pin(async move {
            let mut link = self.0.lock().await;
            if link.dead_connections > 0 {
                link.dead_connections -= 1;
                pending::<()>().await;
            }
            sleep(link.round_trip).await;
            let words: Vec<_> = command
                .parts()
                .map(|it| str::from_utf8(it).unwrap())
                .collect();
            convert(link.server.try_command(&words).unwrap())
        })
    }

    fn subscribe<'a>(&'a self, _: &'a str, _: Messages) -> Answer<'a, bool> {
        Box::pin(ready(Ok(false)))
    }
}

impl fmt::Display for OneConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("one connection")
    }
}

fn convert(reply: kit::Reply) -> Result<Reply, NodeFault> {
    match reply {
        kit::Reply::Error(text) => Err(NodeFault::refused(text.split(' ').next().unwrap(), &text)),
        kit::Reply::Nil => Ok(Reply::Nil),
        kit::Reply::Int(number) => Ok(Reply::Int(number)),
        kit::Reply::Array(items) => items
            .into_iter()
            .map(convert)
            .collect::<Result<_, _>>()
            .map(Reply::Array),
        text => Ok(Reply::Text(text.text().into())),
    }
}
