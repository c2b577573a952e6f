//! A primary counts its replicas only once a second. When it thaws, it still accepts writes for a moment,
//! although another server may have taken its place.

use redsync_testkit::{Front, Quirk, RedisServer, secs};
use tokio::time::sleep;

use crate::support::network::simulate;
use crate::support::{assert_contains, assert_free};

#[test]
fn a_thawed_primary_grants_an_idle_client_nothing() {
    // The server accepts writes throughout, and its INFO says that it needs a replica.
    let server = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&server).start();
    let needs_replica = Quirk::InfoShows(
        "master_failover_state",
        "none\\r\\nmin_slaves_good_slaves:1",
    );
    let front = Front::before(&server, &[needs_replica]);
    simulate(async |network| {
        let locks = network.client(&format!("{}?failover=on", front.url()));
        assert_free(&locks.mutex("earlier")).await;

        replica.kill();
        server.command(&["CLIENT", "KILL", "TYPE", "replica"]);
        sleep(secs(5)).await;

        assert_contains(
            &locks.mutex("name").try_lock().await.unwrap_err(),
            &["NOREPLICAS"],
        );
        assert_eq!(server.get("name"), None);
    });
}
