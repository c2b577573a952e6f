//! The test that holders put their locks back, for any kind of server.

use std::time::Duration;

use redsync::Redsync;
use redsync::clock::DrivenClock;
use redsync_testkit::{RedisServer, ServerBuilder, secs, wait_until};

use super::{DEADLINE, Held, assert_taken, client_for};

pub(crate) const LONG: Duration = secs(600);

/// The ways in which one server forgets.
pub(crate) const EVENTS: [fn(&RedisServer); 2] = [
    |server| _ = server.command(&["FLUSHDB"]),
    RedisServer::restart,
];

/// Returns a client with default settings, whose clock stands still.
pub(crate) fn still_client(urls: impl IntoIterator<Item = String>) -> Redsync {
    let builder = Redsync::builder().urls(Vec::from_iter(urls)).expiry(LONG);
    builder.clock(DrivenClock::new()).build().unwrap()
}

pub(crate) async fn each_kind_is_put_back(server: fn() -> ServerBuilder) {
    let cache = server()
        .config("maxmemory", "64mb")
        .config("maxmemory-policy", "volatile-lru");
    for server in [server().start(), cache.start()] {
        let redsync = still_client([server.url()]);
        let reader = redsync.mutex("read").shared().fenced();
        let guards = (
            redsync.mutex("plain").held().await,
            redsync.mutex("fenced").fenced().held().await,
            [reader.held().await, reader.held().await],
            redsync.lock_all(["one", "two"]).lock().await.unwrap(),
            redsync.semaphore("slots", 1).acquire().await.unwrap(),
        );
        let names = ["plain", "fenced", "read", "one", "two"];

        for event in EVENTS {
            event(&server);

            wait_until("all are back", DEADLINE, || {
                names.iter().all(|name| server.get(name).is_some())
                    && server.keys().iter().any(|key| key.contains(":slot:"))
                    && server
                        .command(&["ZCOUNT", "{read}:redsync:readers", "1", "+inf"])
                        .int()
                        == 2
            });
            // It has no pause, so only the keys can stop it.
            let rival = client_for([server.url()]);
            for name in names {
                assert_taken(&rival.mutex(name).expiry(LONG)).await;
            }
            assert_eq!(
                server.get("{fenced}:redsync:fence"),
                Some(guards.1.fence().to_string())
            );
        }

        guards.0.unlock().await.unwrap();
        assert_eq!(server.get("plain"), None);
    }
}
