//! Overload on three servers, while one at a time is killed and started again.

use std::error::Error;
use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use redsync_testkit::RedisServer;
use serde_json::json;
use tokio::runtime::Handle;

use super::crowd::{Calls, Crowd};
use super::deployment::Deployment;
use super::parse_load;
use super::scenario::{Scenario, Store};
use crate::report::Report;

/// What to measure.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Options {
    /// The length of the overload, in seconds
    #[arg(long, default_value_t = 120, value_parser = value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Seconds from one restart to the next; a server is down for one second
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u64).range(2..=86_400))]
    every: u64,
    /// The offered load, as a multiple of the capacity
    #[arg(long, default_value_t = 5.0, value_parser = parse_load)]
    load: f64,
    /// Use servers that lose their data, with the restart guard, in place of durable servers
    #[arg(long)]
    restart_guard: bool,
}

/// Prints the goodput of each ten seconds, and then the totals.
pub(crate) async fn measure(options: Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut scenario = Scenario::WAIT.on(3, 4);
    scenario.store = if options.restart_guard {
        Store::RestartGuarded
    } else {
        Store::Durable
    };
    report.begin(
        "overload-restarts",
        "goodput of one lock while one of three servers restarts",
    )?;

    // The testkit blocks while it starts servers.
    let running = move || run(scenario, options).map_err(|error| error.to_string());
    let Run {
        capacity,
        calls,
        restarts,
        most_holders,
    } = tokio::task::spawn_blocking(running).await??;

    for from in (0..options.seconds).step_by(10) {
        let to = options.seconds.min(from + 10);
        let window = Duration::from_secs(from)..Duration::from_secs(to);
        report.row(&[
            ("from_s", json!(from)),
            ("to_s", json!(to)),
            (
                "restarts",
                json!(restarts.iter().filter(|&at| window.contains(at)).count()),
            ),
            (
                "goodput_percent",
                json!(100.0 * calls.goodput(window) / capacity),
            ),
        ])?;
    }

    let goodput = calls.goodput(Duration::ZERO..Duration::from_secs(options.seconds));
    report.row(&[
        ("capacity_per_second", json!(capacity)),
        ("restarts", json!(restarts.len())),
        ("goodput_percent", json!(100.0 * goodput / capacity)),
        ("most_holders", json!(most_holders)),
        ("failed_early", json!(calls.early_failures())),
        ("errors", json!(calls.errors().count())),
    ])?;

    if let Some(error) = calls.errors().next() {
        writeln!(io::stderr(), "the first error: {error}")?;
    }
    Ok(scenario.check_holders(most_holders)?)
}

struct Run {
    capacity: f64,
    calls: Calls,
    /// When each server was killed, from the start of the load.
    restarts: Vec<Duration>,
    most_holders: u32,
}

/// Starts the servers and runs the load. Blocks the thread.
fn run(scenario: Scenario, options: Options) -> Result<Run, Box<dyn Error>> {
    let runtime = Handle::current();
    let deployment = Deployment::start(scenario, 1)?;
    let crowd = runtime.block_on(Crowd::connect(scenario, deployment.urls(), 1))?;
    let capacity = runtime.block_on(crowd.capacity())?;

    thread::scope(|scope| {
        let servers = deployment.servers();
        let every = Duration::from_secs(options.every);
        let (stop, stopped) = mpsc::channel();
        let restarter = scope.spawn(move || restart_in_turn(servers, every, &stopped));

        let length = Duration::from_secs(options.seconds);
        let calls = runtime.block_on(crowd.offer(options.load * capacity, length));

        drop(stop);
        let restarts = restarter.join().map_err(|_| "a server did not restart")?;
        Ok(Run {
            capacity,
            calls: calls?,
            restarts,
            most_holders: crowd.most_holders(),
        })
    })
}

/// Restarts one server after the other until `stopped` is closed. Returns the times of the kills.
fn restart_in_turn(
    servers: &[RedisServer],
    every: Duration,
    stopped: &Receiver<()>,
) -> Vec<Duration> {
    let start = Instant::now();
    let mut next = every / 2;
    let mut restarts = Vec::new();

    for server in servers.iter().cycle() {
        let pause = next.saturating_sub(start.elapsed());
        if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            break;
        }

        restarts.push(start.elapsed());
        server.kill();
        thread::sleep(DOWNTIME);
        server.restart();
        next += every;
    }
    restarts
}

const DOWNTIME: Duration = Duration::from_secs(1);
