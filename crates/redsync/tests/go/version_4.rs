//! The names that a program for version 4 of Go's package needs.

use redsync::go::{self, Redsync};
use redsync_testkit::{RedisServer, ms, secs};
use tokio::time::{Instant, sleep};

use crate::support::ported::{outcome, scripted_client};
use crate::support::scripted::Kind;

#[tokio::test(start_paused = true)]
async fn try_lock_makes_one_try_whatever_the_options_say() {
    let (nodes, redsync) = scripted_client(1);
    let [mut first, mut second] = [0, 5].map(|it| redsync.new_mutex("name", [go::set_tries(it)]));

    assert_eq!(outcome(first.try_lock().await), "ok");
    assert_eq!(outcome(second.try_lock().await), "taken");

    assert_eq!(nodes[0].count(Kind::Acquire), 2);
}

#[test]
fn the_name_is_as_it_was_given_even_if_it_is_invalid() {
    let builder = redsync::Redsync::builder().urls("memory:").prefix("lock:");
    let redsync = Redsync::from(builder.build().unwrap());

    for name in ["name", ""] {
        assert_eq!(redsync.new_mutex(name, []).name(), name);
    }
}

#[tokio::test]
async fn the_value_comes_from_the_function_and_lasts_until_the_unlock() {
    let server = RedisServer::start();
    let option = go::set_gen_value_func(|| "worker-7".to_owned());
    let mut mutex = Redsync::new([server.url()])
        .unwrap()
        .new_mutex("name", [option]);
    assert_eq!((mutex.value(), mutex.until()), (None, None));

    mutex.lock().await.unwrap();

    assert!(mutex.value().unwrap().starts_with("worker-7:"));
    assert_eq!(server.get("name").as_deref(), mutex.value());
    mutex.unlock().await.unwrap();
    assert_eq!((mutex.value(), mutex.until()), (None, None));
}

#[tokio::test(start_paused = true)]
async fn until_is_the_end_of_the_validity() {
    let (_, redsync) = scripted_client(1);
    let mut mutex = redsync.new_mutex("name", [go::set_expiry(secs(100))]);
    let now = std::time::Instant::now;

    let began = now();
    mutex.lock().await.unwrap();
    let trusted = ms(98_998);
    assert!((began + trusted..=now() + trusted).contains(&mutex.until().unwrap()));

    go::set_expiry(secs(1_000)).apply(&mut mutex);
    mutex.extend().await.unwrap();
    assert!(mutex.until() > Some(began + secs(989)));

    sleep(secs(1_000)).await;
    assert!(mutex.until().unwrap() <= now());
}

#[tokio::test(start_paused = true)]
async fn the_timeout_factor_limits_the_wait_for_a_server() {
    for (options, limit) in [
        (None, secs(2)),
        (Some(go::set_timeout_factor(0.1)), ms(800)),
    ] {
        let (nodes, redsync) = scripted_client(1);
        let mut mutex = redsync.new_mutex("name", options);
        mutex.lock().await.unwrap();
        nodes[0].hangs(Kind::ALL);
        let began = Instant::now();

        assert_eq!(outcome(mutex.extend().await), "0 failed");

        assert_eq!(began.elapsed(), limit);
    }
}
