//! How well a full semaphore uses its slots, and what a permit costs the servers.
//!
//! There are three callers for each slot. Each works for ten round trips on average, and then calls
//! again. A handover of two round trips therefore keeps a slot in use for 83 % of the time.

use std::error::Error;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use redsync::{Redsync, Semaphore};
use redsync_testkit::{RedisServer, servers};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout_at};

use crate::relay::Relay;
use crate::report::Report;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Numbers of slots
    #[arg(long, value_delimiter = ',', default_value = "32,100", value_parser = value_parser!(u32).range(1..))]
    slots: Vec<u32>,
    /// Numbers of nodes
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    nodes: Vec<usize>,
    /// Number of clients that the callers are spread over
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..))]
    clients: u32,
    /// Milliseconds added to each round trip
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..))]
    delay: u64,
    /// Seconds for each row, after a warm-up of 30 round trips
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

/// Prints a row for each number of slots and of nodes.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin("slots", "a full semaphore, with work of ten round trips")?;
    for &slots in &options.slots {
        for &nodes in &options.nodes {
            row(slots, nodes, options, report).await?;
        }
    }
    Ok(())
}

async fn row(
    slots: u32,
    nodes: usize,
    options: &Options,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let servers = servers(nodes);
    let relay = Relay::start(&servers, options.delay as f64)?;
    let mut semaphores = Vec::new();
    for _ in 0..options.clients {
        let addresses = relay.addresses().iter();
        let redsync = Redsync::builder()
            .urls(addresses.map(|address| format!("redis://{address}")))
            .restart_guard(false)
            .expiry(EXPIRY)
            .connect()
            .await?;
        semaphores.push(redsync.semaphore("pool", slots));
    }

    let round_trip = Duration::from_millis(options.delay);
    let length = Duration::from_secs(options.seconds);
    let start = Instant::now() + 30 * round_trip;
    let mut callers = JoinSet::new();
    for semaphore in semaphores.iter().cycle().take(3 * slots as usize) {
        callers.spawn(call(semaphore.clone(), round_trip, start + length));
    }
    sleep_until(start.into()).await;
    let before = commands(&servers)?;
    sleep_until((start + length).into()).await;
    let commands = commands(&servers)? - before;

    let (mut in_use, mut permits) = (Duration::ZERO, 0);
    for periods in callers.join_all().await {
        for (began, ended) in periods? {
            in_use += ended
                .min(start + length)
                .saturating_duration_since(began.max(start));
            permits += u32::from((start..start + length).contains(&began));
        }
    }
    report.row(&[
        ("slots", json!(slots)),
        ("nodes", json!(nodes)),
        ("clients", json!(options.clients)),
        ("delay_ms", json!(options.delay)),
        (
            "in_use_percent",
            json!(100.0 * in_use.div_duration_f64(slots * length)),
        ),
        ("commands_per_permit", json!(commands / f64::from(permits))),
    ])
}

/// Calls until shortly after `end`, and returns when each piece of work began and ended.
async fn call(
    semaphore: Semaphore,
    round_trip: Duration,
    end: Instant,
) -> Result<Vec<(Instant, Instant)>, redsync::Error> {
    // Later than `end`, so that the commands for leaving the queue are not counted.
    let deadline = end + round_trip;
    let mut periods = Vec::new();
    while let Ok(permit) = timeout_at(deadline.into(), semaphore.acquire()).await {
        let (permit, began) = (permit?, Instant::now());
        sleep(round_trip.mul_f64(rand::random_range(5.0..15.0))).await;
        periods.push((began, Instant::now()));
        permit.release().await?;
    }
    Ok(periods)
}

/// How many commands a server has run on average, including those inside scripts.
fn commands(servers: &[RedisServer]) -> Result<f64, Box<dyn Error>> {
    let mut total = 0.0;
    for server in servers {
        let stats = server.info("stats");
        let count = stats
            .lines()
            .find_map(|line| line.strip_prefix("total_commands_processed:"));
        total += count.ok_or("INFO has no command count")?.parse::<f64>()?;
    }
    Ok(total / f64::from(u32::try_from(servers.len())?))
}

/// Long enough that a request's timeout is several round trips.
const EXPIRY: Duration = Duration::from_secs(20);
