//! Fences are unique and follow the order of acquisition, whatever happens to nodes and clocks.
//! Some tests count round trips.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use redsync::clock::{Clock, SystemClock};
use redsync::{Fence, Guard, Lease, Redsync};
use redsync_testkit::{RedisServer, ms, secs, servers};
use tokio::time::{sleep, timeout};

use crate::support::runtimes::current_thread;
use crate::support::wrong_clock::WrongClock;
use crate::support::{
    DEADLINE, Held, assert_contains, before_expiry, client_for, connect, soon, wait_for_release,
};

const COUNTER: &str = "{name}:redsync:fence";

async fn lock(redsync: &Redsync) -> Guard<Fence> {
    redsync.mutex("name").fenced().held().await
}

/// Takes and releases the lock. Returns its fence.
async fn take_fence(redsync: &Redsync) -> Fence {
    let guard = lock(redsync).await;
    let fence = guard.fence();
    guard.unlock().await.unwrap();
    fence
}

fn wall_micros() -> u64 {
    SystemClock.wall_micros()
}

fn counter(server: &RedisServer) -> Option<u64> {
    server.get(COUNTER).map(|text| text.parse().unwrap())
}

/// Returns how many scripts each server has run.
fn scripts(servers: &[RedisServer]) -> Vec<u64> {
    servers
        .iter()
        .map(|server| server.command_count("evalsha"))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_holder_has_a_larger_fence_than_the_one_before() {
    for nodes in [1, 2, 3, 5] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let mut last: Option<Fence> = None;
        for _ in 0..20 {
            let guard = lock(&redsync).await;
            let mine = guard.fence();
            assert!(last.is_none_or(|last| last < mine), "{last:?}, {mine:?}");
            guard.extend().await.unwrap();
            assert_eq!(guard.fence(), mine, "extending keeps the fence");
            guard.unlock().await.unwrap();
            last = Some(mine);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_counters_need_no_further_round_trip_for_a_fence() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // Connects to the nodes and loads the scripts.
    take_fence(&redsync).await;
    redsync.drain(DEADLINE).await;
    let before = scripts(&servers);
    for _ in 0..50 {
        take_fence(&redsync).await;
        // Waits for all answers, so that no request to a slow node overlaps the next round.
        redsync.drain(DEADLINE).await;
    }
    let asked: Vec<u64> = scripts(&servers)
        .iter()
        .zip(&before)
        .map(|(after, before)| after - before)
        .collect();
    assert_eq!(
        asked, [100; 3],
        "each lock runs one script to acquire and one to release"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_holder_raises_differing_counters_to_one_number() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    take_fence(&redsync).await;
    // Every counter is ahead of the clocks and of any proposal, and all differ.
    let ahead = wall_micros() + 60_000_000;
    for (server, further) in servers.iter().zip([0, 1_000, 2_000]) {
        server.set(COUNTER, &(ahead + further).to_string(), None);
    }

    let guard = lock(&redsync).await;
    let mine = guard.fence().as_u64();
    assert!(
        mine > ahead + 1_000,
        "{mine} is larger than a majority's counters, {ahead} and more"
    );
    redsync.drain(DEADLINE).await;
    let confirmed = servers
        .iter()
        .filter(|server| counter(server) == Some(mine))
        .count();
    assert!(
        confirmed >= 2,
        "{mine}: {:?}",
        servers.iter().map(counter).collect::<Vec<_>>()
    );
    guard.unlock().await.unwrap();

    let next = take_fence(&redsync).await.as_u64();
    assert!(next > mine);
    for server in &servers {
        assert!(
            counter(server).is_some_and(|counter| counter > ahead),
            "counters never decrease"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fences_stay_in_order_when_counters_run_ahead() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mut last = take_fence(&redsync).await.as_u64();
    for round in 0..60_u64 {
        // Raises one counter in turn, each time a second further.
        let server = &servers[(round % 3) as usize];
        server.set(
            COUNTER,
            &(wall_micros() + round * 1_000_000).to_string(),
            None,
        );
        let next = take_fence(&redsync).await.as_u64();
        assert!(next > last, "round {round}: {next} after {last}");
        last = next;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fences_stay_in_order_when_nodes_lose_their_counters_and_clocks_are_right() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mut last = take_fence(&redsync).await.as_u64();
    for round in 0..60_u64 {
        // Every other round, a majority loses its counters.
        for server in &servers[..=(round % 2) as usize] {
            match round % 3 {
                0 => server.set(COUNTER, "7", None),
                _ => drop(server.command(&["DEL", COUNTER])),
            }
        }
        let next = take_fence(&redsync).await.as_u64();
        assert!(next > last, "round {round}: {next} after {last}");
        last = next;
    }
}

/// A client whose wall clock is off by `by_micros`.
fn with_wrong_clock(servers: &[RedisServer], by_micros: i64) -> Redsync {
    let builder = Redsync::builder()
        .restart_guard(false)
        .clock(WrongClock::new(SystemClock, by_micros));
    builder
        .urls(servers.iter().map(RedisServer::url))
        .build()
        .unwrap()
}

const YEAR: i64 = 365 * 86_400 * 1_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn clients_with_clocks_a_year_off_keep_fences_unique_in_order_and_near_the_time() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let mut last = 0;
        for round in 0..30 {
            // A new client each time: once it has seen the nodes' clocks, it corrects its own.
            let by = [YEAR, -YEAR, 0][round % 3];
            let redsync = with_wrong_clock(&servers, by);
            let fence = take_fence(&redsync).await.as_u64();
            redsync.drain(DEADLINE).await;
            assert!(fence > last, "{fence} after {last}");
            let bound = wall_micros() + 1_000_000 + 30;
            for server in &servers {
                assert!(
                    counter(server).unwrap() <= bound,
                    "{:?} with a bound of {bound}",
                    counter(server)
                );
            }
            last = fence;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_with_wrong_clocks_get_fences_in_order() {
    let servers = servers(3);
    let first = connect(&servers).await;
    let holder = lock(&first).await;
    let had = Arc::new(Mutex::new(vec![holder.fence().as_u64()]));
    let mut waiting = Vec::new();
    for by in [YEAR, 0, -YEAR, 0, YEAR, -YEAR] {
        let (redsync, had) = (with_wrong_clock(&servers, by), Arc::clone(&had));
        waiting.push(tokio::spawn(async move {
            let guard = lock(&redsync).await;
            had.lock().unwrap().push(guard.fence().as_u64());
            guard.unlock().await.unwrap();
            redsync.drain(DEADLINE).await;
        }));
    }
    while first.inspect("name").await.unwrap().waiting() < 6 {
        sleep(ms(1)).await;
    }
    holder.unlock().await.unwrap();
    for waiting in waiting {
        soon(waiting).await.unwrap();
    }
    let had = had.lock().unwrap();
    assert!(had.is_sorted_by(|a, b| a < b), "{had:?}");
    let bound = wall_micros() + 1_000_000 + 7;
    assert!(
        servers
            .iter()
            .all(|server| counter(server).unwrap() <= bound)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_supplies_a_fence() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let (first, second) = (connect(&servers).await, connect(&servers).await);
        let holder = lock(&first).await;
        let fence = holder.fence();
        let waiting = tokio::spawn(async move { lock(&second).await });
        while first.inspect("name").await.unwrap().waiting() == 0 {
            sleep(ms(1)).await;
        }
        holder.unlock().await.unwrap();
        let next = before_expiry(waiting).await.unwrap();
        assert!(fence < next.fence());
        next.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfenced_holder_hands_over_to_a_fenced_waiter() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let (plain, other) = (connect(&servers).await, connect(&servers).await);
        for _ in 0..3 {
            // Waits for all nodes. A grant that arrives late would skip the waiter.
            let holder = plain.mutex("name").fail_fast(false).held().await;
            let mutex = other.mutex("name").fenced();
            let waiting = tokio::spawn(async move { mutex.held().await });
            redsync_testkit::wait_until("the waiter is in the queue", DEADLINE, || {
                servers.iter().all(|server| server.waiting("name") == 1)
            });
            holder.unlock().await.unwrap();
            // Far less than the expiry.
            let next = timeout(secs(2), waiting)
                .await
                .expect("the waiter gets the lock")
                .unwrap();
            next.unlock().await.unwrap();
            // `unlock` returns at a majority, and the next holder needs every node.
            wait_for_release("every node is free", || {
                servers.iter().all(|server| server.get("name").is_none())
            });
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_holder_has_a_smaller_fence_than_the_next() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let mutex = redsync
        .mutex("name")
        .expiry(ms(600))
        .timeout_factor(0.5)
        .renew(false)
        .fenced();
    let lapsed = mutex.held().await;
    let next = take_fence(&redsync).await;
    assert!(lapsed.fence() < next);
    assert!(!lapsed.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_contains_the_fence() {
    let servers = servers(3);
    let (first, second) = (connect(&servers).await, connect(&servers).await);
    let guard = lock(&first).await;
    let fence = guard.fence();
    let line = guard.into_lease().to_string();
    let lease: Lease = line.parse().unwrap();
    assert_eq!(lease.fence(), Some(fence));
    let guard = second.mutex("name").fenced().adopt(&lease).await.unwrap();
    assert_eq!(guard.fence(), fence);
    guard.extend().await.unwrap();
    assert_eq!(guard.lease().fence(), Some(fence));
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_mutex_refuses_a_lease_without_a_fence() {
    let servers = servers(1);
    let redsync = connect(&servers).await;
    let lease = redsync.mutex("name").held().await.into_lease();
    let error = redsync
        .mutex("name")
        .fenced()
        .adopt(&lease)
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "invalid lease: it has no fence: the lock was taken without one"
    );
    redsync.mutex("name").release(&lease).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_with_a_truncated_fence_is_not_adopted() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let lease = lock(&redsync).await.into_lease();
    let line = lease.to_string();
    let cut: Lease = line[..line.len() - 3].parse().unwrap();
    let error = redsync.adopt(&cut).await.unwrap_err();
    assert_contains(&error, &["was it cut off?"]);
    let raised = lease.clone().with_fence(Fence::MAX);
    assert!(redsync.adopt(&raised).await.is_err());
    redsync.adopt(&lease).await.unwrap().unlock().await.unwrap();
    assert!(
        servers
            .iter()
            .all(|server| counter(server) < Some(Fence::MAX.as_u64()))
    );
}

/// A node loses its counter while a client waits. Other clients that came later may already have
/// larger fences.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_a_later_fence_although_the_node_lost_its_counter() {
    let servers = servers(1);
    let (first, second) = (connect(&servers).await, connect(&servers).await);
    let holder = lock(&first).await;
    let waiting = tokio::spawn(async move { lock(&second).await });
    while first.inspect("name").await.unwrap().waiting() == 0 {
        sleep(ms(1)).await;
    }
    // Longer than the second that a node's clock makes up for.
    sleep(ms(1_200)).await;
    // Stands for the fence of another holder, which the node loses with its data.
    let had = wall_micros();
    servers[0].flushall();
    servers[0].command(&["CLIENT", "KILL", "TYPE", "normal"]);
    servers[0].command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    let next = soon(waiting).await.unwrap();
    assert!(next.fence().as_u64() > had, "{} after {had}", next.fence());
    next.unlock().await.unwrap();
    drop(holder);
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_restores_the_counter_on_a_node_that_lost_it() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // Waits for all answers, so that the client learns which node lost its lease.
    let mutex = redsync
        .mutex("name")
        .expiry(secs(60))
        .fail_fast(false)
        .fenced();
    // Ahead of the clocks, so that the fence differs from the proposal.
    let ahead = (wall_micros() + 60_000_000).to_string();
    servers
        .iter()
        .for_each(|server| server.set(COUNTER, &ahead, None));
    let guard = mutex.held().await;
    servers[0].command(&["DEL", "name", COUNTER]);
    guard.extend().await.unwrap();
    redsync.drain(DEADLINE).await;
    assert_eq!(counter(&servers[0]), Some(guard.fence().as_u64()));
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_a_counter_for_its_retention() {
    let servers = servers(1);
    let redsync = connect(&servers).await;
    take_fence(&redsync).await;
    let left = servers[0].pttl(COUNTER);
    let days = |days: i64| days * 86_400_000;
    assert!((days(29)..=days(30)).contains(&left), "{left}");
    let mutex = redsync.mutex("name").fence_retention(secs(60)).fenced();
    mutex.held().await.unlock().await.unwrap();
    assert!((1..=60_000).contains(&servers[0].pttl(COUNTER)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retention_shorter_than_the_expiry_is_refused() {
    let servers = servers(1);
    let mutex = connect(&servers)
        .await
        .mutex("name")
        .fence_retention(secs(1));
    let error = mutex.fenced().lock().await.unwrap_err();
    let message =
        "invalid fence_retention: 1s is too short; use at least the expiry (8s), and at least 10 s";
    assert_eq!(error.to_string(), message);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfenced_lock_creates_no_counter() {
    let servers = servers(1);
    let redsync = connect(&servers).await;
    redsync.mutex("name").held().await.unlock().await.unwrap();
    assert_eq!(counter(&servers[0]), None);
}

/// Returns how many fence confirmations this process has counted.
fn confirmations(snapshotter: &Snapshotter) -> u64 {
    let counted = snapshotter
        .snapshot()
        .into_vec()
        .into_iter()
        .filter_map(|(key, _, _, value)| {
            let is_it = key.key().name() == "redsync_fence_confirmations_total";
            match value {
                DebugValue::Counter(count) if is_it => Some(count),
                _ => None,
            }
        });
    counted.sum()
}

/// Clients with 200 connections contend while one node per second is killed and restarted with its
/// data.
///
/// `REDSYNC_TEST_SECONDS` sets the duration for each number of nodes (default: 4).
#[test]
fn under_restarts_fences_grow_in_the_order_of_acquisition() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    // The recorder belongs to this thread, so all tasks run on it.
    metrics_0_24::with_local_recorder(&recorder, || {
        let runtime = current_thread();
        let seconds =
            std::env::var("REDSYNC_TEST_SECONDS").map_or(4, |seconds| seconds.parse().unwrap());
        for nodes in [1, 3, 5] {
            runtime.block_on(restarts(nodes, secs(seconds), &snapshotter));
        }
    });
}

async fn restarts(nodes: usize, time: Duration, snapshotter: &Snapshotter) {
    const CONNECTIONS: usize = 60;
    let servers: Vec<RedisServer> = (0..nodes)
        .map(|_| RedisServer::builder().persistent().start())
        .collect();
    let is_over = Arc::new(AtomicBool::new(false));
    // Clients append while they hold the lock, so the list has the order of acquisition.
    let (had, lapsed) = (
        Arc::new(Mutex::new(Vec::<Fence>::new())),
        Arc::new(AtomicUsize::new(0)),
    );
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS / nodes {
        let redsync = client_for(servers.iter().map(RedisServer::url));
        let (is_over, had, lapsed) = (Arc::clone(&is_over), Arc::clone(&had), Arc::clone(&lapsed));
        clients.push(tokio::spawn(async move {
            let mutex = redsync
                .mutex("name")
                .expiry(secs(3))
                .timeout_factor(0.25)
                .fenced();
            while !is_over.load(Ordering::Relaxed) {
                // The wait fails if a server is down for longer than the expiry.
                let Ok(guard) = mutex.lock().await else {
                    continue;
                };
                {
                    let mut had = had.lock().unwrap();
                    had.push(guard.fence());
                    if !guard.is_valid() {
                        // Another client may have acquired the lock in between and appended first.
                        had.pop();
                        lapsed.fetch_add(1, Ordering::Relaxed);
                    }
                }
                let _ = guard.unlock().await;
            }
            redsync.drain(secs(2)).await;
        }));
    }
    let (began, mut restarted) = (SystemClock.now(), 0);
    while SystemClock.now() < began + time {
        let before = had.lock().unwrap().len();
        sleep(ms(900)).await;
        // A slow machine needs longer to open so many connections again.
        while had.lock().unwrap().len() <= before + 10 {
            assert!(
                SystemClock.now() < began + time + 6 * DEADLINE,
                "the clients get the lock again"
            );
            sleep(ms(10)).await;
        }
        let server = &servers[restarted % nodes];
        server.kill();
        // The time for which the server is down.
        sleep(ms(100)).await;
        server.restart();
        restarted += 1;
    }
    is_over.store(true, Ordering::Relaxed);
    for client in clients {
        timeout(secs(60), client)
            .await
            .expect("every task ends")
            .unwrap();
    }
    let had = had.lock().unwrap();
    println!(
        "{nodes} nodes, {restarted} restarts: {} acquisitions, {} confirmations, {} expired before they were recorded",
        had.len(),
        confirmations(snapshotter),
        lapsed.load(Ordering::Relaxed),
    );
    if let Some(pair) = had.windows(2).find(|pair| pair[0] >= pair[1]) {
        panic!("{} was followed by {}", pair[0], pair[1]);
    }
    assert_eq!(
        had.iter().collect::<BTreeSet<_>>().len(),
        had.len(),
        "every fence is unique"
    );
}
