//! The servers on which a client has the failover guard.

use std::error::Error;

use clap::ValueEnum;
use redsync::Redsync;
use redsync_testkit::{RedisServer, Sentinels, secs, wait_until};

/// The kind of URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Guard {
    /// One server, with `?failover=on`
    On,
    /// A primary with a replica, under three sentinels
    Sentinel,
    /// A cluster of one primary, which other clients can use without following redirections
    Cluster,
}

impl Guard {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::On => "failover=on",
            Self::Sentinel => "Sentinel",
            Self::Cluster => "cluster",
        }
    }
}

/// Running servers whose first pause is over.
pub(crate) struct Guarded {
    pub(crate) url: String,
    servers: Servers,
}

enum Servers {
    One(Box<RedisServer>),
    Watched(Sentinels),
}

impl Guarded {
    pub(crate) async fn start(guard: Guard) -> Result<Self, Box<dyn Error>> {
        let (url, servers) = match guard {
            Guard::On => {
                let server = RedisServer::start();
                (server.url() + "?failover=on", Servers::One(server.into()))
            }
            Guard::Sentinel => {
                let sentinels = Sentinels::builder().replicas(1).unhurried(secs(30)).start();
                (sentinels.url("mymaster"), Servers::Watched(sentinels))
            }
            Guard::Cluster => {
                let server = RedisServer::builder()
                    .config("cluster-enabled", "yes")
                    .start();
                server.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
                wait_until("the cluster serves", secs(30), || {
                    let state = server.command(&["CLUSTER", "INFO"]);
                    state.text().contains("cluster_state:ok")
                });
                let url = format!("redis+cluster://{}", server.address());
                (url, Servers::One(server.into()))
            }
        };

        let guarded = Self { url, servers };
        // This writes the marker.
        Redsync::connect(&guarded.url).await?.inspect("x").await?;
        guarded.primary().age_markers();
        Ok(guarded)
    }

    pub(crate) fn primary(&self) -> &RedisServer {
        match &self.servers {
            Servers::One(server) => server,
            Servers::Watched(sentinels) => sentinels.server(0),
        }
    }
}
