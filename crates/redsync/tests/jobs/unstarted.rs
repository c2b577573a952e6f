//! A call of an at-most-once job that does not start the work leaves the job due.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redsync::clock::TokioClock;
use redsync::inspect::JobState;
use redsync::node::{Claim, Expiry, NodeFault};
use redsync::{ErrorKind, Once, Redsync};
use redsync_testkit::{ms, secs};
use tokio::time::sleep;

use crate::support::scripted::{Kind, Request, Scripted};
use crate::support::{assert_contains, client_on};

const DAY: Duration = secs(24 * 3_600);

/// Runs `test` with a job of each kind, each on a node of its own.
async fn on_each_kind(test: impl AsyncFn(Once, Scripted, Redsync)) {
    for has_schedule in [false, true] {
        let clock = TokioClock::new();
        let node = Scripted::with_clock(clock.clone());
        let redsync = client_on(&clock, [node.clone()]);
        let job = if has_schedule {
            redsync.once_at("pay", "TZ=UTC @yearly")
        } else {
            redsync.once("pay", DAY)
        };
        test(job.at_most_once().run_if_unknown(true), node, redsync).await;
    }
}

fn is_record(request: &Request) -> bool {
    request.name.as_str().starts_with("pay:done:")
}

/// Makes `node` store records without a reply.
fn stalls_after_the_record(node: &Scripted) {
    node.on(&[Kind::Acquire], |request, apply| {
        let is_record = is_record(request);
        async move {
            apply.await?;
            if is_record { pending().await } else { Ok(()) }
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_removal_that_fails_is_retried() {
    on_each_kind(async |job, node, _| {
        let turn = job.begin().await.unwrap().unwrap();
        node.disconnects(&[Kind::Release]);

        let (withdrawn, ()) = tokio::join!(turn.withdraw(), async {
            sleep(secs(1)).await;
            node.answers(&[Kind::Release]);
        });

        withdrawn.unwrap();
        assert!(!job.is_done().await.unwrap());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_record_that_was_stored_in_time_is_withdrawn_without_the_lock() {
    on_each_kind(async |job, _, _| {
        let turn = job.clone().renew(false).begin().await.unwrap().unwrap();
        turn.guard().lost().await;

        turn.withdraw().await.unwrap();

        assert!(!job.is_done().await.unwrap());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_record_that_may_have_come_after_the_lock_stays_and_is_listed_as_failed() {
    on_each_kind(async |job, node, redsync| {
        stalls_after_the_record(&node);

        let error = job.clone().expiry(secs(1)).renew(false).begin().await;

        assert_contains(&error.unwrap_err(), &["may keep the record"]);
        assert!(redsync.drain(secs(5)).await);
        assert!(job.is_done().await.unwrap());
        if let Some(listed) = redsync.job("pay").await.unwrap() {
            assert_eq!(listed.state(DAY * 400), JobState::Failed);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_removes_its_record_before_it_releases_the_lock() {
    on_each_kind(async |job, node, redsync| {
        stalls_after_the_record(&node);
        node.applies_after(&[Kind::Release], || sleep(ms(10)));

        tokio::time::timeout(ms(100), job.begin())
            .await
            .unwrap_err();

        assert!(redsync.drain(secs(5)).await);
        assert!(!job.is_done().await.unwrap());
        let [.., record, lock] = &node.requests(&[Kind::Release])[..] else {
            panic!("both are released");
        };
        assert!(is_record(record) && record.sent < lock.sent);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_record_that_only_a_minority_has_stored_is_removed() {
    let clock = TokioClock::new();
    let nodes = [(); 3].map(|()| Scripted::with_clock(clock.clone()));
    for node in &nodes[1..] {
        node.on(&[Kind::Acquire], |request, apply| {
            match is_record(request) {
                true => Box::pin(ready(Err(NodeFault::refused("OOM", "it is full")))),
                false => apply,
            }
        });
    }
    let job = client_on(&clock, nodes).once("pay", DAY).at_most_once();

    job.begin().await.unwrap_err();

    assert!(!job.is_done().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn each_try_has_a_token_of_its_own() {
    on_each_kind(async |job, node, _| {
        let has_failed = Arc::new(AtomicBool::new(false));
        node.on(&[Kind::Acquire], move |request, apply| {
            let fails = is_record(request) && !has_failed.swap(true, Ordering::Relaxed);
            async move {
                apply.await?;
                match fails {
                    true => Err(NodeFault::disconnected("the test makes it fail")),
                    false => Ok(()),
                }
            }
        });

        let _turn = job.begin().await.unwrap().unwrap();

        let mut writes = node.requests(&[Kind::Acquire]);
        writes.retain(is_record);
        assert_eq!(writes.len(), 2);
        assert_ne!(writes[0].token, writes[1].token);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn another_caller_s_record_is_neither_used_nor_replaced() {
    on_each_kind(async |job, node, _| {
        let former = job.begin().await.unwrap().unwrap();
        let mut writes = node.requests(&[Kind::Acquire]).into_iter();
        let Request { name, token, .. } = writes.rfind(is_record).unwrap();
        former.withdraw().await.unwrap();
        drop(former);
        // It lands once, just before the next holder's own write.
        // The order has voided that token, so this is the record of a caller that could not write one.
        let token =
            redsync::Token::from_text(format!("{:0>32}{}", 7, &token.as_str()[32..])).unwrap();
        let late = Claim::new(name, token, Expiry::new(DAY * 5).unwrap());
        let (direct, has_landed) = (Arc::clone(&node.direct), AtomicBool::new(false));
        let landing = late.clone();
        node.on(&[Kind::Acquire], move |request, apply| {
            let lands = is_record(request) && !has_landed.swap(true, Ordering::Relaxed);
            let (direct, late) = (Arc::clone(&direct), landing.clone());
            async move {
                if lands {
                    direct.acquire(&late).await?;
                }
                apply.await
            }
        });

        let error = job.begin().await.unwrap_err();

        assert_contains(&error, &["another caller has just recorded"]);
        let holder = node.direct.inspect(&late.name).await.unwrap().holder;
        assert_eq!(holder.unwrap().token(), late.token.as_str());
    })
    .await;
}

#[test]
fn work_that_gets_its_thread_only_after_the_lock_has_ended_stays_due() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime
        .enable_all()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    runtime.block_on(async {
        let clock = redsync::clock::DrivenClock::new();
        let redsync = client_on(&clock, [Scripted::with_clock(clock.clone())]);
        let job = redsync.once("pay", DAY).at_most_once().renew(false);
        let (free_thread, freed) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || freed.recv());

        let running = job.run_blocking(|_| -> Result<(), ()> { panic!("the lock has ended") });
        let (ran, ()) = tokio::join!(running, async {
            while !job.is_done().await.unwrap() {
                tokio::task::yield_now().await;
            }
            clock.advance(secs(60));
            drop(free_thread);
        });

        assert_eq!(ran.unwrap_err().kind(), ErrorKind::Lost);
        assert!(redsync.drain(secs(5)).await);
        assert!(!job.is_done().await.unwrap());
    });
}
