//! Many callers that want one lock: the gap between two holders, the time that callers wait, and
//! how evenly they share the lock.
//!
//! Each combination of options is one row of the report. In it, each caller is a task that locks,
//! holds and unlocks in a loop. The gap is compared with the "floor", the fastest possible handover:
//! the time from a `PUBLISH` on every node until a majority has delivered the message.

use std::error::Error;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use hdrhistogram::Histogram;
use redsync::{Redsync, Wait};
use redsync_testkit::{RedisServer, servers};
use rslock::LockManager;
use serde_json::json;

use crate::contestant::{EXPIRY, named_user, rslock_manager};
use crate::floor::{Floor, publish_to_push};
use crate::relay::Relay;
use crate::report::Report;
use crate::rounds::histogram;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Numbers of nodes
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3, 5])]
    nodes: Vec<usize>,
    /// Numbers of callers that want the lock
    #[arg(long, value_delimiter = ',', default_values_t = [2, 16, 64, 1_000, 10_000])]
    waiters: Vec<usize>,
    /// How long each caller holds the lock, in milliseconds
    #[arg(long, value_delimiter = ',', default_values_t = [0, 2])]
    hold: Vec<u64>,
    /// Milliseconds that a relay adds to each round trip
    #[arg(long, default_value_t = 0)]
    delay: u64,
    /// What to measure
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["queue", "polling", "rslock"])]
    contestants: Vec<Contestant>,
    /// The number of clients, each with its own connections, that the callers share
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// The least number of acquisitions in each row; every caller gets at least one
    #[arg(long, default_value_t = 4_000)]
    acquisitions: usize,
    /// The longest time for each row, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Contestant {
    /// redsync's default: callers wait in the queue
    Queue,
    /// The queue for a user without channel rights, whom the servers cannot notify
    NoPushes,
    /// redsync with polling, like Go's redsync
    Polling,
    /// The crate rslock
    Rslock,
}

/// The results of one row.
struct Measurements {
    /// Nanoseconds from one holder's release to the next holder's acquisition.
    gap: Histogram<u64>,
    wait: Histogram<u64>,
    hold: Histogram<u64>,
    acquisitions: u64,
    elapsed: Duration,
    /// Jain's fairness index of the callers' acquisitions.
    jain: f64,
    /// Commands per acquisition and server.
    commands: f64,
    /// How often two callers held the lock at once.
    overlaps: u64,
    /// True if the time limit ended the measurement.
    is_cut_short: bool,
}

/// Runs the measurement and prints a row for each combination.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin(
        "contend",
        "many callers that want one lock, beside a publish to every node until a majority's push",
    )?;
    let mut overlaps = 0;
    for &nodes in &options.nodes {
        let servers = servers(nodes);
        let relay = (options.delay > 0)
            .then(|| Relay::start(&servers, options.delay as f64))
            .transpose()?;
        let urls: Vec<String> = match &relay {
            Some(relay) => relay
                .addresses()
                .iter()
                .map(|address| format!("redis://{address}"))
                .collect(),
            None => servers.iter().map(RedisServer::url).collect(),
        };
        for &hold in &options.hold {
            for &waiters in &options.waiters {
                let hold = Duration::from_millis(hold);
                let rounds = if hold.is_zero() {
                    options.acquisitions.max(FLOOR_ROUNDS)
                } else {
                    FLOOR_ROUNDS
                };
                let floor = publish_to_push(&urls, rounds, hold).await?;
                for &contestant in &options.contestants {
                    let row = Row {
                        delay: options.delay,
                        waiters,
                        hold,
                        contestant,
                    };
                    let measurements = contend(options, &servers, &urls, &row).await?;
                    overlaps += measurements.overlaps;
                    print(report, nodes, &row, &measurements, &floor)?;
                }
            }
        }
    }
    match overlaps {
        0 => Ok(()),
        _ => Err(format!("two callers held the lock at once, {overlaps} times").into()),
    }
}

/// The parameters of one measurement.
struct Row {
    delay: u64,
    waiters: usize,
    hold: Duration,
    contestant: Contestant,
}

fn print(
    report: &mut Report,
    nodes: usize,
    row: &Row,
    measurements: &Measurements,
    floor: &Floor,
) -> Result<(), Box<dyn Error>> {
    let contestant = match row.contestant {
        Contestant::Queue => "queue",
        Contestant::NoPushes => "no-pushes",
        Contestant::Polling => "polling",
        Contestant::Rslock => "rslock",
    };
    let floor_p50 = micros(&floor.times(), 0.5);
    // The wait of the last caller in a perfect queue: each caller holds the lock once, with a gap
    // between two holders.
    let ideal = row.waiters as f64 * (measurements.hold.mean() + measurements.gap.mean()) / 1e3;
    report.row(&[
        ("delay_ms", json!(row.delay)),
        ("nodes", json!(nodes)),
        ("waiters", json!(row.waiters)),
        ("hold_ms", json!(row.hold.as_millis())),
        ("contestant", json!(contestant)),
        ("floor_p50_us", json!(floor_p50)),
        ("gap_p50_us", json!(micros(&measurements.gap, 0.5))),
        (
            "gap_ratio",
            json!(micros(&measurements.gap, 0.5) / floor_p50),
        ),
        ("gap_p99_us", json!(micros(&measurements.gap, 0.99))),
        (
            "locks_per_second",
            json!(measurements.acquisitions as f64 / measurements.elapsed.as_secs_f64()),
        ),
        ("wait_p50_ms", json!(micros(&measurements.wait, 0.5) / 1e3)),
        ("wait_p99_ms", json!(micros(&measurements.wait, 0.99) / 1e3)),
        ("wait_max_ms", json!(micros(&measurements.wait, 1.0) / 1e3)),
        ("jain", json!(measurements.jain)),
        ("commands", json!(measurements.commands)),
        (
            "p99_to_ideal",
            json!(micros(&measurements.wait, 0.99) / ideal),
        ),
        ("floor_to_ideal", json!(floor.evenness(row.waiters))),
        ("cut_short", json!(measurements.is_cut_short)),
    ])
}

/// Runs all callers until the number of acquisitions is reached.
async fn contend(
    options: &Options,
    servers: &[RedisServer],
    urls: &[String],
    row: &Row,
) -> Result<Measurements, Box<dyn Error>> {
    let clients = options.clients.min(row.waiters);
    let rounds = options.acquisitions.div_ceil(row.waiters).max(1);
    let state = Arc::new(SharedState::new(
        row.waiters as u64,
        (rounds * row.waiters) as u64,
    ));
    let urls = match row.contestant {
        Contestant::NoPushes => &named_user(servers, urls, "resetchannels"),
        _ => urls,
    };
    let mut redsyncs = Vec::new();
    for _ in 0..clients {
        // Without the restart guard, because the servers have just started.
        let builder = Redsync::builder().restart_guard(false).urls(urls);
        let redsync = builder.build()?;
        redsync.check_nodes().await?;
        redsyncs.push(redsync);
    }
    let managers: Vec<LockManager> = (0..clients).map(|_| rslock_manager(urls)).collect();
    let mut counts = CommandCounts::read(servers);
    let (started_at, hold) = (Instant::now(), row.hold);
    let tasks: Vec<_> = (0..row.waiters)
        .map(|number| {
            let state = Arc::clone(&state);
            let (redsync, manager) = (
                redsyncs[number % clients].clone(),
                managers[number % clients].clone(),
            );
            let contestant = row.contestant;
            tokio::spawn(async move {
                match contestant {
                    Contestant::Queue | Contestant::NoPushes => {
                        let mutex = redsync.mutex("contended");
                        run_caller(
                            &state,
                            hold,
                            async || mutex.lock().await.ok(),
                            async |guard| _ = guard.unlock().await,
                        )
                        .await;
                    }
                    Contestant::Polling => {
                        let mutex = redsync.mutex("contended").wait(Wait::tries(u32::MAX));
                        run_caller(
                            &state,
                            hold,
                            async || mutex.lock().await.ok(),
                            async |guard| _ = guard.unlock().await,
                        )
                        .await;
                    }
                    Contestant::Rslock => {
                        let acquire = async || {
                            manager
                                .acquire_no_guard(b"contended".as_slice(), EXPIRY)
                                .await
                                .ok()
                        };
                        run_caller(&state, hold, acquire, async |lock| {
                            manager.unlock(&lock).await;
                        })
                        .await;
                    }
                }
            })
        })
        .collect();
    let end = started_at + Duration::from_secs(options.seconds);
    let mut counted_from = 0;
    // Counts commands only after as many acquisitions as there are callers, when the load is
    // steady. If each caller has a single turn, counts all commands.
    if rounds > 1
        && tokio::time::timeout_at(end.into(), state.warmed_up.notified())
            .await
            .is_ok()
    {
        (counts, counted_from) = (
            CommandCounts::read(servers),
            state.acquisitions.load(Ordering::Relaxed),
        );
    }
    let is_cut_short = tokio::time::timeout_at(end.into(), state.goal_reached.notified())
        .await
        .is_err();
    let (elapsed, commands) = (
        started_at.elapsed(),
        CommandCounts::read(servers).since(&counts),
    );
    state.is_over.store(true, Ordering::Relaxed);
    let acquisitions = state.acquisitions.load(Ordering::Relaxed);
    for task in &tasks {
        task.abort();
    }
    drop(join_all(tasks).await);
    let mut acquisitions_by_caller: Vec<f64> = state
        .acquisitions_by_caller
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .values()
        .map(|&count| count as f64)
        .collect();
    acquisitions_by_caller.resize(row.waiters, 0.0);
    for redsync in &redsyncs {
        redsync.drain(Duration::from_secs(10)).await;
    }
    let keys: Vec<String> = servers.iter().flat_map(RedisServer::keys).collect();
    if !keys.is_empty() {
        for server in servers {
            server.command(&["FLUSHALL"]);
        }
    }
    let times = state.times.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Measurements {
        gap: times.gap.clone(),
        wait: times.wait.clone(),
        hold: times.hold.clone(),
        acquisitions,
        elapsed,
        jain: jain(&acquisitions_by_caller),
        commands: commands as f64
            / (acquisitions - counted_from).max(1) as f64
            / servers.len() as f64,
        overlaps: state.overlaps.load(Ordering::Relaxed),
        is_cut_short,
    })
}

struct Times {
    /// Nanoseconds from one holder's release to the next holder's acquisition.
    gap: Histogram<u64>,
    wait: Histogram<u64>,
    hold: Histogram<u64>,
}

/// The state that all callers of one row share.
struct SharedState {
    started_at: Instant,
    waiters: u64,
    /// The number of acquisitions that ends the measurement.
    goal: u64,
    acquisitions: AtomicU64,
    /// Notified after as many acquisitions as there are callers.
    warmed_up: tokio::sync::Notify,
    is_over: AtomicBool,
    goal_reached: tokio::sync::Notify,
    is_held: AtomicBool,
    overlaps: AtomicU64,
    /// When the last holder released the lock, in nanoseconds since the start.
    released_at: AtomicU64,
    /// When the current holder got the lock.
    held_since: AtomicU64,
    times: Mutex<Times>,
    acquisitions_by_caller: Mutex<std::collections::HashMap<u64, u64>>,
    next_caller_id: AtomicU64,
}

impl SharedState {
    fn new(waiters: u64, goal: u64) -> Self {
        Self {
            started_at: Instant::now(),
            waiters,
            goal,
            acquisitions: AtomicU64::new(0),
            warmed_up: tokio::sync::Notify::new(),
            is_over: AtomicBool::new(false),
            goal_reached: tokio::sync::Notify::new(),
            is_held: AtomicBool::new(false),
            overlaps: AtomicU64::new(0),
            released_at: AtomicU64::new(0),
            held_since: AtomicU64::new(0),
            times: Mutex::new(Times {
                gap: histogram(),
                wait: histogram(),
                hold: histogram(),
            }),
            acquisitions_by_caller: Mutex::default(),
            next_caller_id: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn acquired(&self, caller: u64, requested_at: u64) {
        let now = self.now();
        if self.is_held.swap(true, Ordering::SeqCst) {
            self.overlaps.fetch_add(1, Ordering::Relaxed);
        }
        let released_at = self.released_at.load(Ordering::SeqCst);
        {
            let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
            // Skips the first holder, and holders that did not wait for a handover.
            if released_at > 0 && requested_at < released_at {
                times.gap.saturating_record(now.saturating_sub(released_at));
            }
            times
                .wait
                .saturating_record(now.saturating_sub(requested_at));
        }
        self.held_since.store(now, Ordering::SeqCst);
        *self
            .acquisitions_by_caller
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(caller)
            .or_default() += 1;
        let acquisitions = self.acquisitions.fetch_add(1, Ordering::Relaxed) + 1;
        if acquisitions == self.waiters {
            self.warmed_up.notify_one();
        }
        if acquisitions == self.goal {
            self.is_over.store(true, Ordering::Relaxed);
            self.goal_reached.notify_one();
        }
    }

    fn released(&self) {
        self.is_held.store(false, Ordering::SeqCst);
        let now = self.now();
        let held = now.saturating_sub(self.held_since.load(Ordering::SeqCst));
        self.times
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .hold
            .saturating_record(held);
        self.released_at.store(self.now(), Ordering::SeqCst);
    }
}

/// The loop of one caller.
async fn run_caller<G, L, F, U, V>(state: &SharedState, hold: Duration, lock: L, unlock: U)
where
    L: Fn() -> F,
    F: Future<Output = Option<G>>,
    U: Fn(G) -> V,
    V: Future<Output = ()>,
{
    let caller = state.next_caller_id.fetch_add(1, Ordering::Relaxed);
    while !state.is_over.load(Ordering::Relaxed) {
        let requested_at = state.now();
        let Some(guard) = lock().await else { continue };
        state.acquired(caller, requested_at);
        if !hold.is_zero() {
            tokio::time::sleep(hold).await;
        }
        state.released();
        unlock(guard).await;
    }
}

/// The number of commands that the servers have executed.
struct CommandCounts {
    /// Commands of clients, and leases that scripts set.
    all: u64,
    /// Published messages. A script that hands a lease over sets it and publishes one message.
    published: u64,
}

impl CommandCounts {
    fn read(servers: &[RedisServer]) -> Self {
        servers.iter().fold(
            Self {
                all: 0,
                published: 0,
            },
            |sum, server| {
                let [evalsha, eval, set, publish] =
                    server.command_counts(["evalsha", "eval", "set", "publish"]);
                Self {
                    all: sum.all + evalsha + eval + set,
                    published: sum.published + publish,
                }
            },
        )
    }

    /// The number of commands that clients have sent since `earlier`.
    const fn since(&self, earlier: &Self) -> u64 {
        (self.all - earlier.all).saturating_sub(self.published - earlier.published)
    }
}

/// Jain's fairness index: 1 if all callers had the same share, 1/n if one caller had everything.
fn jain(acquisitions_by_caller: &[f64]) -> f64 {
    let (sum, squares): (f64, f64) = (
        acquisitions_by_caller.iter().sum(),
        acquisitions_by_caller
            .iter()
            .map(|count| count * count)
            .sum(),
    );
    if squares == 0.0 {
        0.0
    } else {
        sum * sum / (acquisitions_by_caller.len() as f64 * squares)
    }
}

fn micros(times: &Histogram<u64>, quantile: f64) -> f64 {
    times.value_at_quantile(quantile) as f64 / 1e3
}

const FLOOR_ROUNDS: usize = 2_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jains_index_is_one_for_equal_shares() {
        assert_eq!(jain(&[3.0, 3.0, 3.0]), 1.0);
        assert_eq!(jain(&[4.0, 0.0, 0.0, 0.0]), 0.25);
    }
}
