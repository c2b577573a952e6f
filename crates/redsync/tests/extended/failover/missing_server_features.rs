//! Servers that lack something that the failover guard needs. The guard works without it, or the
//! client says so at once.

use std::time::Duration;

use crate::support::{DEADLINE, assert_contains, assert_free};
use redsync::{Error, Redsync, Remedy};
use redsync_testkit::{Cluster, Front, Provider, Quirk, RedisServer, secs, servers};
use tokio::time::timeout;

/// Short, because a new server pauses for this time.
const EXPIRY: Duration = secs(1);

/// Waits for the lock `name`, and releases it.
async fn lock(url: &str, name: &str) -> Result<(), Error> {
    let redsync = Redsync::builder().urls([url]).max_expiry(EXPIRY).build()?;
    let mutex = redsync.mutex(name).expiry(EXPIRY).timeout_factor(0.5);
    timeout(2 * DEADLINE, mutex.lock())
        .await
        .expect("the client does not wait in vain")?
        .unlock()
        .await
}

#[track_caller]
fn assert_names_the_way_out(error: &Error, lack: &str, remedy: Remedy) {
    let said = error.to_string();
    assert!(
        [lack, "?failover=off", "two clients"]
            .iter()
            .all(|part| said.contains(part)),
        "{said}"
    );
    assert_eq!(error.remedy(), Some(remedy), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_cannot_show_failovers_is_refused_with_the_parameter_to_write() {
    let server = RedisServer::start();
    for (quirk, lack) in [
        (Quirk::BarsInScripts("INFO"), "cannot call INFO"),
        (Quirk::BarsInScripts("TIME"), "cannot call TIME"),
        (Quirk::InfoWithout("run_id"), "no run_id"),
        (Quirk::InfoWithout("master_replid"), "no master_replid"),
        (Quirk::InfoWithoutSection("Replication"), "no role"),
    ] {
        let front = Front::before(&server, &[quirk]);
        let error = lock(&format!("{}?failover=on", front.url()), "name")
            .await
            .unwrap_err();
        assert_names_the_way_out(&error, lack, Remedy::Node);
        lock(&format!("{}?failover=off", front.url()), "name")
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_marker_s_script_declares_its_keys() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::DeclaredKeysOnly, Quirk::NoGlobalUnpack]);
    lock(&format!("{}?failover=1s", front.url()), "name")
        .await
        .unwrap();
    assert!(server.get("{}:redsync:marker:counters").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_needs_no_key_beside_the_marker() {
    let server = RedisServer::start();
    server.command(&[
        "ACL",
        "SETUSER",
        "default",
        "resetkeys",
        "~name",
        "~{name}:*",
        "~{}:redsync:marker",
    ]);
    lock(&format!("{}?failover=1s", server.url()), "name")
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn members_without_myid_have_the_same_markers_and_those_without_info_are_refused() {
    let cluster = Cluster::start();
    let url = format!("{}?failover=1s", cluster.url());
    let primaries = [0, 1, 2].map(|number| cluster.server(number));
    // One name for each primary.
    let lock_all = async || tokio::try_join!(lock(&url, "a"), lock(&url, "b"), lock(&url, "c"));
    let markers = || {
        primaries.map(|it| {
            it.keys()
                .into_iter()
                .filter(|key| key.contains("marker"))
                .collect::<Vec<_>>()
        })
    };
    let withdraw = |right| primaries.map(|it| it.command(&["ACL", "SETUSER", "default", right]));
    lock_all().await.unwrap();
    let with_myid = markers();

    withdraw("-cluster|myid");
    lock_all().await.unwrap();
    assert_eq!(markers(), with_myid);

    withdraw("-info");
    for name in ["a", "b", "c"] {
        assert_names_the_way_out(
            &lock(&url, name).await.unwrap_err(),
            "+info",
            Remedy::Access,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guard_refuses_a_proxy_with_several_shards_and_accepts_one_with_one() {
    for quirks in [
        Provider::Twemproxy,
        Provider::Envoy,
        Provider::Predixy,
        Provider::Redis,
    ]
    .map(Provider::quirks)
    {
        let shards = servers(2);
        let front = Front::before_shards(&shards, &quirks);
        let error = lock(&format!("{}?failover=1s", front.url()), "name")
            .await
            .unwrap_err();
        assert_names_the_way_out(&error, "several shards", Remedy::Node);
        lock(&format!("{}?failover=off", front.url()), "name")
            .await
            .unwrap();

        let front = Front::before(&shards[0], &quirks);
        lock(&format!("{}?failover=0s", front.url()), "name")
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_takes_writes_grants_nothing_until_it_is_promoted() {
    let primary = RedisServer::start();
    let replica = RedisServer::builder()
        .config("replica-read-only", "no")
        .replica_of(&primary)
        .start();
    let connect = async |url: String| Redsync::connect([url]).await.unwrap();
    let (redsync, idle) = (connect(replica.url()).await, connect(replica.url()).await);
    let patient = |redsync: &Redsync| redsync.mutex("name").expiry(60 * EXPIRY);

    let errors = [
        patient(&redsync).try_lock().await.unwrap_err(),
        patient(&redsync).fenced().try_lock().await.unwrap_err(),
        redsync
            .rw_mutex("name")
            .read()
            .try_lock()
            .await
            .unwrap_err(),
    ];
    for error in errors {
        assert_contains(&error, &["a replica that accepts writes", "?failover=off"]);
    }
    assert!(patient(&redsync).wait(EXPIRY / 4).lock().await.is_err());
    assert_eq!(replica.keys(), Vec::<String>::new());
    lock(&format!("{}?failover=off", replica.url()), "name")
        .await
        .unwrap();

    replica.command(&["REPLICAOF", "NO", "ONE"]);
    assert_free(&patient(&idle).restart_guard(false)).await;
    let paused = patient(&idle).try_lock().await.unwrap_err();
    assert_contains(&paused, &["grants no lock for"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_may_grant_a_lock_twice_are_warned_of() {
    let server = RedisServer::start();
    for (quirk, risk) in [
        (
            Quirk::InfoShows("role", "active-replica"),
            "not independent nodes",
        ),
        (
            Quirk::InfoAdds("garnet_version:1.0.80"),
            "--lua-transaction-mode",
        ),
    ] {
        let front = Front::before(&server, &[quirk]);
        let warnings = Redsync::connect([front.url()])
            .await
            .unwrap()
            .health_warnings()
            .await
            .unwrap();
        assert_contains(&warnings[0].to_string(), &[risk]);
    }
}
