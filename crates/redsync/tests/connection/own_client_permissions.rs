//! A program's own client logs in as a user whose rules were written for another library.

use redsync::redis::{RedisNode, RedisRs};
use redsync::{ErrorKind, Redsync};
use redsync_testkit::{RedisServer, secs};

use crate::support::{Held, assert_contains, patient_builder};

const NAME: &str = "lock:name";

fn set_rules(server: &RedisServer, rules: &str) {
    let command = format!("ACL SETUSER shop reset on >secret {rules}");
    server.command(&command.split(' ').collect::<Vec<_>>());
}

async fn client(server: &RedisServer, rules: &str) -> Redsync {
    set_rules(server, rules);
    let client = redis::Client::open(format!("redis://shop:secret@{}", server.address())).unwrap();
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(None);
    let connection = client.get_multiplexed_async_connection_with_config(&config);
    let node = RedisNode::with_client(RedisRs::new("server", connection.await.unwrap()));
    let builder = patient_builder().expiry(secs(600));
    builder.nodes(node).build().unwrap()
}

#[tokio::test]
async fn a_user_with_access_only_to_the_lease_can_release_it() {
    for rules in ["~lock:* +@all", "~* +@all -zcard", "~* +@all -evalsha"] {
        let server = RedisServer::start();
        let guard = client(&server, rules).await.mutex(NAME).held().await;

        guard.unlock().await.unwrap();

        assert_eq!(server.get(NAME), None, "{rules}");
    }
}

#[tokio::test]
async fn a_user_who_may_not_start_the_release_script_learns_of_a_loss() {
    for rules in ["~lock:* +@all", "~* +@all -evalsha"] {
        for holder in ["another", ""] {
            let server = RedisServer::start();
            let guard = client(&server, rules).await.mutex(NAME).held().await;
            match holder {
                "" => server.flushall(),
                _ => server.set(NAME, holder, Some(600_000)),
            }

            let error = guard.unlock().await.unwrap_err();

            assert_eq!(error.kind(), ErrorKind::AlreadyExpired, "{rules}");
            assert_eq!(server.get(NAME).unwrap_or_default(), holder);
        }
    }
}

/// With barging, the script deletes the lease before it looks for a waiter to wake.
#[tokio::test]
async fn a_script_that_is_denied_after_it_has_ended_the_lease_reports_no_loss() {
    let server = RedisServer::start();
    let locks = client(&server, "~* +@all -zremrangebyrank").await;
    let guard = locks.mutex(NAME).barging(true).held().await;
    let queue = format!("{{{NAME}}}:redsync:line");
    server.command(&["ZADD", &queue, "1", "a dead waiter"]);

    let error = guard.unlock().await.unwrap_err();

    assert_eq!(server.get(NAME), None);
    assert_eq!(error.kind(), ErrorKind::NoQuorum);
}

#[tokio::test]
async fn the_error_names_no_user() {
    let server = RedisServer::start();
    let locks = client(&server, "~* +@all -del").await;
    let guard = locks.mutex(NAME).held().await;

    let error = guard.unlock().await.unwrap_err();

    assert_contains(&error, &["the connection's user", "ACL SETUSER USER +del"]);
}
