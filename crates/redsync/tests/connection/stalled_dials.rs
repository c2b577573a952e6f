//! The process stalls while it connects.

use redsync::node::Node;
use redsync::redis::RedisNode;
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::{advance, sleep};

use crate::support::network::{Condition, simulate};

#[test]
fn a_stall_during_the_first_dial_is_not_taken_for_the_end_of_the_runtime() {
    let server = RedisServer::start();
    simulate(async |network| {
        network.set(&server, Condition::RoundTrip(ms(100)));
        let node = RedisNode::open(&server.url()).unwrap();
        let stall = async {
            sleep(ms(50)).await;
            advance(secs(5)).await;
        };

        let (identity, ()) = tokio::join!(node.identity(), stall);

        identity.unwrap();
    });
}
