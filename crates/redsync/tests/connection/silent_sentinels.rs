//! Sentinels that accept connections and never answer must not make anything pile up.

use redsync_testkit::{Sentinels, ms, secs};
use tokio::time::sleep;

use crate::support::Held;
use crate::support::network::{Condition, simulate};

/// After a failed renewal, the client asks the sentinels which expiry would have been enough.
#[test]
fn a_holder_that_loses_its_lock_leaves_no_query_open() {
    let watched = Sentinels::builder().unhurried(secs(60)).start();
    let (url, primary) = (watched.url("mymaster"), watched.server(watched.primary()));
    simulate(async |network| {
        drop(network.client(&url).mutex("first").held().await);
        primary.age_markers();
        let locks = network.client(&url);
        let guard = locks.mutex("name").held().await;

        for sentinel in watched.sentinels() {
            network.set_new(sentinel, Condition::Frozen);
        }
        // The connection breaks while the first renewal waits for its reply.
        network.set(primary, Condition::Silent);
        sleep(ms(2_800)).await;
        network.set(primary, Condition::Refusing);
        guard.lost().await;
        drop(guard);
        sleep(secs(120)).await;

        assert_eq!(network.open_connections(), 0);
    });
}
