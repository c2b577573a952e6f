//! Contention over networks that are slow, differ between nodes and change all the time, in paused time.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redsync::Redsync;
use redsync_testkit::{RedisServer, ms, repetitions, secs, servers};
use tokio::time::{Instant, sleep};

use crate::support::network::{Condition, Network, simulate};
use crate::support::seed::seed;
use crate::support::{DEADLINE, wait_until_empty};

#[test]
fn under_changing_delays_holders_exclude_one_another_and_the_lock_never_stalls() {
    let (seed, mut random) = seed();
    println!("seed {seed}");
    let servers = servers(3);

    let mut gaps = Vec::new();
    for contenders in [3, 5, 8, 16] {
        let mut holds = simulate(async |network| {
            let contending = (0..contenders).map(|_| {
                let builder = network.builder().restart_guard(false);
                let locks = builder.urls(servers.iter().map(RedisServer::url)).build();
                contend(locks.unwrap(), StdRng::seed_from_u64(random.random()))
            });
            tokio::select! {
            holds = join_all(contending) => holds.concat(),
            () = change_delays(network, &servers, &mut random) => unreachable!(),
            }
        });

        holds.sort_by_key(|hold| hold.start);
        for pair in holds.windows(2) {
            assert!(pair[0].end <= pair[1].start, "two holders: {pair:?}");
            gaps.push(pair[1].start - pair[0].end);
        }
    }

    gaps.sort_unstable();
    let (usual, worst) = (gaps[gaps.len() * 9 / 10], gaps[gaps.len() - 1]);
    assert!(usual <= 3 * CLAIM_WINDOW, "a tenth of the gaps: {usual:?}");
    // A missed handover stalls the lock until the waiter's next heartbeat.
    assert!(worst < ms(1_500), "a stall of {worst:?}");
    wait_until_empty(&servers);
}

/// Takes the lock again and again, and returns when it has held it.
async fn contend(locks: Redsync, mut random: StdRng) -> Vec<Range<Instant>> {
    // The servers' clocks are real, so no key may expire while the machine stalls.
    let mutex = locks.mutex("name").expiry(secs(600));
    let end = Instant::now() + secs(repetitions(1, 2));
    let mut holds = Vec::new();
    while Instant::now() < end {
        let guard = mutex.lock().await.unwrap();
        let start = Instant::now();
        sleep(ms(random.random_range(1..5))).await;
        assert!(guard.is_valid());
        holds.push(start..Instant::now());
        guard.unlock().await.unwrap();
    }
    assert!(locks.drain(DEADLINE).await);
    holds
}

async fn change_delays(network: &Network, servers: &[RedisServer], random: &mut StdRng) {
    loop {
        for server in servers {
            network.set(
                server,
                Condition::RoundTrip(ms(random.random_range(0..=20))),
            );
        }
        sleep(ms(random.random_range(5..100))).await;
    }
}

/// A waiter yields a minority after a few round trips of the slowest node.
const CLAIM_WINDOW: Duration = ms(120);
