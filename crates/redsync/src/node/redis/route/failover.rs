//! Reads a route's failover settings, and estimates how long a failover takes.
//!
//! A lease must last for twice that time; `doctor::failover_time` explains why.

use std::time::Duration;

use super::{Route, Server};
use crate::node::CONNECT_TIMEOUT;
use crate::node::redis::config::address::{Address, Failover, SentinelPrimary, Target};
use crate::node::redis::config::lookups::LOOKUP_TIMEOUT;
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::connection::data_loss::predecessor::{Predecessor, Predecessors};
use crate::node::redis::connection::primary::discovery::{IfSilent, query_all};
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::dialect::slots::field_value;
use crate::node::redis::wire::{Command, Value};
use crate::runtime::cold;

impl Route {
    pub(crate) fn may_fail_over(&self) -> bool {
        self.failover().is_possible()
    }

    /// Returns what the URL says about failovers.
    pub(crate) fn failover(&self) -> Failover {
        match &self.server {
            Server::Single(server) => server.address().failover,
            Server::Cluster(cluster) => cluster.membership().url.failover,
            Server::Client { .. } => Failover::Never,
        }
    }

    /// True if sentinels or a cluster name the primary.
    pub(crate) fn follows_primary(&self) -> bool {
        self.has_shards() || self.sentinel_server().is_some()
    }

    /// Returns the server, if sentinels name it.
    pub(crate) fn sentinel_server(&self) -> Option<&ReconnectingConnection> {
        let is_watched = matches!(self.address()?.target, Target::SentinelPrimary(_));
        self.single().filter(|_| is_watched)
    }

    pub(crate) fn sentinel_address(&self) -> Option<&Address> {
        Some(self.sentinel_server()?.address())
    }

    /// Returns how to reach a former primary. `None` if its address has moved to its successor.
    pub(crate) fn predecessor_address(&self, predecessor: &Predecessor) -> Option<Address> {
        let endpoint = predecessor.endpoint.clone();
        let address = match &self.server {
            Server::Cluster(cluster) => cluster.member_address(&endpoint.host_and_port()?),
            _ => self.sentinel_address()?.clone(),
        };

        Some(Address {
            target: Target::Server(endpoint),
            failover: Failover::Never,
            replicas: 0,
            ..address
        })
    }

    /// Returns the shortest expiry that outlasts a crash of the primary, if the servers' settings
    /// are known. If not, `may_query` decides whether the sentinels are asked for them.
    pub(crate) fn least_expiry(&self, may_query: impl FnOnce() -> bool) -> Option<Duration> {
        let predecessors: &Predecessors = match &self.server {
            Server::Single(server) => server.predecessors(),
            Server::Cluster(cluster) => &cluster.predecessors,
            Server::Client { .. } => return None,
        };

        let primary = predecessors.any()?;
        let target = self.sentinel_address().map(|address| &address.target);
        let (detector, down_after) = match (&self.server, target) {
            (Server::Cluster(_), _) => (
                Detector::Cluster,
                PrimaryEpoch::node_timeout(primary.cut_off),
            ),
            (_, Some(Target::SentinelPrimary(watched))) => match primary.down_after.get() {
                Some(down_after) => (Detector::Sentinels, *down_after),
                None => {
                    // This fault must not wait for the sentinels. Their reply is kept for the next
                    // one.
                    if may_query() {
                        let watched = watched.clone();
                        cold::spawn(async move {
                            if let Some(down_after) = query_down_after(&watched).await {
                                _ = primary.down_after.set(down_after);
                            }
                        });
                    }
                    return None;
                }
            },
            _ => (Detector::Provider, primary.observed().unseen),
        };

        Some(detector.least_expiry(down_after, primary.cut_off))
    }

    /// Queries the servers' settings. Returns the failure detector, its timeout, and for how long a
    /// primary that is cut off may go on granting.
    pub(crate) async fn failover_settings(&self) -> Option<(Detector, Duration, Duration)> {
        let (detector, down_after, connection) = match &self.server {
            Server::Single(server) => match &server.address().target {
                Target::SentinelPrimary(watched) => (
                    Detector::Sentinels,
                    query_down_after(watched).await?,
                    server.current()?,
                ),
                Target::Server(_) | Target::Member(_) => {
                    (Detector::Provider, Duration::ZERO, server.current()?)
                }
            },
            Server::Cluster(cluster) => {
                let command = Command::new("CONFIG")
                    .arg("GET")
                    .arg(Detector::Cluster.setting());
                let shown = self.execute(command).await;
                let down_after = Duration::from_millis(last_text(shown).ok()?.parse().ok()?);
                let connection = cluster.server(None).await.ok()?.1.current()?;
                (Detector::Cluster, down_after, connection)
            }
            Server::Client { .. } => return None,
        };

        let cut_off = connection.epoch.as_ref()?.present().cut_off;
        Some((detector, down_after, cut_off))
    }
}

/// Returns the largest `down-after-milliseconds` of the sentinels, or `None` if none answers in time.
pub(crate) async fn query_down_after(watched: &SentinelPrimary) -> Option<Duration> {
    let command = Command::new("SENTINEL").arg("MASTER").arg(&watched.primary);
    let query = query_all(
        &watched.sentinels,
        (&watched.login, &watched.account),
        &command,
        IfSilent::AskOtherAddresses,
        |_| false,
    );
    let limit = LOOKUP_TIMEOUT + CONNECT_TIMEOUT;
    let answers = tokio::time::timeout(limit, query).await.ok()?;

    answers
        .iter()
        .filter_map(|(_, answer)| parse_down_after(answer.as_ref().ok()?))
        .max()
        .map(Duration::from_millis)
}

/// Reads the answer to `SENTINEL MASTER`.
fn parse_down_after(answer: &Value) -> Option<u64> {
    std::str::from_utf8(field_value(answer, Detector::Sentinels.setting())?)
        .ok()?
        .parse()
        .ok()
}

/// What detects the failure of a primary.
#[derive(Clone, Copy)]
pub(crate) enum Detector {
    Sentinels,
    Cluster,
    /// The provider or proxy that moves the address of `?failover=on`. Its settings are unknown.
    Provider,
}

impl Detector {
    pub(crate) const fn setting(self) -> &'static str {
        match self {
            Self::Sentinels => "down-after-milliseconds",
            Self::Cluster => "cluster-node-timeout",
            Self::Provider => "",
        }
    }

    /// Returns the shortest expiry that outlasts a failover, in whole seconds. `down_after` is how
    /// long a primary may be unresponsive before it counts as failed.
    ///
    /// Measured with Redis 7.0: a cluster takes over 2.0 to 2.9 s after a primary has frozen with a
    /// `down_after` of 1 s, 3.2 to 4.5 s with 2 s, and 7.7 to 8.8 s with 5 s. Sentinels take 2.7 to
    /// 3.3 s with 1 s, and 4.3 to 5.0 s with 3 s.
    pub(crate) fn least_expiry(self, down_after: Duration, cut_off: Duration) -> Duration {
        let takeover = match self {
            Self::Sentinels => down_after + Duration::from_millis(2_500),
            Self::Cluster => down_after * 3 / 2 + Duration::from_millis(1_500),
            Self::Provider => down_after,
        };
        Duration::from_secs((2 * (takeover + cut_off)).as_millis().div_ceil(1_000) as u64)
    }
}
