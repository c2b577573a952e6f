//! A primary behind a stable address gets its first replica, and with it a new replication id.
//!
//! Each guard is valid for 50 s, and a primary that is cut off may grant for a minute. So no lease
//! outlasts a young marker.

use redsync::{Error, Guard, Redsync};
use redsync_testkit::{RedisServer, secs, wait_until};

use crate::support::{DEADLINE, Held, assert_contains, client_for, soon};

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_and_new_locks_pause() {
    let primary = RedisServer::start();
    let (locks, guard) = holder(&primary).await;

    let _replica = attach_replica(&primary);

    extend_under_new_marker(&primary, &guard).await.unwrap();
    locks.mutex("other").try_lock().await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_extension_counts_if_the_counts_may_hide_a_promotion() {
    for command in [&["REPLICAOF", "NO", "ONE"][..], &["CONFIG", "RESETSTAT"]] {
        let primary = RedisServer::start();
        let (_, guard) = holder(&primary).await;

        let _replica = attach_replica(&primary);
        primary.command(command);

        let extended = extend_under_new_marker(&primary, &guard).await;
        assert_contains(&extended.unwrap_err(), &["took over"]);
    }
}

async fn holder(primary: &RedisServer) -> (Redsync, Guard) {
    let url = format!("{}?failover=60s", primary.url());
    client_for([url.clone()]).check_nodes().await.unwrap();
    primary.age_markers();

    let builder = Redsync::builder().max_expiry(secs(50));
    let locks = builder.urls(url).connect().await.unwrap();
    let mutex = locks.mutex("name").expiry(secs(50)).renew(false);
    let guard = mutex.held().await;
    (locks, guard)
}

fn attach_replica(primary: &RedisServer) -> RedisServer {
    let replica = RedisServer::start();
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    wait_until("the primary has a backlog", DEADLINE, || {
        primary
            .info("replication")
            .contains("repl_backlog_active:1")
    });
    replica
}

/// The client writes a new marker within a second.
async fn extend_under_new_marker(primary: &RedisServer, guard: &Guard) -> Result<(), Error> {
    let marker = || primary.get("{}:redsync:marker");
    let before = marker();
    soon(async {
        while marker() == before {
            _ = guard.extend().await;
        }
    })
    .await;
    guard.extend().await
}
