//! Sentinels that accept connections and never answer must not make anything pile up.

use redsync_testkit::{Sentinels, secs};
use tokio::time::sleep;

use crate::support::Held;
use crate::support::network::{Condition, simulate};

/// After a failed renewal, the client asks the sentinels which expiry would have been enough.
#[test]
fn a_holder_that_loses_its_lock_leaves_no_query_open() {
    let watched = Sentinels::builder().unhurried(secs(60)).start();
    simulate(async |network| {
        let locks = network.client(&watched.url("mymaster"));
        let guard = locks.mutex("name").held().await;

        network.set(watched.server(watched.primary()), Condition::Refusing);
        for sentinel in watched.sentinels() {
            network.set(sentinel, Condition::Frozen);
        }
        guard.lost().await;
        drop(guard);
        sleep(secs(120)).await;

        assert_eq!(network.open_connections(), 0);
    });
}
