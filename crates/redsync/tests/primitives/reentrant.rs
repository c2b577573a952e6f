//! Work takes its own lock again, and still no two calls overlap.

mod closures;

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn, ready};
use std::pin::pin;
use std::sync::mpsc;
use std::thread;

use futures_util::future::{LocalBoxFuture, join, join_all};
use futures_util::{FutureExt, StreamExt, stream};
use redsync::clock::{DrivenClock, TokioClock};
use redsync::node::MemoryNode;
use redsync::{Error, ErrorKind, Redsync, ReentrantMutex, Wait, blocking};
use redsync_simulation::simulate;
use redsync_testkit::secs;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{LocalSet, consume_budget, spawn_blocking, spawn_local, yield_now};
use tokio::time::{Instant, sleep, timeout};

use crate::support::scripted::{Kind, Scripted};
use crate::support::warnings::warnings_during;
use crate::support::{DEADLINE, Held, assert_contains, assert_matches, client_on, driven};

/// Two clients of one node.
struct Site {
    node: Scripted,
    locks: Redsync,
    rival: Redsync,
}

impl Site {
    /// Also returns the lock "a". Its limit turns a deadlock into a failure.
    fn new() -> (Self, ReentrantMutex) {
        let clock = TokioClock::new();
        let node = Scripted::with_clock(clock.clone());
        let client = || client_on(&clock, node.clone());
        let (locks, rival) = (client(), client());
        let lock = locks.mutex("a").wait(DEADLINE).reentrant();
        (Self { node, locks, rival }, lock)
    }

    async fn is_free(&self) -> bool {
        // A dropped guard releases in the background.
        self.locks.drain(DEADLINE).await;
        self.rival
            .mutex("a")
            .try_run(ready(()))
            .await
            .unwrap()
            .is_some()
    }
}

fn kind<T>(result: Result<T, Error>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

/// Polls `future` once, and leaves it unfinished.
async fn begin(future: impl Future + Unpin) {
    assert!(future.now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_nested_call_on_a_clone_runs_at_once_and_sends_no_request() {
    let (site, lock) = Site::new();
    let helper = site.locks.clone().mutex("a").reentrant();

    let work = async { helper.run(helper.try_run(ready(7))).now_or_never() };

    assert_matches!(lock.run(work).await, Ok(Some(Ok(Ok(Some(7))))));
    let requests = site.node.requests(Kind::ALL);
    assert!(
        requests
            .iter()
            .map(|it| it.kind)
            .eq([Kind::Acquire, Kind::Release])
    );
}

#[tokio::test(start_paused = true)]
async fn a_call_enters_through_the_work_of_another_name_which_it_acquires() {
    let (site, lock) = Site::new();
    let rivals_try = site.rival.mutex("b").try_run(ready(()));

    let result = lock
        .run(site.locks.mutex("b").reentrant().run(lock.run(rivals_try)))
        .await;

    assert_matches!(result, Ok(Ok(Ok(Ok(None)))));
}

#[tokio::test(start_paused = true)]
async fn another_client_a_plain_mutex_and_another_task_are_not_inside() {
    let (site, lock) = Site::new();
    let work = async {
        let local = async { spawn_local(lock.try_run(ready(()))).await.unwrap() };
        [
            site.rival.mutex("a").reentrant().try_run(ready(())).await,
            site.locks.mutex("a").try_run(ready(())).await,
            tokio::spawn(lock.try_run(ready(()))).await.unwrap(),
            LocalSet::new().run_until(local).await,
        ]
    };

    assert_eq!(lock.run(work).await.unwrap().map(Result::unwrap), [None; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_call_beside_the_outermost_one_is_not_inside() {
    let (_site, lock) = Site::new();
    let beside = sleep(secs(1)).then(|()| lock.try_run(ready(())));

    assert_eq!(
        tokio::try_join!(lock.run(sleep(secs(2))), beside)
            .unwrap()
            .1,
        None
    );
}

#[tokio::test(start_paused = true)]
async fn a_waiting_call_enters_once_it_is_polled_inside() {
    let (site, lock) = Site::new();
    let (sender, receiver) = oneshot::channel();
    let outside = async {
        sleep(secs(1)).await;
        let mut call = Box::pin(lock.run(ready(7)));
        assert!(timeout(secs(1), &mut call).await.is_err());
        assert!(sender.send(call).is_ok());
    };

    let (result, ()) = tokio::join!(lock.run(async { receiver.await.unwrap().await }), outside);

    assert!(matches!(result, Ok(Ok(7))) && site.is_free().await);
}

#[tokio::test(start_paused = true)]
async fn nested_calls_take_turns_in_order_at_each_level() {
    let (_site, lock) = Site::new();
    let steps = RefCell::new(Vec::new());
    let step = async |number| {
        steps.borrow_mut().push(number);
        yield_now().await;
        steps.borrow_mut().push(number);
    };
    let group = |first| lock.run(join_all((first..first + 200).map(|n| lock.run(step(n)))));

    lock.run(join_all([group(0), group(200)])).await.unwrap();

    assert!(steps.take().into_iter().eq((0..400).flat_map(|n| [n, n])));
}

#[tokio::test(start_paused = true)]
async fn a_nested_call_waits_for_its_turn_only_as_long_as_its_limit_says() {
    let (_site, lock) = Site::new();
    let work = async {
        let mut sibling = pin!(lock.run(pending::<()>()));
        begin(&mut sibling).await;

        assert_eq!(lock.try_run(ready(())).await.unwrap(), None);
        for (wait, seconds) in [
            (Wait::up_to(secs(1)), 1),
            (Wait::tries(1), 0),
            (Wait::tries(3).retry_delay(secs(1)), 2),
        ] {
            let began = Instant::now();
            let call = timeout(DEADLINE, lock.clone().wait(wait).run(ready(())));
            let error = call.await.unwrap().unwrap_err();
            assert_eq!(
                (error.kind(), began.elapsed().as_secs()),
                (ErrorKind::Taken, seconds)
            );
            assert!(error.to_string().contains("another nested call"));
        }
    };
    lock.run(work).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_loop_of_nested_calls_lets_other_tasks_run() {
    let (_site, lock) = Site::new();
    for is_try in [false, true] {
        let work = async {
            let other = tokio::spawn(ready(()));
            for _ in 0..1_000 {
                if is_try {
                    lock.try_run(ready(())).await.unwrap();
                } else {
                    lock.run(ready(())).await.unwrap();
                }
            }
            other.is_finished()
        };
        assert!(lock.run(work).await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn neither_the_options_nor_the_end_of_a_nested_call_concern_the_lock() {
    let (site, lock) = Site::new();
    let brief = lock
        .clone()
        .expiry(secs(1))
        .renew(false)
        .lock_delay(DEADLINE);
    let work = async {
        brief.run(sleep(secs(30))).await.unwrap();
        assert!(timeout(secs(1), brief.run(pending::<()>())).await.is_err());
        assert!(!site.is_free().await);
        lock.try_run(ready(())).await.unwrap()
    };

    assert_eq!(lock.run(work).await.unwrap(), Some(()));
    assert!(site.is_free().await);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_outermost_call_keeps_the_lock_for_its_delay() {
    let (site, lock) = Site::new();
    let call = lock
        .clone()
        .lock_delay(secs(2))
        .run(lock.run(pending::<()>()));

    assert!(timeout(secs(1), call).await.is_err());

    assert!(!site.is_free().await);
    sleep(secs(3)).await;
    assert!(site.is_free().await);
}

#[tokio::test]
async fn a_loss_stops_nested_work_even_within_one_poll_of_the_outer_work() {
    let clock = DrivenClock::new();
    let lock = client_on(&clock, MemoryNode::with_clock(clock.clone()))
        .mutex("a")
        .reentrant();
    let has_worked = Cell::new(false);
    let work = async {
        let mut nested = pin!(lock.run(yield_now().map(|()| has_worked.set(true))));
        begin(&mut nested).await;
        clock.advance(DEADLINE);
        assert_eq!(kind(nested.await), Some(ErrorKind::Lost));
    };

    assert_eq!(kind(lock.run(work).await), Some(ErrorKind::Lost));
    assert!(!has_worked.get());
}

#[tokio::test(start_paused = true)]
async fn a_future_that_outlives_the_outermost_call_keeps_no_lock_and_works_no_more() {
    let (site, lock) = Site::new();
    let work = sleep(secs(1)).map(|()| panic!("it works without the lock"));
    let mut nested = pin!(lock.run(lock.run(work)));

    lock.run(begin(&mut nested)).await.unwrap();

    assert!(site.is_free().await);
    // Not even a new hold of the same lock revives it.
    assert_eq!(kind(lock.run(nested).await.unwrap()), Some(ErrorKind::Lost));
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_nested_call_wakes_and_fails_the_futures_that_have_left_it() {
    let (_site, lock) = Site::new();
    let middle = async {
        let mut tasks = Vec::new();
        // The first has the turn, and the second waits for it.
        for _ in 0..2 {
            let mut inner = Box::pin(lock.run(pending::<()>()));
            begin(&mut inner).await;
            tasks.push(tokio::spawn(inner));
        }
        sleep(secs(1)).await;
        tasks
    };
    let work = async {
        let tasks = lock.run(middle).await.unwrap();
        assert_eq!(lock.try_run(ready(())).await.unwrap(), Some(()));
        timeout(secs(1), join_all(tasks)).await.unwrap()
    };

    for result in lock.run(work).await.unwrap() {
        assert_eq!(kind(result.unwrap()), Some(ErrorKind::Lost));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lock_outlasts_a_poll_that_another_thread_has_begun() {
    let (site, lock) = Site::new();
    let ((started, has_started), (finish, may_finish)) =
        (oneshot::channel(), mpsc::channel::<()>());
    let mut nested = Box::pin(lock.run(async move {
        yield_now().await;
        started.send(()).unwrap();
        _ = may_finish.recv();
    }));
    let work = async {
        begin(&mut nested).await;
        let runtime = Handle::current();
        thread::spawn(move || runtime.block_on(nested));
        has_started.await.unwrap();
    };

    lock.run(work).await.unwrap();

    assert!(!site.is_free().await);
    drop(finish);
    lock.run(ready(())).await.unwrap();
}

#[tokio::test]
async fn each_nested_fenced_call_gets_the_outermost_fence() {
    let (site, lock) = Site::new();
    let fenced = site.locks.mutex("a").fenced().reentrant();
    let nested = async |outer| {
        assert_eq!(fenced.run(ready).await.unwrap(), outer);
        assert_eq!(fenced.try_run(ready).await.unwrap(), Some(outer));
        assert_eq!(fenced.run_blocking(|fence, _| fence).await.unwrap(), outer);
    };

    fenced
        .run(|outer| lock.run(nested(outer)))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_nested_call_fails_only_if_it_needs_more_than_the_outermost_one_has() {
    let (site, write) = Site::new();
    let read = site.locks.rw_mutex("a").read().reentrant();
    let fenced = site.locks.mutex("a").fenced().reentrant();

    assert_matches!(read.run(read.run(ready(()))).await, Ok(Ok(())));
    assert_matches!(
        write.run(read.run(write.run(ready(())))).await,
        Ok(Ok(Ok(())))
    );
    let refusals = [
        kind(read.run(write.run(ready(()))).await.unwrap()),
        kind(read.run(write.try_run(ready(()))).await.unwrap()),
        kind(write.run(fenced.run(ready)).await.unwrap()),
    ];
    assert_eq!(refusals, [Some(ErrorKind::WouldDeadlock); 3]);
}

#[test]
fn the_advice_for_a_deadlock_fits_each_cause() {
    let name = redsync::LockName::new("a").unwrap();
    assert_contains(&Error::WouldDeadlock { name }, &["take the lock only once"]);
}

#[test]
fn without_async_only_the_closure_s_own_thread_is_inside() {
    let plain = blocking::Redsync::connect("memory:")
        .unwrap()
        .mutex("a")
        .wait(DEADLINE);
    let (lock, fenced) = (
        plain.clone().reentrant(),
        plain.clone().fenced().reentrant(),
    );

    let result = fenced.run(|outer, _| {
        let inner = lock.run(|_| fenced.try_run(|fence, _| fence));
        assert_eq!(inner.unwrap().unwrap(), Some(outer));
        thread::scope(|threads| threads.spawn(|| lock.try_run(|_| ())).join().unwrap())
    });

    assert_matches!(result, Ok(Ok(None)));
    assert_eq!(plain.try_run(|_| ()).unwrap(), Some(()));
}

#[tokio::test]
async fn nesting_does_not_make_a_future_larger() {
    let (_site, lock) = Site::new();
    let once = || lock.run(ready(())).map(drop);
    assert_eq!(
        size_of_val(&lock.run(once()).map(drop)),
        size_of_val(&once())
    );
}

#[tokio::test(start_paused = true)]
async fn a_dropped_nested_call_keeps_the_rest_of_the_outermost_delay() {
    let (site, lock) = Site::new();
    let began = Instant::now();
    let work = async {
        begin(pin!(lock.run(pending::<()>()))).await;
        // A retry neither waits for the delay nor ends it.
        lock.run(sleep(secs(2))).await.unwrap();
    };

    lock.clone().lock_delay(secs(5)).run(work).await.unwrap();

    assert_eq!(began.elapsed(), secs(2));
    drop(site.rival.mutex("a").held().await);
    assert_eq!(began.elapsed().as_secs(), 5);
}

#[tokio::test]
async fn work_whose_enclosing_call_ends_during_a_poll_keeps_the_delay() {
    let (site, lock) = Site::new();
    let ((started, has_started), (go_on, may_go_on)) = (oneshot::channel(), mpsc::channel::<()>());
    let mut nested = Box::pin(lock.run(async move {
        yield_now().await;
        started.send(()).unwrap();
        _ = may_go_on.recv();
        pending::<()>().await;
    }));
    let mut polling = None;
    let work = async {
        begin(&mut nested).await;
        polling = Some(spawn_blocking(|| Handle::current().block_on(nested)));
        has_started.await.unwrap();
    };
    lock.clone().lock_delay(secs(600)).run(work).await.unwrap();

    drop(go_on);

    assert_eq!(kind(polling.unwrap().await.unwrap()), Some(ErrorKind::Lost));
    assert!(!site.is_free().await);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_gives_up_passes_no_turn_on() {
    let (_site, lock) = Site::new();
    let work = async {
        let [mut owner, mut quitter] = [(); 2].map(|()| Box::pin(lock.run(pending::<()>())));
        let mut last = pin!(lock.run(ready(())));
        begin(&mut owner).await;
        begin(&mut quitter).await;
        begin(&mut last).await;

        drop(quitter);
        begin(&mut last).await;
        drop(owner);
        last.now_or_never()
    };

    assert_matches!(lock.run(work).await, Ok(Some(Ok(()))));
}

#[tokio::test(start_paused = true)]
async fn nested_readers_work_together_only_under_a_read_lock() {
    let (site, write) = Site::new();
    let read = site.locks.rw_mutex("a").read().reentrant();
    for (outer, expected) in [(&read, 1), (&write, 3)] {
        let began = Instant::now();
        let reads = join_all([(); 3].map(|()| read.run(async { sleep(secs(1)).await })));

        assert!(outer.run(reads).await.unwrap().iter().all(Result::is_ok));

        assert_eq!(began.elapsed().as_secs(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_reader_ends_all_readers_that_have_left_it() {
    let (site, _) = Site::new();
    let read = site.locks.rw_mutex("a").read().reentrant();
    let mut reads = pin!(join_all([(); 20].map(|()| read.run(pending::<()>()))));

    read.run(begin(&mut reads)).await.unwrap();

    assert!(site.is_free().await);
    assert!(
        reads
            .await
            .into_iter()
            .all(|it| kind(it) == Some(ErrorKind::Lost))
    );
}

#[tokio::test]
async fn each_of_many_joined_calls_is_polled_only_a_few_times() {
    let (_, locks) = driven();
    for mutex in [locks.mutex("a"), locks.rw_mutex("b").read()] {
        let (lock, polls) = (mutex.reentrant(), &Cell::new(0));
        let counted = |_| {
            let mut call = Box::pin(lock.run(ready(())));
            poll_fn(move |context| {
                polls.set(polls.get() + 1);
                call.poll_unpin(context)
            })
        };

        lock.run(join_all((0..3_000).map(counted))).await.unwrap();

        assert!(polls.get() < 3 * 3_000, "{polls:?}");
    }
}

#[test]
fn a_waiter_warns_once_if_the_call_with_the_turn_is_not_polled() {
    let warnings = |story: fn(ReentrantMutex) -> LocalBoxFuture<'static, ()>| {
        warnings_during(|| {
            simulate(async |_| {
                let lock = Site::new().1.wait(secs(100));
                lock.run(story(lock.clone())).await.unwrap();
            });
        })
    };
    async fn two_more(lock: &ReentrantMutex) {
        join_all([(); 2].map(|()| lock.run(ready(())))).await;
    }

    let while_working = warnings(|lock| {
        Box::pin(async move {
            let mut first = pin!(lock.run(sleep(secs(1))));
            begin(&mut first).await;
            two_more(&lock).await;
        })
    });
    let in_a_buffer = warnings(|lock| {
        Box::pin(async move {
            let mut calls = stream::iter([1, 2])
                .map(|time| lock.run(sleep(secs(time))))
                .buffered(2);
            calls.next().await;
            two_more(&lock).await;
        })
    });
    let healthy = warnings(|lock| {
        Box::pin(async move {
            lock.run(sleep(secs(1))).await.unwrap();
            _ = tokio::join!(biased; lock.run(sleep(secs(60))), two_more(&lock));
        })
    });

    assert_eq!(
        while_working,
        ["a nested call has the turn, but is not polled"]
    );
    assert_eq!(in_a_buffer, while_working);
    assert_eq!(healthy, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_loop_of_refused_calls_lets_the_call_with_the_turn_finish() {
    let (_, lock) = Site::new();
    let hasty = lock.clone().wait(Wait::tries(1));
    let retry = async {
        for _ in 0..1_000 {
            if hasty.run(ready(())).await.is_ok() {
                return true;
            }
        }
        false
    };

    let both = lock.run(join(lock.run(yield_now()), retry)).await;

    assert_matches!(both, Ok((Ok(()), true)));
}

#[tokio::test]
async fn joined_calls_whose_work_never_waits_are_not_refused_when_the_tasks_budget_is_used_up() {
    let (_site, lock) = Site::new();
    let hasty = lock.clone().wait(Wait::tries(1));
    let work = async {
        for _ in 0..1_000 {
            let (one, other) = join(hasty.run(ready(())), hasty.run(ready(()))).await;
            one.and(other).unwrap();
        }
    };

    lock.run(work).await.unwrap();
}

#[tokio::test]
async fn a_call_that_has_only_yielded_gets_no_joined_call_refused() {
    let (_site, lock) = Site::new();
    let hasty = lock.clone().wait(Wait::tries(1));
    let work = async {
        for _ in 0..1_000 {
            let results = tokio::join!(
                lock.run(ready(())),
                lock.run(ready(())),
                hasty.run(ready(())),
                lock.try_run(ready(())),
                lock.run(ready(())),
            );
            assert_matches!(results, (Ok(()), Ok(()), Ok(()), Ok(Some(())), Ok(())));
        }
    };

    lock.run(work).await.unwrap();
}

#[tokio::test]
async fn a_try_does_not_pass_a_call_that_has_yielded_and_does_not_wait_for_it_forever() {
    let (_site, lock) = Site::new();
    let work = async {
        let mut first = pin!(lock.run(ready(())));
        while consume_budget().now_or_never().is_some() {}
        assert!(first.as_mut().now_or_never().is_none());

        assert_matches!(lock.try_run(ready(())).await, Ok(None));
        first.await.unwrap();
    };

    lock.run(work).await.unwrap();
}

#[tokio::test]
async fn many_joined_calls_all_run_and_leave_time_for_the_renewal() {
    let (_, locks) = driven();
    let lock = locks.mutex("a").reentrant();
    for nested in [lock.clone(), lock.clone().wait(Wait::tries(1))] {
        let in_this_poll = &Cell::new(0);
        let work = || async { in_this_poll.set(in_this_poll.get() + 1) };
        let mut calls = pin!(lock.run(join_all((0..1_000).map(|_| nested.run(work())))));

        let results = poll_fn(|context| {
            let polled = calls.poll_unpin(context);
            assert!(in_this_poll.take() < 300);
            polled
        });

        assert!(results.await.unwrap().iter().all(Result::is_ok));
    }
}

#[tokio::test]
async fn a_loop_of_nested_calls_cannot_be_cancelled_between_a_work_and_its_result() {
    let (_site, lock) = Site::new();
    let (mut ran, mut returned) = (0, 0);
    let calls = async {
        for _ in 0..1_000 {
            lock.run(async { ran += 1 }).await.unwrap();
            returned += 1;
        }
    };

    let cancelled_at_first_yield = lock.run(async { calls.now_or_never() }).await;

    assert_matches!(cancelled_at_first_yield, Ok(None));
    assert_eq!(ran, returned);
}
