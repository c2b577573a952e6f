//! Slow nodes. Most answer after the timeout, but within a quarter of the expiry. All in paused time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use redsync::{ErrorKind, Guard, Redsync, Wait};
use redsync_testkit::{ms, secs};
use tokio::time::{Instant, sleep, timeout};

use crate::support::calendar::Calendar;
use crate::support::scripted::{Kind, Scripted};
use crate::support::{DEFAULT_FACTOR, Held, assert_taken};

#[tokio::test(start_paused = true)]
async fn a_holder_is_never_at_risk_and_sends_few_requests() {
    for (count, expiry, factor, delay) in [
        (1, secs(8), DEFAULT_FACTOR, ms(600)),
        (3, secs(8), DEFAULT_FACTOR, ms(1_900)),
        (1, secs(8), 0.01, ms(1_900)),
        (1, secs(130), 0.0001, secs(30)),
    ] {
        let (locks, nodes) = client(count);
        let guard = locks
            .mutex("name")
            .expiry(expiry)
            .timeout_factor(factor)
            .held()
            .await;

        slow_down(&nodes, delay);
        sleep(expiry * 2).await;
        let before = nodes[0].count(Kind::Extend);

        assert!(
            timeout(expiry * 10, guard.at_risk()).await.is_err(),
            "{delay:?}"
        );
        // A calm holder sends 32.
        assert!(nodes[0].count(Kind::Extend) - before <= 48, "{delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_until_max_hold() {
    let (locks, nodes) = client(1);
    let guard = locks.mutex("name").max_hold(secs(21)).held().await;
    let began = Instant::now();

    slow_down(&nodes, ms(1_900));
    guard.lost().await;

    assert!((ms(20_700)..secs(21)).contains(&began.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn extensions_that_fail_or_are_cancelled_in_a_loop_do_not_cost_the_lock() {
    for limit in [ms(300), secs(1)] {
        let (locks, nodes) = client(1);
        let guard = locks.mutex("name").held().await;
        slow_down(&nodes, ms(1_900));

        for _ in 0..100 {
            assert!(!matches!(timeout(limit, guard.extend()).await, Ok(Ok(()))));
        }

        assert!(guard.is_valid(), "{limit:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_reply_counts_from_its_request() {
    let (locks, nodes) = client(1);
    let guard = locks.mutex("name").held().await;
    slow_down(&nodes, ms(1_900));
    await_renewal(&nodes[0]).await;
    nodes[0].hangs(Kind::ALL);

    guard.lost().await;

    let sent = nodes[0].requests(&[Kind::Extend])[0].sent;
    assert_eq!(guard.valid_until(), sent + ms(7_918));
}

#[tokio::test(start_paused = true)]
async fn an_overdue_renewal_is_not_sent_after_its_guard_or_the_renewals_have_ended() {
    for ending in ["none", "unlock", "into_lease", "shutdown", "loss"] {
        let (locks, nodes) = client(1);
        let guard = locks.mutex("name").held().await;
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&sent);
        let delay = secs(if ending == "loss" { 6 } else { 2 });
        nodes[0].applies_after(&[Kind::Extend], move || {
            let counter = Arc::clone(&counter);
            async move {
                sleep(delay).await;
                counter.fetch_add(1, SeqCst);
            }
        });
        await_renewal(&nodes[0]).await;
        sleep(ms(450)).await;

        match ending {
            "unlock" => guard.unlock().await.unwrap(),
            "into_lease" => drop(guard.into_lease()),
            "shutdown" => _ = locks.shutdown().await,
            _ => {}
        }

        sleep(secs(20)).await;
        assert_eq!(sent.load(SeqCst) > 0, ending == "none", "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_outlasts_an_overdue_renewal() {
    let (locks, nodes) = client(1);
    let mutex = locks.mutex("name");
    let guard = mutex.clone().hold_at_least(secs(60)).held().await;
    nodes[0].on(&[Kind::Extend], |_, apply| {
        // It arrives even if the client drops it.
        let in_flight = tokio::spawn(async {
            sleep(secs(4)).await;
            apply.await
        });
        async { in_flight.await.unwrap() }
    });
    await_renewal(&nodes[0]).await;
    nodes[0].answers(Kind::ALL);
    sleep(ms(450)).await;

    guard.unlock().await.unwrap();

    sleep(secs(55)).await;
    assert_taken(&mutex).await;
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_call_without_a_limit_gets_its_lock() {
    for (count, expiry) in [(1, secs(8)), (3, secs(8)), (3, secs(60))] {
        let slow_client = || {
            let (locks, nodes) = client(count);
            slow_down(&nodes, expiry / 4);
            locks
        };
        let mutex = || slow_client().mutex("name").expiry(expiry);

        let guards: [Guard; 2] = [
            mutex().lock().await.unwrap(),
            mutex()
                .wait(Wait::forever().retry_delay(ms(100)))
                .lock()
                .await
                .unwrap(),
        ];
        let set = slow_client()
            .lock_all(["a", "b"])
            .expiry(expiry)
            .fenced()
            .lock()
            .await
            .unwrap();
        let permit = slow_client()
            .semaphore("name", 3)
            .expiry(expiry)
            .acquire()
            .await
            .unwrap();

        sleep(expiry * 3).await;
        assert!(
            guards.iter().all(Guard::is_valid) && set.is_valid() && permit.into_guards().is_valid()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_limit_fails_after_one_expiry_on_slower_nodes() {
    let (locks, nodes) = client(3);
    slow_down(&nodes, secs(3));
    let began = Instant::now();

    let error = locks.mutex("name").lock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    assert!((secs(8)..ms(8_500)).contains(&began.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn other_calls_keep_their_time_limits_on_a_node_that_is_known_to_be_late() {
    let (locks, nodes) = client(1);
    slow_down(&nodes, secs(1));
    let guard = locks.mutex("name").lock().await.unwrap();
    let other = locks.mutex("other");
    let began = Instant::now();

    other.try_lock().await.unwrap_err();
    other.clone().wait(Wait::tries(1)).lock().await.unwrap_err();
    other.wait(Wait::up_to(ms(100))).lock().await.unwrap_err();
    guard.extend().await.unwrap_err();
    guard.unlock().await.unwrap_err();

    assert_eq!(began.elapsed(), ms(4 * 400 + 100));
}

#[tokio::test(start_paused = true)]
async fn after_a_single_stall_a_lost_request_delays_a_call_only_by_its_timeout() {
    let (locks, nodes) = client(1);
    slow_down(&nodes, ms(600));
    let guard = locks.mutex("name").lock().await.unwrap();
    nodes[0].answers(Kind::ALL);
    guard.unlock().await.unwrap();
    nodes[0].hangs(&[Kind::Acquire]);
    let began = Instant::now();

    let _guard = locks.mutex("other").lock().await.unwrap();

    assert_eq!(began.elapsed(), ms(400));
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_limit_fails_after_one_expiry_if_a_late_node_hangs() {
    let (locks, nodes) = client(1);
    slow_down(&nodes, ms(1_900));
    let _guard = locks.mutex("name").lock().await.unwrap();
    nodes[0].hangs(Kind::ALL);
    let began = Instant::now();

    locks.mutex("other").lock().await.unwrap_err();

    assert!((secs(8)..ms(8_500)).contains(&began.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_a_late_node_if_a_failing_one_leaves_no_other_majority() {
    let (locks, nodes) = client(3);
    nodes[0].hangs(Kind::ALL);
    slow_down(&nodes[1..2], ms(600));
    let _first = locks.mutex("first").lock().await.unwrap();
    let began = Instant::now();

    let _guard = locks.mutex("name").lock().await.unwrap();

    assert_eq!(began.elapsed(), ms(600));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_does_not_wait_for_a_straggler_to_settle_a_split_vote() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    let locks = calendar.client(&nodes);
    slow_down(&nodes[2..], ms(200));
    for _ in 0..8 {
        drop(locks.mutex("other").held().await);
        sleep(secs(1)).await;
    }
    let _on_one_node = calendar.client(&nodes[..1]).mutex("name").held().await;

    let _waiter = tokio::spawn(locks.mutex("name").lock());
    sleep(ms(100)).await;

    assert_eq!(nodes[0].count(Kind::Enter), 1);
}

fn client(count: usize) -> (Redsync, Vec<Scripted>) {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(count);
    (calendar.client(&nodes), nodes)
}

fn slow_down(nodes: &[Scripted], delay: Duration) {
    for node in nodes {
        node.answers_after(Kind::ALL, move || sleep(delay));
    }
}

async fn await_renewal(node: &Scripted) {
    while node.count(Kind::Extend) == 0 {
        sleep(ms(10)).await;
    }
}
