//! A crowd of callers for one lock, on distant memory nodes. Use it with paused time.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redsync::{ErrorKind, LockOptions, Redsync, Wait};
use redsync_simulation::{Connection, Route, Server, SimulatedClock};
use redsync_testkit::ms;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const ROUND_TRIP: Duration = ms(30);
pub(crate) const LIMIT: Duration = ms(900);

/// How long the callers of a mutex work. It can then serve one in 75 ms.
pub(crate) const WORK: Duration = ms(45);

/// How callers lock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Primitive {
    Mutex,
    /// Half of the callers read.
    ReadWrite,
    /// With three slots.
    Semaphore,
    /// With two names.
    LockAll,
}

/// What ends a call after [`LIMIT`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Ending {
    Wait,
    Timeout,
    /// A timeout around a call whose own limit is much longer.
    TimeoutBeforeWait,
    Never,
}

/// One call that has returned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) arrived: Instant,
    /// When its work began, if it did.
    pub(crate) began: Option<Instant>,
    pub(crate) returned: Instant,
    /// `Ok` if its work was finished. The error is `None` after a cancellation.
    pub(crate) result: Result<(), Option<ErrorKind>>,
}

/// Returns clients that share `nodes` memory nodes.
pub(crate) fn distant_clients(clients: usize, nodes: usize) -> Vec<Redsync> {
    clients_on(clients, nodes, true)
}

/// Returns clients that share one node which cannot push, so that its waiters poll.
pub(crate) fn polling_clients(clients: usize) -> Vec<Redsync> {
    clients_on(clients, 1, false)
}

fn clients_on(clients: usize, nodes: usize, has_pushes: bool) -> Vec<Redsync> {
    let clock = SimulatedClock::start();
    let servers = Server::start(nodes, clock);

    let client = |_| {
        let nodes = servers.iter().map(|server| distant(server, has_pushes));
        // A limit that is shorter than a request's timeout makes callers try before they queue.
        let options = LockOptions::new().timeout_factor(0.25);
        Redsync::builder()
            .lock_options(options)
            .restart_guard(false)
            .clock(clock)
            .nodes(nodes.collect::<Vec<_>>())
            .build()
            .unwrap()
    };
    (0..clients).map(client).collect()
}

/// Sends callers to random clients for `duration`, on average one in each `mean_gap`.
pub(crate) async fn crowd<F: Future<Output = Call> + Send + 'static>(
    clients: &[Redsync],
    seed: u64,
    mean_gap: Duration,
    duration: Duration,
    call: impl Fn(Redsync, usize) -> F,
) -> Vec<Call> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut calls = JoinSet::new();
    let mut arrival = Instant::now();
    let end = arrival + duration;
    while arrival < end {
        tokio::time::sleep_until(arrival).await;
        let client = clients[random.random_range(0..clients.len())].clone();
        calls.spawn(call(client, calls.len()));
        arrival += mean_gap.mul_f64(-random.random_range(1e-9..1.0_f64).ln());
    }

    let mut calls = calls.join_all().await;
    calls.sort_by_key(|call| (call.arrived, call.began));
    calls
}

/// Makes call `number`, which works for `work` under the lock "hot".
pub(crate) async fn call(
    redsync: Redsync,
    number: usize,
    primitive: Primitive,
    ending: Ending,
    work: Duration,
) -> Call {
    let wait = match ending {
        Ending::Wait => Wait::up_to(LIMIT),
        Ending::TimeoutBeforeWait => Wait::up_to(LIMIT * 30),
        Ending::Timeout | Ending::Never => Wait::forever(),
    };
    let arrived = Instant::now();
    let mut began = None;
    let mut is_finished = false;

    let work = async {
        began = Some(Instant::now());
        sleep(work).await;
        is_finished = true;
    };
    let running = async {
        match primitive {
            Primitive::Mutex => redsync.mutex("hot").wait(wait).run(work).await,
            Primitive::ReadWrite if SmallRng::seed_from_u64(number as u64).random() => {
                redsync.rw_mutex("hot").read().wait(wait).run(work).await
            }
            Primitive::ReadWrite => redsync.rw_mutex("hot").write().wait(wait).run(work).await,
            Primitive::Semaphore => redsync.semaphore("hot", 3).wait(wait).run(work).await,
            Primitive::LockAll => {
                redsync
                    .lock_all(["hot", "hot too"])
                    .wait(wait)
                    .run(work)
                    .await
            }
        }
    };
    let outcome = match ending {
        Ending::Timeout | Ending::TimeoutBeforeWait => timeout(LIMIT, running).await.ok(),
        Ending::Wait | Ending::Never => Some(running.await),
    };

    let error = outcome.and_then(Result::err).map(|error| error.kind());
    let result = if is_finished { Ok(()) } else { Err(error) };
    Call {
        arrived,
        began,
        returned: Instant::now(),
        result,
    }
}

/// Connects to `server` from a distance of [`ROUND_TRIP`].
pub(crate) fn distant(server: &Server, has_pushes: bool) -> Connection {
    let delay = Arc::new(|_| ROUND_TRIP.as_millis() as u64 / 2);
    Connection::new(server, &Route { delay, has_pushes })
}
