//! A closure cannot be stopped, so it keeps the turns and locks around it, and nothing else does.

use std::cell::Cell;
use std::future::{pending, ready};
use std::pin::pin;
use std::rc::Rc;
use std::sync::mpsc;

use futures_util::FutureExt;
use futures_util::future::{join, join3, select};
use redsync::clock::DrivenClock;
use redsync::node::MemoryNode;
use redsync::{ErrorKind, Redsync, ReentrantMutex};
use redsync_testkit::secs;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::{Site, begin, kind};
use crate::support::delayed_node::settle;
use crate::support::{DEADLINE, assert_matches, assert_taken, client_on, soon};

#[tokio::test]
async fn a_cancelled_closure_keeps_its_turn_the_turns_around_it_and_the_lock() {
    let (site, lock) = Site::new();
    let ((finish, may_finish), (sender, entered)) = (mpsc::channel::<()>(), oneshot::channel());
    let inner = lock.try_run(ready(()));
    let closure = lock.run_blocking(move |_| {
        _ = may_finish.recv();
        sender.send(Handle::current().block_on(inner)).unwrap();
    });
    let middle = async {
        begin(pin!(closure)).await;
        lock.try_run(ready(())).await.unwrap()
    };
    let work = async { [lock.run(middle).await, lock.try_run(ready(())).await] };

    assert_eq!(lock.run(work).await.unwrap().map(Result::unwrap), [None; 2]);
    assert!(!site.is_free().await);

    drop(finish);
    assert_eq!(
        entered.await.unwrap().unwrap(),
        Some(()),
        "it is still inside"
    );
    lock.run(ready(())).await.unwrap();
}

#[tokio::test]
async fn a_closure_that_has_returned_keeps_nothing_although_its_call_is_not_polled() {
    let (_site, lock) = Site::new();
    let (finish, may_finish) = mpsc::channel::<()>();
    let mut nested = pin!(lock.run_blocking(move |_| may_finish.recv()));
    lock.run(begin(&mut nested)).await.unwrap();

    drop(finish);

    lock.run(ready(())).await.unwrap();
}

#[tokio::test]
async fn a_nested_closure_learns_of_a_loss_from_its_signal() {
    let clock = DrivenClock::new();
    let lock = client_on(&clock, MemoryNode::with_clock(clock.clone()))
        .mutex("a")
        .reentrant();
    let (sender, seen) = oneshot::channel();
    let nested = lock.run_blocking(move |lost| {
        let before = lost.is_valid();
        clock.advance(DEADLINE);
        sender.send([before, lost.is_valid()])
    });

    assert_eq!(kind(lock.run(nested).await), Some(ErrorKind::Lost));
    assert_eq!(seen.await.unwrap(), [true, false]);
}

#[tokio::test]
async fn a_closure_is_inside_the_enclosing_call_of_another_name_and_keeps_its_lock() {
    let (site, lock) = Site::new();
    let ((finish, may_finish), (sender, entered)) = (mpsc::channel::<()>(), oneshot::channel());
    let (other, inner) = (site.locks.mutex("b").reentrant(), lock.try_run(ready(())));
    let closure = other.run_blocking(move |_| {
        sender.send(Handle::current().block_on(inner)).unwrap();
        _ = may_finish.recv();
    });
    let work = async {
        begin(pin!(closure)).await;
        assert_eq!(entered.await.unwrap().unwrap(), Some(()));
    };

    lock.run(other.run(work)).await.unwrap().unwrap();

    assert!(!site.is_free().await);
    drop(finish);
    lock.run(ready(())).await.unwrap();
}

#[tokio::test]
async fn two_closures_and_a_sibling_take_turns_before_and_after_a_cancellation() {
    let (site, lock) = Site::new();
    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    // At each order, a closure tries to get the turn, and keeps it until the next order.
    let closure = |name| {
        let ((order, orders), lock, report) = (mpsc::channel(), lock.clone(), report.clone());
        let work = move |_: &_| {
            while let Ok(()) = orders.recv() {
                let keep = async {
                    report.send(true).unwrap();
                    _ = orders.recv();
                };
                Handle::current().block_on(lock.try_run(keep)).unwrap();
                _ = report.send(false);
            }
        };
        let other = site.locks.mutex(name).reentrant();
        (order, async move { other.run_blocking(work).await })
    };
    let ((first, one), (second, two)) = (closure("b"), closure("c"));
    let mut has_turn = async |closure: &mpsc::Sender<()>| {
        closure.send(()).unwrap();
        soon(reports.recv()).await.unwrap()
    };

    let sibling = async {
        let refused = async { assert!(!has_turn(&first).await && !has_turn(&second).await) };
        lock.run(refused).await.unwrap();
        assert!(has_turn(&first).await && !has_turn(&second).await);
        assert_eq!(lock.try_run(ready(())).await.unwrap(), None);
    };
    let cancel_closures = select(Box::pin(join(one, two)), Box::pin(sibling)).map(drop);
    lock.run(cancel_closures).await.unwrap();

    assert!(!has_turn(&second).await && !has_turn(&first).await);
    assert!(has_turn(&second).await && !has_turn(&first).await);
    assert!(!site.is_free().await);
}

#[tokio::test]
async fn a_future_that_a_closure_returns_is_still_inside_the_enclosing_call() {
    let (site, lock) = Site::new();
    let (other, mut inner) = (
        site.locks.mutex("b").reentrant(),
        Box::pin(lock.run(yield_now())),
    );
    let closure = other.run_blocking(|_| {
        Handle::current().block_on(begin(&mut inner));
        inner
    });

    lock.run(async { closure.await.unwrap().await })
        .await
        .unwrap()
        .unwrap();

    assert!(site.is_free().await);
}

#[tokio::test]
async fn a_future_that_leaves_two_closures_ends_with_the_enclosing_call() {
    let (site, lock) = Site::new();
    let [second, third] = ["b", "c"].map(|name| site.locks.mutex(name).reentrant());
    let mut future = Box::pin(lock.run(pending::<()>()));
    let begin_future = |_: &_| {
        Handle::current().block_on(begin(&mut future));
        future
    };
    let inner = async move { third.run_blocking(begin_future).await };
    let outer = second.run_blocking(|_| Handle::current().block_on(inner).unwrap());

    let future = lock.run(outer).await.unwrap().unwrap();

    assert!(site.is_free().await);
    assert_eq!(kind(future.await), Some(ErrorKind::Lost));
}

#[tokio::test]
async fn a_closure_keeps_a_lock_whose_call_ends_during_the_poll_that_starts_it() {
    let (site, lock) = Site::new();
    let other = site.locks.mutex("b").reentrant();
    let (_finish, may_finish) = mpsc::channel();
    let outermost = Rc::new(Cell::new(None));
    let (handed_out, to_drop) = (Rc::new(Cell::new(None)), Rc::clone(&outermost));
    let mut nested = Box::pin(lock.run(other.clone().run(async move {
        yield_now().await;
        drop(to_drop.take());
        start_closure(&other, may_finish).await;
    })));
    let slot = Rc::clone(&handed_out);
    let hand_out = async move {
        begin(&mut nested).await;
        slot.set(Some(nested));
        pending::<()>().await;
    };
    let mut call = lock.run(hand_out).boxed_local();
    begin(&mut call).await;
    outermost.set(Some(call));

    _ = handed_out.take().unwrap().await;

    assert!(!site.is_free().await);
}

#[tokio::test]
async fn a_closure_does_not_wait_behind_the_waiters_of_a_call_that_has_ended() {
    let (site, lock) = Site::new();
    let (other, nested) = (site.locks.mutex("b").reentrant(), lock.try_run(ready(7)));
    let ((go_on, may_go_on), (sender, entered)) = (mpsc::channel::<()>(), oneshot::channel());
    let closure = other.run_blocking(move |_| {
        _ = may_go_on.recv();
        _ = sender.send(Handle::current().block_on(nested));
    });
    let (owner, waiter) = (lock.run(pending::<()>()), lock.run(ready(())));
    let mut calls = pin!(join3(owner, waiter, closure));

    other
        .run(lock.run(begin(&mut calls)))
        .await
        .unwrap()
        .unwrap();

    drop(go_on);
    assert_matches!(soon(entered).await, Ok(Ok(Some(7))));
}

#[tokio::test]
async fn a_closure_keeps_the_locks_around_it_through_a_shutdown() {
    // The first renewal is due after less than 3 s.
    for closure_starts_after in [0, 5] {
        let (clock, locks, rival) = driven_pair();
        let [from, to] = ["from", "to"].map(|name| locks.mutex(name).reentrant());
        let (_finish, may_finish) = mpsc::channel::<()>();
        let transfer = async {
            begin(pin!(locks.shutdown())).await;
            pass(&clock, closure_starts_after).await;
            start_closure(&to, may_finish).await;
        };
        from.run(to.run(transfer)).await.unwrap().unwrap();

        pass(&clock, 20).await;

        assert_taken(&rival.mutex("from")).await;
        assert_taken(&rival.mutex("to")).await;
    }
}

#[tokio::test]
async fn work_that_a_shutdown_stops_beside_a_closure_keeps_its_delay() {
    let (clock, locks, rival) = driven_pair();
    let from = locks.mutex("from").lock_delay(secs(30)).reentrant();
    let to = locks.mutex("to").reentrant();
    let (finish, may_finish) = mpsc::channel();
    let charge = async {
        start_closure(&to, may_finish).await;
        begin(pin!(locks.shutdown())).await;
        pass(&clock, 100).await;
    };
    assert_eq!(kind(from.run(charge).await), Some(ErrorKind::Lost));

    drop(finish);
    drop(soon(rival.mutex("to").lock()).await.unwrap());

    pass(&clock, 29).await;
    assert_taken(&rival.mutex("from")).await;
    pass(&clock, 2).await;
    assert!(rival.mutex("from").try_lock().await.unwrap().is_some());
}

/// Returns a clock, and two clients of one node.
fn driven_pair() -> (DrivenClock, Redsync, Redsync) {
    let clock = DrivenClock::new();
    let node = MemoryNode::with_clock(clock.clone());
    let (locks, rival) = (client_on(&clock, node.clone()), client_on(&clock, node));
    (clock, locks, rival)
}

async fn pass(clock: &DrivenClock, seconds: u32) {
    settle().await;
    for _ in 0..seconds {
        clock.advance(secs(1));
        settle().await;
    }
}

/// Leaves a closure working under `lock`, until the sender of `may_finish` is dropped.
async fn start_closure(lock: &ReentrantMutex, may_finish: mpsc::Receiver<()>) {
    let (sender, works) = oneshot::channel();
    let closure = lock.run_blocking(move |_| {
        sender.send(()).unwrap();
        _ = may_finish.recv();
    });
    tokio::select! {
        result = closure => panic!("the closure has ended: {result:?}"),
        Ok(()) = works => {}
    }
}
