//! The queue as a Redis server stores it.

use std::sync::{Arc, Mutex, Weak};

use redsync::inspect::QueueEntry;
use redsync::node::{
    Acquired, Claim, ClientId, Expiry, Grant, Listener, Node, Place, Placed, Proposal, Released,
    Round, Succession, Ticket,
};
use redsync::redis::RedisNode;
use redsync::{Fence, LockName, Token};
use redsync_testkit::{RedisServer, secs};

use crate::support::assert_matches;

const QUEUE: &str = "{name}:redsync:line";
const COUNTER: &str = "{name}:redsync:fence";

fn claim(token: &str) -> Claim {
    let (name, token) = (
        LockName::new("name").unwrap(),
        Token::from_text(token).unwrap(),
    );
    Claim::new(name, token, Expiry::new(secs(60)).unwrap())
}

fn fenced(token: &str) -> Claim {
    let mut claim = claim(token);
    let fence = Fence::new(1_700_000_000_000_000).unwrap();
    claim.fence = Some(Proposal::new(fence, secs(60)));
    claim
}

fn node(server: &RedisServer) -> RedisNode {
    RedisNode::open(&server.url()).unwrap()
}

/// Enters the queue as a new client without a listener.
async fn enter(node: &RedisNode, claim: Claim, ticket: u64) {
    let place = Place::new(claim, Ticket::from_micros(ticket), Round::new(1));
    let entered = node.enter(&ClientId::random(), &[place]).await.unwrap();
    assert_matches!(entered.places[..], [Placed::Queued(_)]);
}

async fn take(node: &RedisNode, token: &str) {
    let acquired = node.acquire(&claim(token)).await.unwrap();
    assert_matches!(acquired, Acquired::Granted(None));
}

async fn release(node: &RedisNode, token: &str) -> Released {
    let claim = claim(token);
    node.release(&claim.name, &claim.token, Succession::HandOver)
        .await
        .unwrap()
}

#[tokio::test]
async fn a_holder_without_a_fence_hands_over_to_a_waiter_with_one() {
    let server = RedisServer::start();
    let (plain, other) = (node(&server), node(&server));
    take(&plain, "holder").await;
    enter(&other, fenced("waiter"), 1).await;
    enter(&other, fenced("next"), 2).await;

    assert_eq!(release(&plain, "holder").await, Released::Released);

    assert_eq!(server.get("name").as_deref(), Some("waiter"));
    let counter = server.get(COUNTER).unwrap();
    assert_eq!(release(&plain, "waiter").await, Released::Released);
    assert_eq!(server.get("name").as_deref(), Some("next"));
    assert!(counter < server.get(COUNTER).unwrap());
}

#[tokio::test]
async fn a_queue_that_is_not_renewed_expires() {
    let server = RedisServer::start();
    let node = node(&server);
    take(&node, "holder").await;
    enter(&node, claim("first"), 1).await;
    enter(&node, claim("second"), 2).await;
    let expires = || (1..=60_000).contains(&server.command(&["PTTL", QUEUE]).int());
    assert!(expires());

    assert_eq!(release(&node, "holder").await, Released::Released);

    assert_eq!(server.waiting("name"), 1);
    assert!(expires(), "also after a hand-over");
}

#[tokio::test]
async fn a_token_that_leaves_the_queue_of_a_free_lock_hands_it_over() {
    let server = RedisServer::start();
    let (plain, other) = (node(&server), node(&server));
    take(&plain, "holder").await;
    enter(&plain, claim("leaving"), 1).await;
    enter(&other, fenced("waiter"), 2).await;
    server.command(&["DEL", "name"]);

    assert_eq!(release(&plain, "leaving").await, Released::Left);

    assert_eq!(server.get("name").as_deref(), Some("waiter"));
    assert_eq!(server.waiting("name"), 0);
    assert!(server.get(COUNTER).is_some());
}

#[tokio::test]
async fn foreign_members_of_the_queue_do_not_delay_waiters() {
    let server = RedisServer::start();
    let node = node(&server);
    take(&node, "holder").await;
    enter(&node, claim("first"), 10).await;
    enter(&node, claim("second"), 20).await;
    for (ticket, member) in [("5", "junk"), ("10", "firsu"), ("10", "g"), ("15", "a\0b")] {
        server.command(&["ZADD", QUEUE, ticket, member]);
    }

    let look = node.inspect(&claim("holder").name).await.unwrap();
    assert!(
        look.queue
            .iter()
            .map(QueueEntry::token)
            .eq(["junk", "first", "firsu", "g", "a\0b", "second"]),
        "{look:?}"
    );
    assert_eq!(release(&node, "holder").await, Released::Released);
    assert_eq!(server.get("name").as_deref(), Some("first"));
    assert_eq!(release(&node, "first").await, Released::Released);
    assert_eq!(server.get("name").as_deref(), Some("second"));
    assert_eq!(release(&node, "second").await, Released::Released);
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
async fn waiters_with_equal_tickets_are_ordered_by_token() {
    let server = RedisServer::start();
    let node = node(&server);
    take(&node, "holder").await;
    let tokens = ["a", "a\0b", "a ", "aa", "b"];
    for token in tokens.iter().rev() {
        enter(&node, claim(token), 7).await;
        // Renewing a place must not add a second one.
        enter(&node, claim(token), 7).await;
    }
    assert_eq!(server.command(&["ZCARD", QUEUE]).int(), 2 * 5);

    let mut holder = "holder";
    for token in tokens {
        assert_eq!(release(&node, holder).await, Released::Released);
        assert_eq!(server.get("name").as_deref(), Some(token));
        holder = token;
    }
}

#[tokio::test]
async fn entering_with_another_ticket_replaces_the_queue_entry() {
    let server = RedisServer::start();
    let node = node(&server);
    take(&node, "holder").await;
    enter(&node, claim("first"), 10).await;
    enter(&node, claim("second"), 20).await;
    enter(&node, claim("first"), 30).await;
    assert_eq!(server.command(&["ZCARD", QUEUE]).int(), 4);

    assert_eq!(release(&node, "holder").await, Released::Released);

    assert_eq!(server.get("name").as_deref(), Some("second"));
    assert_eq!(server.command(&["ZCARD", QUEUE]).int(), 2);
}

#[tokio::test]
async fn a_release_lets_more_readers_in_than_one_call_grants() {
    const READERS: usize = 600;
    let server = RedisServer::start();
    let node = node(&server);
    take(&node, "holder").await;
    let place = |number: usize| {
        let claim = claim(&format!("{number:040x}.0ms6emw7ys@reader"));
        Place::new(claim, Ticket::from_micros(1), Round::new(1))
    };
    let places: Vec<Place> = (0..READERS).map(place).collect();
    node.enter(&ClientId::random(), &places).await.unwrap();

    assert_eq!(release(&node, "holder").await, Released::Released);

    assert_eq!(server.waiting("name"), 0);
    assert_eq!(
        server.command(&["ZCARD", "{name}:redsync:readers"]).int(),
        600
    );
}

/// Collects the tokens and names of pushed messages.
#[derive(Debug, Default)]
struct Pushes(Mutex<Vec<Token>>);

impl Listener for Pushes {
    fn granted(&self, grant: Grant) {
        self.0.lock().unwrap().push(grant.token);
    }

    fn freed(&self, name: LockName) {
        self.0
            .lock()
            .unwrap()
            .push(Token::from_text(name.as_str()).unwrap());
    }

    fn interrupted(&self) {}
}

#[tokio::test]
async fn a_server_without_free_memory_hands_a_lock_over() {
    let server = RedisServer::start();
    let (leases, waiting) = (node(&server), node(&server));
    take(&leases, "holder").await;
    let place = Place::new(claim("waiter"), Ticket::from_micros(1), Round::new(1));
    waiting.enter(&ClientId::random(), &[place]).await.unwrap();
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);

    let claim = claim("holder");
    let released = leases
        .release(&claim.name, &claim.token, Succession::HandOver)
        .await;

    assert_matches!(released, Ok(Released::Released));
    assert_eq!(server.get("name").as_deref(), Some("waiter"));
}

#[tokio::test]
async fn a_server_pushes_no_grant_that_it_refuses_to_write() {
    let reader = "0123456789abcdef0123456789abcdef01234567.0ms6emw7ys@reader";
    // All but the key that only readers need.
    let keys = [
        "ACL",
        "SETUSER",
        "default",
        "resetkeys",
        "~name",
        "~{name}:redsync:line",
        "~{name}:redsync:fence",
    ];
    for (settings, code, waiter) in [
        (
            ["REPLICAOF", "127.0.0.1", "1"].as_slice(),
            "READONLY",
            "waiter",
        ),
        (
            ["CONFIG", "SET", "min-replicas-to-write", "1"].as_slice(),
            "NOREPLICAS",
            "waiter",
        ),
        (
            ["ACL", "SETUSER", "default", "-zremrangebyrank"].as_slice(),
            "zremrangebyrank",
            "waiter",
        ),
        (
            ["ACL", "SETUSER", "default", "-set"].as_slice(),
            "+set",
            "waiter",
        ),
        (
            ["ACL", "SETUSER", "default", "-set"].as_slice(),
            "+set",
            reader,
        ),
        (
            ["ACL", "SETUSER", "default", "-zadd"].as_slice(),
            "+zadd",
            reader,
        ),
        (keys.as_slice(), "NOPERM", reader),
    ] {
        for succession in [Succession::HandOver, Succession::Barging] {
            if settings[0] == "ACL" && succession == Succession::Barging {
                // Frees the name, and grants nothing.
                continue;
            }
            let server = RedisServer::start();
            if code == "NOREPLICAS" && server.info("server").contains("redis_version:6.") {
                // Redis 6 lets scripts write without replicas.
                continue;
            }
            let (leases, waiting) = (node(&server), node(&server));
            take(&leases, "holder").await;
            let (client, pushes) = (ClientId::random(), Arc::new(Pushes::default()));
            let listener: Weak<dyn Listener> = Arc::<Pushes>::downgrade(&pushes);
            waiting.listen(&client, listener);
            let place = Place::new(claim(waiter), Ticket::from_micros(1), Round::new(1));
            waiting.enter(&client, &[place]).await.unwrap();
            server.command(settings);

            let claim = claim("holder");
            let released = leases.release(&claim.name, &claim.token, succession).await;

            assert!(
                released
                    .as_ref()
                    .is_err_and(|fault| fault.to_string().contains(code)),
                "{released:?}"
            );
            assert_eq!(server.get("name").as_deref(), Some("holder"));
            // A push would arrive on the same connection before this answer.
            let _ = waiting.inspect(&claim.name).await;
            assert!(
                pushes.0.lock().unwrap().is_empty(),
                "{code}: the server pushed a grant that it did not write"
            );
        }
    }
}
