//! The futures of the methods that acquire fit where people put futures, and stay small.

use std::future::{pending, ready};
use std::hint::black_box;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use redsync_testkit::{RedisServer, secs};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::runtimes::{current_thread, in_memory, multi_thread};
use crate::support::{Held, client_for, connect_to};

const HOUR: Duration = secs(3600);

/// Awaits `$call`, which starts at a temporary, in each place where that must compile.
macro_rules! in_every_form {
    ($($call:expr),* $(,)?) => {$(
        Box::pin(async {
            tokio::select! {
                result = $call => drop(result.unwrap()),
                () = pending() => {}
            }
            drop(tokio::join!($call, ready(())).0.unwrap());
            drop(tokio::spawn($call).await.unwrap().unwrap());
            let limited = timeout(HOUR, $call);
            drop(limited.await.unwrap().unwrap());
            let tasks: JoinSet<_> = (0..1).map(|_| $call).collect();
            drop(tasks.join_all().await.remove(0).unwrap());
        })
        .await;
    )*};
}

#[tokio::test(start_paused = true)]
async fn a_call_on_a_temporary_fits_into_select_join_spawn_timeout_and_map() {
    let locks = in_memory();
    let name = || rand::random::<u64>().to_string();
    let work = || async { vec![1] };

    in_every_form![
        locks.mutex(name()).lock(),
        locks.mutex(name()).lock_now(),
        locks.mutex(name()).try_lock(),
        locks.mutex(name()).run(work()),
        locks.mutex(name()).try_run(work()),
        locks.mutex(name()).fenced().lock(),
        locks.rw_mutex(name()).read().run(work()),
        locks.lock_all([name(), name()]).lock(),
        locks.lock_all([name(), name()]).lock_now(),
        locks.lock_all([name(), name()]).try_lock(),
        locks.lock_all([name(), name()]).run(work()),
        locks.lock_all([name(), name()]).try_run(work()),
        locks.semaphore(name(), 2).acquire(),
        locks.semaphore(name(), 2).acquire_now(),
        locks.semaphore(name(), 2).try_acquire(),
        locks.semaphore(name(), 2).acquire_many(2),
        locks.semaphore(name(), 2).try_acquire_many(2),
        locks.semaphore(name(), 2).run(work()),
        locks.semaphore(name(), 2).try_run(work()),
        locks.election(name()).campaign(),
        locks.once(name(), HOUR).begin(),
    ];
}

#[tokio::test(start_paused = true)]
async fn a_method_that_borrows_fits_into_join_in_two_lines_and_keeps_its_type_parameters() {
    let locks = in_memory();
    let (mutex, fenced) = (locks.mutex("a"), locks.mutex("b").fenced());
    let (election, job) = (locks.election("c"), locks.once("d", HOUR));
    let scheduled = locks.once_at("e", "0 3 * * *");

    tokio::try_join!(
        mutex.run_blocking::<()>(|_| ()),
        fenced.run::<_>(ready),
        election.lead::<_>(async |_| ()),
        job.run::<(), String>(async { Ok(()) }),
        scheduled.repeat::<(), String, _>(ready(()), async |_| Ok(())),
    )
    .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_call_does_nothing_until_it_is_polled() {
    let locks = in_memory();

    let _unpolled = (
        locks.mutex("a").lock(),
        locks.mutex("").lock(),
        locks.lock_all(["a"]).run(async {}),
        locks.semaphore("a", 1).acquire(),
        locks.election("a").campaign(),
    );
    assert!(locks.drain(HOUR).await);

    let listing = locks
        .list(&redsync::inspect::Search::everything())
        .await
        .unwrap();
    assert!(listing.locks.is_empty());
}

/// Returns work that has a size of `BYTES`.
fn sized_work<const BYTES: usize>() -> impl Future<Output = Result<(), String>> + Clone {
    #[derive(Clone)]
    struct Work<const BYTES: usize>([u8; BYTES]);

    impl<const BYTES: usize> Future for Work<BYTES> {
        type Output = Result<(), String>;

        fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Self::Output> {
            black_box(&self.0);
            Poll::Ready(Ok(()))
        }
    }
    Work([0; BYTES])
}

#[tokio::test]
async fn a_run_grows_by_at_most_twice_as_much_as_its_work() {
    const SMALL: usize = 16 * 1024;
    const LARGE: usize = 2 * SMALL;
    macro_rules! assert_growth {
        (|$work:ident| $($call:expr),* $(,)?) => {$(
            // Closures, so that the futures are not all in one stack frame.
            let small = || { let $work = sized_work::<SMALL>(); size_of_val(&$call) };
            let large = || { let $work = sized_work::<LARGE>(); size_of_val(&$call) };
            let (small, large) = (small(), large());
            let call = stringify!($call);
            assert!(large - small <= 2 * (LARGE - SMALL), "{call}: {small}, {large}");
        )*};
    }

    let locks = in_memory();
    let (mutex, all) = (locks.mutex("a"), locks.lock_all(["b"]));
    let (pool, election) = (locks.semaphore("c", 2), locks.election("d"));
    let job = locks.once("e", HOUR);
    let guard = mutex.held().await;
    let guards = all.held().await;
    let permit = pool.held().await;
    let leadership = election.campaign().await.unwrap();
    let turn = job.begin().await.unwrap().unwrap();

    assert_growth![
        |work| mutex.run(work),
        mutex.try_run(work),
        mutex.clone().fenced().run(|_| work),
        mutex.clone().fenced().try_run(|_| work),
        all.run(work),
        all.try_run(work),
        all.clone().fenced().run(|_| work),
        all.clone().fenced().try_run(|_| work),
        pool.run(work),
        pool.try_run(work),
        pool.clone().fenced().run(|_, _| work),
        pool.clone().fenced().try_run(|_, _| work),
        job.run(work),
        mutex.run_blocking(move |_| drop(work)),
        all.run_blocking(move |_| drop(work)),
        pool.run_blocking(move |_| drop(work)),
        job.run_blocking(move |_| Ok::<_, ()>(size_of_val(&work))),
        guard.run(work),
        guards.run(work),
        permit.run(work),
        leadership.run(work),
        turn.run(work),
        election.lead(|_| Clone::clone(&work)),
        election.lead_until(ready(()), |_| Clone::clone(&work)),
        election.lead_until(work, |_| ready(())),
        job.repeat(ready(()), |_| Clone::clone(&work)),
        job.repeat(work, |_| ready(Ok::<_, String>(()))),
    ];
}

#[tokio::test]
async fn completed_work_is_dropped_before_its_lock_is_released() {
    struct ChecksOnDrop<'a>(&'a RedisServer);

    impl Future for ChecksOnDrop<'_> {
        type Output = ();

        fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
            Poll::Ready(())
        }
    }

    impl Drop for ChecksOnDrop<'_> {
        fn drop(&mut self) {
            assert!(self.0.get("a").is_some(), "the lock is already free");
        }
    }

    let server = RedisServer::start();
    let locks = connect_to(&server).await;

    locks.mutex("a").run(ChecksOnDrop(&server)).await.unwrap();
    assert_eq!(server.get("a"), None);
    let all = locks.lock_all(["a"]).fenced();
    all.run(|_| ChecksOnDrop(&server)).await.unwrap();
}

#[test]
fn one_client_serves_many_runtimes_one_after_another() {
    let server = RedisServer::start();
    let locks = client_for([server.url()]);

    for number in 0..200 {
        let runtime = if number % 2 == 0 {
            current_thread()
        } else {
            multi_thread(1)
        };
        runtime.block_on(async {
            let guard = locks.mutex(number.to_string()).lock_now().await.unwrap();
            guard.unlock().await.unwrap();
        });
    }
}

/// An outlives bound on the work would let these futures be spawned directly, but these functions would not compile.
#[tokio::test(start_paused = true)]
async fn a_plain_function_can_return_the_future_of_a_method_that_borrows() {
    fn run<W: Future>(
        mutex: &redsync::Mutex<redsync::Fence>,
        work: impl FnOnce(redsync::Fence) -> W,
    ) -> impl Future<Output = Result<W::Output, redsync::Error>> {
        mutex.run(work)
    }
    fn lead(
        election: &redsync::Election,
        a: &u8,
        b: &u8,
    ) -> impl Future<Output = Result<u8, redsync::Error>> {
        election.lead(move |_| ready(a + b))
    }
    fn repeat(
        job: &redsync::Once,
        stop: impl Future,
    ) -> impl Future<Output = Result<(), redsync::Error>> {
        job.repeat(stop, |_| ready(Ok::<_, String>(())))
    }
    let redsync = redsync::Redsync::connect("memory:").await.unwrap();

    assert_eq!(
        run(&redsync.mutex("a").fenced(), |_| ready(1))
            .await
            .unwrap(),
        1
    );
    assert_eq!(lead(&redsync.election("b"), &1, &2).await.unwrap(), 3);
    repeat(&redsync.once_at("c", "@daily"), ready(()))
        .await
        .unwrap();
}
