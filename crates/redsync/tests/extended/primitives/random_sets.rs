//! Many processes call `lock_all` with sets of names that overlap.

use std::env;
use std::time::{Duration, Instant};

use crate::support::runtimes::current_thread;
use crate::support::seed::seed;
use crate::support::{DEADLINE, client_for, wait_for_release};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redsync_testkit::{ChildTest, Client, RedisServer, child_test, ms, servers, wait_until};

/// Tells the child process that it is a worker: its number, how many sets it locks, the seed, and
/// the nodes' URLs.
const WORKER: &str = "REDSYNC_TEST_SETS_WORKER";

const WORKERS: u64 = 16;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// 16 processes lock random sets of names that overlap. `REDSYNC_SETS` is the number of sets in
/// all.
#[test]
fn random_sets_of_many_processes_neither_deadlock_nor_overlap() {
    let sets: u64 = env::var("REDSYNC_SETS").map_or(320, |sets| sets.parse().expect("a number"));
    for servers in [servers(1), servers(3)] {
        let (seed, _) = seed();
        println!("REDSYNC_SEED={seed}");
        let urls: Vec<String> = servers.iter().map(RedisServer::url).collect();
        let order = format!("{} {seed} {}", sets.div_ceil(WORKERS), urls.join(" "));
        let mut worker = child_test(module_path!(), "worker");
        let mut workers: Vec<_> = (0..WORKERS)
            .map(|number| ChildTest::start(worker.env(WORKER, format!("{number} {order}"))))
            .collect();

        // Waiting for one lock of a dead process takes 8 s. A deadlock lasts for ever.
        let within = DEADLINE * 3 + ms(50) * u32::try_from(sets).unwrap();
        let began = Instant::now();
        wait_until("all workers end", within, || {
            workers.iter_mut().all(ChildTest::has_passed)
        });

        println!(
            "{sets} sets on {} nodes in {:?}",
            servers.len(),
            began.elapsed()
        );
        // A process may exit before its release reaches the slowest node.
        let is_free = |name: &&str| {
            let has_keys =
                |server: &&RedisServer| server.get(name).is_some() || server.waiting(name) > 0;
            servers.iter().filter(has_keys).count() <= servers.len() / 2
        };
        wait_for_release("no lock is left", || NAMES.iter().all(is_free));
    }
}

#[test]
#[ignore = "the other processes of the test above, which starts it"]
fn worker() {
    let Ok(order) = env::var(WORKER) else { return };
    let words: Vec<&str> = order.split(' ').collect();
    let [number, sets, seed] =
        [0, 1, 2].map(|index| words[index].parse::<u64>().expect("a number"));
    let urls = words[3..].iter().map(|url| (*url).to_owned());
    let first = words[3].strip_prefix("redis://").expect("a plain URL");
    let mut records = Client::connect(first).expect("the testkit's servers answer");
    let mut random = StdRng::seed_from_u64(seed * WORKERS + number);
    let runtime = current_thread();
    runtime.block_on(async {
        let redsync = client_for(urls);
        for _ in 0..sets {
            let size = random.random_range(1..=4);
            let names: Vec<&str> = NAMES.sample(&mut random, size).copied().collect();
            // So many processes keep each other from the processors.
            let guards = redsync
                .lock_all(&names)
                .lock()
                .await
                .expect("the nodes answer");
            for name in &names {
                let busy = format!("busy:{name}");
                let reply = records
                    .ask(&["SET", &busy, &number.to_string(), "NX", "EX", "60"])
                    .unwrap();
                assert_eq!(reply.text(), "OK", "{name} has another holder");
            }
            // Long enough for others to meet these locks.
            tokio::time::sleep(Duration::from_micros(random.random_range(0..2_000))).await;
            assert!(guards.is_valid());
            for name in &names {
                records.ask(&["DEL", &format!("busy:{name}")]).unwrap();
            }
            guards
                .unlock()
                .await
                .expect("the locks were held until now");
        }
        redsync.shutdown().await;
    });
}
