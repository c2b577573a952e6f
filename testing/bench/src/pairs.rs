//! Uncontended lock and unlock, beside the same commands through the bare redis crate, or beside
//! locks with other options.

use std::error::Error;
use std::io;
use std::time::Instant;

use clap::{Args, ValueEnum};
use redsync::Redsync;
use redsync_testkit::{Client, RedisServer, servers};
use serde_json::json;
use tokio::runtime::Handle;

use crate::contestant::{Contestant, named_user};
use crate::guarded::{Guard, Guarded};
use crate::relay::Relay;
use crate::report::Report;
use crate::rounds::{Contest, Rounds, median};

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Numbers of nodes
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3, 5])]
    nodes: Vec<usize>,
    /// Numbers of tasks, each with its own locks
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64])]
    tasks: Vec<usize>,
    /// Milliseconds to add to each round trip between the client and the servers
    #[arg(long, value_name = "MILLIS", default_value_t = 0.0)]
    delay: f64,
    /// Start the servers with maxmemory 1gb and volatile-lru, so that redsync keeps the ledger
    #[arg(long, conflicts_with = "guards")]
    evicting: bool,
    /// The comparison
    #[arg(long, value_enum, default_value = "floor")]
    beside: Baseline,
    /// Measure these URLs with the failover guard instead, beside rslock and the bare redis crate on
    /// the same primaries
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with_all = ["nodes", "delay", "beside"])]
    guards: Vec<Guard>,
    #[command(flatten)]
    rounds: Rounds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Baseline {
    /// Each async interface beside rslock, and the same commands through the bare redis crate
    Floor,
    /// The blocking interface beside the redis crate's blocking connection, one for each thread
    Plain,
    /// Fenced locks beside unfenced locks
    Unfenced,
    /// Locks on servers that others may replace, beside locks on independent servers
    Independent,
    /// Locks that a replica confirms, beside locks without replicas
    Unconfirmed,
    /// Locks by the cautious path, which proxies and compatible servers get, beside the fast path
    Fast,
    /// A named ACL user beside rslock and the default user. Both users lock each name only once
    DefaultUser,
}

impl Options {
    /// Fenced locks beside unfenced locks, on one node and on three.
    pub(crate) fn fenced(rounds: Rounds) -> Self {
        Self {
            nodes: vec![1, 3],
            tasks: vec![1, 64],
            delay: 0.0,
            evicting: false,
            beside: Baseline::Unfenced,
            guards: Vec::new(),
            rounds,
        }
    }
}

/// Runs the measurement and prints a row for each number of nodes and tasks.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    if !options.guards.is_empty() {
        return measure_guarded(options, report).await;
    }

    let (measurement, heading) = match options.beside {
        Baseline::Floor => (
            "pairs",
            "uncontended pairs of lock and unlock, beside rslock and the bare redis crate",
        ),
        Baseline::Plain => (
            "blocking",
            "blocking pairs, beside a plain connection for each thread",
        ),
        Baseline::Unfenced => ("fenced", "pairs with fences, beside pairs without"),
        Baseline::Independent => ("failover", "pairs with ?failover=0s, beside pairs without"),
        Baseline::Unconfirmed => ("replicas", "pairs with ?replicas=1, beside pairs without"),
        Baseline::DefaultUser => (
            "named-user",
            "pairs of a named user on new names, beside rslock and the default user",
        ),
        Baseline::Fast => (
            "cautious",
            "pairs with ?protocol=2, which leaves the server unproved, beside pairs without",
        ),
    };
    report.begin(measurement, heading)?;
    // All rows share the servers, so that the restart guard delays only the first row with several
    // nodes.
    let count = options.nodes.iter().copied().max().unwrap_or(0);
    let servers = if options.evicting {
        let builder = RedisServer::builder()
            .config("maxmemory", "1gb")
            .config("maxmemory-policy", "volatile-lru");
        (0..count).map(|_| builder.start()).collect()
    } else {
        servers(count)
    };
    let (addresses, _relay) = Relay::if_delayed(&servers, options.delay)?;
    let urls: Vec<_> = addresses
        .iter()
        .map(|address| format!("redis://{address}"))
        .collect();
    for &nodes in &options.nodes {
        let (servers, urls) = (&servers[..nodes], &urls[..nodes]);
        let replicas = match options.beside {
            Baseline::Unconfirmed => servers
                .iter()
                .map(|server| RedisServer::builder().replica_of(server).start())
                .collect(),
            _ => Vec::new(),
        };
        let plain = Redsync::connect(urls).await?;
        let contestants = match options.beside {
            Baseline::Floor => vec![
                Contestant::run(&plain),
                Contestant::dropped(&plain),
                Contestant::go(urls)?,
                Contestant::rslock(urls),
                Contestant::floor(urls).await?,
            ],
            Baseline::Plain => {
                let threads = options.tasks.iter().copied().max().unwrap_or(0);
                vec![
                    Contestant::blocking(urls)?,
                    Contestant::plain(urls, threads)?,
                ]
            }
            Baseline::Unfenced => {
                vec![
                    Contestant::fenced("fenced", &plain),
                    Contestant::redsync("redsync", &plain),
                ]
            }
            Baseline::Independent => vec![
                Contestant::redsync("failover", &with("?failover=0s", urls)?),
                Contestant::redsync("redsync", &plain),
            ],
            Baseline::Unconfirmed => vec![
                Contestant::redsync("replicas", &with("?failover=0s&replicas=1", urls)?),
                Contestant::redsync("redsync", &plain),
            ],
            Baseline::DefaultUser => {
                let named = Redsync::connect(named_user(servers, urls, "allchannels")).await?;
                vec![
                    Contestant::new_names("named user", &named),
                    Contestant::rslock(urls),
                    Contestant::new_names("default user", &plain),
                ]
            }
            Baseline::Fast => vec![
                Contestant::redsync("cautious", &with("?protocol=2", urls)?),
                Contestant::redsync("redsync", &plain),
            ],
        };
        for &tasks in &options.tasks {
            let cells = [
                ("threads", json!(Handle::current().metrics().num_workers())),
                ("delay_ms", json!(options.delay)),
                ("ping_us", json!(ping_us(&addresses[0])?)),
                ("nodes", json!(nodes)),
                ("tasks", json!(tasks)),
            ];
            let contest = Contest {
                servers,
                contestants: &contestants.iter().collect::<Vec<_>>(),
            };
            options
                .rounds
                .compare(report, &cells, contest, tasks, tasks * NAMES_PER_TASK)
                .await?;
        }
        drop(replicas);
    }
    Ok(())
}

async fn measure_guarded(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin(
        "guarded",
        "pairs with the failover guard, beside rslock and the bare redis crate",
    )?;
    for &guard in &options.guards {
        let guarded = Guarded::start(guard).await?;
        let plain = [guarded.primaries()[0].url()];
        let locks = Redsync::connect(&guarded.url).await?;
        let urls = std::slice::from_ref(&guarded.url);
        let mut contestants = vec![
            Contestant::run(&locks),
            Contestant::dropped(&locks),
            Contestant::go(urls)?,
        ];
        if guard == Guard::Cluster {
            contestants.extend(Contestant::on_cluster(&plain).await?);
        } else {
            contestants.extend([
                Contestant::redsync("plain URL", &Redsync::connect(&plain).await?),
                Contestant::rslock(&plain),
                Contestant::floor(&plain).await?,
            ]);
        }
        for &tasks in &options.tasks {
            let cells = [("guard", json!(guard.name())), ("tasks", json!(tasks))];
            let contest = Contest {
                servers: guarded.primaries(),
                contestants: &contestants.iter().collect::<Vec<_>>(),
            };
            let names = tasks * NAMES_PER_TASK;
            options
                .rounds
                .compare(report, &cells, contest, tasks, names)
                .await?;
        }
    }
    Ok(())
}

/// Locks on servers with `parameters` in their URLs. The first lock waits for the longest expiry.
fn with(parameters: &str, urls: &[String]) -> Result<Redsync, redsync::Error> {
    Redsync::builder()
        .urls(urls.iter().map(|url| format!("{url}{parameters}")))
        .build()
}

/// The median round trip of a `PING`, which shows the real delay.
fn ping_us(address: &str) -> io::Result<f64> {
    let mut client = Client::connect(address)?;
    let ping = |_| {
        let begun = Instant::now();
        client
            .ask(&["PING"])
            .map(|_| begun.elapsed().as_secs_f64() * 1e6)
    };
    Ok(median(
        (0..25)
            .map(ping)
            .collect::<io::Result<Vec<_>>>()?
            .into_iter(),
    ))
}

/// With only one name, a task that drops its guard would wait for its own release at the next lock.
const NAMES_PER_TASK: usize = 8;
