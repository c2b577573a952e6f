//! What a hung server executes when it resumes, after its client has exited. A stalled proxy is similar.

use std::{env, io, process};

use crate::support::{DEADLINE, client_for, connect_urls, soon};
use futures_util::future::join_all;
use redsync::Guard;
use redsync_testkit::{ChildTest, Proxy, RedisServer, child_test, secs, wait_until};

/// Redis stops reading a closed connection when it cannot send its replies, so the releases must be
/// short.
#[test]
fn many_attempts_leave_no_lease() {
    attempts_leave_no_lease_after(&["PING"]);
}

#[test]
fn they_leave_none_on_a_server_that_has_lost_its_scripts() {
    attempts_leave_no_lease_after(&["SCRIPT", "FLUSH"]);
}

fn attempts_leave_no_lease_after(command: &[&str]) {
    let server = RedisServer::start();
    let mut child = ChildTest::start(child_test(module_path!(), "child").env(URL, server.url()));
    child.await_line("connected");
    server.command(command);
    server.pause();
    child.tell("paused");
    child.passes();

    server.resume();

    wait_until("the server has granted the attempts", DEADLINE, || {
        server.command_count("set") >= ATTEMPTS
    });
    wait_until("they are undone", DEADLINE, || server.keys().is_empty());
    // On a real network, only the first packets may arrive. So each recall begins with a short call.
    assert!(server.command_count("evalsha") >= ATTEMPTS);
}

#[tokio::test]
#[ignore = "a child process of the tests above"]
async fn child() {
    let Ok(url) = env::var(URL) else { return };
    let redsync = connect_urls([url]).await.unwrap();
    println!("connected");
    io::stdin().lines().next();

    join_all((0..ATTEMPTS).map(async |number| {
        let mutex = redsync.mutex(format!("name-{number}"));
        let mutex = mutex.expiry(secs(3_600)).timeout_factor(0.000_1);
        mutex.try_lock().await.unwrap_err();
    }))
    .await;

    // The releases' tasks run, and then the task that writes to the connection.
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    process::exit(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_lock_does_not_return_from_a_stalled_proxy() {
    // On one node, the stalled attempt fails. Beside two others, its token gets the lock.
    for others in [vec![], vec![RedisServer::start(), RedisServer::start()]] {
        let balancer = Balancer::start();
        let guard = balancer.lock_past_a_stall(&others).await;
        guard.unlock().await.unwrap();
        // No further release arrives, as after the client's exit.
        balancer.healthy.black_hole();

        balancer.resume();

        wait_until("the late lease is gone", DEADLINE, || {
            balancer.server.get("name").is_none()
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_lease_outlasts_what_a_stalled_proxy_delivers() {
    let balancer = Balancer::start();
    let others = [RedisServer::start(), RedisServer::start()];
    let _guard = balancer.lock_past_a_stall(&others).await;

    balancer.resume();

    assert!(balancer.server.get("name").is_some());
}

/// One address for two proxies of a server.
struct Balancer {
    server: RedisServer,
    address: Proxy,
    stalled: Proxy,
    healthy: Proxy,
}

impl Balancer {
    fn start() -> Self {
        let server = RedisServer::start();
        let (stalled, healthy) = (Proxy::before(&server), Proxy::before(&server));
        Self {
            address: Proxy::to(stalled.address()),
            server,
            stalled,
            healthy,
        }
    }

    /// Acquires the lock on this node and the `others`, while the first proxy holds an attempt back.
    async fn lock_past_a_stall(&self, others: &[RedisServer]) -> Guard {
        let mut urls = vec![self.address.url()];
        urls.extend(others.iter().map(RedisServer::url));
        let redsync = client_for(urls);
        let mutex = redsync.mutex("name").expiry(secs(3_600));
        let mutex = mutex.timeout_factor(0.000_5).fail_fast(false);
        // All nodes are connected after this.
        mutex.lock().await.unwrap().unlock().await.unwrap();
        self.stalled.hold();
        self.address.lead_to_address(self.healthy.address());

        soon(mutex.lock()).await.unwrap()
    }

    /// Lets the stalled proxy deliver that attempt, and all that follows it.
    fn resume(&self) {
        let attempts = self.server.command_count("set");
        self.stalled.pass();
        wait_until("the attempt has arrived", DEADLINE, || {
            self.server.command_count("set") > attempts
        });
    }
}

const ATTEMPTS: u64 = 30;
const URL: &str = "URL_OF_THE_HUNG_SERVER";
