//! Calls of `lock_all` that run side by side in one task, in simulated time.

use std::future::pending;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use redsync::{Error, ErrorKind, LockOptions, Redsync};
use redsync_testkit::secs;
use tokio::time::{Instant, sleep, timeout};

use crate::support::Held;

const EXPIRY: Duration = LockOptions::DEFAULT_EXPIRY;

async fn client() -> Redsync {
    Redsync::connect(["memory:"]).await.unwrap()
}

async fn transfer(redsync: &Redsync, takes: Duration) -> Result<(), Error> {
    let work = async { sleep(takes).await };
    redsync.lock_all(["a", "b"]).run(work).await
}

#[tokio::test(start_paused = true)]
async fn siblings_take_turns_for_longer_than_an_expiry() {
    let redsync = client().await;
    let began = Instant::now();

    let calls = stream::iter(0..10).map(|_| transfer(&redsync, secs(3)));
    let results: Vec<_> = calls.buffer_unordered(10).collect().await;

    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(began.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn a_call_inside_the_work_of_its_holder_fails_at_once() {
    let redsync = client().await;
    let began = Instant::now();
    let nested = async {
        tokio::task::yield_now().await;
        transfer(&redsync, secs(1)).await
    };

    let nested = redsync.mutex("b").run(nested).await.unwrap();

    assert_eq!(nested.unwrap_err().kind(), ErrorKind::WouldDeadlock);
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_call_beside_work_under_a_kept_guard_fails_at_once() {
    let redsync = client().await;
    let guard = redsync.mutex("b").held().await;

    let (_, beside) = tokio::join!(
        guard.run(sleep(secs(1))),
        timeout(secs(1), transfer(&redsync, secs(1)))
    );

    assert_eq!(
        beside.unwrap().unwrap_err().kind(),
        ErrorKind::WouldDeadlock
    );
}

#[tokio::test(start_paused = true)]
async fn siblings_that_nest_in_opposite_orders_do_not_hang() {
    let redsync = client().await;
    let nest = async |outer: &str, inner: &str| {
        let work = async {
            sleep(secs(1)).await;
            redsync.lock_all([inner]).run(async {}).await
        };
        redsync.lock_all([outer]).run(work).await.unwrap()
    };

    let both = async { tokio::join!(nest("a", "b"), nest("b", "a")) };
    let (one, other) = timeout(EXPIRY + secs(2), both).await.unwrap();

    assert_eq!(one.and(other).unwrap_err().kind(), ErrorKind::WouldDeadlock);
}

#[tokio::test(start_paused = true)]
async fn a_sibling_that_is_never_polled_again_blocks_for_one_expiry() {
    let redsync = client().await;
    let mutex = redsync.mutex("a");
    let mut forgotten = Box::pin(mutex.run(pending::<()>()));
    timeout(secs(1), &mut forgotten).await.unwrap_err();
    let began = Instant::now();

    let error = timeout(2 * EXPIRY, transfer(&redsync, secs(1)))
        .await
        .unwrap()
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::WouldDeadlock);
    assert_eq!(began.elapsed().as_secs(), EXPIRY.as_secs());
}

#[tokio::test(start_paused = true)]
async fn siblings_that_queued_behind_another_task_may_work_for_long() {
    let redsync = client().await;
    let other = redsync.mutex("a");
    tokio::spawn(async move { other.run(sleep(secs(2))).await });
    sleep(secs(1)).await;

    let (one, other) = tokio::join!(
        transfer(&redsync, 3 * EXPIRY),
        transfer(&redsync, 3 * EXPIRY)
    );

    one.and(other).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_call_is_not_its_own_sibling() {
    let redsync = client().await;
    let (sibling, other) = (redsync.mutex("a"), redsync.mutex("b"));
    tokio::spawn(async move { other.run(sleep(4 * EXPIRY)).await });
    sleep(secs(1)).await;

    let (_, waited) = tokio::join!(sibling.run(sleep(secs(1))), transfer(&redsync, secs(1)));

    waited.unwrap();
}
