//! Clients contend on real programs other than Redis. `scripts/test-other-servers` installs them and runs
//! these tests.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redsync::{Fence, Guard, Redsync};
use redsync_testkit::{Kvrocks, Twemproxy, ms, secs, valkey};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::Held;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kvrocks: scripts/test-other-servers"]
async fn clients_take_turns_on_kvrocks() {
    let server = Kvrocks::start();
    contend(&server.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs twemproxy: scripts/test-other-servers"]
async fn clients_take_turns_through_twemproxy() {
    let proxy = Twemproxy::start();
    contend(&proxy.url()).await;
    for shard in proxy.shards() {
        assert!(
            shard.keys().iter().any(|key| key.ends_with(":fence")),
            "each shard keeps some of the locks"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn clients_take_turns_on_valkey() {
    let server = valkey().start();
    contend(&server.url()).await;
}

/// Each client contends for all locks at once, so that its connection carries many requests and
/// messages together.
async fn contend(url: &str) {
    let resources: [Arc<Resource>; LOCKS] = Default::default();
    let (began, mut contenders) = (Instant::now(), JoinSet::new());
    for _ in 0..CLIENTS {
        let redsync = Redsync::connect([url]).await.unwrap();
        for (number, resource) in resources.iter().enumerate() {
            // The long time-out is for a busy machine, because no request may fail.
            let mutex = redsync.mutex(format!("lock:{number}")).timeout_factor(0.3);
            contenders.spawn(take_turns(mutex, Arc::clone(resource), began));
        }
    }
    let turns = timeout(2 * TRIAL, contenders.join_all())
        .await
        .expect("each wait ends");
    let fewest = turns.iter().flatten().min().unwrap();
    let all: u32 = turns.iter().flatten().sum();
    println!("{all} turns; at least {fewest} for each client, lock and part of the trial");
    assert!(*fewest >= FEWEST_TURNS, "{turns:?}");
}

/// Waits and tries, with and without a fence. Returns the number of turns in each part of the
/// trial.
async fn take_turns(
    mutex: redsync::Mutex,
    resource: Arc<Resource>,
    began: Instant,
) -> [u32; PARTS] {
    let (fenced, mut turns) = (mutex.clone().fenced(), [0; PARTS]);
    for round in 0.. {
        let part = began.elapsed().div_duration_f64(TRIAL) * PARTS as f64;
        let Some(turns) = turns.get_mut(part as usize) else {
            break;
        };
        match round % 5 {
            0 => resource.use_under(mutex.held().await, None).await,
            1 => {
                let Some(guard) = mutex.try_lock().await.unwrap() else {
                    continue;
                };
                resource.use_under(guard, None).await;
            }
            2 => {
                let Some(guard) = fenced.try_lock().await.unwrap() else {
                    continue;
                };
                let fence = guard.fence();
                resource.use_under(guard, Some(fence)).await;
            }
            _ => {
                let guard = fenced.held().await;
                let fence = guard.fence();
                resource.use_under(guard, Some(fence)).await;
            }
        }
        *turns += 1;
    }
    turns
}

/// What one lock protects.
#[derive(Default)]
struct Resource {
    is_in_use: AtomicBool,
    last_fence: Mutex<Option<Fence>>,
}

impl Resource {
    async fn use_under<F>(&self, guard: Guard<F>, fence: Option<Fence>) {
        assert!(
            !self.is_in_use.swap(true, SeqCst),
            "two clients hold {}",
            guard.name()
        );
        if let Some(fence) = fence {
            let last = self.last_fence.lock().unwrap().replace(fence);
            assert!(last < Some(fence), "{fence:?} follows {last:?}");
        }
        // The time in which a second holder would show.
        sleep(ms(10)).await;
        guard.extend().await.unwrap();
        self.is_in_use.store(false, SeqCst);
        guard.unlock().await.unwrap();
    }
}

const CLIENTS: usize = 8;
const LOCKS: usize = 4;
const TRIAL: Duration = secs(60);
const PARTS: usize = 4;

/// A client that needed the renewal of its place to notice each handover would get about one turn
/// in a part.
const FEWEST_TURNS: u32 = 10;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Valkey 9: scripts/test-other-servers"]
async fn each_kind_of_lock_is_put_back_on_valkey() {
    crate::support::put_back::each_kind_is_put_back(redsync_testkit::valkey).await;
}
