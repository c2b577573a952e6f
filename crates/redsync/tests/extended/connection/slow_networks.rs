//! Contention over networks that are slow, differ between nodes and change all the time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::support::seed::seed;
use crate::support::{DEADLINE, Held, client_for, soon, wait_until_empty};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redsync::Redsync;
use redsync::clock::{Clock, Instant, SystemClock};
use redsync_testkit::{Proxy, ms, servers};

/// The longest delay that a proxy adds to a round trip.
const SLOWEST: Duration = ms(20);
/// A waiter yields a minority after a few round trips of the slowest node.
const CLAIM_WINDOW: Duration = ms(120);
const LONGEST_HOLD: Duration = ms(5);
const LONGEST_GAP: Duration = CLAIM_WINDOW.saturating_mul(3).saturating_add(LONGEST_HOLD);

/// The period for which a task held the lock, and the end of its guard.
#[derive(Clone, Copy, Debug)]
struct Hold {
    from: Instant,
    to: Instant,
    valid_until: Instant,
}

/// Lets `contenders` clients compete for `time`. Returns all their holds.
async fn contend(
    proxies: &[Proxy],
    contenders: usize,
    time: Duration,
    random: &mut StdRng,
) -> Vec<Hold> {
    let (holds, is_over) = (
        Arc::new(Mutex::new(Vec::new())),
        Arc::new(AtomicBool::new(false)),
    );
    let mut clients: Vec<Redsync> = Vec::new();
    for _ in 0..contenders {
        let client = client_for(proxies.iter().map(Proxy::url));
        client.check_nodes().await.unwrap();
        clients.push(client);
    }
    let mut tasks = Vec::new();
    for (who, client) in clients.iter().enumerate() {
        let (mutex, holds, is_over) = (
            // A request may take 2 s, so that a stall of the machine fails no release.
            client.mutex("name").owner(format!("contender-{who}")),
            Arc::clone(&holds),
            Arc::clone(&is_over),
        );
        let mut random = StdRng::seed_from_u64(random.random());
        tasks.push(tokio::spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                let guard = mutex.held().await;
                let from = SystemClock.now();
                // The work under the lock.
                tokio::time::sleep(LONGEST_HOLD.mul_f64(random.random_range(0.0..0.8))).await;
                let (to, valid_until) = (SystemClock.now(), guard.valid_until());
                holds.lock().unwrap().push(Hold {
                    from,
                    to,
                    valid_until,
                });
                guard.unlock().await.unwrap();
            }
        }));
    }
    // The time in which the clients contend.
    tokio::time::sleep(time).await;
    is_over.store(true, Ordering::Relaxed);
    for task in tasks {
        soon(task).await.unwrap();
    }
    for client in clients {
        assert!(client.drain(DEADLINE).await);
    }
    let mut holds = std::mem::take(&mut *holds.lock().unwrap());
    holds.sort_by_key(|hold| hold.from);
    holds
}

#[tokio::test(flavor = "multi_thread")]
async fn under_changing_delays_holders_exclude_one_another_and_the_lock_never_stalls() {
    let seconds = std::env::var("REDSYNC_TEST_SECONDS")
        .map_or(redsync_testkit::repetitions(4.0, 8.0), |seconds| {
            seconds.parse().unwrap()
        });
    let (seed, mut random) = seed();
    println!("seed {seed}");
    let servers = servers(3);
    let proxies: Arc<Vec<Proxy>> = Arc::new(servers.iter().map(Proxy::before).collect());
    let is_over = Arc::new(AtomicBool::new(false));
    let changing_delays = thread::spawn({
        let (proxies, is_over) = (Arc::clone(&proxies), Arc::clone(&is_over));
        let mut random = StdRng::seed_from_u64(random.random());
        move || {
            while !is_over.load(Ordering::Relaxed) {
                proxies
                    .iter()
                    .for_each(|proxy| proxy.delay(SLOWEST.mul_f64(random.random_range(0.0..1.0))));
                // How long these delays last.
                thread::sleep(ms(random.random_range(5..100)));
            }
        }
    });
    let phases = [3, 5, 8, 16];
    let (mut gaps, mut overlaps) = (Vec::new(), Vec::new());
    for contenders in phases {
        let time = Duration::from_secs_f64(seconds / phases.len() as f64);
        let holds = contend(&proxies, contenders, time, &mut random).await;
        assert!(
            holds.len() >= contenders,
            "{contenders} contenders: {holds:?}; seed {seed}"
        );
        gaps.extend(
            holds
                .windows(2)
                .map(|pair| pair[1].from.saturating_since(pair[0].to)),
        );
        overlaps.extend(
            holds
                .windows(2)
                .filter(|pair| pair[1].from < pair[0].to || pair[0].valid_until < pair[0].to)
                .map(<[Hold]>::to_vec),
        );
    }
    is_over.store(true, Ordering::Relaxed);
    changing_delays.join().unwrap();
    proxies.iter().for_each(Proxy::pass);
    assert!(
        overlaps.is_empty(),
        "two tasks held the lock; seed {seed}: {overlaps:?}"
    );
    gaps.sort_unstable();
    // A stall of the machine looks like one of the lock, but it lengthens only one gap.
    let (usual, worst) = (gaps[gaps.len() * 9 / 10], gaps[gaps.len() - 1]);
    assert!(
        usual <= LONGEST_GAP,
        "a tenth of the gaps last {usual:?} or longer; seed {seed}"
    );
    // A missed hand-over stalls the lock until the waiter's next heartbeat, after 2.7 s.
    assert!(worst < ms(1_500), "a stall of {worst:?}; seed {seed}");
    wait_until_empty(&servers);
}
