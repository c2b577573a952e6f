//! A single server that restarts, without the restart guard, while callers wait.

use std::time::Duration;

use redsync::{Error, Guard, Mutex, Redsync, Wait};
use redsync_testkit::{RedisServer, ms, secs, wait_until};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::support::{DEADLINE, Held, assert_taken, patient_builder, soon};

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
async fn waiters_leave_the_key_to_the_holder_and_do_not_start_beside_it() {
    let server = RedisServer::start();
    let holder = mutex(&server, LONG).await.held().await;
    let waiters = [
        queue(&server, mutex(&server, LONG).await),
        queue(&server, mutex(&server, LONG).await),
    ];

    server.restart();
    wait_until("the holder has its key again", DEADLINE, || {
        server
            .get("app:name")
            .is_some_and(|it| it == holder.token().as_str())
    });

    assert_waits(&waiters[0]).await;
    assert!(holder.is_valid() && !waiters[1].is_finished());
    assert_taken(&mutex(&server, LONG).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_does_not_start_beside_a_holder_that_cannot_put_its_lock_back() {
    let server = RedisServer::start();
    let _holder = mutex(&server, LONG).await.restart_guard(false).held().await;
    let waiter = queue(&server, mutex(&server, LONG).await);

    server.restart();
    wait_until("the waiter has looked", DEADLINE, || {
        server.command_count("get") > 0
    });

    assert_waits(&waiter).await;
    assert!(server.keys().is_empty());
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
    let holder = mutex(&server, secs(4)).await.renew(false).held().await;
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
    let _holder = mutex(&server, LONG).await.restart_guard(false).held().await;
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
