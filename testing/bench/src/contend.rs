//! Many callers that want one lock: the gap between two holders, the time that callers wait, and
//! how evenly they share the lock.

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
struct Figures {
    gap: Histogram<u64>,
    wait: Histogram<u64>,
    hold: Histogram<u64>,
    acquisitions: u64,
    took: Duration,
    jain: f64,
    commands: f64,
    overlaps: u64,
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
            .then(|| Relay::start(&servers, options.delay))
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
                    let figures = contend(options, &servers, &urls, &row).await?;
                    overlaps += figures.overlaps;
                    print(report, nodes, &row, &figures, &floor)?;
                }
            }
        }
    }
    match overlaps {
        0 => Ok(()),
        _ => Err(format!("two callers held the lock at once, {overlaps} times").into()),
    }
}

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
    figures: &Figures,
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
    let ideal = row.waiters as f64 * (figures.hold.mean() + figures.gap.mean()) / 1e3;
    report.row(&[
        ("delay_ms", json!(row.delay)),
        ("nodes", json!(nodes)),
        ("waiters", json!(row.waiters)),
        ("hold_ms", json!(row.hold.as_millis())),
        ("contestant", json!(contestant)),
        ("floor_p50_us", json!(floor_p50)),
        ("gap_p50_us", json!(micros(&figures.gap, 0.5))),
        ("gap_ratio", json!(micros(&figures.gap, 0.5) / floor_p50)),
        ("gap_p99_us", json!(micros(&figures.gap, 0.99))),
        (
            "locks_per_second",
            json!(figures.acquisitions as f64 / figures.took.as_secs_f64()),
        ),
        ("wait_p50_ms", json!(micros(&figures.wait, 0.5) / 1e3)),
        ("wait_p99_ms", json!(micros(&figures.wait, 0.99) / 1e3)),
        ("wait_max_ms", json!(micros(&figures.wait, 1.0) / 1e3)),
        ("jain", json!(figures.jain)),
        ("commands", json!(figures.commands)),
        ("p99_to_ideal", json!(micros(&figures.wait, 0.99) / ideal)),
        ("floor_to_ideal", json!(floor.evenness(row.waiters))),
        ("cut_short", json!(figures.is_cut_short)),
    ])
}

/// Runs all callers until the number of acquisitions is reached.
async fn contend(
    options: &Options,
    servers: &[RedisServer],
    urls: &[String],
    row: &Row,
) -> Result<Figures, Box<dyn Error>> {
    let clients = options.clients.min(row.waiters);
    let rounds = options.acquisitions.div_ceil(row.waiters).max(1);
    let course = Arc::new(SharedRunState::new(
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
    let mut counts = Counts::read(servers);
    let (begun, hold) = (Instant::now(), row.hold);
    let tasks: Vec<_> = (0..row.waiters)
        .map(|number| {
            let course = Arc::clone(&course);
            let (redsync, manager) = (
                redsyncs[number % clients].clone(),
                managers[number % clients].clone(),
            );
            let contestant = row.contestant;
            tokio::spawn(async move {
                match contestant {
                    Contestant::Queue | Contestant::NoPushes => {
                        let mutex = redsync.mutex("contended");
                        run(
                            &course,
                            hold,
                            async || mutex.lock().await.ok(),
                            async |guard| _ = guard.unlock().await,
                        )
                        .await;
                    }
                    Contestant::Polling => {
                        let mutex = redsync.mutex("contended").wait(Wait::tries(u32::MAX));
                        run(
                            &course,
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
                        run(&course, hold, acquire, async |lock| {
                            manager.unlock(&lock).await;
                        })
                        .await;
                    }
                }
            })
        })
        .collect();
    let end = begun + Duration::from_secs(options.seconds);
    let mut counted_from = 0;
    // Counts commands only after as many acquisitions as there are callers, when the load is
    // steady. If each caller has a single turn, counts all commands.
    if rounds > 1
        && tokio::time::timeout_at(end.into(), course.is_steady.notified())
            .await
            .is_ok()
    {
        (counts, counted_from) = (
            Counts::read(servers),
            course.acquisitions.load(Ordering::Relaxed),
        );
    }
    let is_cut_short = tokio::time::timeout_at(end.into(), course.over.notified())
        .await
        .is_err();
    let (took, commands) = (begun.elapsed(), Counts::read(servers).since(&counts));
    course.is_over.store(true, Ordering::Relaxed);
    let acquisitions = course.acquisitions.load(Ordering::Relaxed);
    for task in &tasks {
        task.abort();
    }
    drop(join_all(tasks).await);
    let mut had: Vec<f64> = course
        .had
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .values()
        .map(|&had| had as f64)
        .collect();
    had.resize(row.waiters, 0.0);
    for redsync in &redsyncs {
        redsync.drain(Duration::from_secs(10)).await;
    }
    let keys: Vec<String> = servers.iter().flat_map(RedisServer::keys).collect();
    if !keys.is_empty() {
        for server in servers {
            server.command(&["FLUSHALL"]);
        }
    }
    let times = course.times.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Figures {
        gap: times.gap.clone(),
        wait: times.wait.clone(),
        hold: times.hold.clone(),
        acquisitions,
        took,
        jain: jain(&had),
        commands: commands as f64
            / (acquisitions - counted_from).max(1) as f64
            / servers.len() as f64,
        overlaps: course.overlaps.load(Ordering::Relaxed),
        is_cut_short,
    })
}

struct Times {
    gap: Histogram<u64>,
    wait: Histogram<u64>,
    hold: Histogram<u64>,
}

/// The state that all callers of one row share.
struct SharedRunState {
    begun: Instant,
    waiters: u64,
    goal: u64,
    acquisitions: AtomicU64,
    /// Notified after as many acquisitions as there are callers.
    is_steady: tokio::sync::Notify,
    is_over: AtomicBool,
    over: tokio::sync::Notify,
    is_held: AtomicBool,
    overlaps: AtomicU64,
    /// When the last holder released the lock, in nanoseconds since the start.
    released_at: AtomicU64,
    /// When the current holder got the lock.
    held_since: AtomicU64,
    times: Mutex<Times>,
    had: Mutex<std::collections::HashMap<u64, u64>>,
    callers: AtomicU64,
}

impl SharedRunState {
    fn new(waiters: u64, goal: u64) -> Self {
        Self {
            begun: Instant::now(),
            waiters,
            goal,
            acquisitions: AtomicU64::new(0),
            is_steady: tokio::sync::Notify::new(),
            is_over: AtomicBool::new(false),
            over: tokio::sync::Notify::new(),
            is_held: AtomicBool::new(false),
            overlaps: AtomicU64::new(0),
            released_at: AtomicU64::new(0),
            held_since: AtomicU64::new(0),
            times: Mutex::new(Times {
                gap: histogram(),
                wait: histogram(),
                hold: histogram(),
            }),
            had: Mutex::default(),
            callers: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn acquired(&self, caller: u64, asked: u64) {
        let now = self.now();
        if self.is_held.swap(true, Ordering::SeqCst) {
            self.overlaps.fetch_add(1, Ordering::Relaxed);
        }
        let released_at = self.released_at.load(Ordering::SeqCst);
        {
            let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
            // Skips the first holder, and holders that did not wait for a hand-over.
            if released_at > 0 && asked < released_at {
                times.gap.saturating_record(now.saturating_sub(released_at));
            }
            times.wait.saturating_record(now.saturating_sub(asked));
        }
        self.held_since.store(now, Ordering::SeqCst);
        *self
            .had
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(caller)
            .or_default() += 1;
        let acquisitions = self.acquisitions.fetch_add(1, Ordering::Relaxed) + 1;
        if acquisitions == self.waiters {
            self.is_steady.notify_one();
        }
        if acquisitions == self.goal {
            self.is_over.store(true, Ordering::Relaxed);
            self.over.notify_one();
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
async fn run<G, L, F, U, V>(course: &SharedRunState, hold: Duration, lock: L, unlock: U)
where
    L: Fn() -> F,
    F: Future<Output = Option<G>>,
    U: Fn(G) -> V,
    V: Future<Output = ()>,
{
    let caller = course.callers.fetch_add(1, Ordering::Relaxed);
    while !course.is_over.load(Ordering::Relaxed) {
        let asked = course.now();
        let Some(guard) = lock().await else { continue };
        course.acquired(caller, asked);
        if !hold.is_zero() {
            tokio::time::sleep(hold).await;
        }
        course.released();
        unlock(guard).await;
    }
}

/// The number of commands that the servers have executed.
struct Counts {
    /// Commands of clients, and leases that scripts set.
    all: u64,
    /// Published messages. A script that hands a lease over sets it and publishes one message.
    published: u64,
}

impl Counts {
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
fn jain(had: &[f64]) -> f64 {
    let (sum, squares): (f64, f64) = (had.iter().sum(), had.iter().map(|had| had * had).sum());
    if squares == 0.0 {
        0.0
    } else {
        sum * sum / (had.len() as f64 * squares)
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
