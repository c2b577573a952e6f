//! A majority decides, whichever nodes it consists of. Keys of other holders stay unchanged.
//!
//! Each test runs with every set of blocked nodes, for one to five nodes. A node is blocked if
//! another holder's key has the lock's name.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use crate::support::scripted::{Kind, Scripted};
use crate::support::{DEADLINE, Held, assert_matches, connect, keys_on, timed, wait_until_empty};
use redsync::clock::SystemClock;
use redsync::node::Node;
use redsync::redis::RedisNode;
use redsync::{Error, Guard, Mutex, NodeError, Redsync, Wait};
use redsync_testkit::{RedisServer, secs, servers};
use tokio::sync::Barrier;

const OTHER_HOLDER: &str = "another-holder";
const OTHER_EXPIRY_MILLIS: u64 = 600_000;

/// The first `nodes` servers, some of them blocked, and a lock name for this set.
struct Arrangement<'a> {
    servers: &'a [RedisServer],
    blocked: Vec<usize>,
    name: String,
    mutex: Mutex,
}

impl Arrangement<'_> {
    fn is_majority_free(&self) -> bool {
        self.servers.len() - self.blocked.len() > self.servers.len() / 2
    }

    fn keys_of_others(&self) -> Vec<(usize, String)> {
        self.blocked
            .iter()
            .map(|&node| (node, self.name.clone()))
            .collect()
    }
}

impl fmt::Display for Arrangement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} nodes, blocked: {:?}",
            self.servers.len(),
            self.blocked
        )
    }
}

/// Runs `claim` with every set of blocked nodes, for one to five nodes. `claim` receives the result
/// of `lock`.
async fn for_every_mask(claim: impl AsyncFn(&Arrangement<'_>, Result<Guard, Error>)) {
    let servers = servers(5);
    for nodes in 1..=5 {
        let servers = &servers[..nodes];
        let redsync = connect(servers).await;
        for mask in 0..1_u32 << nodes {
            servers.iter().for_each(RedisServer::flushall);
            let blocked: Vec<usize> = (0..nodes).filter(|node| mask & (1 << node) != 0).collect();
            let name = format!("{nodes} nodes, mask {mask:b}");
            for &node in &blocked {
                servers[node].set(&name, OTHER_HOLDER, Some(OTHER_EXPIRY_MILLIS));
            }
            // Waits for all answers, so that the error names every blocked node.
            let mutex = redsync.mutex(&name).wait(Wait::tries(1)).fail_fast(false);
            let arrangement = Arrangement {
                servers,
                blocked,
                name,
                mutex,
            };
            let locked = arrangement.mutex.lock().await;
            claim(&arrangement, locked).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_succeeds_exactly_if_a_majority_is_free() {
    for_every_mask(async |arrangement, locked| {
        assert_eq!(
            locked.is_ok(),
            arrangement.is_majority_free(),
            "{arrangement}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn try_lock_succeeds_exactly_if_a_majority_is_free() {
    for_every_mask(async |arrangement, locked| {
        if let Ok(guard) = locked {
            guard.unlock().await.unwrap();
        }
        let tried = arrangement.mutex.try_lock().await.unwrap();
        assert_eq!(
            tried.is_some(),
            arrangement.is_majority_free(),
            "{arrangement}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_attempt_leaves_no_key_of_its_own() {
    for_every_mask(async |arrangement, locked| {
        if locked.is_err() {
            let left = keys_on(arrangement.servers);
            assert_eq!(left, arrangement.keys_of_others(), "{arrangement}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_a_key_on_every_free_node() {
    for_every_mask(async |arrangement, locked| {
        if let Ok(guard) = locked {
            for (node, server) in arrangement.servers.iter().enumerate() {
                let expected = if arrangement.blocked.contains(&node) {
                    OTHER_HOLDER
                } else {
                    guard.token().as_str()
                };
                let value = server.get(&arrangement.name);
                assert_eq!(value.as_deref(), Some(expected), "{arrangement}");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlock_leaves_only_the_keys_of_other_holders() {
    for_every_mask(async |arrangement, locked| {
        if let Ok(guard) = locked {
            guard.unlock().await.unwrap();
            let left = keys_on(arrangement.servers);
            assert_eq!(left, arrangement.keys_of_others(), "{arrangement}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_exactly_the_blocked_nodes() {
    for_every_mask(async |arrangement, locked| {
        if let Err(error) = locked {
            let Error::Taken { nodes, name, .. } = &error else {
                panic!("{arrangement}: {error}");
            };
            assert_eq!(name.as_str(), arrangement.name);
            let mut named: Vec<&str> = nodes.iter().map(NodeError::node).collect();
            let mut expected: Vec<String> =
                arrangement.blocked.iter().map(|&node| arrangement.servers[node].url()).collect();
            named.sort_unstable();
            expected.sort_unstable();
            assert_eq!(named, expected, "{arrangement}");
            for node in nodes {
                assert!(
                    matches!(node, NodeError::Taken { holder, .. } if holder.token() == OTHER_HOLDER),
                    "{arrangement}: {node:?}"
                );
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_other_holders_keep_their_value_and_their_time() {
    /// The tolerance for times read from two servers.
    const SLACK: i64 = 50;
    for_every_mask(async |arrangement, locked| {
        drop(locked);
        let times = || -> Vec<i64> {
            let blocked = arrangement.blocked.iter();
            blocked
                .map(|&node| arrangement.servers[node].pttl(&arrangement.name))
                .collect()
        };
        let (began, before) = (Instant::now(), times());

        if let Some(guard) = arrangement.mutex.try_lock().await.unwrap() {
            let _ = guard.extend().await;
            guard.unlock().await.unwrap();
        }

        let after = times();
        let elapsed = i64::try_from(began.elapsed().as_millis()).unwrap();
        for (before, after) in before.into_iter().zip(after) {
            assert!(
                after <= before,
                "{arrangement}: {before} ms became {after} ms"
            );
            assert!(
                after >= before - elapsed - SLACK,
                "{arrangement}: {before} ms became {after} ms in {elapsed} ms"
            );
        }
        for &node in &arrangement.blocked {
            let value = arrangement.servers[node].get(&arrangement.name);
            assert_eq!(value.as_deref(), Some(OTHER_HOLDER), "{arrangement}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_of_another_holder_without_an_expiry_gets_none() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    servers[1].set("name", OTHER_HOLDER, None);

    let guard = redsync.mutex("name").held().await;
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();

    assert_eq!(servers[1].pttl("name"), -1);
    assert_eq!(servers[1].get("name").as_deref(), Some(OTHER_HOLDER));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_with_one_of_two_nodes_blocked_is_taken_at_once() {
    let servers = servers(2);
    let redsync = connect(&servers).await;
    servers[1].set("name", OTHER_HOLDER, Some(OTHER_EXPIRY_MILLIS));

    let (took, locked) = timed(redsync.mutex("name").wait(Wait::tries(1)).lock()).await;

    let error = locked.unwrap_err();
    assert_matches!(error, Error::Taken { .. });
    // Far below the 8 s of a lease, and far above the time of two answers.
    assert!(took < secs(2), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_rivals_with_one_of_two_nodes_each_settle_who_wins() {
    let servers = servers(2);
    let (first, second) = (&servers[0], &servers[1]);
    let both = Arc::new(Barrier::new(2));
    let client_for = |nodes: [Arc<dyn Node>; 2]| {
        Redsync::builder()
            .restart_guard(false)
            .nodes(nodes)
            .build()
            .unwrap()
    };
    let ann = client_for([direct(first), after_the_rival(second, &both)]);
    let bob = client_for([after_the_rival(first, &both), direct(second)]);
    let [ann, bob] = [ann, bob].map(|client| client.mutex("name").timeout_factor(0.25));

    let (took, (ann, bob)) = timed(async { tokio::join!(ann.try_lock(), bob.try_lock()) }).await;

    let winners: Vec<_> = [ann.unwrap(), bob.unwrap()].into_iter().flatten().collect();
    assert_eq!(winners.len(), 1);
    drop(winners);
    assert!(took < secs(2), "{took:?}");
    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_rivals_for_two_nodes_get_the_lock_in_turn() {
    let servers = servers(2);
    let (ann, bob) = (connect(&servers).await, connect(&servers).await);
    for round in 0..20 {
        let name = format!("round {round}");
        let turn = async |redsync: &Redsync| {
            let mutex = redsync.mutex(&name);
            let mutex = if round % 2 == 0 {
                mutex
            } else {
                mutex.wait(Wait::tries(32))
            };
            mutex.held().await.unlock().await.unwrap();
        };

        let (took, _) = timed(async { tokio::join!(turn(&ann), turn(&bob)) }).await;

        assert!(took < DEADLINE, "round {round} took {took:?}");
    }
    assert_eq!(keys_on(&servers), []);
}

fn direct(server: &RedisServer) -> Arc<dyn Node> {
    Arc::new(RedisNode::open(&server.url()).unwrap())
}

/// Returns a node on which the rival asks first. It gives its first answer once the rival has been
/// refused on its other node.
fn after_the_rival(server: &RedisServer, both_are_refused: &Arc<Barrier>) -> Arc<dyn Node> {
    let node = Scripted::around(RedisNode::open(&server.url()).unwrap(), SystemClock);
    let shared = (Arc::clone(&node.direct), Arc::clone(both_are_refused));
    let has_answered = std::sync::atomic::AtomicBool::new(false);
    node.on(&[Kind::Acquire], move |request, apply| {
        let ((direct, both_are_refused), name) = (shared.clone(), request.name.clone());
        let is_first = !has_answered.swap(true, std::sync::atomic::Ordering::SeqCst);
        async move {
            if !is_first {
                return apply.await.map(drop);
            }
            while direct.inspect(&name).await?.holder.is_none() {}
            apply.await?;
            // Neither client may release before both have been refused.
            both_are_refused.wait().await;
            Ok(())
        }
    });
    Arc::new(node)
}
