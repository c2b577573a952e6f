//! A client that counts how many of its requests are in flight together.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use redsync::node::Answer;
use redsync::redis::{Client, Command, Messages, RedisNode, Reply};
use redsync_testkit::RedisServer;

use super::own_client::PlainClient;

/// Returns a node on `server`, and the count of its requests.
pub(crate) async fn counting_node(server: &RedisServer) -> (RedisNode, Arc<InFlight>) {
    let client = PlainClient::connect(&server.address()).await.unwrap();
    let in_flight = Arc::<InFlight>::default();
    (
        RedisNode::with_client(Counting(client, Arc::clone(&in_flight))),
        in_flight,
    )
}

#[derive(Debug, Default)]
pub(crate) struct InFlight {
    now: AtomicUsize,
    most: AtomicUsize,
}

impl InFlight {
    pub(crate) fn most(&self) -> usize {
        self.most.load(Relaxed)
    }
}

#[derive(Debug)]
struct Counting(PlainClient, Arc<InFlight>);

impl Client for Counting {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        let Self(client, in_flight) = self;
        Box::pin(async move {
            let now = in_flight.now.fetch_add(1, Relaxed) + 1;
            in_flight.most.fetch_max(now, Relaxed);
            // Lets concurrent requests start, however fast the server is.
            tokio::task::yield_now().await;

            let reply = client.execute(command).await;
            in_flight.now.fetch_sub(1, Relaxed);
            reply
        })
    }

    fn subscribe<'a>(&'a self, channel: &'a str, messages: Messages) -> Answer<'a, bool> {
        self.0.subscribe(channel, messages)
    }
}

impl fmt::Display for Counting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
