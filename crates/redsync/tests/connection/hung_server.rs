//! What a hung server executes when it resumes, after its client has exited.

use std::{env, io, process};

use crate::support::{DEADLINE, connect_urls};
use futures_util::future::join_all;
use redsync_testkit::{ChildTest, RedisServer, child_test, secs, wait_until};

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

const ATTEMPTS: u64 = 30;
const URL: &str = "URL_OF_THE_HUNG_SERVER";
