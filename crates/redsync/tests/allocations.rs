//! A lock must not become more expensive unnoticed. The number of allocations shows it.
//!
//! That number depends on the order in which replies come: a slow moment costs further requests,
//! and a lucky one saves some. So `allocations.txt` has the median of many runs, and the test fails
//! only if even the cheapest run costs more.
//!
//! `REDSYNC_RENEW=1 scripts/test --test allocations`, on an idle machine, writes the present
//! medians.

use std::fs;
use std::path::Path;

use redsync::Redsync;
use redsync_testkit::RedisServer;
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

const RUNS: usize = 1_000;

/// Returns how many allocations this thread makes in each run of `repeat`, the least first.
fn allocations(runtime: &Runtime, repeat: impl AsyncFn()) -> [u64; RUNS] {
    let mut runs =
        [(); RUNS].map(|()| allocation_counter::measure(|| runtime.block_on(repeat())).count_total);
    runs.sort_unstable();
    runs
}

/// True if a client waits for the lock "contended". Counts no allocations.
fn is_queued(server: &RedisServer) -> bool {
    let mut waiting = 0;
    allocation_counter::opt_out(|| waiting = server.waiting("contended"));
    waiting > 0
}

#[test]
fn a_lock_makes_no_more_allocations_than_before() {
    let server = RedisServer::start();
    // All tasks of the client run on this thread.
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let [first, second, mutex] = ["contended", "contended", "name"].map(|name| {
        let builder = Redsync::builder().query_timeout(redsync_testkit::secs(10));
        runtime
            .block_on(builder.urls([server.url()]).connect())
            .unwrap()
            .mutex(name)
            .timeout_factor(0.5)
    });
    let pair = allocations(&runtime, async || {
        mutex.lock().await.unwrap().unlock().await.unwrap();
    });
    let hand_over = allocations(&runtime, async || {
        let held = first.lock().await.unwrap();
        let waiting = async {
            while !is_queued(&server) {
                yield_now().await;
            }
            held.unlock().await.unwrap();
        };
        let (next, ()) = tokio::join!(second.lock(), waiting);
        next.unwrap().unlock().await.unwrap();
    });

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/allocations.txt");
    let measured = [
        ("lock and unlock", pair),
        ("lock, hand over and unlock", hand_over),
    ];
    if std::env::var_os("REDSYNC_RENEW").is_some() {
        fs::write(
            &path,
            measured
                .map(|(what, runs)| format!("{what}: {}\n", runs[RUNS / 2]))
                .concat(),
        )
        .unwrap();
    }
    let recorded = fs::read_to_string(&path).expect("REDSYNC_RENEW=1 writes the numbers");
    for (what, [least, ..]) in measured {
        let line = recorded
            .lines()
            .find_map(|line| line.strip_prefix(what)?.strip_prefix(": "));
        let before: u64 = line
            .and_then(|number| number.parse().ok())
            .expect("REDSYNC_RENEW=1 writes the numbers");
        assert!(
            least <= before + 1,
            "{what}: {least} allocations or more, and {before} before; {path:?} can be renewed"
        );
    }
}
