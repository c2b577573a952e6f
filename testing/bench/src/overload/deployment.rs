//! The servers of one cell.

use std::error::Error;

use redsync_testkit::{Cluster, RedisServer, Sentinels, servers};
use tempfile::TempDir;

use super::scenario::{Scenario, Store};
use crate::relay::Relay;

/// Running servers, or a directory for SQLite. Dropping it removes them.
///
/// Only independent servers have a relay. Sentinels and clusters tell their clients the servers'
/// real addresses.
pub(super) enum Deployment {
    Independent {
        relay: Relay,
        servers: Vec<RedisServer>,
        query: &'static str,
    },
    Sentinel(Sentinels),
    Cluster(Cluster),
    Sqlite(TempDir),
}

impl Deployment {
    /// Starts the servers, and blocks until they answer. `slowdown` multiplies the round trip.
    pub(super) fn start(scenario: Scenario, slowdown: u32) -> Result<Self, Box<dyn Error>> {
        let independent = |servers: Vec<RedisServer>, query| {
            let relay = Relay::start(&servers, (ROUND_TRIP_MILLIS * u64::from(slowdown)) as f64)?;
            Ok(Self::Independent {
                relay,
                servers,
                query,
            })
        };

        match scenario.store {
            Store::Redis | Store::RestartGuarded => independent(servers(scenario.nodes), ""),
            Store::Cautious => independent(servers(scenario.nodes), "?protocol=2"),
            Store::Durable => {
                let builder = RedisServer::builder().persistent();
                independent((0..scenario.nodes).map(|_| builder.start()).collect(), "")
            }
            Store::Sentinel => Ok(Self::Sentinel(Sentinels::start())),
            Store::Cluster => Ok(Self::Cluster(Cluster::start())),
            Store::Sqlite => Ok(Self::Sqlite(TempDir::new()?)),
        }
    }

    /// The URL of each node.
    pub(super) fn urls(&self) -> Vec<String> {
        match self {
            Self::Independent { relay, query, .. } => relay
                .addresses()
                .iter()
                .map(|address| format!("redis://{address}{query}"))
                .collect(),
            Self::Sentinel(sentinels) => vec![sentinels.url("mymaster")],
            Self::Cluster(cluster) => vec![cluster.url()],
            Self::Sqlite(directory) => {
                vec![format!(
                    "sqlite://{}",
                    directory.path().join("locks.db").display()
                )]
            }
        }
    }

    /// The independent servers, if there are any.
    pub(super) fn servers(&self) -> &[RedisServer] {
        match self {
            Self::Independent { servers, .. } => servers,
            Self::Sentinel(_) | Self::Cluster(_) | Self::Sqlite(_) => &[],
        }
    }
}

const ROUND_TRIP_MILLIS: u64 = 10;
