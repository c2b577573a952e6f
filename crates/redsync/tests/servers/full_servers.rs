//! A server that has reached its `maxmemory` refuses new locks. It must serve each request that keeps,
//! confirms or releases one.

use redsync::node::{
    Acquired, Claim, ClientId, Expiry, Extended, IfFree, Node, Place, Placed, Proposal, Released,
    Round, Succession, Ticket,
};
use redsync::redis::RedisNode;
use redsync::{Fence, LockName, Token};
use redsync_testkit::{Front, Quirk, RedisServer, secs};

use crate::support::{Held, assert_contains, assert_matches, client_for, connect_to};

#[tokio::test]
async fn a_holder_extends_its_lease_and_raises_its_fence() {
    for_each_kind(async |lock| {
        let mut claim = lock.holder.clone();
        if let Some(proposal) = &mut claim.fence {
            proposal.fence = Fence::new(9_000_000_000_000_000).unwrap();
        }
        let extended = lock.node.extend(&claim, IfFree::Leave).await;
        assert_matches!(extended, Ok(Extended::Extended(_)));
    })
    .await;
}

#[tokio::test]
async fn a_holder_retakes_a_lease_that_the_server_has_lost() {
    for_each_kind(async |lock| {
        lock.server.flushall();
        let extended = lock.node.extend(&lock.holder, IfFree::Retake).await;
        assert_matches!(extended, Ok(Extended::Retaken));
    })
    .await;
}

#[tokio::test]
async fn a_holder_confirms_its_grant() {
    for_each_kind(async |lock| {
        assert_matches!(lock.enter(&lock.holder).await, Placed::Granted(_));
    })
    .await;
}

#[tokio::test]
async fn a_holder_yields_to_an_earlier_waiter() {
    for_each_kind(async |lock| {
        let place = Place::new(lock.holder.clone(), Ticket::from_micros(2), Round::new(1));
        let entered = lock.node.yield_lease(&ClientId::random(), &place).await;
        assert_matches!(entered.unwrap().places[..], [Placed::Queued(_)]);
    })
    .await;
}

#[tokio::test]
async fn a_waiter_renews_its_entry() {
    for_each_kind(async |lock| {
        assert_matches!(lock.enter(&lock.waiter).await, Placed::Queued(_));
    })
    .await;
}

#[tokio::test]
async fn a_holder_releases_to_the_waiter() {
    for_each_kind(async |lock| {
        assert_eq!(lock.release(&lock.holder).await, Released::Released);
        let value = lock.server.get("name");
        assert_eq!(value.as_deref(), Some(lock.waiter.token.as_str()));
    })
    .await;
}

#[tokio::test]
async fn a_waiter_leaves_the_queue() {
    for_each_kind(async |lock| {
        assert_eq!(lock.release(&lock.waiter).await, Released::Left);
    })
    .await;
}

#[tokio::test]
async fn a_new_lock_is_refused() {
    for_each_kind(async |lock| {
        lock.server.flushall();
        lock.node.acquire(&lock.holder).await.unwrap_err();
        assert_eq!(lock.server.get("name"), None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permit_is_extended_and_released() {
    let server = RedisServer::start();
    let permit = connect_to(&server).await.semaphore("name", 2).held().await;
    fill(&server);

    let guards = permit.into_guards();
    guards.extend().await.unwrap();
    guards.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_failover_guard_writes_its_marker() {
    let server = RedisServer::start();
    fill(&server);
    let redsync = client_for([format!("{}?failover=on", server.url())]);

    redsync.mutex("name").try_lock().await.unwrap_err();

    assert_contains(&server.keys().join(" "), &["redsync:marker"]);
    assert!(server.keys().iter().all(|key| server.pttl(key) == -1));
}

/// A lock with one holder, and one writer in its queue.
struct Lock {
    server: RedisServer,
    node: RedisNode,
    holder: Claim,
    waiter: Claim,
}

impl Lock {
    async fn enter(&self, claim: &Claim) -> Placed {
        let places = [Place::new(
            claim.clone(),
            Ticket::from_micros(1),
            Round::new(1),
        )];
        let entered = self.node.enter(&ClientId::random(), &places).await;
        entered.unwrap().places.remove(0)
    }

    async fn release(&self, claim: &Claim) -> Released {
        let released = self
            .node
            .release(&claim.name, &claim.token, Succession::HandOver);
        released.await.unwrap()
    }
}

/// Runs `test` for writers and readers, with and without a fence, and with and without TIME in scripts.
async fn for_each_kind(test: impl AsyncFn(&Lock)) {
    for bits in 0..8 {
        let [is_reader, is_fenced, lacks_time] = [1, 2, 4].map(|bit| bits & bit > 0);
        println!("reader: {is_reader}, fenced: {is_fenced}, without TIME: {lacks_time}");
        let server = RedisServer::start();
        let front = Front::before(&server, &[Quirk::BarsInScripts("TIME")]);
        let url = if lacks_time {
            front.url()
        } else {
            server.url()
        };
        let lock = Lock {
            node: RedisNode::open(&url).unwrap(),
            holder: claim(if is_reader { READER } else { "holder" }, is_fenced),
            waiter: claim("waiter", is_fenced),
            server,
        };
        let acquired = lock.node.acquire(&lock.holder).await;
        assert_matches!(acquired, Ok(Acquired::Granted(_)));
        assert_matches!(lock.enter(&lock.waiter).await, Placed::Queued(_));
        fill(&lock.server);

        test(&lock).await;
    }
}

fn claim(token: &str, is_fenced: bool) -> Claim {
    let (name, token) = (LockName::new("name"), Token::from_text(token));
    let mut claim = Claim::new(
        name.unwrap(),
        token.unwrap(),
        Expiry::new(secs(60)).unwrap(),
    );
    if is_fenced {
        claim.fence = Some(Proposal::new(Fence::new(1).unwrap(), secs(60)));
    }
    claim
}

fn fill(server: &RedisServer) {
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let reply = server.try_command(&["SET", "more", "data"]).unwrap();
    assert_contains(reply.error().unwrap(), &["OOM"]);
}

const READER: &str = "0123456789abcdef0123456789abcdef01234567.0ms6emw7ys@reader";
