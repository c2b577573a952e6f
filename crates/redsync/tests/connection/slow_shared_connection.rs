//! A multiplexed connection of the redis crate whose replies are slow, in paused time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Cmd, Pipeline, RedisFuture, Value};
use redsync::clock::TokioClock;
use redsync::redis::{RedisNode, RedisRs};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::{sleep, timeout};

use crate::support::{Held, client_on};

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_if_replies_take_more_than_half_of_the_expiry() {
    let server = RedisServer::start();
    let real = redis::Client::open(server.url()).unwrap().get_connection();
    let connection = Delayed(Arc::new(Mutex::new((real.unwrap(), ms(1)))));
    let node = RedisNode::with_client(RedisRs::new("own", connection.clone()));
    let guard = client_on(&TokioClock::new(), node)
        .mutex("name")
        .held()
        .await;
    // This loads the script.
    guard.extend().await.unwrap();

    connection.0.lock().unwrap().1 = ms(4_500);

    assert!(timeout(secs(60), guard.lost()).await.is_err());
}

/// A connection to a real server, and the delay of its replies.
#[derive(Clone)]
struct Delayed(Arc<Mutex<(redis::Connection, Duration)>>);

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
