//! Uncontended lock and unlock, beside the same commands through the bare redis crate, or beside locks with
//! other options.

use std::error::Error;

use clap::{Args, ValueEnum};
use redsync::Redsync;
use redsync_testkit::{RedisServer, servers};
use serde_json::json;

use crate::contestant::Contestant;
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
    /// The comparison
    #[arg(long, value_enum, default_value = "floor")]
    beside: Beside,
    #[command(flatten)]
    rounds: Rounds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Beside {
    /// Unfenced locks beside rslock, and the same commands through the bare redis crate
    Floor,
    /// Fenced locks beside unfenced locks
    Unfenced,
    /// Locks on servers that others may replace, beside locks on independent servers
    Independent,
    /// Locks that a replica confirms, beside locks without replicas
    Unconfirmed,
    /// Locks by the cautious path, which proxies and compatible servers get, beside the fast path
    Fast,
}

impl Options {
    /// Fenced locks beside unfenced locks, on one node and on three.
    pub(crate) fn fenced(rounds: Rounds) -> Self {
        Self { nodes: vec![1, 3], tasks: vec![1, 64], beside: Beside::Unfenced, rounds }
    }
}

/// Runs the measurement and prints a row for each number of nodes and tasks.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let (measurement, heading) = match options.beside {
        Beside::Floor => {
            ("pairs", "uncontended pairs of lock and unlock, beside rslock and the bare redis crate")
        }
        Beside::Unfenced => ("fenced", "pairs with fences, beside pairs without"),
        Beside::Independent => ("failover", "pairs with ?failover=0s, beside pairs without"),
        Beside::Unconfirmed => ("replicas", "pairs with ?replicas=1, beside pairs without"),
        Beside::Fast => {
            ("cautious", "pairs with ?protocol=2, which leaves the server unproved, beside pairs without")
        }
    };
    report.begin(measurement, heading)?;
    for &nodes in &options.nodes {
        let servers = servers(nodes);
        let replicas = match options.beside {
            Beside::Unconfirmed => {
                servers.iter().map(|server| RedisServer::builder().replica_of(server).start()).collect()
            }
            _ => Vec::new(),
        };
        let plain = Redsync::connect(servers.iter().map(RedisServer::url)).await?;
        let contestants = match options.beside {
            Beside::Floor => vec![
                Contestant::redsync("redsync", &plain),
                Contestant::rslock(&servers),
                Contestant::floor(&servers).await?,
            ],
            Beside::Unfenced => {
                vec![Contestant::fenced("fenced", &plain), Contestant::redsync("redsync", &plain)]
            }
            Beside::Independent => vec![
                Contestant::redsync("failover", &with("?failover=0s", &servers)?),
                Contestant::redsync("redsync", &plain),
            ],
            Beside::Unconfirmed => vec![
                Contestant::redsync("replicas", &with("?failover=0s&replicas=1", &servers)?),
                Contestant::redsync("redsync", &plain),
            ],
            Beside::Fast => vec![
                Contestant::redsync("cautious", &with("?protocol=2", &servers)?),
                Contestant::redsync("redsync", &plain),
            ],
        };
        for &tasks in &options.tasks {
            let cells = [("nodes", json!(nodes)), ("tasks", json!(tasks))];
            let contest = Contest { servers: &servers, contestants: &contestants.iter().collect::<Vec<_>>() };
            options.rounds.compare(report, &cells, contest, tasks, tasks).await?;
        }
        drop(replicas);
    }
    Ok(())
}

/// Locks on servers with `parameters` in their URLs. The first lock waits for the longest expiry.
fn with(parameters: &str, servers: &[RedisServer]) -> Result<Redsync, redsync::Error> {
    Redsync::builder().urls(servers.iter().map(|server| server.url() + parameters)).build()
}
