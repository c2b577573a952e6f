//! Clients contend for a mutex and call a job, while another program makes the server evict keys. The
//! test counts what happens outside Redis. A user without the ledger runs too, but only for comparison.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use futures_util::future::join_all;
use redsync::{Error, Redsync};
use redsync_testkit::{Client, Cluster, RedisServer, ms, secs, wait_until};
use tokio::time::sleep;

use crate::support::{DEADLINE, Held, assert_free, client_for};

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_jobs_survive_a_cache_that_turns_over() {
    check_each_policy(Pressure::Cache).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_jobs_survive_a_queue_that_fills_the_memory() {
    check_each_policy(Pressure::Queue).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_renews_while_its_lease_and_the_ledger_are_on_two_members() {
    let cluster = Cluster::start();
    for member in cluster.servers() {
        member.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
        member.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    }
    let redsync = client_for([format!("{}?failover=off", cluster.url())]);
    let mutex = redsync.mutex("name").expiry(secs(600));
    let guard = mutex.held().await;
    let slot = cluster.slot_of("name");
    let owner = cluster.owner(slot);
    assert_eq!(cluster.server(owner).keys().len(), 2);

    let moving = cluster.begin_move(slot, (owner + 1) % 3);
    moving.move_key("name");
    guard.extend().await.unwrap();
    moving.finish();

    guard.unlock().await.unwrap();
    assert_free(&mutex).await;
}

/// What fills the server's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pressure {
    /// Keys that expire later than the mutex, so that `volatile-ttl` evicts the mutex first.
    Cache,
    /// A list without an expiry, which is deleted after each fill.
    Queue,
}

#[derive(Default)]
struct Counts {
    fills: AtomicUsize,
    holders: AtomicUsize,
    holds: AtomicUsize,
    second_holders: AtomicUsize,
    lost_locks: AtomicUsize,
    repeated_jobs: AtomicUsize,
    is_job_recorded: AtomicBool,
    is_over: AtomicBool,
}

async fn check_each_policy(pressure: Pressure) {
    for policy in POLICIES {
        for keeps_ledger in [false, true] {
            let (counts, evicted) = run(pressure, policy, keeps_ledger).await;

            let holds = counts.holds.load(SeqCst);
            let second = counts.second_holders.load(SeqCst);
            let lost = counts.lost_locks.load(SeqCst);
            let repeated = counts.repeated_jobs.load(SeqCst);
            let figures = format!(
                "{pressure:?}, {policy}, ledger {keeps_ledger}: {evicted} evicted keys, {holds} holds, \
                 {second} second holders, {lost} lost locks, {repeated} repeated jobs"
            );
            println!("{figures}");
            if keeps_ledger {
                assert_eq!([second, lost, repeated], [0; 3], "{figures}");
                assert!(holds > 1 && evicted > 0, "{figures}");
            }
        }
    }
}

/// Runs one situation on a new server. Returns the counts, and the number of evicted keys.
async fn run(pressure: Pressure, policy: &str, keeps_ledger: bool) -> (Arc<Counts>, u64) {
    let server = RedisServer::builder()
        .config("maxmemory", "4mb")
        .config("maxmemory-policy", policy)
        .user("old", "secret", WITHOUT_LEDGER)
        .start();
    let url = match keeps_ledger {
        true => server.url(),
        false => server.url().replace("://", "://old:secret@"),
    };
    let clients = Vec::from_iter((0..CLIENTS).map(|_| client_for([url.clone()])));
    let counts = Arc::new(Counts::default());

    let writer = Client::connect(server.address()).unwrap();
    let shared = Arc::clone(&counts);
    let filler = tokio::task::spawn_blocking(move || fill(writer, pressure, &shared));
    let filling = async {
        filler.await.unwrap();
        counts.is_over.store(true, SeqCst);
    };
    tokio::join!(
        filling,
        join_all(clients.iter().map(|client| contend(client, &counts))),
        join_all(clients.iter().map(|client| call_job(client, &counts))),
    );

    let stats = server.info("stats");
    let evicted = stats
        .lines()
        .find_map(|line| line.strip_prefix("evicted_keys:"));
    (counts, evicted.unwrap().trim().parse().unwrap())
}

/// Writes twice the server's memory again and again, until there have been enough holds.
fn fill(mut writer: Client, pressure: Pressure, counts: &Counts) {
    wait_until("there is a holder and a run record", DEADLINE, || {
        counts.holds.load(SeqCst) > 0 && counts.is_job_recorded.load(SeqCst)
    });

    let value = "x".repeat(32 * 1024);
    for round in 0..MAX_FILLS {
        if counts.holds.load(SeqCst) >= HOLDS {
            return;
        }
        for number in 0..256 {
            let key = format!("cache:{round}:{number}");
            let reply = match pressure {
                Pressure::Cache => writer.ask(&["SET", &key, &value, "EX", "3600"]),
                Pressure::Queue => writer.ask(&["RPUSH", "queue", &value]),
            };
            let reply = reply.unwrap();
            let is_expected = reply.error().is_none_or(|error| error.contains("OOM"));
            assert!(is_expected, "{:?}", reply.error());
        }
        if pressure == Pressure::Queue {
            writer.ask(&["DEL", "queue"]).unwrap();
        }
        counts.fills.fetch_add(1, SeqCst);
    }
}

/// Takes the mutex again and again. Each hold includes a whole fill.
async fn contend(redsync: &Redsync, counts: &Counts) {
    // The wait is short, because a waiter does not notice that its queue was evicted.
    let mutex = redsync.mutex("mutex").expiry(secs(600)).wait(ms(50));
    while !counts.is_over.load(SeqCst) {
        // A full server refuses a new lock, which is no fault.
        let Ok(guard) = mutex.lock().await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        if counts.holders.fetch_add(1, SeqCst) > 0 {
            counts.second_holders.fetch_add(1, SeqCst);
        }
        let until = counts.fills.load(SeqCst) + 2;
        counts.holds.fetch_add(1, SeqCst);
        while counts.fills.load(SeqCst) < until && !counts.is_over.load(SeqCst) {
            sleep(POLL_INTERVAL).await;
        }

        let extended = guard.extend().await;
        counts.holders.fetch_sub(1, SeqCst);
        let unlocked = guard.unlock().await;
        // `NoQuorum` means that the server has failed, and says nothing about the lease.
        let mut errors = extended.err().into_iter().chain(unlocked.err());
        if errors.any(|error| !matches!(error, Error::NoQuorum { .. })) {
            counts.lost_locks.fetch_add(1, SeqCst);
        }
    }
}

/// Calls a job whose period outlasts the test.
async fn call_job(redsync: &Redsync, counts: &Counts) {
    let job = redsync.once("job", secs(1_000 * 24 * 3_600));
    while !counts.is_over.load(SeqCst) {
        // A job may run again until a run has been recorded.
        let was_recorded = counts.is_job_recorded.load(SeqCst);
        if let Ok(Some(turn)) = job.begin().await {
            if was_recorded {
                counts.repeated_jobs.fetch_add(1, SeqCst);
            }
            if turn.finish().await.is_ok() {
                counts.is_job_recorded.store(true, SeqCst);
            }
        }
        // The pause lets the server evict the record, which each call marks as used.
        sleep(ms(20)).await;
    }
}

const POLICIES: [&str; 4] = [
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];
const WITHOUT_LEDGER: &str = "~*mutex* ~*job* &* +@all";
const CLIENTS: usize = 4;
const HOLDS: usize = 12;

/// Ends a run in which the mutex is stuck.
const MAX_FILLS: usize = 300;

const POLL_INTERVAL: Duration = ms(1);
