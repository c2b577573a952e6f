//! The servers on which a client has the failover guard.

use std::error::Error;

use clap::ValueEnum;
use redsync::Redsync;
use redsync::inspect::Search;
use redsync_testkit::{RedisServer, Sentinels, secs, wait_until};

/// The kind of URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Guard {
    /// One server, with `?failover=on`
    On,
    /// A primary with a replica, under three sentinels
    Sentinel,
    /// A cluster of three primaries, without replicas
    Cluster,
}

impl Guard {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::On => "failover=on",
            Self::Sentinel => "Sentinel",
            Self::Cluster => "three shards",
        }
    }
}

/// Running servers whose first pause is over.
pub(crate) struct Guarded {
    pub(crate) url: String,
    servers: Servers,
}

enum Servers {
    Primaries(Vec<RedisServer>),
    Watched(Sentinels),
}

impl Guarded {
    pub(crate) async fn start(guard: Guard) -> Result<Self, Box<dyn Error>> {
        let (url, servers) = match guard {
            Guard::On => {
                let server = RedisServer::start();
                (
                    server.url() + "?failover=on",
                    Servers::Primaries(vec![server]),
                )
            }
            Guard::Sentinel => {
                let sentinels = Sentinels::builder().replicas(1).unhurried(secs(30)).start();
                (sentinels.url("mymaster"), Servers::Watched(sentinels))
            }
            Guard::Cluster => {
                let shards = start_shards();
                let url = format!("redis+cluster://{}", shards[0].address());
                (url, Servers::Primaries(shards))
            }
        };

        let guarded = Self { url, servers };
        // This writes each primary's marker.
        let locks = Redsync::connect(&guarded.url).await?;
        locks.list(&Search::matching("x")?).await?;
        guarded
            .primaries()
            .iter()
            .for_each(RedisServer::age_markers);
        Ok(guarded)
    }

    pub(crate) fn primaries(&self) -> &[RedisServer] {
        match &self.servers {
            Servers::Primaries(servers) => servers,
            Servers::Watched(sentinels) => std::slice::from_ref(sentinels.server(0)),
        }
    }
}

/// Unlike the testkit's cluster, these servers have no replicas and no log, which would compete with the
/// contestants for the processors.
fn start_shards() -> Vec<RedisServer> {
    let mut shards: Vec<RedisServer> = Vec::new();
    for [first, last] in [["0", "5460"], ["5461", "10922"], ["10923", "16383"]] {
        let server = RedisServer::builder()
            .config("cluster-enabled", "yes")
            .start();
        server.command(&["CLUSTER", "ADDSLOTSRANGE", first, last]);

        // Its own line has the form `ID HOST:PORT@BUS …`.
        let members = server.command(&["CLUSTER", "NODES"]);
        let bus = members
            .text()
            .split(['@', ' ', ','])
            .nth(2)
            .unwrap_or_default();
        for other in &shards {
            other.command(&[
                "CLUSTER",
                "MEET",
                "127.0.0.1",
                &server.port().to_string(),
                bus,
            ]);
        }
        shards.push(server);
    }

    wait_until("the cluster serves", secs(30), || {
        let mut states = shards.iter().map(|it| it.command(&["CLUSTER", "INFO"]));
        states.all(|state| state.text().contains("cluster_state:ok"))
    });
    shards
}
