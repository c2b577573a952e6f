//! Pairs with hung, slow and dead nodes, beside pairs on healthy nodes.

use std::error::Error;
use std::time::Duration;

use clap::Args;
use redsync::Redsync;
use redsync_testkit::{Proxy, RedisServer, servers};
use serde_json::json;

use crate::contestant::Contestant;
use crate::report::Report;
use crate::rounds::{Contest, Rounds};

/// What to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Numbers of tasks, each with its own lock
    #[arg(long, value_delimiter = ',', default_values_t = [1])]
    tasks: Vec<usize>,
    #[command(flatten)]
    rounds: Rounds,
}

/// Runs the measurement and prints a row for each fault.
pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Box<dyn Error>> {
    report.begin(
        "faulty",
        "pairs with faulty nodes, beside pairs on healthy nodes",
    )?;
    let servers = servers(5);
    let hang = Proxy::black_hole;
    let delay = |proxy: &Proxy| proxy.delay(Duration::from_millis(20));
    let three = [
        faulty("1 hung", &servers[..3], 1, hang).await?,
        faulty("1 slow (20 ms)", &servers[..3], 1, delay).await?,
        faulty("1 down", &servers[..3], 1, Proxy::refuse).await?,
        faulty("healthy", &servers[..3], 0, hang).await?,
    ];
    let five = [
        faulty("2 hung", &servers, 2, hang).await?,
        faulty("healthy", &servers, 0, hang).await?,
    ];
    for (nodes, setups) in [(3, &three[..]), (5, &five[..])] {
        let contestants: Vec<_> = setups.iter().map(|(contestant, _)| contestant).collect();
        for &tasks in &options.tasks {
            let cells = [("nodes", json!(nodes)), ("tasks", json!(tasks))];
            let contest = Contest {
                servers: &servers[..nodes],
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

/// Connects to the servers, and then breaks the network of the last `many`.
async fn faulty(
    name: &str,
    servers: &[RedisServer],
    many: usize,
    fault: impl Fn(&Proxy),
) -> Result<(Contestant, Vec<Proxy>), Box<dyn Error>> {
    let (healthy, faulty) = servers.split_at(servers.len() - many);
    let proxies: Vec<_> = faulty.iter().map(Proxy::before).collect();
    let urls = healthy
        .iter()
        .map(RedisServer::url)
        .chain(proxies.iter().map(Proxy::url));
    let redsync = Redsync::connect(urls).await?;
    proxies.iter().for_each(fault);
    Ok((Contestant::redsync(name, &redsync), proxies))
}
