//! The cost of hung nodes for the command: `run`, `lock` and `unlock` with all nodes healthy, and
//! with a hung minority.

use std::error::Error;
use std::net::TcpListener;
use std::process::Output;
use std::time::{Duration, Instant};

use clap::Args;
use redsync::clock::{Clock, SystemClock};
use redsync_testkit::{RedisServer, servers};
use serde_json::json;

use crate::command::{RedsyncCommand, succeed};
use crate::report::Report;
use crate::rounds::median;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    redsync: RedsyncCommand,
    /// The number of measurements
    #[arg(long, default_value_t = 20)]
    times: usize,
}

/// Runs the measurement and prints a row for each fault.
pub(crate) fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin(
        "hung-command",
        "the command with hung nodes: all of `run`, its parts, `lock` and `unlock`",
    )?;
    for (nodes, hung) in [(3, 1), (5, 2)] {
        let servers = servers(nodes);
        let all: Vec<String> = servers.iter().map(RedisServer::url).collect();
        measure_on(&all, &format!("{nodes} healthy"), options, report)?;
        let (rest, stopped) = servers.split_at(nodes - hung);
        stopped.iter().for_each(RedisServer::pause);
        measure_on(&all, &format!("{hung} of {nodes} stopped"), options, report)?;
        stopped.iter().for_each(RedisServer::resume);
        let silent = (0..hung)
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<Result<Vec<_>, _>>()?;
        let mut urls: Vec<String> = rest.iter().map(RedisServer::url).collect();
        for listener in &silent {
            urls.push(format!("redis://{}", listener.local_addr()?));
        }
        measure_on(
            &urls,
            &format!("{hung} of {nodes} never answer"),
            options,
            report,
        )?;
    }
    Ok(())
}

fn measure_on(
    urls: &[String],
    nodes: &str,
    options: &Options,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let redsync = |arguments: &[&str]| succeed(options.redsync.on(urls)?.args(arguments));
    let mut times: [Vec<Duration>; 5] = Default::default();
    for number in 0..options.times {
        let name = format!("hung-{number}");
        let (began, began_micros) = (Instant::now(), SystemClock.wall_micros());
        let output = redsync(&["run", &name, "--", "date", "+%s%N"])?;
        let ran = began.elapsed();
        let started_micros = text(&output)?.parse::<u64>()? / 1_000;
        let start = Duration::from_micros(started_micros.saturating_sub(began_micros));
        let began = Instant::now();
        let output = redsync(&["lock", &name])?;
        let locked = began.elapsed();
        let lease = text(&output)?;
        let began = Instant::now();
        redsync(&["unlock", &lease])?;
        let unlocked = began.elapsed();
        let took = [ran, start, ran.saturating_sub(start), locked, unlocked];
        times
            .iter_mut()
            .zip(took)
            .for_each(|(times, took)| times.push(took));
    }
    let medians =
        times.map(|times| json!(median(times.iter().map(|took| took.as_secs_f64() * 1e3))));
    let [run, start, end, lock, unlock] = medians;
    report.row(&[
        ("nodes", json!(nodes)),
        ("run_ms", run),
        ("start_ms", start),
        ("end_ms", end),
        ("lock_ms", lock),
        ("unlock_ms", unlock),
    ])
}

fn text(output: &Output) -> Result<String, Box<dyn Error>> {
    Ok(String::from_utf8(output.stdout.clone())?.trim().to_owned())
}
