//! The example `redlock`, in memory and on three real servers.

#[path = "../../examples/redlock.rs"]
#[expect(dead_code, reason = "the tests call what its `main` calls")]
mod example;

use redsync_testkit::{RedisServer, servers};

use crate::support::{assert_contains, wait_until_empty};

#[tokio::test(start_paused = true)]
async fn it_runs_without_servers() {
    example::charge(&[]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn it_locks_extends_and_unlocks_on_three_new_servers() {
    let servers = servers(3);
    let urls: Vec<_> = servers.iter().map(RedisServer::url).collect();

    example::charge(&urls).await.unwrap();

    wait_until_empty(&servers);
}

#[tokio::test]
async fn it_gives_the_answers_of_the_nodes() {
    let servers = servers(3);
    let urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    for server in &servers[..2] {
        server.command(&["SET", "lock:orders:42", "5f1c@web-2:311", "EX", "600"]);
    }

    let said = example::explain(&example::charge(&urls).await.unwrap_err());

    for url in &urls[..2] {
        assert_contains(
            &said,
            &["someone else holds the lock", &format!("{url}: held by")],
        );
    }
}
