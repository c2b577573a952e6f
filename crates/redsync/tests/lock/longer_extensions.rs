//! An extension for longer than the lock's expiry lasts as long as it has promised: after a wait, a
//! cancelled extension or a repair. All in simulated time.

use std::time::Duration;

use futures_util::FutureExt;
use redsync_simulation::{Server, simulate};
use redsync_testkit::secs;
use tokio::time::{sleep, timeout};

use crate::support::simulated::{delayed_client, finish_background_work, guard_after_a_wait};
use crate::support::{Held, assert_taken};

const MINUTE: Duration = secs(60);

#[test]
fn an_extension_right_after_a_wait_has_its_whole_expiry() {
    // The background extension has not begun, or is in flight.
    for pause in [None, Some(secs(1) / 1_000)] {
        simulate(async |clock| {
            let redsync = delayed_client(&Server::start(1, clock), clock, |_, _| 2);
            let guard = guard_after_a_wait(&redsync).await;
            if let Some(pause) = pause {
                sleep(pause).await;
            }

            guard.extend_by(MINUTE).await.unwrap();

            assert!(guard.remaining() > secs(59), "{guard:?}");
            sleep(secs(58)).await;
            assert!(guard.is_valid());
            assert_taken(&redsync.mutex("report")).await;
            sleep(secs(2)).await;
            assert!(!guard.is_valid());
        });
    }
}

#[test]
fn a_lease_that_is_handed_on_right_after_a_wait_can_be_adopted_for_longer() {
    simulate(async |clock| {
        let redsync = delayed_client(&Server::start(1, clock), clock, |_, _| 1);
        let lease = guard_after_a_wait(&redsync).await.into_lease();

        let guard = redsync
            .mutex("report")
            .expiry(MINUTE)
            .adopt(&lease)
            .await
            .unwrap();

        assert!(guard.remaining() > secs(59), "{guard:?}");
        guard.unlock().await.unwrap();
    });
}

#[test]
fn an_extension_after_a_cancelled_one_lasts_as_long_as_it_has_promised() {
    simulate(async |clock| {
        let redsync = delayed_client(&Server::start(3, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).held().await;
        assert!(timeout(Duration::ZERO, guard.extend()).await.is_err());

        guard.extend_by(MINUTE).await.unwrap();

        let lost = timeout(MINUTE, guard.lost()).await.map(|_| clock.millis());
        assert!(lost.is_ok_and(|at| at > 58_000));
    });
}

#[test]
fn a_cancelled_extension_right_after_a_wait_leaves_the_guard_its_whole_expiry() {
    simulate(async |clock| {
        let redsync = delayed_client(&Server::start(1, clock), clock, |_, _| 2);
        let guard = guard_after_a_wait(&redsync).await;
        assert!(guard.extend_by(MINUTE).now_or_never().is_none());

        sleep(secs(7)).await;
        assert!(guard.is_valid());
        sleep(secs(1)).await;
        assert!(!guard.is_valid());
    });
}

#[test]
fn cancelled_extensions_promise_nothing() {
    simulate(async |clock| {
        let redsync = delayed_client(&Server::start(3, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).held().await;

        let extending =
            async { tokio::join!(guard.extend_by(MINUTE), guard.extend_by(2 * MINUTE)) };
        assert!(timeout(Duration::ZERO, extending).await.is_err());

        assert!(timeout(secs(8), guard.lost()).await.is_ok());
    });
}

#[test]
fn the_repair_after_an_extension_does_not_limit_a_later_one() {
    simulate(async |clock| {
        let servers = Server::start(3, clock);
        servers[2].set_down(true);
        let guard = delayed_client(&servers, clock, |_, _| 1)
            .mutex("report")
            .held()
            .await;
        servers[2].set_down(false);
        guard.extend().await.unwrap();
        let began = clock.millis();

        guard.extend_by(MINUTE).await.unwrap();

        assert_eq!(clock.millis() - began, 2, "one round trip");
        assert!(guard.remaining() > secs(59));
        guard.unlock().await.unwrap();
        finish_background_work().await;
    });
}
