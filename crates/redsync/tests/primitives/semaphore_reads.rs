//! Counts a semaphore's requests. A try and `taken_permits` read all slots in one request, where that is safe.

use redsync::{ErrorKind, Permit, Redsync, Semaphore};
use redsync_testkit::{Front, RedisServer, ms, secs, servers};
use tokio::time::{Instant, sleep};

use crate::support::network::simulate;
use crate::support::{DEADLINE, client_for, connect_to};

const SLOTS: u32 = 100;

fn pool(redsync: &Redsync) -> Semaphore {
    redsync.semaphore("pool", SLOTS).expiry(DEADLINE * 10)
}

async fn take(redsync: &Redsync, count: u32) -> Vec<Permit> {
    let mut held = Vec::new();
    for _ in 0..count {
        held.push(pool(redsync).acquire_now().await.unwrap());
    }
    redsync.drain(DEADLINE).await;
    held
}

fn scripts(server: &RedisServer) -> u64 {
    server.command_counts(["eval", "evalsha"]).iter().sum()
}

#[tokio::test]
async fn a_refused_try_runs_two_scripts() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let _held = take(&redsync, SLOTS).await;
    let before = scripts(&server);

    assert!(pool(&redsync).try_acquire().await.unwrap().is_none());

    assert_eq!(scripts(&server) - before, 2);
}

#[tokio::test]
async fn an_observer_counts_the_permits_without_a_script_for_each_slot() {
    let server = RedisServer::start();
    let _held = take(&connect_to(&server).await, 7).await;
    let observer = connect_to(&server).await;
    // The first call finds out that the server is not sharded. The second one follows its replies.
    for _ in 0..2 {
        pool(&observer).taken_permits().await.unwrap();
    }
    let before = scripts(&server);

    assert_eq!(pool(&observer).taken_permits().await.unwrap(), 7);

    assert_eq!(scripts(&server) - before, 2);
}

#[tokio::test]
async fn slots_on_several_shards_are_read_one_by_one() {
    let shards = servers(3);
    let front = Front::before_shards(&shards, &[]);
    let redsync = client_for([front.url()]);
    let _held = take(&redsync, 40).await;
    let before: u64 = shards.iter().map(scripts).sum();

    assert_eq!(pool(&redsync).taken_permits().await.unwrap(), 40);

    assert!(shards.iter().map(scripts).sum::<u64>() - before >= u64::from(SLOTS));
}

#[tokio::test]
async fn counting_permits_writes_nothing() {
    let server = RedisServer::start();
    let observer = connect_to(&server).await;

    for _ in 0..3 {
        pool(&observer).taken_permits().await.unwrap();
    }

    let persistence = server.command(&["INFO", "persistence"]);
    assert!(
        persistence
            .text()
            .contains("rdb_changes_since_last_save:0\r")
    );
}

/// Returns a semaphore whose last caller has found it idle a moment ago.
async fn idle(redsync: &Redsync, slots: u32) -> Semaphore {
    let semaphore = redsync.semaphore("pool", slots).expiry(secs(600));
    for _ in 0..2 {
        semaphore.acquire().await.unwrap().release().await.unwrap();
        sleep(ms(10)).await;
    }
    semaphore
}

#[test]
fn a_caller_that_finds_its_slot_taken_is_served_before_a_later_one() {
    let server = RedisServer::start();
    simulate(async |network| {
        let earlier = idle(&network.client(&server.url()), 1).await;
        let [holder, later] = [(); 2].map(|()| network.client(&server.url()));
        later.check_nodes().await.unwrap();
        let [holder, later] = [holder, later].map(|it| it.semaphore("pool", 1).expiry(secs(600)));
        let held = holder.acquire().await.unwrap();
        sleep(ms(100)).await;

        let first = tokio::select! {
            _ = earlier.acquire() => "earlier",
            // Half a round trip later.
            _ = async { sleep(ms(1)).await; later.acquire().await } => "later",
            _ = async { sleep(ms(100)).await; drop(held); sleep(secs(10)).await } => "nobody",
        };

        assert_eq!(first, "earlier");
    });
}

#[test]
fn each_permit_stores_a_lost_size_again() {
    let server = RedisServer::start();
    simulate(async |network| {
        let semaphore = idle(&network.client(&server.url()), 3).await;
        server.command(&["DEL", "{pool}:redsync:slots"]);
        let _permit = semaphore.acquire().await.unwrap();
        sleep(secs(2)).await;

        let larger = network.client(&server.url()).semaphore("pool", 4);

        let refusal = larger.acquire().await.unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::Invalid);
    });
}

#[test]
fn a_caller_does_not_find_the_door_taken_by_its_own_last_call() {
    let server = RedisServer::start();
    simulate(async |network| {
        let redsync = network.client(&server.url());
        let semaphore = redsync.semaphore("pool", 1).expiry(secs(600));
        drop(semaphore.acquire().await.unwrap());

        let began = Instant::now();
        for _ in 0..10 {
            drop(semaphore.acquire().await.unwrap());
        }

        // A round trip takes 2 ms.
        assert!(began.elapsed() < ms(30), "{:?}", began.elapsed());
    });
}
