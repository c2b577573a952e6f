//! Many tasks increment a counter under one lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::support::{Held, connect, wait_until_empty};
use redsync::{Mutex, Wait};
use redsync_testkit::{secs, servers};

const MINUTE: Duration = secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_exclusive_under_load() {
    assert_exclusive_under_load(|_, mutex| mutex).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn polling_clients_exclude_one_another_under_load() {
    assert_exclusive_under_load(|_, mutex| polling(mutex)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_and_polling_clients_exclude_one_another_under_load() {
    assert_exclusive_under_load(|task, mutex| if task % 2 == 0 { mutex } else { polling(mutex) })
        .await;
}

fn polling(mutex: Mutex) -> Mutex {
    mutex.wait(
        Wait::up_to(MINUTE)
            .retry_delay_fn(|_| Duration::from_micros(rand::random_range(1_000..5_000))),
    )
}

/// Several tasks increment a counter under one lock. `with` configures each task's mutex.
async fn assert_exclusive_under_load(with: fn(u32, Mutex) -> Mutex) {
    const TASKS: u32 = 8;
    const ROUNDS: u32 = 50;
    let servers = servers(3);
    // Each increment is a separate read and write, so two concurrent increments would lose one.
    let counter = Arc::new(AtomicU32::new(0));
    let mut tasks = Vec::new();
    for task in 0..TASKS {
        // A request may take 2 s, so that a stall of the machine fails no release.
        let mutex = with(task, connect(&servers).await.mutex("counter"));
        let counter = Arc::clone(&counter);
        tasks.push(tokio::spawn(async move {
            for _ in 0..ROUNDS {
                let guard = mutex.held().await;
                let read = counter.load(Ordering::Relaxed);
                tokio::task::yield_now().await;
                counter.store(read + 1, Ordering::Relaxed);
                guard.unlock().await.unwrap();
            }
        }));
    }

    for task in tasks {
        task.await.unwrap();
    }

    assert_eq!(counter.load(Ordering::Relaxed), TASKS * ROUNDS);
    wait_until_empty(&servers);
}
