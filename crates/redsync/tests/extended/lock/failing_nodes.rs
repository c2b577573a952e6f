//! Nodes that are killed, hung or restarted. A minority of them delays no lock. If a majority
//! fails, the error names each node and its cause.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::{
    DEADLINE, Held, assert_contains, assert_matches, assert_near_floor, connect, connect_to, timed,
    timed_both_ways, wait_for_release, wait_until_empty,
};
use redsync::node::FaultKind;
use redsync::{Error, LockOptions, Mutex, NodeError, Operation, Redsync, Wait};
use redsync_testkit::{RedisServer, Stopwatch, ms, secs, servers, temporary_directory};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};

/// A twentieth of the default expiry, 8 s.
const REQUEST_TIMEOUT: Duration = ms(400);

/// What a busy machine may add to a measured time.
const SLACK: Duration = ms(1500);

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_works_with_two_of_five_nodes_killed() {
    let servers = servers(5);
    let redsync = connect(&servers).await;
    servers[0].kill();
    servers[3].kill();

    let guard = redsync.mutex("name").held().await;
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();

    wait_for_release("the survivors are free", || {
        [1, 2, 4]
            .iter()
            .all(|&node| servers[node].keys().is_empty())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_outlives_the_kill_of_two_of_its_five_nodes() {
    let servers = servers(5);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").held().await;
    // `lock` returns at a majority. This waits for the other grants.
    assert!(redsync.drain(DEADLINE).await);

    servers[0].kill();
    servers[1].kill();

    guard.extend().await.unwrap();
    assert!(guard.is_valid());
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_three_of_five_killed_nodes_with_their_causes() {
    let servers = servers(5);
    let redsync = connect(&servers).await;
    for server in &servers[..3] {
        server.kill();
    }
    for server in &servers[..3] {
        wait_until_unreachable(&redsync, server).await;
    }

    let (took, locked) = timed(redsync.mutex("name").wait(Wait::tries(1)).lock()).await;

    let error = locked.unwrap_err();
    assert!(took < REQUEST_TIMEOUT + SLACK, "{took:?}");
    let Error::NoQuorum {
        nodes,
        total: 5,
        operation: Operation::Lock,
        ..
    } = &error
    else {
        panic!("{error:?}");
    };
    assert_eq!(nodes.len(), 3, "{error}");
    let message = error.to_string();
    assert_contains(
        &message,
        &["no quorum to take lock \"name\": 3 of 5 nodes failed, but 3 must answer"],
    );
    for server in &servers[..3] {
        assert_contains(
            &message,
            &[&server.url(), "cannot connect: connection refused"],
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_without_quorum_leaves_no_key_on_the_survivors() {
    let servers = servers(5);
    let redsync = connect(&servers).await;
    for server in &servers[..3] {
        server.kill();
    }

    redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    wait_until_empty(&servers[3..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn connecting_succeeds_with_a_minority_down() {
    let servers = servers(5);
    servers[1].kill();
    servers[4].kill();

    let redsync = connect(&servers).await;

    let guard = redsync.mutex("name").held().await;
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn connecting_fails_with_a_majority_down_and_names_those_nodes() {
    let servers = servers(3);
    servers[0].kill();
    servers[1].kill();

    let error = Redsync::connect(servers.iter().map(RedisServer::url))
        .await
        .unwrap_err();

    assert_matches!(
        error,
        Error::NoQuorum {
            operation: Operation::Connect,
            name: None,
            ..
        }
    );
    let (first, second) = (servers[0].url(), servers[1].url());
    assert_contains(
        &error,
        &[
            "no quorum to connect: 2 of 3",
            &first,
            &second,
            "connection refused",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_fails_with_a_majority_killed_and_the_guard_stays_valid() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").held().await;
    servers[0].kill();
    servers[1].kill();

    let error = guard.extend().await.unwrap_err();

    assert_matches!(
        error,
        Error::NoQuorum {
            operation: Operation::Extend,
            ..
        }
    );
    assert!(
        guard.is_valid(),
        "a failed extension leaves the guard valid"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_without_a_quorum_does_not_report_an_expired_lock() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    servers[0].kill();
    wait_until_unreachable(&redsync, &servers[0]).await;
    let guard = redsync.mutex("name").fail_fast(false).held().await;
    servers[1].kill();

    let error = guard.extend().await.unwrap_err();

    assert!(guard.is_valid());
    assert!(
        matches!(error, Error::NoQuorum { .. }),
        "two of three are down, but: {error}"
    );
}

/// Waits until `redsync` reports that it cannot connect. The first request only learns that the
/// connection broke.
async fn wait_until_unreachable(redsync: &Redsync, server: &RedisServer) {
    let began = Stopwatch::start();
    loop {
        let inspection = redsync.inspect("no matter which").await.unwrap();
        let is_noticed = inspection.nodes().iter().any(|report| {
            report.node == server.url() && report.answer.as_ref().is_err_and(is_unreachable)
        });
        if is_noticed {
            return;
        }
        assert!(began.net() < DEADLINE, "the client never noticed the kill");
    }
}

fn is_unreachable(error: &NodeError) -> bool {
    matches!(error, NodeError::Failed { source, .. } if source.kind() == FaultKind::Unreachable)
}

#[tokio::test(flavor = "multi_thread")]
async fn unlocking_without_a_quorum_returns_no_quorum() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").held().await;
    servers[0].kill();
    servers[1].kill();

    let (took, unlocked) = timed(guard.unlock()).await;

    let error = unlocked.unwrap_err();
    assert!(took < REQUEST_TIMEOUT + SLACK, "{took:?}");
    assert_matches!(
        error,
        Error::NoQuorum {
            operation: Operation::Unlock,
            ..
        }
    );
    wait_until_empty(&servers[2..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_node_does_not_delay_the_lock() {
    // The time-out of a request at this expiry. It is longer than `SLACK`.
    let (expiry, timeout) = (secs(3600), secs(2));
    let servers = servers(3);
    let mutex = connect(&servers).await.mutex("name").expiry(expiry);
    let healthy = connect_to(&servers[0]).await.mutex("other");
    servers[1].pause();
    let work = async |mutex: &Mutex| {
        let guard = mutex.held().await;
        guard.extend().await.unwrap();
        guard.unlock().await.unwrap();
    };

    // Long enough for the client to abandon the connection, and to time out on a new one.
    let (began, mut after_time_out, mut floors) = (Instant::now(), Vec::new(), Vec::new());
    while began.elapsed() < timeout * 4 {
        floors.push(timed(work(&healthy)).await.0);
        let (took, ()) = timed(work(&mutex)).await;

        assert!(
            took < SLACK,
            "{took:?}, {:?} after the node hung",
            began.elapsed()
        );
        after_time_out.extend((began.elapsed() > timeout).then_some(took));
        // Leaves the processors to other tests.
        tokio::time::sleep(ms(20)).await;
    }

    assert_near_floor(after_time_out, floors, ms(100));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_hung_nodes_and_their_request_deadline() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    servers[0].pause();
    servers[2].pause();

    let mutex = redsync
        .mutex("name")
        .with(LockOptions::new().wait(Wait::tries(1)));
    let (took, locked) = timed_both_ways(mutex.lock()).await;

    let error = locked.unwrap_err();
    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}");
    };
    let mut silent: Vec<&str> = nodes
        .iter()
        .filter(
            |node| matches!(node, NodeError::Timeout { after, .. } if *after == REQUEST_TIMEOUT),
        )
        .map(NodeError::node)
        .collect();
    silent.sort_unstable();
    let mut expected = [servers[0].url(), servers[2].url()];
    expected.sort_unstable();
    assert_eq!(silent, expected);
    let said = format!("{} did not answer within 400ms", servers[2].url());
    assert_contains(&error, &["no quorum to take lock \"name\"", &said]);
    assert!(
        took.real >= REQUEST_TIMEOUT && took.net < 2 * REQUEST_TIMEOUT + SLACK,
        "{took:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_deadline_is_a_share_of_the_expiry_between_50_ms_and_2_s() {
    for (expiry, share) in [(1, 50), (4, 200), (3600, 2000)] {
        let server = RedisServer::start();
        let redsync = connect_to(&server).await;
        server.pause();
        let options = LockOptions::new().expiry(secs(expiry)).wait(Wait::tries(1));
        let mutex = redsync.mutex("name").with(options);

        let (took, locked) = timed_both_ways(mutex.lock()).await;

        let share = ms(share);
        let error = locked.unwrap_err();
        assert_matches!(error.nodes(), [NodeError::Timeout { after, .. }] if *after == share);
        assert!(
            took.real >= share && took.net < share + SLACK,
            "{took:?} for {share:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_releases_leases_of_a_hung_majority_after_it_resumes() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync.mutex("name").expiry(secs(60)).timeout_factor(0.005);
    let guard = mutex.held().await;
    servers[0].pause();
    servers[1].pause();
    guard.unlock().await.unwrap_err();

    servers[0].resume();
    servers[1].resume();

    // The lease itself would last for a minute.
    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_uses_a_restarted_server_again_within_1500_ms() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let mutex = redsync.mutex("name");
    server.kill();
    let down = Instant::now();
    // Long enough that the pauses between connection attempts reach their maximum.
    while down.elapsed() < secs(2) {
        mutex.try_lock().await.unwrap_err();
        // The shortest default delay of a polling caller.
        tokio::time::sleep(ms(50)).await;
    }

    server.restart();
    let up = Stopwatch::start();
    let guard = loop {
        match mutex.try_lock().await {
            Ok(guard) => break guard,
            // The pause between two tries.
            Err(_) => tokio::time::sleep(ms(10)).await,
        }
        assert!(up.net() < DEADLINE, "the server was never used again");
    };

    assert!(up.net() < ms(1500), "{:?}", up.elapsed());
    assert!(guard.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_second_try_after_a_server_restart_succeeds() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let mutex = redsync.mutex("name").wait(Wait::tries(2));
    mutex.held().await.unlock().await.unwrap();

    server.restart();

    mutex.held().await.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_server_votes_again() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    servers[0].pause();
    // Enough unanswered requests that the client abandons the connection.
    let before = redsync.mutex("before").expiry(secs(1)).fail_fast(false);
    for _ in 0..4 {
        // On a busy machine, the other servers may miss the deadline of 250 ms, too.
        let _ = before.held().await.unlock().await;
    }

    servers[0].resume();

    let resumed = Stopwatch::start();
    loop {
        let guard = redsync.mutex("after").fail_fast(false).held().await;
        let has_voted = servers[0].get("after").is_some();
        guard.unlock().await.unwrap();
        if has_voted {
            break;
        }
        assert!(resumed.net() < DEADLINE, "the server never voted again");
    }
    wait_until_empty(&servers);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_replaces_a_silent_connection() {
    let server = RedisServer::start();
    let proxy = MutingProxy::to(&server);
    let redsync = Redsync::connect([&proxy.url]).await.unwrap();
    redsync.mutex("name").held().await.unlock().await.unwrap();
    // At this expiry, the request deadline is 50 ms.
    let mutex = redsync.mutex("name").expiry(secs(1));

    proxy.mute();

    let muted = Stopwatch::start();
    while mutex.try_lock().await.is_err() {
        assert!(muted.net() < DEADLINE, "the connection is never replaced");
    }
    assert!(muted.net() < secs(3), "{:?}", muted.elapsed());
}

/// A proxy whose existing connections can go silent, without data and without their end, while new
/// connections work. A firewall that forgot a connection behaves like this.
struct MutingProxy {
    url: String,
    generation: Arc<AtomicUsize>,
    _directory: TempDir,
}

impl MutingProxy {
    fn to(server: &RedisServer) -> Self {
        let directory = temporary_directory();
        let entrance = directory.path().join("proxy.sock");
        let exit = server.dir().join("redis.sock");
        let listener = UnixListener::bind(&entrance).unwrap();
        let generation = Arc::new(AtomicUsize::new(0));
        let current = Arc::clone(&generation);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = UnixStream::connect(&exit).await.unwrap();
                let (client, server) = (client.into_split(), server.into_split());
                for (from, to) in [(client.0, server.1), (server.0, client.1)] {
                    let own = current.load(Ordering::SeqCst);
                    tokio::spawn(carry(from, to, own, Arc::clone(&current)));
                }
            }
        });
        Self {
            url: format!("redis+unix://{}", entrance.display()),
            generation,
            _directory: directory,
        }
    }

    /// Silences all existing connections.
    fn mute(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }
}

async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    own: usize,
    current: Arc<AtomicUsize>,
) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let is_muted = current.load(Ordering::SeqCst) != own;
        if !is_muted && to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}
