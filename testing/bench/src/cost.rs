//! Instructions and allocations of a pair, beside the floor's. No other work on the machine changes
//! them much, so CI holds them. Each limit on instructions is about a tenth above the count.
//!
//! This program runs itself under callgrind twice, with different numbers of pairs. The difference
//! leaves out the start and the end.

use std::error::Error;
use std::process::Command;
use std::{env, fs};

use clap::{Args, ValueEnum};
use redsync::inspect::Search;
use redsync::{LockOptions, Redsync, go};
use redsync_testkit::{Cluster, RedisServer, secs, servers, temporary_directory};
use serde_json::json;

use crate::bare::Bare;
use crate::command::succeed;
use crate::guarded::{Guard, Guarded};
use crate::report::Report;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Fail if one node without the failover guard has a larger ratio of instructions, or if another
    /// count exceeds its own limit
    #[arg(long, value_name = "RATIO")]
    at_most: Option<f64>,
}

/// What callgrind watches.
#[derive(Debug, Args)]
pub(crate) struct CountedRun {
    contestant: String,
    pairs: u32,
    urls: Vec<String>,
}

pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    succeed(Command::new("valgrind").arg("--version"))
        .map_err(|_| "valgrind is missing: apt-get install valgrind")?;
    report.begin(
        "cost",
        "instructions and allocations of a pair, beside the bare redis crate",
    )?;
    let servers = servers(3);
    let urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    // Waits for the restart guard.
    Redsync::connect(&urls)
        .await?
        .mutex("x")
        .run(async {})
        .await?;

    let mut too_costly = Vec::new();
    let mut add_rows = |client: &str, nodes, ours: [f64; 2], floor: [f64; 2], most: [f64; 2]| {
        for (at, what) in ["instructions", "allocations"].into_iter().enumerate() {
            let ratio = ours[at] / floor[at];
            if ratio > most[at] {
                too_costly.push(format!("{client}: {ratio:.3} times the floor's {what}"));
            }
            report.row(&[
                ("client", json!(client)),
                ("nodes", json!(nodes)),
                ("what", json!(what)),
                ("redsync", json!(ours[at])),
                ("floor", json!(floor[at])),
                ("cost_ratio", json!(ratio)),
            ])?;
        }
        Ok::<(), Box<dyn Error>>(())
    };

    let most = [options.at_most.unwrap_or(f64::MAX), MOST_ALLOCATIONS];
    let floor = of_a_pair("floor", &urls[..1])?;
    add_rows("redsync", 1, of_a_pair("redsync", &urls[..1])?, floor, most)?;
    add_rows(
        "redsync",
        3,
        of_a_pair("redsync", &urls)?,
        of_a_pair("floor", &urls)?,
        [MOST_ON_THREE_NODES, MOST_ALLOCATIONS],
    )?;
    add_rows("go", 1, of_a_pair("go", &urls[..1])?, floor, most)?;
    for &guard in Guard::value_variants() {
        let guarded = Guarded::start(guard).await?;
        let ours = of_a_pair("redsync", std::slice::from_ref(&guarded.url))?;
        add_rows(guard.name(), 1, ours, floor, limits_of(guard))?;
    }

    report.begin(
        "first-lock",
        "instructions and allocations up to a cluster's first pair",
    )?;
    let [instructions, allocations] = of_first_pair_on_cluster().await?;
    report.row(&[
        ("instructions", json!(instructions)),
        ("allocations", json!(allocations)),
    ])?;
    if instructions > MOST_FOR_FIRST_PAIR {
        too_costly.push(format!(
            "a cluster's first pair: {instructions} instructions"
        ));
    }

    if options.at_most.is_some() && !too_costly.is_empty() {
        return Err(format!("too costly: {}", too_costly.join("; ")).into());
    }
    Ok(())
}

/// Returns the most instructions and allocations of a pair with `guard`, relative to the floor's.
const fn limits_of(guard: Guard) -> [f64; 2] {
    match guard {
        Guard::On => [1.47, 1.05],
        Guard::Sentinel => [1.5, 1.05],
        Guard::Cluster => [1.79, 1.2],
    }
}

/// Counts a new client's work on a cluster of three primaries, without the start of the program.
async fn of_first_pair_on_cluster() -> Result<[f64; 2], Box<dyn Error>> {
    let cluster = Cluster::with_node_timeout(secs(15));
    let urls = [format!("redis+cluster://{}", cluster.server(0).address())];
    // This writes each primary's marker.
    Redsync::connect(&urls)
        .await?
        .list(&Search::matching("x")?)
        .await?;
    (0..3).for_each(|number| cluster.server(number).age_markers());

    let (start, all) = (count("nothing", 0, &urls)?, count("redsync", 1, &urls)?);
    Ok([0, 1].map(|at| all[at] - start[at]))
}

fn of_a_pair(contestant: &str, urls: &[String]) -> Result<[f64; 2], Box<dyn Error>> {
    let (few, many) = (
        count(contestant, 200, urls)?,
        count(contestant, 200 + PAIRS, urls)?,
    );
    match [0, 1].map(|at| (many[at] - few[at]) / f64::from(PAIRS)) {
        cost if cost.iter().all(|number| *number >= 1.0) => Ok(cost),
        _ => Err(
            "callgrind finds no allocations; build with --profile bench, which keeps symbols"
                .into(),
        ),
    }
}

/// Returns the instructions and allocations of a whole run.
fn count(contestant: &str, pairs: u32, urls: &[String]) -> Result<[f64; 2], Box<dyn Error>> {
    let directory = temporary_directory();
    let profile = directory.path().join("callgrind");
    succeed(
        Command::new("valgrind")
            .args(["--tool=callgrind", "--compress-strings=no"])
            .arg(format!("--callgrind-out-file={}", profile.display()))
            .arg(env::current_exe()?)
            .args([
                "--runtime",
                "current",
                "counted",
                contestant,
                &pairs.to_string(),
            ])
            .args(urls),
    )?;
    let (mut instructions, mut allocations, mut callee) = (0.0, 0.0, "");
    let profile = fs::read_to_string(profile)?;
    for (key, value) in profile
        .lines()
        .filter_map(|line| line.split_once(['=', ':']))
    {
        let number = || {
            value
                .split_whitespace()
                .next()
                .unwrap_or_default()
                .parse::<f64>()
        };
        match key {
            "totals" => instructions = number()?,
            "cfn" => callee = value,
            "calls" if ALLOCATING.contains(&callee) => allocations += number()?,
            _ => {}
        }
    }
    Ok([instructions, allocations])
}

impl CountedRun {
    pub(crate) async fn run(&self) -> Result<(), Box<dyn Error>> {
        let (contestant, urls, pairs) = (self.contestant.clone(), self.urls.clone(), self.pairs);
        let task = tokio::spawn(async move {
            match contestant.as_str() {
                "nothing" => {}
                "floor" => {
                    let bare = Bare::connect(&urls).await?;
                    for _ in 0..pairs {
                        bare.pair("orders:42").await?;
                    }
                }
                "go" => {
                    let ported = go::Redsync::new(&urls)?;
                    for _ in 0..pairs {
                        let mut mutex = ported.new_mutex("orders:42", []);
                        mutex.lock().await?;
                        mutex.unlock().await?;
                    }
                }
                _ => {
                    // It waits for all nodes, as the floor does. Otherwise each reply after the majority's
                    // needs a background task, and the counts depend on how the servers are scheduled.
                    let options = LockOptions::new().fail_fast(false);
                    let builder = Redsync::builder().urls(&urls).lock_options(options);
                    let redsync = builder.connect().await?;
                    for _ in 0..pairs {
                        redsync.mutex("orders:42").lock().await?.unlock().await?;
                    }
                }
            }
            Ok::<(), Box<dyn Error + Send + Sync>>(())
        });
        task.await?.map_err(|error| error as _)
    }
}

const PAIRS: u32 = 2_000;

/// The most allocations of a pair without the failover guard, relative to the floor's.
const MOST_ALLOCATIONS: f64 = 1.15;

/// The most instructions of a pair on three nodes, relative to the floor's.
const MOST_ON_THREE_NODES: f64 = 1.12;

/// The most instructions up to a cluster's first pair.
const MOST_FOR_FIRST_PAIR: f64 = 4.9e6;

/// The functions by which Rust calls the allocator.
const ALLOCATING: [&str; 3] = ["malloc", "calloc", "realloc"];
