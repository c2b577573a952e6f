//! A program on another async runtime is told what to do, and that works.

use async_compat::Compat;
use redsync::Redsync;
use redsync_testkit::{RedisServer, ms};

use crate::support::{Held, assert_contains, connect_to};

#[test]
fn outside_tokio_the_error_names_both_ways_out() {
    let error = smol::block_on(Redsync::connect("memory:")).unwrap_err();
    assert_contains(&error, &["feature `blocking`", "async-compat"]);
}

#[test]
fn smol_takes_renews_and_releases_a_lock_through_async_compat() {
    let server = RedisServer::start();
    smol::block_on(Compat::new(async {
        let guard = connect_to(&server).await.mutex("a").held().await;
        assert_eq!(server.keys(), ["a"]);

        let first_end = guard.valid_until();
        let renewed = async {
            while guard.valid_until() == first_end {
                smol::Timer::after(ms(10)).await;
            }
        };
        guard.run(renewed).await.unwrap();
        guard.unlock().await.unwrap();
    }));
    assert!(server.keys().is_empty());
}
