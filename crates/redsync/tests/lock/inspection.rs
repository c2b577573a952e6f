//! `inspect` reports a lock as free, held, contended or unknown, and does not change it.

use crate::support::{Held, assert_matches, connect, connect_to, connect_with_query_timeouts};
use redsync::NodeError;
use redsync::inspect::{LockState, TimeLeft};
use redsync_testkit::{RedisServer, ms, secs, servers};

#[tokio::test(flavor = "multi_thread")]
async fn inspect_reports_a_free_lock() {
    let servers = servers(3);
    let redsync = connect(&servers).await;

    let inspection = redsync.inspect("name").await.unwrap();

    assert_eq!(inspection.state(), LockState::Free);
    assert_eq!(inspection.holder(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_reports_the_holder_and_its_remaining_time() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let mutex = redsync.mutex("name").owner("web-2:311").expiry(secs(60));
        let guard = mutex.held().await;

        let holder = redsync.inspect("name").await.unwrap().holder().unwrap();

        assert_eq!(holder.token(), guard.token().as_str());
        assert_eq!(holder.owner(), Some("web-2:311"));
        assert_eq!(holder.to_string(), "web-2:311");
        let TimeLeft::For(left) = holder.time_left() else {
            panic!("{holder:?}");
        };
        assert!(left > secs(50) && left <= secs(60), "{left:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remaining_time_is_that_of_a_majority_of_leases() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    for (server, millis) in servers.iter().zip([60_000, 20_000, 5_000]) {
        server.set("name", "token", Some(millis));
    }

    let holder = redsync.inspect("name").await.unwrap().holder().unwrap();

    let TimeLeft::For(left) = holder.time_left() else {
        panic!("{holder:?}");
    };
    assert!(left > secs(10) && left <= secs(20), "{left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_without_an_expiry_is_held_forever() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    server.set("name", "token", None);

    let holder = redsync.inspect("name").await.unwrap().holder().unwrap();

    assert_eq!(holder.time_left(), TimeLeft::Forever);
    assert_eq!(holder.owner(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_without_a_majority_holder_is_contended() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    for (server, token) in servers.iter().zip(["ann", "bob", "cem"]) {
        server.set("name", token, Some(60_000));
    }

    let inspection = redsync.inspect("name").await.unwrap();

    assert_eq!(inspection.state(), LockState::Contended);
    assert_eq!(inspection.holder(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_reports_a_failed_node_beside_the_holder() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let guard = redsync.mutex("name").fail_fast(false).held().await;
    servers[1].kill();

    let inspection = redsync.inspect("name").await.unwrap();

    let holder = inspection.holder().unwrap();
    assert_eq!(holder.token(), guard.token().as_str());
    let reported: Vec<(&str, bool)> = inspection
        .nodes()
        .iter()
        .map(|report| (report.node.as_str(), report.answer.is_ok()))
        .collect();
    let urls: Vec<String> = servers.iter().map(RedisServer::url).collect();
    assert_eq!(
        reported,
        [(&*urls[0], true), (&*urls[1], false), (&*urls[2], true)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_unknown_with_a_majority_down() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let _guard = redsync.mutex("name").fail_fast(false).held().await;
    servers[0].kill();
    servers[1].kill();

    let inspection = redsync.inspect("name").await.unwrap();

    assert_eq!(inspection.state(), LockState::Unknown);
    assert!(inspection.nodes()[2].answer.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_waits_for_a_hung_node_for_2500_ms_at_most() {
    let servers = servers(3);
    let redsync = connect_with_query_timeouts(&servers).await;
    servers[0].pause();

    let (took, inspected) = crate::support::timed(redsync.inspect("name")).await;

    let inspection = inspected.unwrap();
    assert_eq!(inspection.state(), LockState::Free);
    let answer = &inspection.nodes()[0].answer;
    assert_matches!(answer, Err(NodeError::Timeout { .. }));
    assert!(took < ms(2500), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_changes_nothing() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    server.set("name", "token", Some(60_000));

    redsync.inspect("name").await.unwrap();
    redsync.inspect("no-such-lock").await.unwrap();

    assert_eq!(server.keys(), ["name"]);
    assert_eq!(server.get("name").as_deref(), Some("token"));
    assert!(server.pttl("name") > 50_000);
}
