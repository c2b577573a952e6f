//! How the client's processor time grows with ten times the names, waiters or permits.

use std::error::Error;
use std::time::Duration;

use clap::Args;
use redsync::Redsync;
use redsync_testkit::{RedisServer, servers};
use serde_json::json;
use tokio::task::JoinSet;

use crate::load::cpu_time;
use crate::report::Report;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// The smaller number of names and of waiters
    #[arg(long, default_value_t = 200)]
    size: u32,
    /// Each figure is the median of so many runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

#[derive(Clone, Copy, Debug)]
enum Work {
    FreeNames,
    FirstNameTaken,
    MiddleNameTaken,
    Waiters,
    Permits,
}

/// Runs the measurement and prints a row for each kind of work. Fails if one grows too fast.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin(
        "growth",
        "processor time of the client for ten times the work",
    )?;
    let servers = servers(options.nodes);
    let redsync = Redsync::builder()
        .restart_guard(false)
        .urls(servers.iter().map(RedisServer::url))
        .build()?;
    redsync.check_nodes().await?;
    let mut too_steep = Vec::new();
    for (what, work, size) in [
        ("free names", Work::FreeNames, options.size),
        ("names, the first taken", Work::FirstNameTaken, options.size),
        (
            "names, the middle one taken",
            Work::MiddleNameTaken,
            options.size,
        ),
        ("waiters", Work::Waiters, options.size),
        ("permits", Work::Permits, PERMITS),
    ] {
        let small = work.median(&redsync, size, options.runs).await?;
        let large = work
            .median(&redsync, size.saturating_mul(10), options.runs)
            .await?;
        let growth = large.div_duration_f64(small);
        report.row(&[
            ("work", json!(what)),
            ("size", json!(size)),
            ("cpu_ms", json!(small.as_secs_f64() * 1e3)),
            ("tenfold_cpu_ms", json!(large.as_secs_f64() * 1e3)),
            ("growth", json!(growth)),
        ])?;
        too_steep.extend((growth > MOST_GROWTH).then_some(what));
    }
    match too_steep.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "the time grows more than {MOST_GROWTH}-fold for: {}",
            too_steep.join("; ")
        )
        .into()),
    }
}

impl Work {
    async fn median(
        self,
        redsync: &Redsync,
        size: u32,
        runs: u32,
    ) -> Result<Duration, Box<dyn Error>> {
        let mut times = Vec::new();
        for _ in 0..runs {
            let before = cpu_time();
            self.run(redsync, size).await?;
            times.push(cpu_time().saturating_sub(before));
        }
        times.sort_unstable();
        Ok(times[times.len() / 2])
    }

    async fn run(self, redsync: &Redsync, size: u32) -> Result<(), Box<dyn Error>> {
        let name = |number: u32| format!("name:{number:010}");
        let mutex = |number| redsync.mutex(name(number)).expiry(EXPIRY);
        let taken = match self {
            Self::FirstNameTaken | Self::Waiters => Some(mutex(0).lock().await?),
            Self::MiddleNameTaken => Some(mutex(size / 2).lock().await?),
            Self::FreeNames | Self::Permits => None,
        };
        let mut callers = JoinSet::new();
        match self {
            Self::Waiters => {
                for mutex in (0..size).map(|_| mutex(0)) {
                    callers.spawn(async move { mutex.lock().await?.unlock().await });
                }
            }
            Self::Permits => {
                let semaphore = redsync
                    .semaphore(format!("slots:{size}"), size)
                    .expiry(EXPIRY);
                callers.spawn(async move { semaphore.acquire_many(size).await?.release().await });
            }
            Self::FreeNames | Self::FirstNameTaken | Self::MiddleNameTaken => {
                let set = redsync.lock_all((0..size).map(name)).expiry(EXPIRY);
                callers.spawn(async move { set.lock().await?.unlock().await });
            }
        }
        if let Some(taken) = taken {
            tokio::time::sleep(TAKEN_FOR).await;
            taken.unlock().await?;
        }
        Ok(callers
            .join_all()
            .await
            .into_iter()
            .collect::<Result<(), _>>()?)
    }
}

/// Ten times the work may take so many times the processor time.
const MOST_GROWTH: f64 = 15.0;

/// A semaphore has at most 256 slots.
const PERMITS: u32 = 25;

/// So long that no lock is renewed.
const EXPIRY: Duration = Duration::from_secs(60);

/// How long a lock stays taken, so that the callers find it so.
const TAKEN_FOR: Duration = Duration::from_millis(300);
