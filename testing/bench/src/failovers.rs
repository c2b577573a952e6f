//! What a planned failover and a crash cost with each setup.
//!
//! Ten clients each hold a lock throughout. Another takes a new lock every 100 ms, which shows the pause.
//! After each of its tries, a client that has just started tries that lock and a held one.

use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use redsync::node::Expiry;
use redsync::redis::RedisNode;
use redsync::{Guard, Redsync};
use redsync_testkit::{Cluster, RedisServer, Sentinels, ms, secs, servers};
use serde_json::json;
use tokio::time::sleep;

use crate::report::Report;

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Only these setups
    #[arg(long, value_enum, value_delimiter = ',')]
    setups: Vec<Setup>,
    /// How many failovers of each kind, side by side. A row shows the worst
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Only these events
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "planned,crash"
    )]
    events: Vec<Event>,
}

/// Unless its name says otherwise, a setup has tuned servers under Sentinel, with two replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Setup {
    Independent,
    StockSentinel,
    StockCluster,
    TunedSentinel,
    TunedCluster,
    LongExpiry,
    ShortExpiry,
    OneReplica,
    AllReplicas,
    Unguarded,
    StockUnguarded,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Event {
    /// One of the independent servers restarts without its data instead.
    Planned,
    /// The server does not come back.
    Crash,
}

#[derive(Default)]
struct Cost {
    /// What `redsync doctor` predicts.
    predicted: Option<Duration>,
    /// The longest time without a new lock. `Duration::MAX` if that has not ended.
    pause: Duration,
    lost: usize,
    second_holders: usize,
    /// In how many rounds the sentinels have replaced the new primary too.
    second_failovers: usize,
}

/// Runs the measurement, and prints a row for each setup and event.
pub(crate) fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin("failovers", "the cost of a failover, for ten held locks")?;
    let setups = match options.setups.as_slice() {
        [] => Setup::value_variants(),
        some => some,
    };
    for &setup in setups {
        let start = |event| {
            let rounds = (0..options.rounds).map(|_| thread::spawn(move || play(setup, event)));
            (event, rounds.collect::<Vec<_>>())
        };
        let started: Vec<_> = options.events.iter().copied().map(start).collect();
        for (event, rounds) in started {
            let (mut worst, mut shortest) = (Cost::default(), Duration::MAX);
            for round in rounds {
                let cost = round.join().map_err(|_| "a round has panicked")?;
                let cost = cost.map_err(|error| error.to_string())?;
                shortest = shortest.min(cost.pause);
                worst = Cost {
                    predicted: cost.predicted,
                    pause: cost.pause.max(worst.pause),
                    lost: cost.lost.max(worst.lost),
                    second_holders: cost.second_holders.max(worst.second_holders),
                    second_failovers: cost.second_failovers + worst.second_failovers,
                };
            }
            let seconds = |pause: Duration| (pause < Duration::MAX).then_some(pause.as_secs_f64());
            report.row(&[
                ("setup", json!(format!("{setup:?}"))),
                ("event", json!(format!("{event:?}"))),
                (
                    "doctor_s",
                    json!(worst.predicted.map(|it| it.as_secs_f64())),
                ),
                ("shortest_pause_s", json!(seconds(shortest))),
                ("pause_s", json!(seconds(worst.pause))),
                ("lost", json!(worst.lost)),
                ("second_holders", json!(worst.second_holders)),
                ("second_failovers", json!(worst.second_failovers)),
            ])?;
        }
    }
    Ok(())
}

#[tokio::main(worker_threads = 1)]
async fn play(setup: Setup, event: Event) -> Result<Cost, Box<dyn Error + Send + Sync>> {
    let (deployment, urls) = Deployment::start(setup);
    let (expiry, max_expiry) = match setup {
        Setup::LongExpiry => (secs(15), secs(15)),
        Setup::ShortExpiry => (secs(5), secs(5)),
        _ => (secs(8), secs(10)),
    };
    let node = RedisNode::open(&urls[0])?;
    let examination = node.examine(Expiry::new(expiry)?, Some(Expiry::new(max_expiry)?), true);
    let mut cost = Cost {
        predicted: examination.await?.failover_pause,
        ..Cost::default()
    };

    let client = || {
        Redsync::builder()
            .urls(&urls)
            .expiry(expiry)
            .max_expiry(max_expiry)
            .build()
    };
    let mut held = Vec::new();
    for number in 0..HOLDERS {
        held.push(
            client()?
                .mutex(format!("{TAG}:held:{number}"))
                .lock()
                .await?,
        );
        // Spreads the renewals over their period.
        sleep(expiry / 3 / HOLDERS).await;
    }
    let busy = client()?;
    busy.mutex(TAG).run(async {}).await?;

    let failover = thread::spawn(move || deployment.fail_over(event));
    let (began, mut last_grant) = (Instant::now(), Instant::now());
    for (number, holder) in held.iter().cycle().enumerate() {
        if began.elapsed() > WINDOW {
            break;
        }
        let new = busy
            .mutex(format!("{TAG}:new:{number}"))
            .try_lock()
            .await
            .ok()
            .flatten();
        if new.is_some() {
            cost.pause = cost.pause.max(last_grant.elapsed());
            last_grant = Instant::now();
        }
        let rival = client()?;
        for guard in new.iter().chain([holder]) {
            cost.second_holders += usize::from(gets_beside(&rival, guard).await);
        }
        sleep(ms(100)).await;
    }

    if last_grant.elapsed() > secs(2) {
        cost.pause = Duration::MAX;
    }
    cost.lost = held.iter().filter(|guard| !guard.is_valid()).count();
    let deployment = failover.join().map_err(|_| "the failover has failed")?;
    if let Deployment::Sentinel(sentinels) = &deployment {
        let switches = |sentinel: &RedisServer| sentinel.log().matches("+switch-master").count();
        let most = sentinels.sentinels().iter().map(switches).max();
        cost.second_failovers = usize::from(most > Some(1));
    }
    Ok(cost)
}

async fn gets_beside(rival: &Redsync, holder: &Guard) -> bool {
    let tried = rival.mutex(holder.name().as_str()).try_lock().await;
    matches!(tried, Ok(Some(_))) && holder.is_valid()
}

enum Deployment {
    Independent(Vec<RedisServer>),
    Sentinel(Sentinels),
    Cluster(Box<Cluster>),
}

impl Deployment {
    /// Also returns the URLs.
    fn start(setup: Setup) -> (Self, Vec<String>) {
        let sentinels = match setup {
            Setup::Independent => {
                let servers = servers(3);
                let urls = servers.iter().map(RedisServer::url).collect();
                return (Self::Independent(servers), urls);
            }
            Setup::StockCluster | Setup::TunedCluster => {
                let timeout = secs(if setup == Setup::StockCluster { 15 } else { 1 });
                let cluster = Cluster::with_node_timeout(timeout);
                let urls = vec![cluster.url()];
                return (Self::Cluster(Box::new(cluster)), urls);
            }
            Setup::StockSentinel | Setup::StockUnguarded => {
                Sentinels::builder().unhurried(secs(30))
            }
            _ => Sentinels::builder()
                .unhurried(secs(2))
                .min_replicas_to_write(1)
                .min_replicas_max_lag(1),
        };
        let query = match setup {
            Setup::OneReplica => "?replicas=1",
            Setup::AllReplicas => "?replicas=2",
            Setup::Unguarded | Setup::StockUnguarded => "?failover=off",
            _ => "",
        };
        let sentinels = sentinels.start();
        let urls = vec![sentinels.url("mymaster") + query];
        (Self::Sentinel(sentinels), urls)
    }

    /// Returns the servers, so that they go on running.
    fn fail_over(self, event: Event) -> Self {
        match (&self, event) {
            (Self::Independent(servers), Event::Planned) => servers[0].restart(),
            (Self::Independent(servers), Event::Crash) => servers[0].kill(),
            (Self::Sentinel(sentinels), Event::Planned) => _ = sentinels.failover(),
            (Self::Sentinel(sentinels), Event::Crash) => _ = sentinels.kill_primary(),
            (Self::Cluster(cluster), Event::Planned) => {
                _ = cluster.server(3).command(&["CLUSTER", "FAILOVER"]);
            }
            (Self::Cluster(cluster), Event::Crash) => cluster.kill_primary(0),
        }
        self
    }
}

const HOLDERS: u32 = 10;

/// Its slot is on a cluster's server 0, whose replica is server 3.
const TAG: &str = "{b}";

/// Longer than the slowest failover and its pause.
const WINDOW: Duration = secs(60);
