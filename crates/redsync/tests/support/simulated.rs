//! Clients of simulated servers, for tests inside `simulate`.

use std::sync::Arc;

use redsync::{Guard, Redsync};
use redsync_simulation::{Connection, Millis, Route, Server, SimulatedClock};
use redsync_testkit::secs;
use tokio::time::sleep;

use super::client_on;

/// Returns a client of `servers`. `delay` returns how long a message takes, from the index of its
/// server and the time at which it is sent.
pub(crate) fn delayed_client(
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
    client_on(&clock, nodes)
}

/// Returns a guard without renewal, whose caller has waited for two seconds.
pub(crate) async fn guard_after_a_wait(redsync: &Redsync) -> Guard {
    let mutex = redsync.mutex("report");
    let holding = mutex.run(sleep(secs(2)));
    let (held, guard) = tokio::join!(biased; holding, mutex.clone().renew(false).lock());
    held.unwrap();
    guard.unwrap()
}

/// Lets releases and late requests end in simulated time. The runtime would otherwise drop them when
/// the test returns.
pub(crate) async fn finish_background_work() {
    sleep(secs(60)).await;
}
