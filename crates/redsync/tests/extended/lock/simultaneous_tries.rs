//! A free lock has a winner among callers that try it at the same moment, and a try at a held lock
//! still fails at once.

use std::sync::Arc;
use std::time::Duration;

use redsync::clock::TokioClock;
use redsync::node::{MemoryNode, Node};
use redsync::{ErrorKind, Redsync, Wait};
use redsync_testkit::{RedisServer, ms, secs, servers};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::delayed_node::over_nodes;
use crate::support::scripted::{Kind, Scripted};
use crate::support::{Held as _, assert_contains, assert_taken, client_for, soon};

const ROUNDS: usize = 300;

/// Rounds of one race that run at the same time, each with its own names.
const AT_ONCE: usize = 10;

/// What a winner holds.
type Held = Box<dyn Send>;

fn held(guard: impl Send + 'static) -> Held {
    Box::new(guard)
}

/// Three clients of the same `nodes`, of which `down` refuse connections. Requests arrive in a
/// random order.
///
/// They follow tokio's paused clock. A try retries only for a limited time, which a busy machine
/// could use up on the real clock.
fn clients(nodes: usize, down: usize) -> Vec<Redsync> {
    let clock = TokioClock::new();
    let nodes: Vec<_> = (0..nodes)
        .map(|_| Scripted::with_clock(clock.clone()))
        .collect();
    for node in &nodes {
        node.applies_after(&[Kind::Acquire, Kind::Release], || {
            sleep(ms(rand::random_range(1..4)))
        });
    }
    for node in &nodes[..down] {
        node.refuses_connection(Kind::ALL);
    }

    let client = |_| {
        let builder = Redsync::builder().restart_guard(false).clock(clock.clone());
        builder.nodes(nodes.clone()).build().unwrap()
    };
    (0..3).map(client).collect()
}

/// Lets all `clients` try at once, `rounds` times. `try_it` gets a client, its number and a free
/// name.
async fn assert_one_winner<F>(
    clients: &[Redsync],
    rounds: usize,
    try_it: impl Fn(Redsync, usize, String) -> F,
) where
    F: Future<Output = Option<Held>> + Send + 'static,
{
    for first in (0..rounds).step_by(AT_ONCE) {
        let mut tries = JoinSet::new();
        for round in 0..AT_ONCE {
            for (number, client) in clients.iter().enumerate() {
                let tried = try_it(client.clone(), number, format!("job:{}", first + round));
                tries.spawn(async move { (round, tried.await) });
            }
        }
        let mut winners = [0; AT_ONCE];
        for (round, held) in tries.join_all().await {
            winners[round] += usize::from(held.is_some());
        }
        assert_eq!(winners, [1; AT_ONCE], "from round {first} on");
    }
}

/// So long that no request times out on a busy machine.
const EXPIRY: Duration = secs(60);

/// The numbers of nodes, and of those that are down.
const DEPLOYMENTS: [(usize, usize); 5] = [(1, 0), (3, 0), (5, 0), (3, 1), (5, 1)];

async fn try_mutex(client: Redsync, _: usize, name: String) -> Option<Held> {
    client
        .mutex(name)
        .expiry(EXPIRY)
        .try_lock()
        .await
        .unwrap()
        .map(held)
}

async fn try_set(client: Redsync, _: usize, name: String) -> Option<Held> {
    client
        .lock_all([format!("{name}:a"), format!("{name}:b")])
        .expiry(EXPIRY)
        .try_lock()
        .await
        .unwrap()
        .map(held)
}

#[tokio::test(start_paused = true)]
async fn a_free_lock_has_one_winner() {
    for (nodes, down) in DEPLOYMENTS {
        assert_one_winner(&clients(nodes, down), ROUNDS, try_mutex).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_free_set_has_one_winner() {
    for (nodes, down) in [(1, 0), (3, 1)] {
        assert_one_winner(&clients(nodes, down), ROUNDS, try_set).await;
    }
}

#[tokio::test]
async fn a_free_lock_or_set_on_servers_has_one_winner() {
    let servers = servers(3);
    // Each client asks another server first.
    let urls = |first| {
        servers
            .iter()
            .cycle()
            .skip(first)
            .take(3)
            .map(RedisServer::url)
    };
    let clients: Vec<_> = (0..3).map(|first| client_for(urls(first))).collect();
    assert_one_winner(&clients, 100, try_mutex).await;
    assert_one_winner(&clients, 100, try_set).await;
}

#[tokio::test(start_paused = true)]
async fn a_wait_of_one_try_has_one_winner() {
    assert_one_winner(&clients(3, 1), 100, async |client, _, name| {
        client
            .mutex(name)
            .expiry(EXPIRY)
            .wait(Wait::tries(1))
            .lock()
            .await
            .ok()
            .map(held)
    })
    .await;
    assert_one_winner(&clients(3, 0), 100, async |client, _, name| {
        let set = client.lock_all([format!("{name}:a"), format!("{name}:b")]);
        set.expiry(EXPIRY)
            .wait(Wait::tries(1))
            .lock()
            .await
            .ok()
            .map(held)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reader_or_a_writer_wins_a_free_lock() {
    for (nodes, down) in DEPLOYMENTS {
        assert_one_winner(&clients(nodes, down), 100, async |client, number, name| {
            // The reader may begin before the writers, with them, or after them.
            sleep(ms(rand::random_range(0..3))).await;
            let mutex = client.mutex(name).expiry(EXPIRY);
            if number == 2 { mutex.shared() } else { mutex }
                .try_lock()
                .await
                .unwrap()
                .map(held)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn free_permits_have_a_winner() {
    for (slots, permits) in [(1, 1), (2, 2), (3, 2)] {
        for (nodes, down) in [(1, 0), (3, 1)] {
            assert_one_winner(&clients(nodes, down), 50, |client, _, name| async move {
                client
                    .semaphore(name, slots)
                    .expiry(EXPIRY)
                    .try_acquire_many(permits)
                    .await
                    .unwrap()
                    .map(held)
            })
            .await;
        }
    }
}

#[tokio::test]
async fn a_try_at_a_held_lock_asks_each_node_once() {
    for (is_other_library, is_node_down) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let nodes = [Scripted::new(), Scripted::new(), Scripted::new()];
        let two: Vec<Arc<dyn Node>> = nodes[..2]
            .iter()
            .map(|node| Arc::clone(&node.direct))
            .collect();
        let mutex = over_nodes(two).mutex("b").expiry(EXPIRY);
        let mutex = if is_other_library {
            mutex.token_fn(|| "c29tZSB0b2tlbg==".to_owned())
        } else {
            mutex
        };
        let _holder = mutex.held().await;
        if is_node_down {
            nodes[0].refuses_connection(Kind::ALL);
        }
        // Tokens tell their time in milliseconds.
        sleep(ms(2)).await;
        let client = over_nodes(nodes.to_vec());

        assert_taken(&client.mutex("b")).await;
        assert_eq!(nodes[1].requests(&[Kind::Acquire]).len(), 1);
        assert!(
            client
                .lock_all(["a", "b"])
                .try_lock()
                .await
                .unwrap()
                .is_none()
        );
        assert_eq!(nodes[1].requests(&[Kind::Acquire]).len(), 3);
    }
}

#[tokio::test]
async fn polling_ends_at_an_error_that_no_retry_cures() {
    let mutex = Redsync::new(MemoryNode::new())
        .unwrap()
        .mutex("a")
        .token_fn(String::new);
    let mutex = mutex.wait(Wait::forever().retry_delay(ms(10)));
    assert_eq!(
        soon(mutex.lock()).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
}

#[tokio::test]
async fn a_wait_that_ends_before_the_answer_speaks_of_a_lock() {
    let node = Scripted::new();
    let mutex = over_nodes(vec![node.clone()]).mutex("a");
    mutex.held().await.unlock().await.unwrap();
    node.hangs(Kind::LOCK);

    let error = mutex.wait(ms(10)).lock().await.unwrap_err().to_string();

    assert_contains(&error, &["lock \"a\""]);
    assert!(!error.contains("semaphore"), "{error}");
}
