//! Locks on connections from a program's own pool, through each fault of its server. These tests have a
//! package of their own, so that the core suite does not build the pools.

use std::any::Any;
use std::time::Duration;

use bb8_redis::{RedisConnectionManager, bb8};
use redsync::go::{self, Error, Mutex};
use redsync::redis::{RedisNode, RedisRs};
use redsync_testkit::{Pair, Proxy, RedisServer, ms, secs};
use tokio::time::{sleep, timeout};

const NAME: &str = "name";

/// How long a test waits for an event on a busy machine.
const DEADLINE: Duration = secs(60);

/// A pool with room for one connection.
enum Pool {
    Deadpool(deadpool_redis::Pool),
    Bb8(bb8::Pool<RedisConnectionManager>),
}

impl Pool {
    const KINDS: [fn(&str) -> Self; 2] = [Self::deadpool, Self::bb8];

    fn deadpool(url: &str) -> Self {
        let builder = deadpool_redis::Config::from_url(url).builder().unwrap();
        Self::Deadpool(builder.max_size(1).build().unwrap())
    }

    fn bb8(url: &str) -> Self {
        let manager = RedisConnectionManager::new(url).unwrap();
        Self::Bb8(bb8::Pool::builder().max_size(1).build_unchecked(manager))
    }

    fn node(&self) -> RedisNode {
        match self {
            Self::Deadpool(pool) => node("deadpool", pool.clone()),
            Self::Bb8(pool) => {
                let pool = pool.clone();
                RedisNode::with_client(RedisRs::from_fn("bb8", move || {
                    let pool = pool.clone();
                    async move { pool.dedicated_connection().await }
                }))
            }
        }
    }

    fn mutex(&self) -> Mutex {
        let redsync = go::Redsync::new([self.node()]).unwrap();
        redsync.new_mutex(NAME, [go::set_expiry(secs(600))])
    }

    /// Takes the pool's only connection, until the result is dropped.
    async fn exhaust(&self) -> Box<dyn Any> {
        match self {
            Self::Deadpool(pool) => Box::new(pool.get().await.unwrap()),
            Self::Bb8(pool) => Box::new(pool.get_owned().await.unwrap()),
        }
    }
}

fn node(name: &str, pool: deadpool_redis::Pool) -> RedisNode {
    RedisNode::with_client(RedisRs::from_fn(name, move || {
        let pool = pool.clone();
        async move { pool.get().await.map(deadpool_redis::Connection::take) }
    }))
}

#[test]
fn the_manual_shows_the_function_that_these_tests_use() {
    let page = include_str!("../../../recipes/patterns.md");
    let (_, function) = page.split_once("fn node(").unwrap();
    let (function, _) = function.split_once("\n\n").unwrap();

    assert!(include_str!("main.rs").contains(function));
}

/// Extends until a call gets through. The call that finds a connection unfit fails.
async fn extend_in_the_end(mutex: &mut Mutex) {
    let extending = async {
        while let Err(error) = mutex.extend().await {
            assert!(matches!(error, Error::NoQuorum(_)), "{error}");
            sleep(ms(50)).await;
        }
    };
    timeout(DEADLINE, extending)
        .await
        .expect("the client recovers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_outlives_a_restart() {
    for pool in Pool::KINDS {
        let server = RedisServer::builder().persistent().start();
        let mut mutex = pool(&server.url()).mutex();
        mutex.lock().await.unwrap();

        server.kill();
        assert!(matches!(mutex.extend().await, Err(Error::NoQuorum(_))));
        server.restart();

        extend_in_the_end(&mut mutex).await;
        assert!(server.get(NAME).is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_outlives_a_hung_connection() {
    for pool in Pool::KINDS {
        let server = RedisServer::start();
        let proxy = Proxy::before(&server);
        let pool = pool(&proxy.url());
        let mut mutex = pool.mutex();
        mutex.lock().await.unwrap();
        // The pool's idle connection hangs too.
        drop(pool.exhaust().await);

        proxy.half_open();

        assert!(matches!(mutex.extend().await, Err(Error::NoQuorum(_))));
        extend_in_the_end(&mut mutex).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_renews_itself_through_a_hung_connection() {
    for pool in Pool::KINDS {
        let server = RedisServer::start();
        let proxy = Proxy::before(&server);
        let redsync = redsync::Redsync::new(pool(&proxy.url()).node()).unwrap();
        let guard = redsync.mutex(NAME).expiry(secs(15)).lock().await.unwrap();
        let first_end = guard.valid_until();

        proxy.half_open();

        let renewed = async {
            while guard.valid_until() == first_end {
                sleep(ms(50)).await;
            }
        };
        guard.run(renewed).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_follows_the_address_after_a_demotion() {
    for pool in Pool::KINDS {
        let pair = Pair::start();
        let pool = pool(&pair.proxy.url());
        let mut mutex = pool.mutex();
        mutex.lock().await.unwrap();
        // The pool's idle connection leads to the old primary too.
        drop(pool.exhaust().await);

        pair.fail_over();

        let refusal = mutex.extend().await.unwrap_err();
        assert!(refusal.to_string().contains("read-only"), "{refusal}");
        extend_in_the_end(&mut mutex).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_pool_does_not_affect_a_client_that_has_its_connection() {
    for pool in Pool::KINDS {
        let server = RedisServer::start();
        let pool = pool(&server.url());
        let mut mutex = pool.mutex();
        mutex.lock().await.unwrap();

        let _in_use = pool.exhaust().await;

        extend_in_the_end(&mut mutex).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_fail_while_they_wait_for_an_exhausted_pool_and_leave_no_key() {
    let server = RedisServer::start();
    let pool = Pool::deadpool(&server.url());
    let in_use = pool.exhaust().await;
    let mut mutex = pool.mutex();
    go::set_tries(1).apply(&mut mutex);

    let locked = timeout(DEADLINE, mutex.lock()).await.unwrap();

    assert!(matches!(locked, Err(Error::NoQuorum(_))));
    drop(in_use);
    go::set_tries(32).apply(&mut mutex);
    mutex.lock().await.unwrap();
}
