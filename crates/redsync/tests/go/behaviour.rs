//! What a program that is ported from Go relies on, apart from the rule for results.

use std::sync::{Arc, Mutex};

use redsync::go::{self, MutexOption, Redsync};
use redsync_testkit::{RedisServer, ms, secs, servers, wait_until};
use tokio::time::{Instant, sleep, timeout};

use crate::support::ported::{outcome, scripted_client};
use crate::support::scripted::Kind;
use crate::support::{DEADLINE, assert_contains, before_expiry, connect, soon, wait_until_empty};

const NAME: &str = "name";

async fn is_free(redsync: &Redsync) -> bool {
    let mut mutex = redsync.new_mutex(NAME, [go::set_tries(1)]);
    mutex.lock().await.is_ok() && mutex.unlock().await.is_ok()
}

/// A lock that outlasts the test, at the first try.
fn long() -> [MutexOption; 2] {
    [go::set_expiry(secs(600)), go::set_tries(1)]
}

#[tokio::test]
async fn a_server_with_two_names_has_one_vote() {
    let servers = servers(2);
    servers[1].set(NAME, "5f1c@other:1", Some(600_000));
    let alias = format!("redis://localhost:{}", servers[0].port());
    let redsync = Redsync::new([servers[0].url(), alias, servers[1].url()]).unwrap();

    redsync.new_mutex(NAME, long()).lock().await.unwrap_err();
}

#[tokio::test]
async fn tries_without_a_delay_let_other_tasks_run() {
    let redsync = Redsync::new(["memory:"]).unwrap();
    let mut holder = redsync.new_mutex(NAME, long());
    holder.lock().await.unwrap();
    let mut next = redsync.new_mutex(NAME, [go::set_tries(5), go::set_retry_delay(ms(0))]);

    let (locked, unlocked) = tokio::join!(biased; next.lock(), holder.unlock());

    locked.and(unlocked).unwrap();
}

#[tokio::test(start_paused = true)]
async fn by_default_it_tries_32_times_500_ms_apart() {
    let (nodes, redsync) = scripted_client(1);
    let mut holder = redsync.new_mutex(NAME, long());
    holder.lock().await.unwrap();
    let began = Instant::now();

    assert_eq!(outcome(redsync.new_mutex(NAME, []).lock().await), "taken");

    assert_eq!(began.elapsed(), 31 * ms(500));
    assert_eq!(nodes[0].count(Kind::Acquire), 1 + 32);
}

#[tokio::test(start_paused = true)]
async fn by_default_a_lock_lasts_8_s_and_is_trusted_for_99_percent_of_that() {
    for (pause, expected) in [(ms(7_910), "ok"), (ms(7_920), "taken")] {
        let (_, redsync) = scripted_client(1);
        let mut mutex = redsync.new_mutex(NAME, []);
        mutex.lock().await.unwrap();

        sleep(pause).await;

        assert!(!is_free(&redsync).await);
        assert_eq!(outcome(mutex.extend().await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_renews_the_lock_and_extend_resets_its_expiry() {
    let (nodes, redsync) = scripted_client(3);
    let mut mutex = redsync.new_mutex(NAME, []);
    mutex.lock().await.unwrap();
    sleep(secs(5)).await;

    mutex.extend().await.unwrap();

    sleep(ms(7_999)).await;
    assert!(!is_free(&redsync).await);
    sleep(ms(2)).await;
    assert!(is_free(&redsync).await);
    assert_eq!(nodes[0].count(Kind::Extend), 1);
}

#[tokio::test(start_paused = true)]
async fn options_add_up_and_the_last_one_wins() {
    let (nodes, redsync) = scripted_client(1);
    let own = MutexOption::new(|mutex| go::set_expiry(secs(30)).apply(mutex));
    let options = [go::set_expiry(secs(1)), go::set_tries(2), own];
    let (mut first, mut second) = (
        redsync.new_mutex(NAME, options.clone()),
        redsync.new_mutex(NAME, options),
    );
    first.lock().await.unwrap();
    sleep(secs(29)).await;

    assert_eq!(outcome(second.lock().await), "taken");

    assert_eq!(nodes[0].count(Kind::Acquire), 1 + 2);
}

#[tokio::test(start_paused = true)]
async fn lock_makes_all_its_tries_and_returns_the_last_error() {
    let (nodes, redsync) = scripted_client(1);
    let mut holder = redsync.new_mutex(NAME, long());
    holder.lock().await.unwrap();
    let (calls, node) = (Arc::new(Mutex::new(Vec::new())), nodes[0].clone());
    let noted = Arc::clone(&calls);
    let delay = go::set_retry_delay_func(move |tries| {
        noted.lock().unwrap().push(tries);
        node.refuses_connection(Kind::ALL);
        secs(tries.into())
    });
    let began = Instant::now();

    let locked = redsync
        .new_mutex(NAME, [go::set_tries(4), delay])
        .lock()
        .await;

    assert_eq!(outcome(locked), "0 failed");
    assert_eq!(*calls.lock().unwrap(), [1, 2, 3]);
    assert_eq!(began.elapsed(), secs(1 + 2 + 3));
    assert_eq!(nodes[0].count(Kind::Enter), 0);
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_locks_again_fails_and_keeps_its_token() {
    let (_, redsync) = scripted_client(3);
    let mut mutex = redsync.new_mutex(NAME, [go::set_tries(2)]);
    mutex.lock().await.unwrap();

    assert_eq!(outcome(mutex.lock().await), "taken");

    assert_eq!(outcome(mutex.unlock().await), "ok");
    assert!(is_free(&redsync).await);
}

#[tokio::test(start_paused = true)]
async fn a_mutex_whose_lock_has_expired_can_lock_again() {
    let (_, redsync) = scripted_client(3);
    let mut mutex = redsync.new_mutex(NAME, []);
    mutex.lock().await.unwrap();

    mutex.lock().await.unwrap();

    sleep(secs(1)).await;
    assert!(!is_free(&redsync).await);
    assert_eq!(outcome(mutex.unlock().await), "ok");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_mutex_leaves_its_keys_to_expire() {
    let (nodes, redsync) = scripted_client(3);

    redsync.new_mutex(NAME, []).lock().await.unwrap();

    sleep(secs(7)).await;
    assert!(!is_free(&redsync).await);
    assert_eq!(nodes[0].count(Kind::Release), 0);
    sleep(secs(2)).await;
    assert!(is_free(&redsync).await);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_or_failed_lock_removes_its_keys() {
    for limit in [ms(100), secs(60)] {
        let (nodes, redsync) = scripted_client(2);
        nodes[1].answers_after(&[Kind::Acquire], || sleep(secs(3)));
        let mut mutex = redsync.new_mutex(NAME, long());

        assert!(!matches!(timeout(limit, mutex.lock()).await, Ok(Ok(()))));

        nodes[1].answers(Kind::ALL);
        sleep(secs(1)).await;
        assert!(is_free(&redsync).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_extend_returns_at_once_and_can_be_tried_again() {
    let (nodes, redsync) = scripted_client(1);
    let mut mutex = redsync.new_mutex(NAME, []);
    mutex.lock().await.unwrap();
    nodes[0].refuses_connection(Kind::ALL);
    let began = Instant::now();

    assert_eq!(outcome(mutex.extend().await), "0 failed");

    assert!(began.elapsed().is_zero());
    nodes[0].answers(Kind::ALL);
    assert_eq!(outcome(mutex.extend().await), "ok");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_tries() {
    let client = redsync::Redsync::connect("memory:").await.unwrap();
    let redsync = Redsync::from(client.clone());
    redsync.new_mutex(NAME, long()).lock().await.unwrap();
    let mut mutex = redsync.new_mutex(NAME, []);

    let (locked, _) = tokio::join!(biased; mutex.lock(), client.shutdown());

    assert_eq!(outcome(locked), "other");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_servers_grant_at_once_through_each_kind_of_pool() {
    let servers = servers(3);
    let urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    let clients = urls
        .iter()
        .map(|url| redis::Client::open(url.as_str()).unwrap());
    let nodes = urls
        .iter()
        .map(|url| redsync::redis::RedisNode::open(url).unwrap());

    for redsync in [
        Redsync::new(&urls),
        Redsync::new(clients),
        Redsync::new(nodes),
    ] {
        let mut mutex = redsync.unwrap().new_mutex(NAME, long());

        mutex.lock().await.unwrap();

        let has_key = |server: &&RedisServer| server.pttl(NAME) > 500_000;
        assert!(servers.iter().filter(has_key).count() >= 2);
        mutex.extend().await.unwrap();
        mutex.unlock().await.unwrap();
        wait_until_empty(&servers);
    }
}

#[tokio::test]
async fn a_converted_client_keeps_its_prefix_and_guards_but_not_its_expiry() {
    let servers = servers(2);
    let builder = || {
        let builder = redsync::Redsync::builder().urls(servers.iter().map(RedisServer::url));
        builder
            .prefix("lock:")
            .expiry(secs(1))
            .max_expiry(secs(600))
    };
    let guarded = Redsync::from(builder().build().unwrap());
    let unguarded = Redsync::from(builder().restart_guard(false).build().unwrap());

    assert_eq!(
        outcome(guarded.new_mutex("a", long()).lock().await),
        "0 failed, 1 failed"
    );
    unguarded.new_mutex(NAME, []).lock().await.unwrap();

    assert!(servers[0].pttl("lock:name") > 1_000);
}

#[tokio::test]
async fn a_url_that_can_fail_over_keeps_both_guards() {
    let server = RedisServer::start();
    let redsync = Redsync::new([format!("{}?failover=on", server.url())]).unwrap();

    let withheld = redsync.new_mutex(NAME, [go::set_tries(1)]).lock().await;
    let too_long = redsync.new_mutex(NAME, long()).lock().await;

    assert_eq!(outcome(withheld), "0 failed");
    assert_contains(&too_long.unwrap_err(), &["longer than max_expiry"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unlock_hands_the_lock_to_a_queued_waiter() {
    let servers = servers(1);
    let mut mutex = Redsync::new([servers[0].url()])
        .unwrap()
        .new_mutex(NAME, long());
    mutex.lock().await.unwrap();
    let waiter = tokio::spawn(connect(&servers).await.mutex(NAME).expiry(secs(600)).lock());
    wait_until("the waiter is in the queue", DEADLINE, || {
        servers[0].waiting(NAME) == 1
    });

    mutex.unlock().await.unwrap();

    assert_eq!(outcome(mutex.lock().await), "taken");
    drop(before_expiry(waiter).await.unwrap().unwrap());
}

#[tokio::test]
async fn a_lock_and_an_unlock_send_one_request_each() {
    let server = RedisServer::start();
    let mut mutex = Redsync::new([server.url()])
        .unwrap()
        .new_mutex(NAME, long());
    let mut pairs = async |count| {
        for _ in 0..count {
            soon(mutex.lock()).await.unwrap();
            soon(mutex.unlock()).await.unwrap();
        }
    };
    let reads = || {
        let stats = server.info("stats");
        let count = stats
            .lines()
            .find_map(|line| line.strip_prefix("total_reads_processed:"));
        count.unwrap().parse::<u64>().unwrap()
    };
    // These connect, and find out what the server supports.
    pairs(3).await;
    let before = reads();

    pairs(100).await;

    // The testkit's own requests count too.
    assert_eq!((reads() - before + 10) / 100, 2);
}
