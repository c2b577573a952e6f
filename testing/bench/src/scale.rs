//! The cost of a pair with many names and many tasks.

use std::error::Error;

use clap::Args;
use redsync::Redsync;
use redsync_testkit::{RedisServer, servers};
use serde_json::json;

use crate::contestant::Contestant;
use crate::report::Report;
use crate::rounds::{Contest, Rounds};

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Numbers of names; each pair takes another one
    #[arg(long, value_delimiter = ',', default_values_t = [1, 100, 10_000, 1_000_000])]
    names: Vec<usize>,
    /// Numbers of tasks, which have no name in common
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1_000, 10_000])]
    tasks: Vec<usize>,
    #[command(flatten)]
    rounds: Rounds,
}

/// Runs the measurement and prints a row for each number of names and tasks. Leaves out more tasks
/// than names, because their locks are contended.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin(
        "scale",
        "pairs with many names and many tasks, beside the bare redis crate",
    )?;
    let servers = servers(options.nodes);
    let urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    let redsync = Redsync::connect(&urls).await?;
    let contestants = [
        Contestant::redsync("redsync", &redsync),
        Contestant::floor(&urls).await?,
    ];
    for &names in &options.names {
        for &tasks in options.tasks.iter().filter(|&&tasks| tasks <= names) {
            let cells = [("names", json!(names)), ("tasks", json!(tasks))];
            let contest = Contest {
                servers: &servers,
                contestants: &contestants.each_ref(),
            };
            options
                .rounds
                .compare(report, &cells, contest, tasks, names)
                .await?;
        }
    }
    Ok(())
}
