//! The process stalls while it connects.

use futures_util::FutureExt;
use redsync::node::Node;
use redsync::redis::RedisNode;
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::{advance, sleep, timeout};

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

#[test]
fn a_caller_does_not_wait_forever_for_a_dial_that_a_busy_worker_has_not_begun() {
    let server = RedisServer::start();
    simulate(async |network| {
        let node = RedisNode::open(&server.url()).unwrap();

        // Nothing here yields, so no task of the client runs.
        let dialling_tasks = [0, 3, 1].map(|seconds| {
            advance(secs(seconds)).now_or_never();
            assert!(node.identity().now_or_never().is_none());
            network.tasks()
        });

        assert_eq!(dialling_tasks, [1, 1, 2]);
    });
}

#[test]
fn a_call_ends_although_the_process_stalls_during_each_dial() {
    let server = RedisServer::start();
    simulate(async |network| {
        network.set(&server, Condition::Frozen);
        let node = RedisNode::open(&server.url()).unwrap();
        let call = tokio::spawn(async move { node.identity().await });

        for _ in 0..10 {
            sleep(ms(50)).await;
            advance(secs(5)).await;
        }

        assert!(call.is_finished());
    });
}

#[test]
fn a_program_that_computes_between_its_calls_keeps_the_dial_that_has_begun() {
    let server = RedisServer::start();
    simulate(async |network| {
        network.set(&server, Condition::RoundTrip(ms(100)));
        let node = RedisNode::open(&server.url()).unwrap();
        timeout(ms(150), node.connecting(None).unwrap())
            .await
            .unwrap_err();

        advance(secs(4)).now_or_never();

        timeout(ms(150), node.connecting(None).unwrap())
            .await
            .unwrap()
            .unwrap();
    });
}
