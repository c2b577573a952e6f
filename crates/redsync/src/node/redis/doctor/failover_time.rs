//! Estimates how long a failover takes, and which expiry outlasts it.
//!
//! After a crash, a holder keeps its lock if it extends its lease on the new primary in time. It
//! has half of the expiry for that: at worst, a third is over when the primary fails, and
//! `redsync run` ends its command when a sixth is left. That half must cover the time until a
//! replica takes over, plus the time for which a cut-off former primary may go on granting.

use std::time::Duration;

use super::examine::text;
use super::finding::{Finding, Severity};
use crate::node::redis::config::address::Target;
use crate::node::redis::connection::discovery::query_all;
use crate::node::redis::connection::sentinel::SentinelPrimary;
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::slots::field_value;
use crate::node::redis::wire::Value;
use crate::node::redis::{RedisNode, Server};
use crate::protocol::Expiry;

impl RedisNode {
    /// Returns a finding if a failover may take longer than a lease lasts. `None` also if the
    /// servers do not show their settings.
    pub(crate) async fn slow_failover(
        &self,
        expiry: Expiry,
        max_expiry: Expiry,
    ) -> Option<Finding> {
        let (detector, silence, connection) = match &self.server {
            Server::Single(server) => match &server.shared.dialler.address.target {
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
                let silence = Duration::from_millis(text(shown).ok()?.parse().ok()?);
                let connection = cluster.server(None).await.ok()?.1.current()?;
                (Detector::Cluster, silence, connection)
            }
            Server::Client { .. } => return None,
        };

        let cut_off = connection.epoch.as_ref()?.present().cut_off;
        detector.check_expiry(
            silence,
            cut_off,
            expiry.as_duration(),
            max_expiry.as_duration(),
        )
    }
}

/// Returns the largest `down-after-milliseconds` of the sentinels.
pub(crate) async fn query_down_after(watched: &SentinelPrimary) -> Option<Duration> {
    let command = Command::new("SENTINEL").arg("MASTER").arg(&watched.primary);
    let answers = query_all(
        &watched.sentinels,
        (&watched.login, &watched.account),
        &command,
        |_| false,
    )
    .await;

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
    const fn setting(self) -> &'static str {
        match self {
            Self::Sentinels => "down-after-milliseconds",
            Self::Cluster => "cluster-node-timeout",
            Self::Provider => "",
        }
    }

    /// Returns the shortest expiry that outlasts a failover, in whole seconds. `silence` is how
    /// long a primary may be unresponsive before it counts as failed.
    ///
    /// Measured with Redis 7.0: a cluster takes over 2.0 to 2.9 s after a primary has frozen with a
    /// `silence` of 1 s, 3.2 to 4.5 s with 2 s, and 7.7 to 8.8 s with 5 s. Sentinels take 2.7 to
    /// 3.3 s with 1 s, and 4.3 to 5.0 s with 3 s.
    pub(crate) fn least_expiry(self, silence: Duration, cut_off: Duration) -> Duration {
        let takeover = match self {
            Self::Sentinels => silence + Duration::from_millis(2_500),
            Self::Cluster => silence * 3 / 2 + Duration::from_millis(1_500),
            Self::Provider => silence,
        };
        Duration::from_secs((2 * (takeover + cut_off)).as_millis().div_ceil(1_000) as u64)
    }

    fn check_expiry(
        self,
        silence: Duration,
        cut_off: Duration,
        expiry: Duration,
        max_expiry: Duration,
    ) -> Option<Finding> {
        const SILENCE: Duration = Duration::from_secs(1);
        let least = self.least_expiry(silence, cut_off);
        if least <= expiry {
            return None;
        }

        let option = |expiry: Duration| {
            if expiry > max_expiry {
                format!("--expiry {expiry:?} and --max-expiry {expiry:?}")
            } else {
                format!("--expiry {expiry:?}")
            }
        };
        let setting = self.setting();
        let message = format!(
            "if a primary crashes, holders may lose locks with an expiry of less than {least:?}"
        );
        let (usual, more) = match self {
            Self::Sentinels => (Duration::from_secs(3), " and min-replicas-max-lag 1"),
            Self::Cluster => (Duration::from_secs(2), ""),
            Self::Provider => {
                let message = format!("{message} plus twice the duration of the failover");
                let fix = format!(
                    "use at least {}, or state when a cut-off primary stops: ?failover=3s",
                    option(least)
                );
                return Some(Finding::new(Severity::Note, "slow_failover", message).with_fix(fix));
            }
        };

        let message = format!("{message} ({setting} {})", silence.as_millis());
        let fix = if silence > SILENCE || cut_off > usual {
            format!(
                "set {setting} 1000{more}, and use {}; or use {}",
                option(self.least_expiry(SILENCE, usual)),
                option(least)
            )
        } else {
            format!("use {}", option(least))
        };
        Some(Finding::new(Severity::Note, "slow_failover", message).with_fix(fix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_expiry_covers_the_takeover_and_the_former_primary() {
        let seconds = Duration::from_secs;
        let found = |detector: Detector, silence, cut_off, expiry| {
            let found = detector.check_expiry(
                seconds(silence),
                seconds(cut_off),
                seconds(expiry),
                seconds(10),
            )?;
            found.fix
        };
        assert_eq!(found(Detector::Cluster, 1, 2, 10), None);
        assert_eq!(
            found(Detector::Cluster, 1, 2, 8).as_deref(),
            Some("use --expiry 10s")
        );
        assert_eq!(
            found(Detector::Cluster, 5, 6, 8).as_deref(),
            Some(
                "set cluster-node-timeout 1000, and use --expiry 10s; or use --expiry 30s and --max-expiry 30s"
            )
        );
        assert_eq!(
            found(Detector::Sentinels, 1, 3, 8).as_deref(),
            Some("use --expiry 13s and --max-expiry 13s")
        );
    }
}
