//! Restarted servers and promoted replicas may have lost leases. Their votes do not count until no
//! holder can trust a lost lease.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use crate::support::own_client::PlainClient;
use crate::support::scripted::Scripted;
use crate::support::{
    DEADLINE, Held, assert_contains, assert_matches, both_ways, client_for, client_on,
    connect_urls, keys_on, patient_builder, soon, timed, timed_both_ways, wait_until_empty,
};
use redsync::clock::{Clock, Instant, SystemClock, TokioClock};
use redsync::node::Uptime;
use redsync::redis::RedisNode;
use redsync::{Error, ErrorKind, Guard, NodeError, Redsync, Wait};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, Stopwatch, ms, secs, servers, wait_until};
use tokio::time::timeout;

/// Connects to `servers` with the restart guard on.
async fn guarded(servers: &[RedisServer]) -> Redsync {
    let builder = patient_builder().restart_guard(true);
    let builder = builder.urls(servers.iter().map(RedisServer::url));
    let redsync = builder.build().unwrap();
    redsync
        .check_nodes()
        .await
        .expect("the kit's servers answer");
    redsync
}

/// Tries to take "name" until it succeeds. Returns the guard and the time.
async fn rival(redsync: Redsync, expiry: Duration, restart_guard: bool) -> (Guard, Instant) {
    let mutex = redsync
        .mutex("name")
        .expiry(expiry)
        .timeout_factor(0.5)
        .restart_guard(restart_guard);
    loop {
        // Errors are expected: votes are withheld, or servers are down.
        if let Ok(Some(guard)) = mutex.try_lock().await {
            return (guard, SystemClock.now());
        }
        // The pause between two tries.
        tokio::time::sleep(ms(5)).await;
    }
}

/// Why node 3 has no lease of the first holder.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ThirdNodeFault {
    /// The holder cannot reach the node, which runs all the time.
    CutOff,
    /// The node is down while the holder acquires.
    Down,
}

/// A client holds the lock on nodes 1 and 2. Node 2 restarts without its data, and node 3 becomes
/// reachable. Returns the end of the guard, and when a rival that polls gets the lock.
async fn end_and_rival_lock(third: ThirdNodeFault, rival_guards: bool) -> (Instant, Instant) {
    // Only a rival with the restart guard waits for the expiry.
    let expiry = secs(if rival_guards { 3 } else { 600 });
    let servers = servers(3);
    let proxy = Proxy::before(&servers[2]);
    let urls = [servers[0].url(), servers[1].url(), proxy.url()];
    let bob = guarded(&servers).await;
    if third == ThirdNodeFault::CutOff {
        // Until then, the votes of nodes 1 and 3 do not count for the rival.
        tokio::time::sleep(expiry + secs(1) / 4).await;
        proxy.refuse();
    } else {
        servers[2].kill();
    }

    let ann = client_for(urls)
        .mutex("name")
        .expiry(expiry)
        .renew(false)
        .held()
        .await;
    wait_until("two nodes have the key", DEADLINE, || {
        servers[..2].iter().all(|s| s.get("name").is_some())
    });
    servers[1].kill();
    servers[1].restart();
    if third == ThirdNodeFault::Down {
        servers[2].restart();
    }
    let rival = timeout(DEADLINE, rival(bob, expiry, rival_guards)).await;

    let (_, locked_at) = rival.expect("the rival gets the lock");
    (ann.valid_until(), locked_at)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_does_not_vote_for_a_rival_before_the_holders_end() {
    let (end, locked_at) = end_and_rival_lock(ThirdNodeFault::CutOff, true).await;

    assert!(
        locked_at >= end,
        "{:?} too early",
        end.saturating_since(locked_at)
    );
    assert!(
        locked_at <= end + secs(6),
        "{:?} after the end",
        locked_at.saturating_since(end)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_restarted_nodes_do_not_vote_for_a_rival_before_the_holders_end() {
    let (end, locked_at) = end_and_rival_lock(ThirdNodeFault::Down, true).await;

    assert!(
        locked_at >= end,
        "{:?} too early",
        end.saturating_since(locked_at)
    );
    assert!(
        locked_at <= end + secs(6),
        "{:?} after the end",
        locked_at.saturating_since(end)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_restart_guard_a_rival_gets_a_held_lock() {
    let (end, locked_at) = end_and_rival_lock(ThirdNodeFault::Down, false).await;

    assert!(
        locked_at < end,
        "{:?} after the end: the restart guard has no effect",
        locked_at.saturating_since(end)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn try_lock_on_newly_started_servers_fails_and_names_them_and_the_wait() {
    let servers = servers(3);
    let redsync = connect_urls(servers.iter().map(RedisServer::url))
        .await
        .unwrap();

    let error = redsync
        .mutex("name")
        .fail_fast(false)
        .try_lock()
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    for server in &servers {
        let failure = error
            .nodes()
            .iter()
            .find(|failure| failure.node() == server.url())
            .expect("the error names every server");
        let NodeError::Withheld {
            wait: Some(wait), ..
        } = failure
        else {
            panic!("{failure:?}")
        };
        assert!(*wait > secs(4) && *wait <= ms(8_082), "{wait:?}");
        assert_contains(
            &error,
            &[&server.url(), "restarted", "grant no lock for up to"],
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_polling_caller_outlasts_the_quarantine_of_newly_started_servers() {
    let servers = servers(3);
    let redsync = Redsync::connect(servers.iter().map(RedisServer::url))
        .await
        .unwrap();
    // The default of 32 tries would end after a third of a second.
    let mutex = redsync
        .mutex("name")
        .expiry(secs(2))
        .timeout_factor(0.25)
        .wait(Wait::tries(32).retry_delay(ms(10)));

    let (took, locked) = timed_both_ways(timeout(DEADLINE, mutex.lock())).await;

    assert!(locked.expect("the call ends").unwrap().is_valid());
    assert!(took.real > secs(1) && took.net < secs(5), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_outlasts_the_quarantine_of_newly_started_servers() {
    let servers = servers(3);
    let redsync = connect_urls(servers.iter().map(RedisServer::url))
        .await
        .unwrap();

    let (took, locked) = timed_both_ways(timeout(
        DEADLINE,
        redsync
            .mutex("name")
            .expiry(secs(2))
            .timeout_factor(0.25)
            .lock(),
    ))
    .await;

    assert!(locked.expect("the call ends").unwrap().is_valid());
    assert!(took.real > secs(1) && took.net < secs(5), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_try_ends_at_once_when_votes_are_withheld() {
    let servers = servers(3);
    let redsync = connect_urls(servers.iter().map(RedisServer::url))
        .await
        .unwrap();

    let (took, locked) = timed(redsync.mutex("name").wait(Wait::tries(1)).lock()).await;

    assert_eq!(locked.unwrap_err().kind(), ErrorKind::NoQuorum);
    assert!(took < secs(2), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_restarted_nodes_ends_at_its_limit() {
    let servers = servers(3);
    let redsync = connect_urls(servers.iter().map(RedisServer::url))
        .await
        .unwrap();

    for mutex in both_ways(&redsync.mutex("name"), Wait::up_to(secs(1)), secs(1) / 50) {
        let (took, locked) = timed(mutex.lock()).await;

        let error = locked.unwrap_err();
        assert_matches!(error.nodes(), [NodeError::Withheld { .. }, ..]);
        assert!(took < secs(2), "{took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newly_started_single_node_votes_by_default() {
    let server = RedisServer::start();
    let redsync = connect_urls([server.url()]).await.unwrap();

    let tried = redsync.mutex("name").try_lock().await;

    assert!(tried.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_guard_withholds_the_vote_of_a_newly_started_single_node() {
    let server = RedisServer::start();
    let redsync = connect_urls([server.url()]).await.unwrap();

    let error = redsync
        .mutex("name")
        .restart_guard(true)
        .try_lock()
        .await
        .unwrap_err();

    assert_matches!(error.nodes(), [NodeError::Withheld { .. }]);
    assert_contains(
        &error,
        &[
            "no quorum to take lock \"name\"",
            &server.url(),
            "grants no lock for",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mutex_can_turn_the_restart_guard_off() {
    let servers = servers(3);
    let redsync = guarded(&servers).await;

    let tried = redsync.mutex("name").restart_guard(false).try_lock().await;

    assert!(tried.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_valid_guard_can_be_extended_with_a_restarted_minority() {
    let servers = servers(3);
    let redsync = guarded(&servers).await;
    let guard = redsync
        .mutex("name")
        .expiry(secs(2))
        .timeout_factor(0.25)
        .held()
        .await;
    // `lock` returns after two grants, and the guard must know those of the two other servers.
    assert!(redsync.drain(DEADLINE).await);
    servers[1].kill();
    servers[1].restart();

    let extended = guard.extend().await;

    extended.unwrap();
    assert!(guard.remaining() > secs(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_reports_for_how_long_votes_are_withheld() {
    let servers = servers(3);
    let redsync = guarded(&servers).await;

    let inspection = redsync.inspect("name").await.unwrap();

    for node in inspection.nodes() {
        let wait = node
            .withheld_for(secs(8))
            .expect("the server has just started");
        assert!(wait > secs(4) && wait <= ms(8_082), "{wait:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_reports_no_withheld_votes_after_the_quarantine() {
    let servers = servers(3);
    let redsync = guarded(&servers).await;
    let expiry = ms(100);
    // A new server's uptime counts from its first answer, and `check_nodes` does not wait for the
    // last server.
    redsync.inspect("name").await.unwrap();
    // Longer than the quarantine for this expiry.
    tokio::time::sleep(2 * expiry).await;

    let inspection = redsync.inspect("name").await.unwrap();

    assert!(
        inspection
            .nodes()
            .iter()
            .all(|node| node.withheld_for(expiry).is_none()),
        "{inspection:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_grant_whose_vote_is_withheld() {
    let servers = servers(3);
    let redsync = guarded(&servers).await;
    for _ in 0..20 {
        redsync
            .mutex("name")
            .expiry(secs(600))
            .fail_fast(false)
            .try_lock()
            .await
            .unwrap_err();

        assert_eq!(keys_on(&servers), []);
    }
    // Redis 6 needs one more SET: the first try finds that it does not support NX with GET.
    assert!(
        servers
            .iter()
            .all(|server| server.command_count("set") >= 20),
        "every server must have granted"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_a_late_grant_whose_vote_is_withheld() {
    let servers = servers(3);
    let redsync = guarded(&servers).await;
    servers[2].pause();
    redsync.mutex("name").try_lock().await.unwrap_err();

    servers[2].resume();

    wait_until("the late SET is applied", DEADLINE, || {
        servers[2].command_count("set") > 0
    });
    wait_until_empty(&servers);
}

/// An uptime of 4 s, less a second for rounding, just exceeds the quarantine for this expiry. Half
/// of it outlasts a stall of the machine.
const SHORT: Duration = ms(2_900);

/// Returns a replica whose uptime exceeds the quarantine for `SHORT`.
fn replica_past_quarantine(primary: &RedisServer) -> RedisServer {
    let replica = RedisServer::builder().replica_of(primary).start();
    wait_until("the uptime exceeds 4 s", DEADLINE, || {
        let info = replica.info("server");
        let uptime = info
            .lines()
            .find_map(|line| line.strip_prefix("uptime_in_seconds:"))
            .unwrap();
        uptime.trim().parse::<u64>().unwrap() >= 4
    });
    replica
}

/// Returns a stopwatch that has started just before the promotion.
fn promote(replica: &RedisServer) -> Stopwatch {
    let before = Stopwatch::start();
    replica.command(&["REPLICAOF", "NO", "ONE"]);
    assert!(replica.info("replication").contains("role:master"));
    before
}

/// Fails unless the node's vote is withheld until one expiry after its promotion.
#[track_caller]
fn assert_withheld(promoted: Stopwatch, tried: Result<Option<Guard>, Error>) {
    let left = SHORT.saturating_sub(promoted.elapsed());
    if left.is_zero() {
        // The node may vote by now. Only a stall of the machine excuses such a late result.
        assert!(
            promoted.net() < SHORT,
            "{tried:?} after {:?}",
            promoted.net()
        );
        return;
    }
    let error = tried.expect_err("the vote of a newly promoted replica must not count");
    let [
        NodeError::Withheld {
            wait: Some(wait), ..
        },
    ] = error.nodes()
    else {
        panic!("{error}")
    };
    assert!(*wait >= left, "{wait:?} instead of {left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_health_warning_for_a_replica_names_its_primary() {
    let primary = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    let redsync = client_for([replica.url()]);

    let health_warnings = redsync.health_warnings().await.unwrap();

    assert_eq!(health_warnings.len(), 1);
    assert_eq!(health_warnings[0].node, replica.url());
    let port = primary.port().to_string();
    assert_contains(
        &health_warnings[0].to_string(),
        &[&replica.url(), "is a replica of", &port],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_does_not_vote_after_a_health_check() {
    let primary = RedisServer::start();
    let replica = replica_past_quarantine(&primary);
    let redsync = guarded(std::slice::from_ref(&replica)).await;
    assert_eq!(redsync.health_warnings().await.unwrap().len(), 1);

    let promoted = promote(&replica);

    assert_withheld(
        promoted,
        redsync
            .mutex("name")
            .expiry(SHORT)
            .timeout_factor(0.5)
            .try_lock()
            .await,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_does_not_vote_after_it_refused_a_lock() {
    let primary = RedisServer::start();
    let replica = replica_past_quarantine(&primary);
    let redsync = guarded(std::slice::from_ref(&replica)).await;
    let mutex = redsync.mutex("name").expiry(SHORT).timeout_factor(0.5);
    let refused = mutex.try_lock().await.unwrap_err();
    assert_contains(&refused, &["read-only replica"]);

    let promoted = promote(&replica);

    assert_withheld(promoted, mutex.try_lock().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_does_not_vote_for_a_client_that_was_connected() {
    let primary = RedisServer::start();
    let replica = replica_past_quarantine(&primary);
    let redsync = guarded(std::slice::from_ref(&replica)).await;

    let promoted = promote(&replica);

    assert_withheld(
        promoted,
        redsync
            .mutex("name")
            .expiry(SHORT)
            .timeout_factor(0.5)
            .try_lock()
            .await,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_behind_a_custom_client_does_not_vote() {
    let primary = RedisServer::start();
    let replica = replica_past_quarantine(&primary);
    let client = PlainClient::connect(&replica.address()).await.unwrap();
    let node = RedisNode::with_client(client);
    let redsync = patient_builder()
        .nodes(node)
        .restart_guard(true)
        .build()
        .unwrap();
    assert_eq!(redsync.health_warnings().await.unwrap().len(), 1);

    let promoted = promote(&replica);

    assert_withheld(
        promoted,
        redsync
            .mutex("name")
            .expiry(SHORT)
            .timeout_factor(0.5)
            .try_lock()
            .await,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_does_not_vote_after_a_reconnect() {
    let primary = RedisServer::start();
    let replica = replica_past_quarantine(&primary);
    let redsync = guarded(std::slice::from_ref(&replica)).await;
    let mutex = redsync.mutex("name").expiry(SHORT).timeout_factor(0.5);
    let promoted = promote(&replica);
    // The first vote after the promotion, and the first after the client has seen the promotion.
    assert_withheld(promoted, mutex.try_lock().await);
    assert_withheld(promoted, mutex.try_lock().await);

    replica.command(&["CLIENT", "KILL", "TYPE", "normal"]);

    let is_cut = |error: &Error| matches!(error.nodes(), [NodeError::Failed { .. }]);
    let mut tried = mutex.try_lock().await;
    while tried.as_ref().is_err_and(is_cut) {
        tried = mutex.try_lock().await;
    }
    assert_withheld(promoted, tried);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_behind_a_custom_client_does_not_vote_in_repeated_tries() {
    let primary = RedisServer::start();
    let replica = replica_past_quarantine(&primary);
    let client = PlainClient::connect(&replica.address()).await.unwrap();
    let node = RedisNode::with_client(client);
    let redsync = patient_builder()
        .nodes(node)
        .restart_guard(true)
        .build()
        .unwrap();
    assert_eq!(redsync.health_warnings().await.unwrap().len(), 1);
    let promoted = promote(&replica);

    for _ in 0..5 {
        assert_withheld(
            promoted,
            redsync
                .mutex("name")
                .expiry(SHORT)
                .timeout_factor(0.5)
                .try_lock()
                .await,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_replica_votes_again_after_the_quarantine() {
    let primary = RedisServer::start();
    let replica = replica_past_quarantine(&primary);
    let redsync = guarded(std::slice::from_ref(&replica)).await;
    redsync.health_warnings().await.unwrap();
    promote(&replica);

    let (took, locked) = timed(timeout(
        3 * DEADLINE,
        redsync
            .mutex("name")
            .expiry(SHORT)
            .timeout_factor(0.5)
            .lock(),
    ))
    .await;

    assert!(locked.expect("the call ends").unwrap().is_valid());
    // A former primary is assumed to serve for 12 s more.
    assert!(took < secs(16), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_evicts_keys_causes_a_health_warning() {
    let builder = RedisServer::builder()
        .config("maxmemory", "100mb")
        .config("maxmemory-policy", "allkeys-lru");
    let server = builder.start();
    let redsync = client_for([server.url()]);

    let health_warnings = redsync.health_warnings().await.unwrap();

    assert_eq!(health_warnings.len(), 1);
    assert_contains(
        &health_warnings[0].to_string(),
        &[&server.url(), "allkeys-lru", "noeviction"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_well_configured_server_causes_no_health_warning() {
    let servers = servers(3);
    let redsync = guarded(&servers).await;

    assert_eq!(redsync.health_warnings().await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newly_started_server_behind_a_custom_client_does_not_vote() {
    let server = RedisServer::start();
    let client = PlainClient::connect(&server.address()).await.unwrap();
    let node = RedisNode::with_client(client);
    let redsync = patient_builder()
        .nodes(node)
        .restart_guard(true)
        .build()
        .unwrap();

    let error = redsync.mutex("name").try_lock().await.unwrap_err();

    assert_matches!(error.nodes(), [NodeError::Withheld { wait: Some(_), .. }]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_behind_a_custom_client_votes_after_the_quarantine() {
    let server = RedisServer::start();
    let client = PlainClient::connect(&server.address()).await.unwrap();
    let node = RedisNode::with_client(client);
    let redsync = patient_builder()
        .nodes(node)
        .restart_guard(true)
        .build()
        .unwrap();

    let locked = soon(
        redsync
            .mutex("name")
            .expiry(secs(3))
            .timeout_factor(0.5)
            .wait(secs(600))
            .lock(),
    )
    .await;

    assert!(locked.unwrap().is_valid());
}

/// Returns for how long the client believes that its only server has kept all leases.
async fn known_uptime(redsync: &Redsync) -> Duration {
    let read = async {
        loop {
            // The first request may still find a closed connection.
            if let Uptime::AtLeast(uptime) =
                redsync.inspect("name").await.unwrap().nodes()[0].uptime
            {
                return uptime;
            }
            tokio::time::sleep(secs(1) / 100).await;
        }
    };
    soon(read).await
}

/// True if the client of `url` takes `event` for a failover of `server`, once it has reconnected.
async fn counts_as_failover(
    server: &RedisServer,
    url: String,
    event: impl FnOnce(&RedisServer),
) -> bool {
    let redsync = client_for([url]);
    // The uptime must have something to lose.
    tokio::time::sleep(secs(1).saturating_sub(known_uptime(&redsync).await)).await;
    let began = std::time::Instant::now();

    event(server);
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    // This request makes the client notice that its connection is closed.
    redsync.inspect("name").await.unwrap();

    known_uptime(&redsync).await <= began.elapsed()
}

/// Requests a snapshot as `redis-cli --rdb` does. The server takes a new replication id, and
/// forgets its former one.
fn back_up(server: &RedisServer) {
    let id = || {
        let info = server.info("replication");
        info.lines()
            .find(|line| line.starts_with("master_replid:"))
            .unwrap()
            .to_owned()
    };
    let before = id();

    let mut connection = TcpStream::connect(server.address()).unwrap();
    connection.write_all(b"SYNC\r\n").unwrap();

    wait_until("the server has a new replication id", DEADLINE, || {
        id() != before
    });
    assert!(
        server
            .info("replication")
            .contains(&format!("master_replid2:{}", "0".repeat(40)))
    );
}

/// Makes `server` a replica for a moment, with `command`.
fn demote_and_promote(server: &RedisServer, command: &str) {
    let primary = Proxy::before(server);
    primary.refuse();
    server.command(&[command, "127.0.0.1", &primary.port().to_string()]);
    server.command(&[command, "NO", "ONE"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_no_failover() {
    let server = RedisServer::start();

    assert!(!counts_as_failover(&server, server.url(), back_up).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_no_failover_behind_a_proxy() {
    let server = RedisServer::start();
    let front = Front::before(
        &server,
        &[Quirk::Refuses("HELLO", "ERR unknown command 'hello'")],
    );

    assert!(!counts_as_failover(&server, front.url(), back_up).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_hides_no_failover() {
    for command in ["REPLICAOF", "SLAVEOF"] {
        let server = RedisServer::start();
        let event = |server: &RedisServer| {
            demote_and_promote(server, command);
            back_up(server);
        };

        assert!(
            counts_as_failover(&server, server.url(), event).await,
            "{command}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_a_reset_of_the_counts_hide_no_failover() {
    let server = RedisServer::start();
    let event = |server: &RedisServer| {
        demote_and_promote(server, "REPLICAOF");
        server.command(&["CONFIG", "RESETSTAT"]);
        back_up(server);
    };

    assert!(counts_as_failover(&server, server.url(), event).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_counts_as_a_failover_if_the_server_hides_its_counts() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::InfoWithoutSection("Commandstats")]);

    assert!(counts_as_failover(&server, front.url(), back_up).await);
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_adopted_if_a_majority_remains_without_a_node_that_has_just_failed_over() {
    for (failed_over, is_adopted) in [(1, true), (2, false)] {
        let clock = TokioClock::new();
        let nodes = [(); 3].map(|()| Scripted::with_clock(clock.clone()));
        let redsync = client_on(&clock, nodes.to_vec());
        let lease = redsync.mutex("name").held().await.into_lease();
        for node in &nodes[..failed_over] {
            node.hangs_in_a_failover();
            node.restart();
        }

        let adopted = redsync.adopt(&lease).await;

        assert_eq!(adopted.is_ok(), is_adopted, "{adopted:?}");
    }
}
