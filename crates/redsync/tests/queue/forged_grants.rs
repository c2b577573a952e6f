//! Forged grants. Another user of the server may read the queue and publish, but may not write.

use crate::support::{
    DEADLINE, Held, assert_taken, before_expiry, client_for, cluster, patient_builder,
};
use redsync::clock::{Clock, SystemClock};
use redsync::{Fence, Guard, Redsync};
use redsync_testkit::{Front, Quirk, RedisServer, Stopwatch, ms, secs, wait_until};
use tokio::task::JoinHandle;

/// Starts a server with a user that may read and publish.
fn server() -> RedisServer {
    RedisServer::builder()
        .user("reader", "secret", "~* &* -@all +zrange +publish")
        .start()
}

/// Publishes the message of a handover to the first waiter, with this fence. The server has not
/// handed the lock over. The default `round` is that of the waiter's queue entry.
fn forge(server: &RedisServer, fence: u64, round: Option<&str>) {
    let read = server.command_as(
        "reader",
        "secret",
        &["ZRANGE", "{name}:redsync:line", "0", "1"],
    );
    let members: Vec<String> = read
        .array()
        .iter()
        .map(|member| member.text().to_owned())
        .collect();
    let [token, place] = members.as_slice() else {
        panic!("the queue is empty: {members:?}")
    };
    let (_, place) = place.split_once('\0').expect("the member is a place");
    let parts: Vec<&str> = place.splitn(6, ':').collect();
    let (round, contact) = (round.unwrap_or(parts[1]), parts[5]);
    let message = format!("{round}:{fence}:{}:{token}name", token.len());
    let receivers = server.command_as("reader", "secret", &["PUBLISH", &contact[1..], &message]);
    assert_eq!(receivers.int(), 1, "the waiter listens");
}

fn start_waiter(
    redsync: &Redsync,
    servers: &[RedisServer],
    confirms: bool,
) -> JoinHandle<Guard<Fence>> {
    let mutex = redsync.mutex("name").confirm_grants(confirms).fenced();
    let waiter = tokio::spawn(async move { mutex.held().await });
    wait_until("the waiter is in the queue", DEADLINE, || {
        servers.iter().all(|server| server.waiting("name") == 1)
    });
    waiter
}

/// True if a waiter accepts a forged grant whose fence is `ahead` microseconds ahead of the time.
async fn accepts_forged_grant(nodes: usize, ahead: u64, confirms: bool) -> bool {
    let servers: Vec<RedisServer> = (0..nodes).map(|_| server()).collect();
    let urls = || servers.iter().map(RedisServer::url);
    let (first, second) = (client_for(urls()), client_for(urls()));
    let holder = first.mutex("name").fenced().fail_fast(false).held().await;
    let waiter = start_waiter(&second, &servers, confirms);
    let asked = |server: &RedisServer| {
        server
            .command_counts(["eval", "evalsha"])
            .iter()
            .sum::<u64>()
    };
    let before: Vec<u64> = servers.iter().map(asked).collect();
    let fence = SystemClock.wall_micros() + ahead;
    servers.iter().for_each(|server| forge(server, fence, None));

    // A waiter that need not confirm the grant may ask for other reasons before it has read the
    // message.
    let must_confirm = confirms || ahead >= 1_000_000;
    let has_asked = || {
        servers
            .iter()
            .zip(&before)
            .all(|(server, before)| asked(server) > *before)
    };
    wait_until(
        "the waiter accepts the grant or asks each node",
        DEADLINE,
        || waiter.is_finished() || (must_confirm && has_asked()),
    );
    // The confirmations may still be in flight.
    tokio::time::sleep(ms(100)).await;
    if waiter.is_finished() {
        return true;
    }
    assert!(holder.is_valid());
    let former = holder.fence();
    holder.unlock().await.unwrap();
    let guard = before_expiry(waiter).await.unwrap();
    assert!(guard.is_valid() && guard.fence() > former);
    assert!(
        guard.fence().as_u64() < fence || ahead < 1_000_000,
        "the guard has the forged fence"
    );
    guard.unlock().await.unwrap();
    false
}

const HOUR: u64 = 3_600_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn confirm_grants_rejects_a_forged_grant() {
    for nodes in [1, 3] {
        assert!(
            !accepts_forged_grant(nodes, 1_000, true).await,
            "{nodes} nodes: two clients hold the lock"
        );
        assert!(
            !accepts_forged_grant(nodes, HOUR, true).await,
            "{nodes} nodes: two clients hold the lock"
        );
    }
    // Without confirmation, a waiter accepts it: a user who may read the queue and publish is
    // trusted. With several nodes, that depends on how fast the forger is, because a waiter gives a
    // minority back.
    assert!(
        accepts_forged_grant(1, 1_000, false).await,
        "the forged grant had no effect"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pushed_fence_far_ahead_of_the_clock_is_confirmed_first() {
    for nodes in [1, 3] {
        assert!(
            !accepts_forged_grant(nodes, HOUR, false).await,
            "{nodes} nodes: two clients hold the lock"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forged_grant_for_an_unknown_round_does_not_delay_the_waiter() {
    let servers = [server()];
    let (first, second) = (
        client_for([servers[0].url()]),
        client_for([servers[0].url()]),
    );
    let holder = first.mutex("name").fenced().held().await;
    let waiter = start_waiter(&second, &servers, false);

    forge(&servers[0], 1, Some("4000000000"));

    // This reply follows the message on the waiter's connection.
    assert_taken(&second.mutex("name")).await;
    assert!(!waiter.is_finished(), "two clients hold the lock");
    let former = holder.fence();
    holder.unlock().await.unwrap();
    let guard = before_expiry(waiter).await.unwrap();
    assert!(guard.fence() > former, "the guard has the forged fence");
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmed_hand_over_needs_no_second_look() {
    for nodes in [1, 3] {
        let servers: Vec<RedisServer> = (0..nodes).map(|_| server()).collect();
        let urls = || servers.iter().map(RedisServer::url);
        let builder = patient_builder().restart_guard(false).urls(urls());
        let (first, second) = (
            client_for(urls()),
            builder.confirm_grants(true).build().unwrap(),
        );
        let mut took = Vec::new();
        for _ in 0..9 {
            let holder = first.mutex("name").fenced().fail_fast(false).held().await;
            let mutex = second.mutex("name").timeout_factor(0.25).fenced();
            let waiter = tokio::spawn(async move { mutex.held().await });
            // A node that got the last release late may have granted the lock to the waiter.
            let holds = |server: &RedisServer| {
                server.get("name").as_deref() == Some(holder.token().as_str())
            };
            wait_until("the waiter is in the queue", DEADLINE, || {
                servers
                    .iter()
                    .all(|server| server.waiting("name") == 1 || !holds(server))
            });
            let (released, began) = (SystemClock.now(), Stopwatch::start());
            holder.unlock().await.unwrap();
            let guard = before_expiry(waiter).await.unwrap();
            took.push(began.net());
            // The guard's time counts from the confirmation.
            assert!(guard.valid_until() > released + secs(7));
            guard.unlock().await.unwrap();
        }
        // Without the push, a waiter asks again after a second.
        assert!(
            took.iter().all(|took| *took < ms(900)),
            "{nodes} nodes: {took:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_on_a_cluster_confirms_a_push_whatever_its_name() {
    let server = cluster();
    let front = Front::before(&server, &[Quirk::ShardedMessagesAsPlain]);
    let [first, second] = [server.url(), front.url()].map(|url| {
        let redsync = client_for([format!("{url}?failover=off")]);
        redsync.mutex("name").expiry(secs(600))
    });
    let holder = first.held().await;
    let waiter = tokio::spawn(async move { second.held().await });
    wait_until("the waiter is in the queue", DEADLINE, || {
        server.waiting("name") == 1
    });
    let scripts = || front.command_count("EVALSHA") + front.command_count("EVAL");
    let before = scripts();

    holder.unlock().await.unwrap();

    let _guard = before_expiry(waiter).await.unwrap();
    assert!(scripts() > before, "the waiter has trusted the push");
}
