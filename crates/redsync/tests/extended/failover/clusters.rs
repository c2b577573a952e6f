//! Locks on a Redis Cluster: slots move, and primaries fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::{DEADLINE, Held, assert_contains, assert_free, assert_matches};
use redsync::inspect::Search;
use redsync::node::{Node, OwnerLabel, drawn_reader_token};
use redsync::redis::RedisNode;
use redsync::{Error, NodeError, Redsync};
use redsync_testkit::{Cluster, RedisServer, Reply, SlotMove, Stopwatch, ms, secs, wait_until};
use tokio::time::timeout;

const EXPIRY: Duration = secs(8);

async fn connect_guarded(cluster: &Cluster) -> Redsync {
    let builder = Redsync::builder().urls([cluster.url()]).max_expiry(EXPIRY);
    builder.connect().await.expect("the cluster answers")
}

/// Makes all servers look as if they had not failed over for an hour, so that the first lock does
/// not wait.
pub(super) async fn age_markers(cluster: &Cluster) {
    let redsync = connect_guarded(cluster).await;
    // Each primary gets its marker when the client connects to it.
    for number in 0..30 {
        let _ = redsync.mutex(format!("settle {number}")).try_lock().await;
    }
    primaries(cluster).for_each(RedisServer::age_markers);
}

/// The first primaries. Their replicas have higher numbers.
fn primaries(cluster: &Cluster) -> impl Iterator<Item = &RedisServer> {
    (0..3).map(|number| cluster.server(number))
}

const fn another(primary: usize) -> usize {
    (primary + 1) % 3
}

/// Returns the primary that owns the slot of `name`.
fn server_of<'a>(cluster: &'a Cluster, name: &str) -> &'a RedisServer {
    cluster.server(cluster.owner(cluster.slot_of(name)))
}

/// Returns a lock name whose slot belongs to the primary `owner`.
fn name_on(cluster: &Cluster, owner: usize) -> String {
    (0..)
        .map(|number| format!("name {number}"))
        .find(|name| cluster.owner(cluster.slot_of(name)) == owner)
        .unwrap()
}

/// Begins to move the slot of `name` to another primary.
fn begin_move<'a>(cluster: &'a Cluster, name: &str) -> SlotMove<'a> {
    let slot = cluster.slot_of(name);
    cluster.begin_move(slot, another(cluster.owner(slot)))
}

/// Fails unless one attempt gets the lock, and its release succeeds.
async fn take_and_release(mutex: &redsync::Mutex) {
    let guard = mutex.try_lock().await.unwrap().expect("the lock is free");
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_on_all_shards_are_taken_waited_for_handed_over_and_released() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let (first, second) = (
        connect_guarded(&cluster).await,
        connect_guarded(&cluster).await,
    );
    let mut tasks = Vec::new();
    for number in 0..30 {
        let name = format!("lock {number}");
        let [holder, waiter] =
            [&first, &second].map(|client| client.mutex(&name).expiry(EXPIRY).timeout_factor(0.5));
        tasks.push(tokio::spawn(async move {
            let guard = holder.lock().await?;
            let waiting = tokio::spawn(async move { waiter.lock().await });
            guard.extend().await?;
            guard.unlock().await?;
            waiting.await.expect("no panic")?.unlock().await
        }));
    }
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    // Releases of failed attempts run in the background.
    wait_until("only markers are left", EXPIRY / 2, || {
        primaries(&cluster)
            .flat_map(RedisServer::keys)
            .all(|key| key.ends_with(":redsync:marker"))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_has_the_locks_of_several_shards() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let guards = [
        redsync.mutex("a").held().await,
        redsync.mutex("b").held().await,
    ];

    let listed = redsync.list(&Search::everything()).await.unwrap();

    assert_eq!(listed.held().count(), 2, "{listed:?}");
    drop(guards);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_survives_that_its_slot_moves_back_and_forth() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let (first, second) = (
        connect_guarded(&cluster).await,
        connect_guarded(&cluster).await,
    );
    let slot = cluster.slot_of("name");
    let mutex = first.mutex("name").expiry(EXPIRY);
    let guard = mutex.held().await;
    let waiting = tokio::spawn({
        let mutex = second.mutex("name").expiry(EXPIRY);
        async move { mutex.lock().await }
    });
    let from = cluster.owner(slot);
    wait_until("the waiter is in the queue", DEADLINE, || {
        cluster.server(from).waiting("name") == 1
    });
    let to = another(from);
    for owner in [to, from, to] {
        cluster.move_slot(slot, owner);
        guard.extend().await.unwrap();
        assert!(!waiting.is_finished(), "two clients hold the lock");
        wait_until(
            "the waiter is in the queue on the new server",
            DEADLINE,
            || cluster.server(owner).waiting("name") == 1,
        );
    }
    guard.unlock().await.unwrap();
    waiting.await.unwrap().unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_extend_their_leases_while_their_slot_is_moving() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let read = redsync.rw_mutex("name").read().expiry(EXPIRY);
    let (plain, fenced) = (read.held().await, read.fenced().held().await);
    let moving = begin_move(&cluster, "name");

    plain.extend().await.unwrap();
    fenced.extend().await.unwrap();

    moving.finish();
    plain.unlock().await.unwrap();
    fenced.unlock().await.unwrap();
}

/// Writes a waiter's entry into the queue of the lock `name`, in the format of `queue.lua`. The
/// waiter proposes no fence, and has no channel for pushes.
fn enqueue(server: &RedisServer, ticket: &str, token: &str, deadline: u64) {
    let (round, expiry, fence, retention, contact) = (1, EXPIRY.as_millis(), 0, 0, "");
    let entry = format!("{token}\0{deadline}:{round}:{expiry}:{fence}:{retention}:{contact}");
    server.command(&["ZADD", "{name}:redsync:line", ticket, token, ticket, &entry]);
}

/// Deadlines of queue entries, in microseconds since 1970.
const LONG_AGO: u64 = 1;
const FAR_AHEAD: u64 = 9_000_000_000_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_gets_the_lease_while_the_slot_moves_is_among_the_readers() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let first = redsync
        .rw_mutex("name")
        .read()
        .fenced()
        .expiry(EXPIRY)
        .held()
        .await;
    // A writer whose queue entry has expired, and a reader behind it that asks by itself.
    let next = drawn_reader_token(&OwnerLabel::new("next").unwrap(), 0, true);
    let server = server_of(&cluster, "name");
    enqueue(server, "1", "writer", LONG_AGO);
    enqueue(server, "2", next.as_str(), FAR_AHEAD);
    let moving = begin_move(&cluster, "name");

    first.unlock().await.unwrap();

    let ends = server.command(&["ZSCORE", "{name}:redsync:readers", next.as_str()]);
    assert!(
        !matches!(ends, Reply::Nil | Reply::Error(_)),
        "the reader has no lease of its own: {ends:?}"
    );
    moving.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_hold_begins_while_the_slot_moves() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let mutex = redsync.mutex("name").expiry(EXPIRY);
    let began = Stopwatch::start();
    let guard = mutex.hold_at_least(EXPIRY * 2).held().await;
    let moving = begin_move(&cluster, "name");

    guard.unlock().await.unwrap();

    moving.finish();
    let left = server_of(&cluster, "name").pttl("name").max(0);
    assert!(
        began.elapsed() + ms(left.unsigned_abs()) > EXPIRY * 2 - ms(100),
        "the lease ends in {left} ms"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn permits_are_counted_across_the_move_of_their_slot() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let semaphore = connect_guarded(&cluster)
        .await
        .semaphore("name", 8)
        .expiry(EXPIRY);
    let _permit = semaphore.acquire_many(3).await.unwrap();
    let moving = begin_move(&cluster, "name");

    let counting = async move { semaphore.taken_permits().await };
    let taken = through_move(&cluster, counting, || moving.finish()).await;

    assert_eq!(taken.unwrap(), 3);
}

/// Counts the requests that members have refused with `TRYAGAIN`, or received after an `ASK`.
fn detours(cluster: &Cluster) -> u64 {
    let of = |server: &RedisServer| {
        let errors = server.info("errorstats");
        let tries = errors
            .lines()
            .find_map(|line| line.strip_prefix("errorstat_TRYAGAIN:count=")?.parse().ok());
        tries.unwrap_or(0) + server.command_count("asking")
    };
    primaries(cluster).map(of).sum()
}

/// Runs `request` until it has been refused several times, then `end_move`. Returns the request's
/// result.
async fn through_move<T: Send + 'static>(
    cluster: &Cluster,
    request: impl Future<Output = T> + Send + 'static,
    end_move: impl FnOnce(),
) -> T {
    let (before, request) = (detours(cluster), tokio::spawn(request));
    wait_until("the client tries again", DEADLINE, || {
        detours(cluster) > before + 4 || request.is_finished()
    });
    assert!(
        !request.is_finished(),
        "the request has ended while the slot moves"
    );
    end_move();
    request.await.unwrap()
}

/// A lock whose requests may take as long as the test.
fn patient(redsync: &Redsync, name: &str) -> redsync::Mutex {
    redsync
        .mutex(name)
        .expiry(EXPIRY)
        .timeout_factor(0.9)
        .renew(false)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_outlasts_tryagain_and_then_moved() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    // TRYAGAIN from the owner, then MOVED: it has only some of the keys that a release names.
    let guard = patient(&redsync, "a").held().await;
    let moving = begin_move(&cluster, "a");
    through_move(&cluster, async move { guard.unlock().await }, || {
        moving.finish();
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_outlasts_ask_tryagain_and_then_moved() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    // ASK, TRYAGAIN from the importer, then MOVED.
    let guard = patient(&redsync, "b").held().await;
    let moving = begin_move(&cluster, "b");
    moving.move_key("b");
    through_move(&cluster, async move { guard.unlock().await }, || {
        moving.finish();
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_outlasts_a_move_that_is_cancelled() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    // ASK, then MOVED from an importer that has given up. The owner keeps the slot.
    let (slot, mutex) = (cluster.slot_of("c"), patient(&redsync, "c"));
    let (owner, _moving) = (cluster.owner(slot), begin_move(&cluster, "c"));
    let cancel = |member| {
        drop(
            cluster
                .server(member)
                .command(&["CLUSTER", "SETSLOT", &slot.to_string(), "STABLE"]),
        );
    };
    cancel(another(owner));
    let tried = through_move(&cluster, async move { mutex.try_lock().await }, || {
        cancel(owner);
    })
    .await;
    assert!(tried.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_follows_moved_and_then_ask() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    // MOVED, then ASK from the new owner.
    let slot = cluster.slot_of("d");
    cluster.move_slot(slot, another(cluster.owner(slot)));
    let _moving = begin_move(&cluster, "d");
    assert_free(&patient(&redsync, "d")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_down_is_not_answered_with_the_url_that_the_user_has_written() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let slot = cluster.slot_of("name");
    cluster
        .server(cluster.owner(slot))
        .command(&["CLUSTER", "DELSLOTS", &slot.to_string()]);

    let error = patient(&redsync, "name")
        .try_lock()
        .await
        .unwrap_err()
        .to_string();

    assert!(
        error.contains("CLUSTERDOWN") && !error.contains("in place of"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_two_clients_hold_a_lock_while_its_slot_moves_under_load() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let names: Vec<String> = (0..6).map(|number| format!("lock {number}")).collect();
    let rivals = [
        connect_guarded(&cluster).await,
        connect_guarded(&cluster).await,
        connect_guarded(&cluster).await,
    ];
    let is_over = Arc::new(AtomicBool::new(false));
    // How many clients have had their lock often enough.
    let served = Arc::new(AtomicUsize::new(0));
    let mut clients = Vec::new();
    for name in &names {
        // Taken by the client that holds the lock.
        let held = Arc::new(AtomicBool::new(false));
        for rival in &rivals {
            let mutex = rival.mutex(name).expiry(EXPIRY).timeout_factor(0.5);
            let (held, is_over, served) =
                (Arc::clone(&held), Arc::clone(&is_over), Arc::clone(&served));
            clients.push(tokio::spawn(async move {
                let (mut acquired, mut slow) = (0, 0);
                while !is_over.load(Ordering::Relaxed) {
                    let guard = mutex
                        .lock()
                        .await
                        .expect("the slot moves, but the cluster is up");
                    assert!(
                        !held.swap(true, Ordering::SeqCst),
                        "two clients hold {:?}",
                        mutex.name()
                    );
                    tokio::task::yield_now().await;
                    held.store(false, Ordering::SeqCst);
                    match guard.unlock().await {
                        Ok(()) => {
                            acquired += 1;
                            served.fetch_add(usize::from(acquired == 6), Ordering::Relaxed);
                        }
                        // Requests wait until the slot has moved, and a busy machine may take long
                        // for that.
                        Err(error) if matches!(error.nodes(), [NodeError::Timeout { .. }]) => {
                            slow += 1;
                        }
                        Err(error) => panic!("the lease did not move with the slot: {error}"),
                    }
                }
                assert!(acquired > 5);
                slow
            }));
        }
    }
    let (began, mut round) = (Instant::now(), 0);
    // On a busy machine, the clients need more moves for their turns.
    while round < 30
        || (served.load(Ordering::Relaxed) < clients.len() && began.elapsed() < 3 * DEADLINE)
    {
        let slot = cluster.slot_of(&names[round % names.len()]);
        cluster.move_slot(slot, another(cluster.owner(slot)));
        round += 1;
    }
    is_over.store(true, Ordering::Relaxed);
    let mut slow = 0;
    for client in clients {
        slow += client.await.unwrap();
    }
    assert!(slow < 10, "{slow} releases timed out in {round} moves");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_s_locks_wait_after_its_failover_and_those_of_others_do_not() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let victim = cluster.owner(0);
    let (lost, kept) = (
        name_on(&cluster, victim),
        name_on(&cluster, another(victim)),
    );
    take_and_release(&redsync.mutex(&lost)).await;

    cluster.kill_primary(victim);
    take_and_release(&redsync.mutex(&kept)).await;
    cluster.await_failover(victim);
    let error = redsync.mutex(&lost).wait(secs(3)).lock().await.unwrap_err();
    assert_contains(&error, &["restarted or failed over"]);
    take_and_release(&redsync.mutex(&kept)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_when_its_primary_hangs_and_a_replica_takes_over() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let guard = redsync.mutex("name").expiry(EXPIRY).held().await;

    // It refuses nothing, so only the other servers can tell the client.
    server_of(&cluster, "name").pause();

    let lost = timeout(EXPIRY + secs(1), guard.lost()).await;
    assert!(
        lost.is_err(),
        "the new primary has not extended the lease in time"
    );
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_alone_makes_the_client_find_the_successor_of_a_hung_primary() {
    let cluster = Cluster::start();
    let node = RedisNode::open(&cluster.url()).unwrap();
    let name = redsync::LockName::new("name").unwrap();
    node.inspect(&name).await.unwrap();
    let primary = cluster.owner(cluster.slot_of("name"));
    cluster.server(primary).pause();
    cluster.await_failover(primary);

    // A node sets no deadline for its requests, so no error prompts the search.
    let ended = timeout(DEADLINE, node.inspect(&name)).await;

    let fault = ended.expect("the client asks the cluster").unwrap_err();
    assert!(fault.to_string().contains("has taken its place"), "{fault}");
    node.inspect(&name).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: the address 127.0.0.2"
)]
async fn locks_of_servers_without_names_are_taken_also_while_their_slots_move() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let set = |server: &RedisServer, name, value| server.accepts(&["CONFIG", "SET", name, value]);
    for server in primaries(&cluster) {
        server.command(&[
            "CONFIG",
            "SET",
            "cluster-preferred-endpoint-type",
            "hostname",
        ]);
    }
    // The client reaches the first server at another address than the others.
    let first = cluster.server(0);
    assert!(
        set(first, "bind", "127.0.0.1 127.0.0.2") && set(first, "cluster-announce-ip", "127.0.0.2")
    );
    let url = format!("redis+cluster://127.0.0.2:{}", first.port());
    let redsync = Redsync::builder()
        .urls([url])
        .max_expiry(EXPIRY)
        .connect()
        .await
        .unwrap();

    for number in 0..10 {
        let mutex = redsync.mutex(format!("lock {number}")).expiry(EXPIRY);
        take_and_release(&mutex).await;
    }
    let name = name_on(&cluster, 0);
    let mutex = redsync.mutex(&name).expiry(EXPIRY);
    // The first server answers `ASK 5798 ?:PORT`, and `MOVED 5798 ?:PORT` later.
    let moving = cluster.begin_move(cluster.slot_of(&name), 1);
    let guard = mutex.try_lock().await.unwrap().unwrap();
    moving.finish();
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_listed_twice_is_found() {
    let cluster = Cluster::start();
    let hosts = cluster.url();
    let (first, rest) = hosts.rsplit_once(',').unwrap();
    let other = format!("redis+cluster://{rest}");
    let error = Redsync::connect([first, &other]).await.unwrap_err();
    assert_matches!(error, Error::DuplicateNode { .. });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_cluster_is_named_as_such() {
    let server = RedisServer::start();
    let url = server.url().replace("redis://", "redis+cluster://");
    let node = RedisNode::open(&url).unwrap();
    let fault = node.identity().await.unwrap_err().to_string();
    assert!(
        fault.starts_with("this server is not part of a cluster (")
            && fault.ends_with("; write redis://HOST"),
        "{fault}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_go_on_after_a_pause_if_the_slot_with_a_server_s_marker_moves() {
    let cluster = Cluster::start();
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    let first = cluster.owner(0);
    let name = name_on(&cluster, first);
    let mutex = redsync.mutex(&name).expiry(EXPIRY);
    take_and_release(&mutex).await;

    let keys = cluster.server(first).keys();
    let marker = keys
        .iter()
        .find(|key| key.ends_with(":redsync:marker"))
        .unwrap();
    cluster.move_slot(cluster.slot_of(marker), another(first));
    let error = mutex.try_lock().await.unwrap_err().to_string();
    assert_contains(&error, &["restarted or failed over"]);
    age_markers(&cluster).await;
    let redsync = connect_guarded(&cluster).await;
    take_and_release(&redsync.mutex(&name).expiry(EXPIRY)).await;
}
