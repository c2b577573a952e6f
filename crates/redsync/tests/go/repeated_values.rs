//! A port's value function returns the same text for each try, such as the id of a request.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use redsync::LockName;
use redsync::go::{self, Mutex, Redsync};
use redsync::node::{Node, NodeFault};
use redsync_testkit::{ms, secs};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep, timeout};

use crate::support::ported::{outcome, scripted_client, scripted_nodes_and_client};
use crate::support::scripted::{Kind, Scripted};

#[tokio::test(start_paused = true)]
async fn a_slow_node_gets_the_key_again_after_the_last_release() {
    let (nodes, redsync) = scripted_client(3);
    delay_releases(&nodes[2], ms(100));
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    mutex.unlock().await.unwrap();

    mutex.lock().await.unwrap();

    sleep(secs(1)).await;
    assert_eq!(keys(&nodes).await, 3);
}

/// The program may leave its runtime idle while it works.
#[tokio::test(start_paused = true)]
async fn every_node_is_asked_before_lock_returns() {
    let (nodes, redsync) = scripted_client(3);
    nodes[2].answers_after(&[Kind::Release], || sleep(ms(100)));
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    mutex.unlock().await.unwrap();

    mutex.lock().await.unwrap();

    assert_eq!(keys(&nodes).await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_grant_does_not_count_while_a_release_is_on_its_way_to_that_node() {
    let (nodes, redsync) = scripted_client(3);
    delay_releases(&nodes[2], ms(100));
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    mutex.unlock().await.unwrap();
    nodes[1].refuses_connection(Kind::ALL);

    mutex.lock().await.unwrap();

    for _ in 0..20 {
        assert_eq!(keys(&nodes).await, 2);
        sleep(ms(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_gets_no_release_once_its_last_lease_has_expired() {
    let (nodes, redsync) = scripted_client(3);
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    nodes[2].refuses_connection(Kind::ALL);
    let mut run_for = async |seconds| {
        for _ in 0..seconds * 10 {
            mutex.unlock().await.unwrap();
            mutex.lock().await.unwrap();
            sleep(ms(100)).await;
        }
        nodes[2].count(Kind::Release)
    };

    assert_eq!(run_for(9).await, run_for(9).await);
}

#[tokio::test(start_paused = true)]
async fn a_holder_also_releases_what_its_cancelled_second_lock_has_got() {
    let (nodes, redsync) = scripted_client(3);
    let mut mutex = mutex(&redsync, VALUE);
    nodes[2].refuses_connection(Kind::ALL);
    mutex.lock().await.unwrap();
    nodes[2].answers(Kind::ALL);
    for node in &nodes {
        node.answers_after(&[Kind::Acquire], || sleep(ms(50)));
    }
    timeout(ms(10), mutex.lock()).await.unwrap_err();
    sleep(secs(1)).await;
    assert_eq!(keys(&nodes).await, 3);

    mutex.unlock().await.unwrap();

    sleep(ms(1)).await;
    assert_eq!(keys(&nodes).await, 0);
}

#[tokio::test(start_paused = true)]
async fn the_release_of_a_replaced_guard_does_not_overtake_the_unlock() {
    let (nodes, redsync) = scripted_client(1);
    let is_first = AtomicBool::new(true);
    nodes[0].applies_after(&[Kind::Release], move || {
        let is_first = is_first.swap(false, Ordering::Relaxed);
        sleep(if is_first { ms(100) } else { ms(1) })
    });
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    mutex.lock().await.unwrap();

    assert_eq!(outcome(mutex.unlock().await), "ok");
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_outruns_a_node_leaves_no_key_there() {
    let (nodes, redsync) = scripted_client(3);
    nodes[2].applies_after(Kind::ALL, || sleep(ms(100)));
    let mut mutex = mutex(&redsync, VALUE);

    for _ in 0..20 {
        mutex.lock().await.unwrap();
        mutex.unlock().await.unwrap();
        sleep(ms(30)).await;
    }

    sleep(secs(1)).await;
    assert_eq!(keys(&nodes).await, 0);
    sleep(secs(60)).await;
    assert_eq!(nodes[2].count(Kind::Acquire), 20);
    assert!(nodes[2].count(Kind::Release) <= 2 * 20);
}

#[tokio::test(start_paused = true)]
async fn a_lock_after_an_expiry_outlasts_the_guard_that_it_replaces() {
    let (nodes, redsync) = scripted_client(3);
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    sleep(secs(9)).await;

    mutex.lock().await.unwrap();

    sleep(secs(7)).await;
    assert_eq!(keys(&nodes).await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_locks_again_keeps_its_keys_whatever_the_result() {
    for expected in ["ok", "1 failed, 2 failed"] {
        let (nodes, redsync) = scripted_client(3);
        let mut mutex = mutex(&redsync, VALUE);
        mutex.lock().await.unwrap();
        if expected != "ok" {
            nodes[1].disconnects(&[Kind::Acquire]);
            nodes[2].disconnects(&[Kind::Acquire]);
        }

        assert_eq!(outcome(mutex.try_lock().await), expected);

        sleep(secs(5)).await;
        assert_eq!(keys(&nodes).await, 3);
        mutex.unlock().await.unwrap();
        assert_eq!(keys(&nodes).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_retries_of_a_failed_unlock_leave_the_next_lock_alone() {
    let (nodes, redsync) = scripted_client(1);
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    nodes[0].refuses_connection(&[Kind::Release]);
    assert_eq!(outcome(mutex.unlock().await), "0 failed");
    sleep(ms(10)).await;
    nodes[0].answers(Kind::ALL);

    mutex.lock().await.unwrap();

    sleep(secs(7)).await;
    assert_eq!(keys(&nodes).await, 1);
}

#[tokio::test(start_paused = true)]
async fn the_next_lock_inherits_a_release_on_a_node_that_it_cannot_reach() {
    let (nodes, redsync) = scripted_client(3);
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    nodes[2].refuses_connection(Kind::ALL);
    mutex.unlock().await.unwrap();
    mutex.lock().await.unwrap();
    sleep(secs(1)).await;
    nodes[2].answers(Kind::ALL);

    mutex.unlock().await.unwrap();

    sleep(ms(1)).await;
    assert_eq!(keys(&nodes).await, 0);
}

#[tokio::test(start_paused = true)]
async fn the_release_of_a_cancelled_lock_leaves_the_next_lock_alone() {
    let (nodes, redsync) = scripted_client(1);
    nodes[0].answers_after(&[Kind::Acquire], || sleep(ms(50)));
    delay_releases(&nodes[0], ms(300));
    let mut mutex = mutex(&redsync, VALUE);
    timeout(ms(10), mutex.lock()).await.unwrap_err();

    mutex.lock().await.unwrap();

    sleep(secs(7)).await;
    assert_eq!(keys(&nodes).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_frozen_minority_delays_no_lock() {
    let (nodes, redsync) = scripted_client(3);
    nodes[0].hangs(Kind::ALL);
    let mut mutex = mutex(&redsync, VALUE);

    for _ in 0..100 {
        let began = Instant::now();
        mutex.lock().await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        sleep(ms(100)).await;
        assert_eq!(keys(&nodes).await, 2);
        mutex.unlock().await.unwrap();
    }
}

/// The timeout is 2 s.
#[tokio::test(start_paused = true)]
async fn the_wait_for_a_release_leaves_a_slow_server_its_whole_timeout() {
    let (nodes, redsync) = scripted_client(1);
    nodes[0].answers_after(Kind::ALL, || sleep(ms(1_800)));
    let mut mutex = mutex(&redsync, VALUE);
    timeout(ms(10), mutex.lock()).await.unwrap_err();

    assert_eq!(outcome(mutex.try_lock().await), "ok");
}

#[tokio::test(start_paused = true)]
async fn the_check_of_a_grant_leaves_a_slow_node_its_whole_timeout() {
    let (nodes, redsync) = scripted_client(3);
    nodes[2].answers_after(&[Kind::Acquire], || sleep(ms(1_800)));
    delay_releases(&nodes[2], ms(100));
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    sleep(secs(2)).await;
    mutex.unlock().await.unwrap();
    nodes[1].refuses_connection(Kind::ALL);

    assert_eq!(outcome(mutex.try_lock().await), "ok");
}

#[tokio::test(start_paused = true)]
async fn a_holder_does_not_wait_longer_for_the_check_of_a_grant() {
    let (nodes, client) = scripted_nodes_and_client(3);
    let redsync = client.clone().into();
    nodes[2].answers_after(&[Kind::Acquire], || sleep(ms(1_800)));
    delay_releases(&nodes[2], ms(100));
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    sleep(secs(2)).await;
    mutex.unlock().await.unwrap();

    mutex.lock().await.unwrap();

    assert!(client.drain(secs(3)).await);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_not_granted_gets_only_one_timeout() {
    let (nodes, redsync) = scripted_client(3);
    let mut mutex = mutex(&redsync, VALUE);
    mutex.lock().await.unwrap();
    nodes[2].hangs(Kind::ALL);
    mutex.unlock().await.unwrap();
    nodes[1].refuses_connection(Kind::ALL);
    let began = Instant::now();

    mutex.try_lock().await.unwrap_err();

    assert!(began.elapsed() < ms(3_500), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_holder_releases_although_another_mutex_has_used_its_value_since() {
    let (nodes, redsync) = scripted_client(1);
    let (mut first, mut second) = (mutex(&redsync, VALUE), mutex(&redsync, VALUE));
    first.lock().await.unwrap();
    second.lock().await.unwrap();

    first.unlock().await.unwrap();

    assert_eq!(keys(&nodes).await, 0);
}

#[tokio::test(start_paused = true)]
async fn rivals_with_fixed_values_keep_their_majorities_while_replies_get_lost() {
    let (nodes, redsync) = scripted_client(3);
    for (index, node) in (0..).zip(&nodes) {
        let loses_reply = AtomicBool::new(false);
        delay_releases(node, ms(5 + 20 * index));
        node.on(&[Kind::Acquire], move |_, apply| {
            let is_lost = index > 0 && loses_reply.fetch_not(Ordering::Relaxed);
            async move {
                sleep(ms(3 - index)).await;
                apply.await?;
                match is_lost {
                    true => Err(NodeFault::disconnected("the test makes it fail")),
                    false => Ok(()),
                }
            }
        });
    }
    let holders = Cell::new(0);

    let contend = async |(value, delay)| {
        let mut mutex = mutex(&redsync, value);
        go::set_retry_delay(ms(delay)).apply(&mut mutex);
        go::set_tries(10_000).apply(&mut mutex);
        for _ in 0..30 {
            mutex.lock().await.unwrap();
            assert_eq!(holders.replace(1), 0);
            sleep(ms(200)).await;
            assert!(keys_with(&nodes, value).await >= 2);
            holders.set(0);
            mutex.unlock().await.unwrap();
        }
    };
    join_all([("first", 7), ("second", 19), ("third", 43)].map(contend)).await;
}

/// The clocks of both runtimes are paused. The client follows that of the second.
#[test]
fn a_release_in_an_idle_runtime_neither_blocks_nor_ends_the_next_lock() {
    let mut builder = Builder::new_current_thread();
    let [idle, busy] = [(); 2].map(|()| builder.enable_time().start_paused(true).build().unwrap());
    let (nodes, redsync) = busy.block_on(async { scripted_client(1) });
    let mut mutex = mutex(&redsync, VALUE);
    busy.block_on(mutex.lock()).unwrap();
    let may_go_on = Arc::new(tokio::sync::Notify::new());
    let gate = Arc::clone(&may_go_on);
    nodes[0].applies_after(&[Kind::Release], move || Arc::clone(&gate).notified_owned());
    let unlocking = idle.spawn(async move { outcome(mutex.unlock().await) });
    idle.block_on(tokio::task::yield_now());
    assert_eq!(nodes[0].count(Kind::Release), 1);

    let mut next = self::mutex(&redsync, VALUE);
    busy.block_on(async {
        // A caller that gives up sooner than half a timeout gets the lock too, in the end.
        nodes[0].answers(&[Kind::Release]);
        let began = Instant::now();
        while timeout(ms(300), next.lock()).await.is_err() {
            assert!(began.elapsed() < secs(2));
        }
    });

    may_go_on.notify_waiters();
    assert_eq!(idle.block_on(unlocking).unwrap(), "0 failed");
    assert_eq!(busy.block_on(keys(&nodes)), 1);
}

fn mutex(redsync: &Redsync, value: &'static str) -> Mutex {
    redsync.new_mutex("name", [go::set_gen_value_func(|| value.to_owned())])
}

/// Lets each release arrive after `delay`, even if the client drops it, as on another connection.
fn delay_releases(node: &Scripted, delay: Duration) {
    node.on(&[Kind::Release], move |_, apply| {
        let arriving = tokio::spawn(async move {
            sleep(delay).await;
            apply.await
        });
        async { arriving.await.unwrap() }
    });
}

async fn keys(nodes: &[Scripted]) -> usize {
    keys_with(nodes, VALUE).await
}

/// Returns how many nodes have the lock's key with this `value`.
async fn keys_with(nodes: &[Scripted], value: &str) -> usize {
    let name = LockName::new("name").unwrap();
    let mut count = 0;
    for node in nodes {
        let holder = node.inspect(&name).await.unwrap().holder;
        count += usize::from(holder.is_some_and(|it| it.token() == value));
    }
    count
}

const VALUE: &str = "request-7";
