//! Connections of the redis crate whose replies are slow, in paused time. A renewal on a multiplexed one
//! waits for its reply. Any other connection may recover only when that renewal is dropped.

use std::fmt;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Cmd, Pipeline, RedisFuture, Value};
use redsync::clock::TokioClock;
use redsync::node::Answer;
use redsync::redis::{Client, Command, Messages, RedisNode, RedisRs, Reply};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::{sleep, timeout};

use crate::support::{Held, client_on};

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_if_replies_take_more_than_half_of_the_expiry() {
    let server = RedisServer::start();
    let connection = Delayed::to(&server);
    let node = RedisNode::with_client(connection.by_function());
    let guard = client_on(&TokioClock::new(), node)
        .mutex("name")
        .held()
        .await;
    // This loads the script.
    guard.extend().await.unwrap();

    connection.0.lock().unwrap().1 = ms(4_500);

    assert!(timeout(secs(60), guard.lost()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_if_the_only_connection_of_its_pool_goes_silent() {
    for is_client in [false, true] {
        let server = RedisServer::start();
        let connection = Delayed::to(&server);
        let pool = PoolOfOne(Arc::new(connection.clone().into()));
        let node = match is_client {
            true => RedisNode::with_client(pool),
            false => RedisNode::with_client(RedisRs::new("pool", pool)),
        };
        let guard = client_on(&TokioClock::new(), node)
            .mutex("name")
            .held()
            .await;

        // Only the first renewal hangs.
        connection.0.lock().unwrap().1 = secs(600);
        sleep(secs(3)).await;
        connection.0.lock().unwrap().1 = ms(1);

        assert!(timeout(secs(30), guard.lost()).await.is_err());
    }
}

/// Serves one request at a time.
#[derive(Clone)]
struct PoolOfOne(Arc<tokio::sync::Mutex<Delayed>>);

impl ConnectionLike for PoolOfOne {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async { self.0.lock().await.req_packed_command(command).await })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        _: &'a Pipeline,
        _: usize,
        _: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        unreachable!("redsync sends no pipelines")
    }

    fn get_db(&self) -> i64 {
        0
    }
}

impl Client for PoolOfOne {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        Box::pin(async { self.0.lock().await.by_function().execute(command).await })
    }

    fn subscribe<'a>(&'a self, _: &'a str, _: Messages) -> Answer<'a, bool> {
        Box::pin(ready(Ok(false)))
    }
}

impl fmt::Display for PoolOfOne {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("pool")
    }
}

impl fmt::Debug for PoolOfOne {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("pool")
    }
}

/// A connection to a real server, and the delay of its replies.
#[derive(Clone)]
struct Delayed(Arc<Mutex<(redis::Connection, Duration)>>);

impl Delayed {
    fn to(server: &RedisServer) -> Self {
        let real = redis::Client::open(server.url()).unwrap().get_connection();
        Self(Arc::new(Mutex::new((real.unwrap(), ms(1)))))
    }

    fn by_function(&self) -> RedisRs<Self> {
        let connection = self.clone();
        RedisRs::from_fn("own", move || {
            ready(redis::RedisResult::Ok(connection.clone()))
        })
    }
}

impl ConnectionLike for Delayed {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let (real, delay) = &mut *self.0.lock().unwrap();
        let (reply, delay) = (redis::ConnectionLike::req_command(real, command), *delay);
        Box::pin(async move {
            sleep(delay).await;
            reply
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        _: &'a Pipeline,
        _: usize,
        _: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        unreachable!("redsync sends no pipelines")
    }

    fn get_db(&self) -> i64 {
        0
    }
}
