//! Leases that count only once replicas have them: `?replicas=N`.

use std::time::Duration;

use crate::support::{
    DEADLINE, Held, assert_contains, client_for, patient_builder, soon, wait_for_release,
};
use redsync::clock::DrivenClock;
use redsync::{ErrorKind, Mutex, Redsync};
use redsync_testkit::{Client, Proxy, RedisServer, Stopwatch, secs, wait_until};

/// A primary with a replica, and a client that wants the replica to confirm its leases.
struct Pair {
    primary: RedisServer,
    replica: RedisServer,
    redsync: Redsync,
}

/// With `?failover=0s`, this `max_expiry` makes the pause after a failover short.
const EXPIRY: Duration = secs(1);

impl Pair {
    async fn start() -> Self {
        let primary = RedisServer::start();
        let replica = RedisServer::builder().replica_of(&primary).start();
        let url = format!("{}?replicas=1&failover=0s", primary.url());
        client_for([url.clone()]).check_nodes().await.unwrap();
        primary.age_markers();
        let redsync = client_for([url]);
        let pair = Self {
            primary,
            replica,
            redsync,
        };
        pair.mutex("first").held().await.unlock().await.unwrap();
        pair
    }

    fn mutex(&self, name: &str) -> Mutex {
        self.redsync.mutex(name)
    }
}

/// The lease comes by handover, for which the waiter writes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_right_after_a_grant_keeps_the_lease() {
    let pair = Pair::start().await;
    let holder = pair.mutex("name").renew(false).held().await;
    let waiter = tokio::spawn(pair.mutex("name").lock());
    wait_until("it waits", DEADLINE, || pair.primary.waiting("name") == 1);
    // Only the handover is missing on the replica.
    let mut client = Client::connect(pair.primary.address()).unwrap();
    client.ask(&["SET", "last", ""]).unwrap();
    client.send(&["WAIT", "1", "0"]).unwrap();
    client.receive_within(DEADLINE).unwrap();
    pair.replica.pause();
    let asked = pair.primary.command_count("wait");

    holder.unlock().await.unwrap();

    wait_for_release("the waiter asks for the replica again", || {
        assert!(!waiter.is_finished(), "the replica lacks the lease");
        pair.primary.command_count("wait") >= asked + 2
    });
    pair.replica.resume();
    let guard = soon(waiter).await.unwrap().unwrap();
    pair.primary.kill();
    pair.replica.command(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(pair.replica.get("name").unwrap(), guard.token().as_str());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_no_replica_confirms_does_not_count_and_the_error_says_so() {
    let pair = Pair::start().await;
    pair.replica.pause();
    let began = Stopwatch::start();
    let error = pair.mutex("name").try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    assert_contains(
        &error.to_string(),
        &["only 0 of 1 replicas have confirmed the lease"],
    );
    assert!(began.net() < DEADLINE, "{:?}", began.elapsed());
    wait_for_release("the lease is released", || {
        pair.primary.get("name").is_none()
    });

    pair.replica.resume();
    pair.mutex("name").held().await.unlock().await.unwrap();
}

/// A failover that leaves the client's first connection on the former primary, which does not know
/// yet.
#[tokio::test(flavor = "multi_thread")]
async fn both_connections_follow_an_address_to_the_new_primary() {
    let (former, next) = (Pair::start().await, Pair::start().await);
    let proxy = Proxy::before(&former.primary);
    let url = format!("{}?replicas=1&failover=0s", proxy.url());
    let redsync = patient_builder()
        .urls([url])
        .max_expiry(EXPIRY)
        .connect()
        .await
        .unwrap();
    let mutex = redsync.mutex("name").expiry(EXPIRY).timeout_factor(0.9);
    mutex.held().await.unlock().await.unwrap();

    proxy.lead_to(&next.primary);
    let clients = former.primary.command(&["CLIENT", "LIST"]);
    // The connection that asks for the replicas writes a key before each `WAIT`.
    let is_asking = |client: &&str| {
        [" cmd=wait ", " cmd=set "]
            .iter()
            .any(|last| client.contains(last))
    };
    let asking = clients.text().lines().filter(is_asking);
    for client in asking {
        let id = client.split([' ', '=']).nth(1).unwrap();
        former.primary.command(&["CLIENT", "KILL", "ID", id]);
    }
    // The first tries may fail: a connection breaks, and another server has just taken over.
    let began = Stopwatch::start();
    let guard = loop {
        match mutex.try_lock().await {
            Ok(Some(guard)) => break guard,
            refused => assert!(began.net() < DEADLINE, "{refused:?}"),
        }
    };
    assert_eq!(
        next.replica.get("name").as_deref(),
        Some(guard.token().as_str())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_while_a_replica_is_awaited_blames_the_replica() {
    let pair = Pair::start().await;
    let clock = DrivenClock::new();
    let proxy = Proxy::before(&pair.primary);
    let url = format!("{}?replicas=1", proxy.url());
    let locks = patient_builder()
        .urls([url])
        .clock(clock.clone())
        .build()
        .unwrap();
    locks.inspect("name").await.unwrap();
    // A try is repeated if its connection is younger than its timeout.
    let timeout = Duration::from_millis(80);
    tokio::time::sleep(timeout * 2).await;
    // `WAIT` needs a second connection, which gets no answer.
    proxy.delay_new(secs(600));
    let opened = proxy.connections();
    let tried = tokio::spawn(locks.mutex("name").timeout_factor(0.01).try_lock());
    wait_until("it asks for the replicas", DEADLINE, || {
        proxy.connections() > opened
    });

    clock.advance(timeout);

    let error = soon(tried).await.unwrap().unwrap_err();
    assert_contains(
        &error,
        &["has the lease, but no confirmation of its replicas"],
    );
}
