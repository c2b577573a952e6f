//! A lock must not become more expensive unnoticed. The number of allocations shows it, because no other work on the machine
//! changes that number.
//!
//! `REDSYNC_RENEW=1 cargo test -p redsync-lock --test allocations` writes the present numbers to `allocations.txt`.

use std::fs;
use std::path::Path;

use redsync::Redsync;
use redsync_testkit::RedisServer;
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;

/// Returns how many allocations this thread makes in `repeat`: the least of so many `times`, because a slow moment costs further requests.
fn allocations(runtime: &Runtime, times: u64, repeat: impl AsyncFn()) -> u64 {
    let once = |_| allocation_counter::measure(|| runtime.block_on(repeat())).count_total;
    (0..times).map(once).min().unwrap()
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
    let [first, second] =
        [(); 2].map(|()| runtime.block_on(Redsync::connect([server.url()])).unwrap().mutex("contended"));
    let mutex = runtime.block_on(Redsync::connect([server.url()])).unwrap().mutex("name");
    let pair = allocations(&runtime, 1_000, async || mutex.lock().await.unwrap().unlock().await.unwrap());
    let hand_over = allocations(&runtime, 1_000, async || {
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
    let now = format!("lock and unlock: {pair}\nlock, hand over and unlock: {hand_over}\n");
    if std::env::var_os("REDSYNC_RENEW").is_some() {
        fs::write(&path, &now).unwrap();
    }
    let before = fs::read_to_string(&path).expect("REDSYNC_RENEW=1 writes the numbers");
    let numbers = |text: &str| -> Vec<u64> {
        text.lines().filter_map(|line| line.rsplit_once(": ")?.1.parse().ok()).collect()
    };
    for (now, before) in numbers(&now).into_iter().zip(numbers(&before)) {
        // Some allocations depend on how replies arrive.
        assert!(
            now <= before + before / 20 + 1,
            "{now} allocations, and {before} before; {path:?} can be renewed"
        );
    }
}
