//! A try and `taken_permits` read all slots in one request, where that is safe.

use redsync::{Permit, Redsync, Semaphore};
use redsync_testkit::{Front, RedisServer, servers};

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
