//! Instructions and allocations of a pair, beside the floor's. No other work on the machine changes
//! them much, so CI holds them.
//!
//! This program runs itself under callgrind twice, with different numbers of pairs. The difference
//! leaves out the start and the end.

use std::error::Error;
use std::process::Command;
use std::{env, fs};

use clap::Args;
use redsync::{LockOptions, Redsync, go};
use redsync_testkit::{RedisServer, servers};
use serde_json::json;

use crate::bare::Bare;
use crate::command::succeed;
use crate::report::Report;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Fail if a ratio is larger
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
    let (servers, mut worst) = (servers(3), 0.0_f64);
    // Waits for the restart guard.
    Redsync::connect(servers.iter().map(RedisServer::url))
        .await?
        .mutex("x")
        .lock()
        .await?
        .unlock()
        .await?;
    for (contestant, nodes) in [("redsync", 1), ("redsync", 3), ("go", 1)] {
        let (ours, floor) = (
            of_a_pair(contestant, &servers[..nodes])?,
            of_a_pair("floor", &servers[..nodes])?,
        );
        for ((what, ours), floor) in ["instructions", "allocations"]
            .into_iter()
            .zip(ours)
            .zip(floor)
        {
            worst = worst.max(ours / floor);
            report.row(&[
                ("client", json!(contestant)),
                ("nodes", json!(nodes)),
                ("what", json!(what)),
                ("redsync", json!(ours)),
                ("floor", json!(floor)),
                ("cost_ratio", json!(ours / floor)),
            ])?;
        }
    }
    match options.at_most {
        Some(most) if worst > most => {
            Err(format!("a pair costs {worst:.2} times the floor's, more than {most}").into())
        }
        _ => Ok(()),
    }
}

fn of_a_pair(contestant: &str, servers: &[RedisServer]) -> Result<[f64; 2], Box<dyn Error>> {
    let (few, many) = (
        count(contestant, 200, servers)?,
        count(contestant, 200 + PAIRS, servers)?,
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
fn count(
    contestant: &str,
    pairs: u32,
    servers: &[RedisServer],
) -> Result<[f64; 2], Box<dyn Error>> {
    let profile = servers[0].dir().join("callgrind");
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
            .args(servers.iter().map(RedisServer::url)),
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
        // It waits for all nodes, as the floor does. Otherwise each reply after the majority's needs a
        // background task, and the counts depend on how the servers are scheduled.
        let builder = Redsync::builder()
            .urls(&self.urls)
            .lock_options(LockOptions::new().fail_fast(false));
        let redsync = builder.connect().await?;
        let bare = Bare::connect(&self.urls).await?;
        let ported = go::Redsync::new(&self.urls)?;
        let (is_floor, is_go) = (self.contestant == "floor", self.contestant == "go");
        let pairs = self.pairs;
        let task = tokio::spawn(async move {
            for _ in 0..pairs {
                if is_floor {
                    bare.pair("orders:42").await?;
                } else if is_go {
                    let mut mutex = ported.new_mutex("orders:42", []);
                    mutex.lock().await?;
                    mutex.unlock().await?;
                } else {
                    redsync.mutex("orders:42").lock().await?.unlock().await?;
                }
            }
            Ok::<(), Box<dyn Error + Send + Sync>>(())
        });
        task.await?.map_err(|error| error as _)
    }
}

const PAIRS: u32 = 2_000;

/// The functions by which Rust calls mimalloc, or the C library's allocator.
const ALLOCATING: [&str; 6] = [
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
    "malloc",
    "calloc",
    "realloc",
];
