//! What a caller sees at the end of a wait, and just after it, in simulated time.

use std::sync::Arc;
use std::time::Duration;

use redsync::{ErrorKind, Guard, Redsync};
use redsync_simulation::{Connection, Millis, Route, Server, SimulatedClock, simulate};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a client of `servers`. `delay` gets the index of a server, and the time of a message.
fn client(
    servers: &[Server],
    clock: SimulatedClock,
    delay: fn(usize, Millis) -> Millis,
) -> Redsync {
    let connect = |(index, server)| {
        let delay = Arc::new(move |now| delay(index, now));
        Connection::new(
            server,
            &Route {
                delay,
                has_pushes: true,
            },
        )
    };
    let nodes: Vec<_> = servers.iter().enumerate().map(connect).collect();
    Redsync::builder()
        .nodes(nodes)
        .clock(clock)
        .build()
        .unwrap()
}

/// Returns a guard without renewal, whose caller has waited for two seconds.
async fn guard_after_a_wait(redsync: &Redsync) -> Guard {
    let mutex = redsync.mutex("report");
    let holding = mutex.run(sleep(2 * SECOND));
    let (held, guard) = tokio::join!(biased; holding, mutex.clone().renew(false).lock());
    held.unwrap();
    guard.unwrap()
}

#[test]
fn an_extension_right_after_a_wait_has_its_whole_expiry() {
    simulate(async |clock| {
        let redsync = client(&Server::start(1, clock), clock, |_, _| 1);
        let guard = guard_after_a_wait(&redsync).await;

        guard.extend_by(MINUTE).await.unwrap();

        assert!(guard.remaining() > 59 * SECOND, "{guard:?}");
        sleep(58 * SECOND).await;
        assert!(guard.is_valid());
        assert!(redsync.mutex("report").try_lock().await.unwrap().is_none());
        sleep(2 * SECOND).await;
        assert!(!guard.is_valid());
    });
}

#[test]
fn an_extension_after_a_cancelled_one_lasts_as_long_as_it_has_promised() {
    simulate(async |clock| {
        let redsync = client(&Server::start(3, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).lock().await.unwrap();
        assert!(timeout(Duration::ZERO, guard.extend()).await.is_err());

        guard.extend_by(MINUTE).await.unwrap();

        let lost = timeout(MINUTE, guard.lost()).await.map(|_| clock.millis());
        assert!(lost.is_ok_and(|at| at > 58_000));
    });
}

#[test]
fn a_cancelled_extension_promises_nothing() {
    simulate(async |clock| {
        let redsync = client(&Server::start(3, clock), clock, |_, _| 1);
        let guard = redsync.mutex("report").renew(false).lock().await.unwrap();

        assert!(
            timeout(Duration::ZERO, guard.extend_by(MINUTE))
                .await
                .is_err()
        );

        assert!(timeout(8 * SECOND, guard.lost()).await.is_ok());
    });
}

#[test]
fn a_short_wait_on_a_frozen_server_is_no_quorum() {
    simulate(async |clock| {
        let frozen_later = |_, now| if now < 1_000 { 1 } else { 5_000 };
        let mutex = client(&Server::start(1, clock), clock, frozen_later).mutex("report");
        mutex.run(sleep(SECOND / 2)).await.unwrap();
        sleep(SECOND).await;

        let error = mutex.wait(SECOND / 50).lock().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::NoQuorum);
        sleep(MINUTE).await;
    });
}

#[test]
fn a_leftover_lease_costs_a_permit_two_round_trips_of_a_slow_node() {
    simulate(async |clock| {
        let servers = Server::start(3, clock);
        let pool = client(&servers, clock, |index, _| [1, 1, 50][index]).semaphore("pool", 2);
        for _ in 0..6 {
            drop(pool.acquire_many(2).await.unwrap());
            sleep(SECOND).await;
        }
        let near = client(&servers[..1], clock, |_, _| 0);
        _ = near
            .mutex("{pool}:redsync:slot:0")
            .lock()
            .await
            .unwrap()
            .into_lease();
        let began = clock.millis();

        let permit = pool.acquire_many(2).await.unwrap();

        assert!(clock.millis() - began < 250, "{}", clock.millis() - began);
        permit.release().await.unwrap();
        sleep(MINUTE).await;
    });
}
