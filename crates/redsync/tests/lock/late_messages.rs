//! Delayed messages and lost answers. They do not end a held lock, do not let two clients hold it,
//! and do not delay waiters.

use std::sync::Arc;
use std::time::Duration;

use crate::support::delayed_node::{
    DelayedNode, Delivery, delayed, direct, over_nodes, settle, until,
};
use crate::support::network::simulate;
use crate::support::{
    DEADLINE, Held, assert_contains, assert_taken, client_for, cluster, connect, connect_to, soon,
    timed, with_causes,
};
use redsync::node::{ClientId, MemoryNode, Node, SqliteNode, Succession};
use redsync::redis::RedisNode;
use redsync::{Error, Guard, Mutex, Redsync};
use redsync_testkit::{RedisServer, Stopwatch, ms, secs, servers, temporary_directory, wait_until};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const EXPIRY: Duration = ms(1_500);

/// The longest handover on a busy machine. Less than the interval at which places are renewed.
const SOON: Duration = secs(1);

/// Returns a node, a client whose messages the test can delay, and a client with a fast connection.
fn one_delayed_node() -> (Arc<DelayedNode>, Redsync, Redsync) {
    let node = DelayedNode::new();
    let waiter = over_nodes(node.delayed());
    let others = over_nodes(node.direct());
    (node, waiter, others)
}

/// Starts to wait for the lock.
fn wait_for(mutex: Mutex) -> JoinHandle<Result<Guard, Error>> {
    tokio::spawn(async move { mutex.lock().await })
}

/// Returns the guard of a started wait.
async fn guard_of(wait: JoinHandle<Result<Guard, Error>>) -> Guard {
    soon(wait).await.unwrap().unwrap()
}

/// A runtime that the test can end early.
fn another_runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("the system starts threads")
}

/// Ends `runtime` and waits for that.
async fn end(runtime: Runtime) {
    tokio::task::spawn_blocking(move || drop(runtime))
        .await
        .expect("the call ends");
}

#[tokio::test]
async fn the_client_does_not_release_a_held_lock_on_a_delayed_push() {
    let (node, waiter, others) = one_delayed_node();
    let held = others.mutex("name").held().await;
    let wait = wait_for(waiter.mutex("name").expiry(EXPIRY));
    until("the waiter is in the queue", async || {
        node.waiting("name").await == 1
    })
    .await;
    node.hold_pushes();
    held.unlock().await.unwrap();
    // The waiter learns of its grant from the answer to a renewal, which has a later round than the
    // push.
    let guard = guard_of(wait).await;

    assert_eq!(node.deliver_pushes(), 1);
    settle().await;

    assert_eq!(node.released(), []);
    assert_taken(&others.mutex("name")).await;
    guard.extend().await.expect("the lease is unchanged");
    assert!(guard.is_valid());
}

#[tokio::test]
async fn the_client_does_not_release_a_handed_on_lock_on_a_delayed_push() {
    let (node, waiter, others) = one_delayed_node();
    let held = others.mutex("name").held().await;
    let wait = wait_for(waiter.mutex("name").expiry(EXPIRY));
    until("the waiter is in the queue", async || {
        node.waiting("name").await == 1
    })
    .await;
    node.hold_pushes();
    held.unlock().await.unwrap();
    let lease = guard_of(wait).await.into_lease();
    let adopted = others.mutex("name").adopt(&lease).await.unwrap();

    assert_eq!(node.deliver_pushes(), 1);
    settle().await;

    assert_eq!(node.released(), []);
    assert_taken(&others.mutex("name")).await;
    adopted.extend().await.expect("the lease is unchanged");
}

#[tokio::test]
async fn an_adopted_guard_ends_before_a_pending_renewal_of_the_queue_entry_can_end_its_lease() {
    let (node, waiter, others) = one_delayed_node();
    let held = others.mutex("name").held().await;
    let wait = wait_for(waiter.mutex("name").expiry(secs(1)));
    until("the waiter is in the queue", async || {
        node.waiting("name").await == 1
    })
    .await;
    node.enters(Delivery::Delayed);
    until("the waiter renews its place", async || {
        node.held_back() == 1
    })
    .await;
    held.unlock().await.unwrap();
    let lease = guard_of(wait).await.into_lease();
    let adopting = others.mutex("name").expiry(secs(60)).renew(false);
    let adopted = adopting.adopt(&lease).await.unwrap();
    assert!(adopted.is_valid());

    node.deliver(false).await;

    let third = others.mutex("name");
    until("the lease is over", async || {
        third.try_lock().await.unwrap().is_some()
    })
    .await;
    assert!(
        !adopted.is_valid(),
        "valid for {:?} more although another client has the lock",
        adopted.remaining()
    );
}

#[tokio::test]
async fn an_adopted_lease_of_three_nodes_gets_its_full_expiry() {
    let nodes = [DelayedNode::new(), DelayedNode::new(), DelayedNode::new()];
    let [first, second] = [0, 1].map(|_| over_nodes(direct(&nodes)));
    let lease = first
        .mutex("name")
        .expiry(secs(1))
        .held()
        .await
        .into_lease();

    let guard = second
        .mutex("name")
        .expiry(secs(60))
        .adopt(&lease)
        .await
        .unwrap();

    assert!(guard.remaining() > secs(50), "{:?}", guard.remaining());
}

#[tokio::test]
async fn a_waiter_whose_yield_was_lost_holds_by_a_new_token() {
    for delivery in [Delivery::Lost, Delivery::Delayed] {
        let nodes = [DelayedNode::new(), DelayedNode::new(), DelayedNode::new()];
        let waiter = over_nodes(delayed(&nodes));
        let others = over_nodes(direct(&nodes));
        let other_majority = over_nodes(direct(&nodes[1..]));
        let held = other_majority.mutex("name").fail_fast(false).held().await;
        nodes[0].yields(delivery);
        let wait = wait_for(waiter.mutex("name").expiry(EXPIRY));
        // The waiter has one lease of three.
        until("the waiter yields", async || !nodes[0].yielded().is_empty()).await;
        let lost = nodes[0].yielded()[0].claim.token.clone();
        nodes[0].yields(Delivery::Normal);

        nodes[2].go_down();
        held.unlock().await.unwrap();

        let guard = guard_of(wait).await;
        assert_ne!(*guard.token(), lost, "{delivery:?}");
        let has_asked = nodes[0]
            .entered()
            .iter()
            .any(|place| place.claim.token == *guard.token());
        assert!(
            has_asked,
            "{delivery:?}: the waiter entered the queue with its new token"
        );
        // In the case `Cut`, the node never applies the yield.
        nodes[0].deliver(true).await;
        settle().await;
        guard.extend().await.unwrap();
        assert!(
            others.mutex("name").try_lock().await.unwrap().is_none(),
            "{delivery:?}: another client has the lock, too"
        );
    }
}

#[tokio::test]
async fn a_waiter_yields_a_minority_long_before_it_renews_its_queue_entry() {
    let nodes = [DelayedNode::new(), DelayedNode::new(), DelayedNode::new()];
    let waiter = over_nodes(delayed(&nodes));
    let others = over_nodes(direct(&nodes));
    let held = others.mutex("name").fail_fast(false).held().await;
    // Places are renewed every 20 s at this expiry.
    let _wait = wait_for(waiter.mutex("name").expiry(secs(60)));
    for node in &nodes {
        until("the waiter is in the queue", async || {
            node.waiting("name").await == 1
        })
        .await;
    }
    settle().await;

    nodes[0]
        .direct()
        .release(held.name(), held.token(), Succession::HandOver)
        .await
        .unwrap();

    let yields = until("the waiter yields", async || !nodes[0].yielded().is_empty());
    timeout(SOON, yields).await.expect("the waiter yields soon");
}

#[tokio::test]
async fn a_waiter_does_not_hold_while_a_yield_is_unanswered() {
    let nodes = [DelayedNode::new(), DelayedNode::new(), DelayedNode::new()];
    let waiter = over_nodes(delayed(&nodes));
    let other_majority = over_nodes(direct(&nodes[1..]));
    let held = other_majority.mutex("name").fail_fast(false).held().await;
    nodes[0].yields(Delivery::Delayed);
    // At this expiry, a request may take 2 s.
    let wait = wait_for(waiter.mutex("name").expiry(secs(40)));
    until("the waiter yields", async || !nodes[0].yielded().is_empty()).await;

    held.unlock().await.unwrap();
    for node in &nodes[1..] {
        until("the waiter has the lease", async || {
            node.waiting("name").await == 0 && node.is_held("name").await
        })
        .await;
    }
    settle().await;
    assert!(
        !wait.is_finished(),
        "the wait ended while a yield was unanswered"
    );

    nodes[0].deliver(true).await;
    let guard = guard_of(wait).await;
    assert_eq!(
        *guard.token(),
        nodes[0].yielded()[0].claim.token,
        "the waiter kept its token"
    );
    assert!(guard.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_yield_in_a_stalled_runtime_does_not_delay_the_waiter_by_an_expiry() {
    let expiry = secs(6);
    let nodes = [DelayedNode::new(), DelayedNode::new(), DelayedNode::new()];
    let waiter = over_nodes(delayed(&nodes));
    let others = over_nodes(direct(&nodes));
    let held = others.mutex("name").fail_fast(false).held().await;
    // The driver of the queue runs in the runtime of the first waiter.
    let (block, blocked) = oneshot::channel::<()>();
    let (mutex, begun) = (waiter.mutex("name").expiry(expiry), Arc::new(Notify::new()));
    let (here, has_begun) = (Arc::clone(&begun), begun.notified());
    let node = Arc::clone(&nodes[0]);
    let living = std::thread::spawn(move || {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("the system starts threads");
        runtime.block_on(async move {
            let first = wait_for(mutex);
            until("the first is in the queue", async || {
                node.waiting("name").await == 1
            })
            .await;
            first.abort();
            here.notify_one();
            let _ = blocked.await;
        });
        runtime
    });
    has_begun.await;
    nodes[0].yields(Delivery::Delayed);
    until("the first has left", async || {
        nodes[0].waiting("name").await == 0
    })
    .await;
    let wait = wait_for(waiter.mutex("name").expiry(expiry));
    until("the waiter is in the queue", async || {
        nodes[0].waiting("name").await == 1
    })
    .await;
    nodes[0]
        .direct()
        .release(held.name(), held.token(), Succession::HandOver)
        .await
        .unwrap();
    until("the waiter yields", async || !nodes[0].yielded().is_empty()).await;

    // This stops the driver, so no task handles the result of the yield.
    block.send(()).unwrap();
    let still = tokio::task::spawn_blocking(|| living.join().unwrap())
        .await
        .unwrap();
    held.unlock().await.unwrap();

    let (took, guard) = timed(guard_of(wait)).await;
    assert!(took < expiry - secs(1), "{took:?}");
    assert_ne!(
        *guard.token(),
        nodes[0].yielded()[0].claim.token,
        "the waiter must use a new token"
    );
    guard.unlock().await.unwrap();
    end(still).await;
}

#[tokio::test]
async fn the_client_releases_a_queue_entry_or_lease_whose_renewal_arrives_after_the_release() {
    for (is_answered, is_free) in [(false, false), (false, true), (true, false), (true, true)] {
        let case = format!("answered: {is_answered}, free: {is_free}");
        let (node, waiter, others) = one_delayed_node();
        let mut held = Some(others.mutex("name").held().await);
        let wait = wait_for(waiter.mutex("name").expiry(secs(60)));
        until("the waiter is in the queue", async || {
            node.waiting("name").await == 1
        })
        .await;
        settle().await;
        node.enters(Delivery::Delayed);
        node.interrupt();
        until("the waiter renews its place", async || {
            node.held_back() == 1
        })
        .await;
        wait.abort();
        until("the waiter has left the queue", async || {
            node.waiting("name").await == 0
        })
        .await;
        settle().await;
        if is_free {
            held.take().unwrap().unlock().await.unwrap();
        }

        node.deliver(is_answered).await;
        let (took, ()) = timed(until("its place and its lease are gone", async || {
            node.waiting("name").await == 0 && node.is_held("name").await == held.is_some()
        }))
        .await;

        println!("{case}: gone after {took:?}");
        assert!(
            node.released().len() >= 2,
            "{case}: the client must release again"
        );
        assert!(held.is_none_or(|held| held.is_valid()), "{case}");
    }
}

#[tokio::test]
async fn a_grant_pushed_during_its_release_causes_no_second_release() {
    let (_ends, last) = grant_pushed_during_its_release().await;
    let token = last.released()[0].clone();
    settle().await;

    assert_eq!(
        last.released(),
        [token],
        "the client must release only once"
    );
    assert!(last.is_held("name").await, "the release is still in flight");
    last.releases(Delivery::Normal);
    last.deliver_releases();
    until("the lock is free", async || !last.is_held("name").await).await;
}

#[tokio::test]
async fn a_grant_pushed_during_a_failed_release_is_released_again() {
    let (_ends, last) = grant_pushed_during_its_release().await;

    last.lose_releases();
    last.releases(Delivery::Normal);

    until("the lock is free", async || !last.is_held("name").await).await;
}

/// Returns the last of three nodes, after its grant arrived while a release to it was in flight.
/// The two clients keep their background work alive.
async fn grant_pushed_during_its_release() -> ([Redsync; 2], Arc<DelayedNode>) {
    let nodes = [DelayedNode::new(), DelayedNode::new(), DelayedNode::new()];
    let waiter = over_nodes(delayed(&nodes));
    let others = over_nodes(direct(&nodes));
    let held = others.mutex("name").held().await;
    // At this expiry, the leases outlast the test.
    let wait = wait_for(waiter.mutex("name").expiry(DEADLINE * 2));
    for node in &nodes {
        until("the waiter is in the queue", async || {
            node.waiting("name").await == 1
        })
        .await;
    }
    let [.., last] = nodes;
    last.hold_pushes();
    held.unlock().await.unwrap();
    let guard = guard_of(wait).await;
    let token = guard.token().clone();
    last.releases(Delivery::Delayed);
    guard
        .unlock()
        .await
        .expect("two of three nodes confirm the release");
    until("the release is in flight", async || {
        last.released() == [token.clone()]
    })
    .await;
    assert_eq!(last.deliver_pushes(), 1);
    ([waiter, others], last)
}

#[tokio::test]
async fn a_request_lost_with_its_runtime_does_not_delay_the_next_waiter() {
    let (node, waiter, others) = one_delayed_node();
    let held = others.mutex("name").held().await;
    // The driver of the queue runs in the runtime of the first waiter.
    let runtime = another_runtime();
    let mutex = waiter.mutex("name").expiry(EXPIRY);
    let first = mutex.clone();
    runtime.spawn(async move { first.lock().await });
    until("the first is in the queue", async || {
        node.waiting("name").await == 1
    })
    .await;
    let first = node.entered()[0].claim.token.clone();
    let wait = wait_for(mutex);
    until("the second is in the queue", async || {
        node.waiting("name").await == 2
    })
    .await;
    node.enters(Delivery::Delayed);
    until("the driver renews the places", async || {
        node.held_back() > 0
    })
    .await;

    end(runtime).await;
    node.enters(Delivery::Normal);

    let before = node.entered().len();
    until("the second waiter's place is renewed", async || {
        node.entered()[before..]
            .iter()
            .any(|place| place.claim.token != first)
    })
    .await;
    let released = Stopwatch::start();
    held.unlock().await.unwrap();
    let guard = guard_of(wait).await;
    assert!(guard.is_valid());
    assert!(released.net() < EXPIRY, "{:?}", released.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_the_lock_after_the_runtime_of_its_connection_has_ended() {
    let server = RedisServer::start();
    let holder = connect_to(&server).await;
    let held = holder.mutex("name").held().await;
    let runtime = another_runtime();
    let waiter = client_for([server.url()]);
    let connecting = waiter.clone();
    runtime
        .spawn(async move { connecting.check_nodes().await })
        .await
        .unwrap()
        .unwrap();
    let wait = wait_for(waiter.mutex("name").expiry(secs(9)));
    wait_until("the waiter is in the queue", DEADLINE, || {
        server.waiting("name") == 1
    });

    end(runtime).await;

    let (took, guard) = timed(async {
        held.unlock().await.unwrap();
        guard_of(wait).await
    })
    .await;
    println!("the waiter had the lock after {took:?}");
    assert!(guard.is_valid());
    assert!(took < SOON, "the waiter had the lock after {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_waiter_checks_the_key_of_another_library_often() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        servers
            .iter()
            .for_each(|server| server.set("name", "another-library", Some(60_000)));
        let wait = wait_for(connect(&servers).await.mutex("name"));
        wait_until("the waiter is in the queue", DEADLINE, || {
            servers.iter().all(|server| server.waiting("name") == 1)
        });
        // Longer than the requests that follow the first answers.
        tokio::time::sleep(ms(300)).await;

        let (took, guard) = timed(async {
            servers
                .iter()
                .for_each(|server| _ = server.command(&["DEL", "name"]));
            guard_of(wait).await
        })
        .await;

        println!("{nodes} nodes: the waiter had the lock after {took:?}");
        assert!(guard.is_valid());
        assert!(
            took <= ms(400),
            "{nodes} nodes: the waiter had the lock after {took:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_refuses_names_that_allow_no_hash_tag() {
    let server = cluster();
    for name in ["job:{}", "a}b"] {
        // One client that knows its server, and one that has not connected yet.
        for redsync in [connect_to(&server).await, client_for([server.url()])] {
            let error = redsync.mutex(name).try_lock().await.unwrap_err();

            assert_contains(&with_causes(&error), &["hash tag", name]);
            assert_eq!(server.keys(), Vec::<String>::new());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entering_without_queue_entries_is_an_error() {
    let server = RedisServer::start();
    let directory = temporary_directory();
    let nodes: [Arc<dyn Node>; 3] = [
        Arc::new(MemoryNode::new()),
        Arc::new(RedisNode::open(&server.url()).unwrap()),
        Arc::new(SqliteNode::new(directory.path().join("locks"))),
    ];
    for node in nodes {
        let asked = soon(node.enter(&ClientId::random(), &[])).await;
        assert!(asked.is_err(), "{node}: {asked:?}");
    }
}

/// Another thread's release may come between the two commands of a connection's first attempt.
#[test]
fn the_probe_behind_a_first_lease_leaves_no_lease_of_its_own() {
    let server = Arc::new(RedisServer::start());
    simulate(async |network| {
        let releasing = Arc::clone(&server);
        network.intercept(move |words| {
            if let ["SET", .., "GET"] = words {
                assert_eq!(releasing.command(&["DEL", "name"]).int(), 1);
            }
            None
        });
        let mutex = network.client(&server.url()).mutex("name");

        let _guard = mutex.expiry(secs(600)).lock_now().await.unwrap();

        assert_eq!(server.command_count("set"), 2);
        assert!(server.command(&["PTTL", "name"]).int() <= 1);
    });
}
