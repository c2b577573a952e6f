//! Lists of held locks, which a majority decides, and `force_unlock`.

use crate::support::in_flight::counting_node;
use crate::support::network::{Condition, simulate};
use crate::support::scripted::{Kind, Scripted};
use redsync::inspect::{Holder, LockState, Search, TimeLeft};
use redsync::node::{Listed, Node, NodeFault};
use redsync::{ErrorKind, Fence, LockName, NodeError, Redsync, Token};
use redsync_testkit::{RedisServer, secs, servers};
use tokio::time::timeout;

use crate::support::{Held, client_for, connect, soon};

#[tokio::test(flavor = "multi_thread")]
async fn list_returns_held_locks_ordered_by_name() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mut guards = Vec::new();
    for name in ["orders:2", "orders:1", "report"] {
        guards.push(redsync.mutex(name).owner("web-1").fenced().held().await);
    }
    let waiter = {
        let mutex = redsync.mutex("orders:1");
        tokio::spawn(async move { mutex.lock().await })
    };
    while redsync.inspect("orders:1").await.unwrap().waiting() == 0 {
        tokio::task::yield_now().await;
    }

    let listing = redsync
        .list(&Search::matching("orders:*").unwrap())
        .await
        .unwrap();

    let found: Vec<_> = listing
        .held()
        .map(|(lock, holder)| (lock.name.as_str(), holder.owner(), lock.waiting, lock.fence))
        .collect();
    let expected = [
        ("orders:1", Some("web-1"), 1, Some(guards[1].fence())),
        ("orders:2", Some("web-1"), 0, Some(guards[0].fence())),
    ];
    assert_eq!(found, expected);
    assert!(listing.failures.is_empty() && !listing.is_cut);
    waiter.abort();
}

#[test]
fn a_hung_minority_hides_no_lock_from_the_list() {
    let servers = servers(3);
    simulate(async |network| {
        let urls = servers.iter().map(RedisServer::url);
        let redsync = network
            .builder()
            .restart_guard(false)
            .urls(urls)
            .build()
            .unwrap();
        // Waits for all nodes, because both others must have the key.
        let guard = redsync.mutex("name").fail_fast(false).held().await;
        network.set(&servers[0], Condition::Frozen);

        let listing = redsync.list(&Search::everything()).await.unwrap();

        assert_eq!(
            listing
                .held()
                .map(|(lock, _)| &lock.name)
                .collect::<Vec<_>>(),
            [guard.name()]
        );
        let [error] = listing.failures.as_slice() else {
            panic!("{listing:?}")
        };
        assert!(
            matches!(error, NodeError::Timeout { .. })
                && error.node().contains(&servers[0].address()),
            "{error}"
        );
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_unknown_when_no_majority_answers_the_list() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // Waits for all nodes, because the last one must have the key.
    let _guard = redsync.mutex("name").fail_fast(false).held().await;
    servers[0].kill();
    servers[1].kill();

    let listing = redsync.list(&Search::everything()).await.unwrap();

    assert_eq!(
        (listing.held().count(), listing.failures.len()),
        (0, 2),
        "{listing:?}"
    );
    assert_eq!(listing.locks[0].state, LockState::Unknown);
}

/// Each node lists another former holder.
fn nodes_with_stale_lists() -> (Redsync, Vec<Scripted>) {
    let nodes: Vec<Scripted> = ["ann", "bob", "cem"]
        .map(|former| {
            let holder = Holder::new(former, TimeLeft::For(secs(5)));
            let node = Scripted::new();
            node.lists(vec![Listed::new(LockName::new("name").unwrap(), holder, 0)]);
            node
        })
        .into();
    let redsync = Redsync::new(nodes.clone()).unwrap();
    (redsync, nodes)
}

#[tokio::test]
async fn list_inspects_a_lock_again_whose_holder_changed_meanwhile() {
    let (redsync, _) = nodes_with_stale_lists();
    let guard = redsync.mutex("name").held().await;

    let listing = redsync.list(&Search::everything()).await.unwrap();

    let held: Vec<_> = listing
        .held()
        .map(|(_, holder)| holder.token().to_owned())
        .collect();
    assert_eq!(held, [guard.token().as_str()]);
}

#[tokio::test]
async fn list_omits_a_lock_that_was_released_meanwhile() {
    let (redsync, _) = nodes_with_stale_lists();
    let listing = redsync.list(&Search::everything()).await.unwrap();
    assert!(listing.locks.is_empty(), "{listing:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_restricted_keys_lists_them_by_a_pattern() {
    // Uses the rules for locks from docs/reference/servers.md, and the commands that it names for listing.
    let (_, page) = include_str!("../../../../docs/reference/servers.md")
        .split_once("ACL SETUSER redsync on >PASSWORD")
        .unwrap();
    let rules = page
        .split_once("```")
        .unwrap()
        .0
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    let rules = format!("{rules} +scan +getrange +exists");
    let server = RedisServer::builder()
        .user("redsync", "secret", &rules)
        .start();
    let redsync = client_for([format!("redis://redsync:secret@{}", server.address())]);
    server.set("session", "user=42", Some(60_000));
    let guard = redsync.mutex("lock:a").held().await;

    let listing = redsync
        .list(&Search::matching("lock:*").unwrap())
        .await
        .unwrap();
    assert_eq!(
        listing
            .held()
            .map(|(lock, _)| &lock.name)
            .collect::<Vec<_>>(),
        [guard.name()]
    );
    let refused = redsync.list(&Search::everything()).await.unwrap();
    assert!(
        refused.failures[0].to_string().contains("permission"),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn force_unlock_ends_the_former_guard_at_its_next_renewal() {
    let servers = servers(3);
    let (redsync, operator) = (connect(&servers).await, connect(&servers).await);
    let expiry = secs(6);
    // Waits for all nodes, because only a node with the lease raises its counter.
    let guard = redsync
        .mutex("name")
        .expiry(expiry)
        .fail_fast(false)
        .fenced()
        .held()
        .await;
    let holder = operator.inspect("name").await.unwrap().holder().unwrap();
    assert_eq!(holder.renews(), Some(true));
    assert!(holder.since().is_some());

    let stale_below = operator
        .mutex("name")
        .force_unlock(&holder)
        .await
        .unwrap()
        .unwrap();

    assert_eq!(stale_below, Fence::new(guard.fence().as_u64() + 1).unwrap());
    let inspection = operator.inspect("name").await.unwrap();
    assert!(inspection.holder().is_none());
    let counters: Vec<_> = inspection.nodes().iter().map(|node| node.fence).collect();
    assert_eq!(counters, [Some(stale_below); 3]);
    let next = operator.mutex("name").fenced().held().await;
    assert!(
        next.fence() > stale_below,
        "{} after {stale_below}",
        next.fence()
    );
    let lost = timeout(expiry / 3 + secs(2), guard.lost()).await;
    assert!(lost.is_ok(), "the next renewal must find the lock lost");
    next.unlock().await.unwrap();
}

#[tokio::test]
async fn force_unlock_ends_only_the_inspected_holder() {
    let redsync = Redsync::connect(["memory:"]).await.unwrap();
    let mutex = redsync.mutex("name");
    let former = mutex.held().await;
    let shown = redsync.inspect("name").await.unwrap().holder().unwrap();
    former.unlock().await.unwrap();
    assert_eq!(
        mutex.force_unlock(&shown).await.unwrap_err().kind(),
        ErrorKind::AlreadyExpired
    );

    let guard = mutex.fenced().held().await;
    let fence = redsync.inspect("name").await.unwrap().nodes()[0].fence;
    assert_eq!(
        redsync
            .mutex("name")
            .force_unlock(&shown)
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Taken
    );
    let inspection = redsync.inspect("name").await.unwrap();
    assert_eq!(
        (
            inspection.holder().unwrap().token(),
            inspection.nodes()[0].fence
        ),
        (guard.token().as_str(), fence)
    );
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn force_unlock_works_on_nodes_that_cannot_raise_their_counters() {
    let (redsync, nodes) = nodes_with_stale_lists();
    let guard = redsync.mutex("name").expiry(secs(2)).fenced().held().await;
    for node in &nodes {
        node.on(&[Kind::Extend], |request, apply| match request.is_fenced {
            false => apply,
            true => {
                Box::pin(async { Err(NodeFault::refused("FENCE", "the counter is no number")) })
            }
        });
    }
    let holder = redsync.inspect("name").await.unwrap().holder().unwrap();
    redsync.mutex("name").force_unlock(&holder).await.unwrap();
    assert!(redsync.inspect("name").await.unwrap().holder().is_none());
    soon(guard.lost()).await;
}

#[tokio::test]
async fn force_unlock_refuses_an_invalid_token() {
    let redsync = Redsync::connect(["memory:"]).await.unwrap();
    for token in [
        "t".repeat(Token::MAX_BYTES + 1),
        "\u{fffd}".into(),
        String::new(),
    ] {
        let holder = Holder::new(token, TimeLeft::Forever);
        let error = redsync
            .mutex("name")
            .force_unlock(&holder)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }
}

#[tokio::test]
async fn a_listing_reads_its_keys_concurrently_up_to_a_limit() {
    let server = RedisServer::start();
    for number in 0..450 {
        server.set(
            &format!("name:{number}"),
            "a token of another library",
            Some(600_000),
        );
    }
    let (node, in_flight) = counting_node(&server).await;

    let page = node
        .list(&Search::everything().and_others(), "")
        .await
        .unwrap();

    assert_eq!(page.locks.len(), 450);
    assert_eq!(in_flight.most(), 200);
}
