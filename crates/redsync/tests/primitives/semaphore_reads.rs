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
fn a_permit_of_an_idle_semaphore_writes_only_its_slot() {
    let server = RedisServer::start();
    simulate(async |network| {
        let semaphore = idle(&network.client(&server.url()), SLOTS).await;
        let before = scripts(&server);

        let permit = semaphore.acquire().await.unwrap();
        sleep(ms(50)).await;

        // The release of the door and the renewal of the capacity lease are scripts.
        assert_eq!(scripts(&server), before);
        permit.release().await.unwrap();
    });
}

#[test]
fn a_caller_of_an_idle_semaphore_does_not_pass_one_that_is_at_the_door() {
    let server = RedisServer::start();
    simulate(async |network| {
        let semaphore = idle(&network.client(&server.url()), SLOTS).await;
        let door = network
            .client(&server.url())
            .mutex("pool")
            .expiry(secs(600));
        let _earlier = door.lock().await.unwrap();

        let acquired = semaphore.wait(secs(100)).acquire().await;

        assert_eq!(acquired.unwrap_err().kind(), ErrorKind::Taken);
    });
}

#[test]
fn a_caller_checks_the_size_again_after_50_ms() {
    let server = RedisServer::start();
    simulate(async |network| {
        let semaphore = idle(&network.client(&server.url()), 3).await;
        sleep(ms(50)).await;
        server.command(&["DEL", "{pool}:redsync:slots"]);
        let _larger = idle(&network.client(&server.url()), 4).await;

        let acquired = semaphore.acquire().await;

        assert_eq!(acquired.unwrap_err().kind(), ErrorKind::Invalid);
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

#[test]
fn a_handle_takes_the_door_again_after_its_capacity_lease_has_ended() {
    let server = RedisServer::start();
    simulate(async |network| {
        let semaphore = idle(&network.client(&server.url()), SLOTS).await;
        sleep(secs(601)).await;
        let before = scripts(&server);

        let _permit = semaphore.acquire().await.unwrap();
        sleep(ms(50)).await;

        assert_eq!(scripts(&server) - before, 2);
    });
}
