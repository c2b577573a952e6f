//! redsync beside the lock libraries of other languages. `pairs` compares it with rslock.

use std::error::Error;
use std::process::{Command, Stdio};

use clap::Args;
use redsync::Redsync;
use redsync_testkit::servers;
use serde_json::json;

use crate::contestant::Contestant;
use crate::driver::Driver;
use crate::relay::Relay;
use crate::report::Report;
use crate::rounds::{Contest, Rounds};

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Numbers of nodes
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3, 5])]
    nodes: Vec<usize>,
    /// Numbers of tasks, each with its own lock
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64])]
    tasks: Vec<usize>,
    /// Milliseconds to add to each round trip between the client and the servers
    #[arg(long, value_name = "MILLIS", default_value_t = 0.0)]
    delay: f64,
    #[command(flatten)]
    rounds: Rounds,
}

/// Runs the measurement and prints a row for each library, number of nodes and number of tasks.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let programs = installed()?;
    report.begin(
        "peers",
        "uncontended pairs of several libraries, beside the bare redis crate",
    )?;
    for &nodes in &options.nodes {
        let servers = servers(nodes);
        let (addresses, _relay) = Relay::if_delayed(&servers, options.delay)?;
        let urls = Vec::from_iter(addresses.iter().map(|it| format!("redis://{it}")));
        let redsync = Redsync::connect(&urls).await?;
        let mut contestants = vec![Contestant::run(&redsync), Contestant::go(&urls)?];
        for line in programs.lines() {
            let words: Vec<_> = line.split_whitespace().collect();
            let [name, reach, program @ ..] = &words[..] else {
                continue;
            };
            if nodes == 1 || *reach == "many" {
                contestants.push(Contestant::driver(name, Driver::new(program, &addresses)));
            }
        }
        contestants.push(Contestant::floor(&urls).await?);
        for &tasks in &options.tasks {
            let cells = [("nodes", json!(nodes)), ("tasks", json!(tasks))];
            let contestants: Vec<_> = contestants.iter().collect();
            let contest = Contest {
                servers: &servers,
                contestants: &contestants,
            };
            options
                .rounds
                .compare(report, &cells, contest, tasks, tasks)
                .await?;
        }
    }
    Ok(())
}

/// Installs the programs in `testing/bench/peers`. Returns a line for each library; see
/// `scripts/bench-peers`.
fn installed() -> Result<String, Box<dyn Error>> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/bench-peers");
    let output = Command::new(script).stderr(Stdio::inherit()).output()?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err(format!("scripts/bench-peers: {}", output.status).into()),
    }
}
