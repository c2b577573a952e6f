//! Servers and proxies that lack commands.

use crate::support::{DEADLINE, over};
use redsync::{Error, Redsync, Remedy};
use redsync_testkit::{Proxy, RedisServer, wait_until};

/// A proxy that answers these commands as unknown.
fn without(server: &RedisServer, commands: &[&str]) -> Proxy {
    let proxy = Proxy::before(server);
    proxy.hide_commands(commands);
    proxy
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_without_resp3_keeps_locks_and_waiters_ask_it() {
    let server = RedisServer::start();
    let proxy = without(&server, &["HELLO"]);
    let redsync = over([proxy.url()]);
    redsync.check_nodes().await.unwrap();
    let mutex = redsync.mutex("name").fenced();
    let first = mutex.lock().await.unwrap();
    let waiting = tokio::spawn({
        let mutex = mutex.clone();
        async move { mutex.lock().await }
    });
    wait_until("the waiter is in the queue", DEADLINE, || server.waiting("name") == 1);
    let fence = first.fence();
    first.extend().await.unwrap();
    first.unlock().await.unwrap();
    let second = waiting.await.unwrap().unwrap();
    assert!(second.fence() > fence);
    second.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_scripts_grants_nothing_because_it_could_not_release() {
    let server = RedisServer::start();
    let proxy = without(&server, &["EVAL", "EVALSHA", "SCRIPT"]);
    let error = over([proxy.url()]).mutex("name").try_lock().await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("it runs no scripts, which locks need; load its Lua module"), "{text}");
    assert_eq!((error.remedy(), server.keys()), (Some(Remedy::Node), Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_s_own_words_are_passed_on_if_it_refuses_the_login() {
    let server = RedisServer::builder().config("databases", "1").start();
    let error: Error = Redsync::connect([format!("{}/5", server.url())]).await.unwrap_err();
    assert!(error.to_string().contains("DB index is out of range"), "{error}");
}
