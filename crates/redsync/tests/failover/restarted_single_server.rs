//! A single server that restarts, without the restart guard, while callers wait.

use std::task::{Context, Waker};
use std::time::Duration;

use redsync::{Error, Guard, LockOptions, Mutex, Redsync, Wait};
use redsync_testkit::{Proxy, RedisServer, ms, secs, wait_until};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::support::{DEADLINE, Held, assert_taken, connect_urls, patient_builder, soon};

/// Its pause lasts longer than any test.
const LONG: Duration = secs(300);

async fn mutex(server: &RedisServer, expiry: Duration) -> Mutex {
    let redsync = patient_builder()
        .urls(server.url())
        .prefix("app:")
        .connect()
        .await
        .unwrap();
    redsync.mutex("name").expiry(expiry).timeout_factor(0.4)
}

/// Returns when the client has seen the holder: it enters the queue only after its try was refused.
fn queue(server: &RedisServer, mutex: Mutex) -> JoinHandle<Result<Guard, Error>> {
    let before = server.waiting("app:name");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    wait_until("the caller waits", DEADLINE, || {
        server.waiting("app:name") > before
    });
    waiter
}

async fn assert_waits<T>(waiter: &JoinHandle<T>) {
    // Time for the caller to take a grant that must not count.
    sleep(ms(300)).await;
    assert!(!waiter.is_finished());
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_keep_the_key_and_do_not_start_beside_the_holder() {
    let server = RedisServer::start();
    let holder = mutex(&server, LONG).await.held().await;
    let waiters = [
        queue(&server, mutex(&server, LONG).await),
        queue(&server, mutex(&server, LONG).await),
    ];

    server.restart();
    wait_until("one waiter has the key, and one waits", DEADLINE, || {
        server.waiting("app:name") == 1
    });

    assert_waits(&waiters[0]).await;
    assert!(holder.is_valid() && !waiters[1].is_finished());
    assert_taken(&mutex(&server, LONG).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_does_not_trust_the_lock_that_another_waiter_hands_to_it() {
    let server = RedisServer::start();
    let _holder = mutex(&server, LONG).await.held().await;
    let waiters = [
        queue(&server, mutex(&server, LONG).await.owner("0")),
        queue(&server, mutex(&server, LONG).await.owner("1")),
    ];
    server.restart();
    wait_until("one waiter has the key, and one waits", DEADLINE, || {
        server.waiting("app:name") == 1
    });
    let token = server.get("app:name").unwrap();
    let first = usize::from(redsync::Token::from_text(token).unwrap().owner() == Some("1"));

    waiters[first].abort();
    wait_until("the other waiter has the key", DEADLINE, || {
        server.waiting("app:name") == 0
    });

    assert_waits(&waiters[1 - first]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_poll_or_wait_for_a_slot_do_not_start_beside_the_holder() {
    let server = RedisServer::start();
    let redsync = Redsync::connect(server.url()).await.unwrap();
    let polling = redsync
        .mutex("name")
        .expiry(LONG)
        .wait(Wait::forever().retry_delay(ms(10)));
    let pool = redsync.semaphore("pool", 1).expiry(LONG);
    let (_holder, permit) = (polling.held().await, pool.held().await);
    let slot = permit.guards().iter().next().unwrap().name().to_string();
    let for_slot = tokio::spawn(async move { pool.acquire().await });
    wait_until("the caller waits for the slot", DEADLINE, || {
        server.keys().iter().any(|key| key.ends_with(":line"))
    });
    let tries = server.command_count("set");
    let for_lock = tokio::spawn(async move { polling.lock().await });
    wait_until("the caller polls", DEADLINE, || {
        server.command_count("set") > tries + 10
    });

    server.restart();
    wait_until("the server has granted the slot", DEADLINE, || {
        server.get(&slot).is_some()
    });

    assert_waits(&for_lock).await;
    assert_waits(&for_slot).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_the_lock_one_expiry_after_the_restart() {
    let server = RedisServer::start();
    let holder = mutex(&server, secs(4)).await.held().await;
    let waiter = queue(&server, mutex(&server, secs(4)).await.wait(LONG));

    server.restart();

    let _next = timeout(2 * DEADLINE, waiter)
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(!holder.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_without_the_restart_guard_trusts_the_restarted_server() {
    let server = RedisServer::start();
    let _holder = mutex(&server, LONG).await.held().await;
    let waiter = queue(&server, mutex(&server, LONG).await.restart_guard(false));

    server.restart();

    drop(soon(waiter).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_server_and_a_new_connection_to_it_delay_no_hand_over() {
    let server = RedisServer::start();
    let holder = mutex(&server, LONG).await.held().await;
    let waiter = queue(&server, mutex(&server, LONG).await);

    server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    holder.unlock().await.unwrap();

    drop(soon(waiter).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_candidate_remembers_the_leader_when_its_wait_ends_during_the_restart() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let election = async |url| {
        connect_urls(url)
            .await
            .unwrap()
            .election("name")
            .expiry(LONG)
    };
    let _leader = election(server.url()).await.campaign().await.unwrap();
    let candidate = election(proxy.url()).await.wait(secs(2));
    let leads = tokio::spawn(async move { candidate.lead(|_| async {}).await });
    wait_until("the candidate waits", DEADLINE, || {
        server.waiting("name") == 1
    });

    proxy.refuse();
    server.restart();
    // Until the wait has ended, and `lead` has begun another.
    sleep(ms(2_100)).await;
    proxy.pass();
    wait_until("the server has granted the lock", DEADLINE, || {
        server.command_count("set") > 0
    });

    assert_waits(&leads).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_has_seen_only_the_door_of_a_semaphore_does_not_start_beside_the_holder() {
    let server = RedisServer::start();
    let pool = connect_urls(server.url())
        .await
        .unwrap()
        .semaphore("pool", 1)
        .expiry(LONG);
    let _permit = pool.held().await;
    let lines = || {
        server
            .keys()
            .iter()
            .filter(|key| key.ends_with(":line"))
            .count()
    };
    let wait_for = |what, has_arrived: &dyn Fn() -> bool| {
        let pool = pool.clone();
        let waiter = tokio::spawn(async move { pool.acquire().await });
        wait_until(what, DEADLINE, has_arrived);
        waiter
    };
    let at_the_slot = wait_for("the door's holder waits for the slot", &|| lines() == 1);
    let first = wait_for("one waits at the door", &|| server.waiting("pool") == 1);
    // It skips the attempt at a slot, because others of its client wait at the door.
    let last = wait_for("two wait at the door", &|| server.waiting("pool") == 2);
    // The last caller learns of the door's holder only from the reply to its entry. That reply has
    // arrived by the second renewal of the entries, which waits for the reply to the first.
    for _ in 0..2 {
        let entries = server.command_count("zadd");
        wait_until("the callers renew their entries", DEADLINE, || {
            server.command_count("zadd") > entries
        });
    }

    server.kill();
    at_the_slot.abort();
    first.abort();
    server.restart();
    wait_until("the server has granted the slot", DEADLINE, || {
        server.keys().iter().any(|key| key.ends_with(":slot:0"))
    });

    assert_waits(&last).await;
}

#[tokio::test]
async fn a_refusal_that_is_read_after_the_restart_counts_for_the_run_before() {
    let server = RedisServer::start();
    let redsync = connect_urls(server.url()).await.unwrap();
    let mutex = redsync.mutex("name").expiry(LONG).timeout_factor(0.4);
    let _holder = mutex.held().await;
    let mut call = Box::pin(async move { mutex.lock().await });
    let mut context = Context::from_waker(Waker::noop());
    assert!(call.as_mut().poll(&mut context).is_pending());
    // Replies arrive in order, so the refusal is there after this one.
    redsync.inspect("name").await.unwrap();

    server.restart();
    let reconnecting = async {
        while redsync
            .mutex("other")
            .restart_guard(false)
            .try_lock()
            .await
            .is_err()
        {
            tokio::task::yield_now().await;
        }
    };
    soon(reconnecting).await;
    let waiter = tokio::spawn(call);
    let granted = async {
        while server.get("name").is_none() {
            tokio::task::yield_now().await;
        }
    };
    soon(granted).await;

    assert_waits(&waiter).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_all_distrusts_a_restart_for_a_name_whose_holder_it_has_not_seen() {
    let server = RedisServer::start();
    let options = LockOptions::new().expiry(LONG).timeout_factor(0.4);
    let builder = patient_builder().urls(server.url()).lock_options(options);
    let redsync = builder.connect().await.unwrap();
    let first = redsync.mutex("a").held().await;
    let mut call = Box::pin(redsync.lock_all(["a", "b"]).wait(LONG).lock());
    while server.waiting("a") == 0 || server.get("b").is_some() {
        assert!(timeout(ms(1), &mut call).await.is_err());
    }

    // The call gets "a" while it is not polled, and another caller takes "b".
    first.unlock().await.unwrap();
    let _holder = redsync.mutex("b").held().await;
    server.restart();
    while redsync
        .mutex("other")
        .restart_guard(false)
        .try_lock()
        .await
        .is_err()
    {
        tokio::task::yield_now().await;
    }
    let waiter = tokio::spawn(call);

    wait_until("the server grants the second name", DEADLINE, || {
        server.get("b").is_some()
    });
    assert_waits(&waiter).await;
}
