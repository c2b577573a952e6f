//! A port's value function returns the same text for each try, such as the name of its machine.

use redsync::LockName;
use redsync::go::{self, Mutex, Redsync};
use redsync::node::Node;
use redsync_testkit::{ms, secs};
use tokio::time::sleep;

use crate::support::ported::{outcome, scripted_client};
use crate::support::scripted::{Kind, Scripted};

#[tokio::test(start_paused = true)]
async fn two_mutexes_with_one_value_exclude_each_other() {
    let (_nodes, redsync) = scripted_client(3);
    let (mut first, mut second) = (mutex(&redsync, "web-1"), mutex(&redsync, "web-1"));
    first.lock().await.unwrap();

    assert_eq!(outcome(second.try_lock().await), "taken");
    assert_eq!(outcome(first.try_lock().await), "taken");
    assert_eq!(outcome(first.unlock().await), "ok");
}

#[tokio::test(start_paused = true)]
async fn a_late_release_leaves_the_next_lock_with_that_value_alone() {
    let (nodes, redsync) = scripted_client(3);
    // The release waits on another connection, until the key has expired.
    nodes[2].on(&[Kind::Release], |_, apply| {
        let arriving = tokio::spawn(async move {
            sleep(secs(10)).await;
            apply.await
        });
        async { arriving.await.unwrap() }
    });
    let mut mutex = mutex(&redsync, "web-1");
    mutex.lock().await.unwrap();
    mutex.unlock().await.unwrap();
    sleep(secs(9)).await;

    mutex.lock().await.unwrap();

    sleep(secs(7)).await;
    assert_eq!(value_on(&nodes[2]).await.as_deref(), mutex.value());
}

#[tokio::test(start_paused = true)]
async fn a_failed_unlock_goes_on_after_a_failed_try() {
    let (nodes, redsync) = scripted_client(1);
    let mut mutex = mutex(&redsync, "web-1");
    mutex.lock().await.unwrap();
    nodes[0].refuses_connection(Kind::ALL);
    assert_eq!(outcome(mutex.unlock().await), "0 failed");
    assert_eq!(outcome(mutex.try_lock().await), "0 failed");
    sleep(ms(10)).await;

    nodes[0].answers(Kind::ALL);

    sleep(secs(3)).await;
    assert_eq!(value_on(&nodes[0]).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_value_of_512_bytes_is_cut_between_two_characters() {
    let (_nodes, redsync) = scripted_client(1);
    let mut mutex = mutex(&redsync, &"é".repeat(256));

    mutex.lock().await.unwrap();

    let (beginning, suffix) = mutex.value().unwrap().split_once(':').unwrap();
    assert_eq!((beginning, suffix.len()), (&*"é".repeat(239), 32));
}

#[tokio::test(start_paused = true)]
async fn an_empty_or_longer_value_is_invalid() {
    let (_nodes, redsync) = scripted_client(1);
    for length in [0, 513] {
        let mut mutex = mutex(&redsync, &"x".repeat(length));
        assert_eq!(outcome(mutex.lock().await), "other");
    }
}

fn mutex(redsync: &Redsync, value: &str) -> Mutex {
    let value = value.to_owned();
    redsync.new_mutex("name", [go::set_gen_value_func(move || value.clone())])
}

async fn value_on(node: &Scripted) -> Option<String> {
    let look = node.inspect(&LockName::new("name").unwrap()).await.unwrap();
    look.holder.map(|holder| holder.token().to_owned())
}
