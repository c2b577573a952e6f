//! Compares `cluster-node-timeout` among the members of a cluster.
//!
//! The failover guard reads that setting from the new primary, and assumes that the former one has
//! stopped within that time. A former primary with a longer timeout goes on granting locks.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::finding::{Finding, Severity};
use crate::node::redis::config::address::Failover;
use crate::node::redis::connection::discovery::query_one;
use crate::node::redis::connection::epoch::{PrimaryEpoch, parse_setting};
use crate::node::redis::dialect::advice;
use crate::node::redis::route::Route;
use crate::node::redis::route::failover::Detector;
use crate::node::redis::wire::Command;
use crate::sync::join_all;

/// Each timeout, with the addresses of the members that have it.
#[derive(Default)]
pub(super) struct NodeTimeouts(BTreeMap<Duration, Vec<String>>);

impl NodeTimeouts {
    /// Asks every member of a cluster with the failover guard, replicas too. Leaves out those that
    /// do not show the setting within `limit`.
    pub(super) async fn read(route: &Route, limit: Duration) -> Self {
        let mut timeouts = Self::default();
        let Some(cluster) = route.cluster().filter(|_| route.may_fail_over()) else {
            return timeouts;
        };

        let membership = cluster.membership();
        let login = (&membership.url.login, &membership.url.account);
        let command = &[Command::new("CONFIG")
            .arg("GET")
            .arg(Detector::Cluster.setting())];
        // Not the URL's hosts: one may be a member by another name, or no member at all.
        let queries = membership
            .all_but(&[])
            .into_iter()
            .map(|address| async move {
                let endpoint = membership.endpoint(&address)?;
                let [reply] = timeout(limit, query_one(&endpoint, login, command))
                    .await
                    .ok()??;
                Some((
                    Duration::from_millis(parse_setting(&reply)?.into()),
                    address,
                ))
            });

        for (timeout, (host, port)) in join_all(queries).await.into_iter().flatten() {
            timeouts
                .0
                .entry(timeout)
                .or_default()
                .push(format!("{host}:{port}"));
        }
        timeouts
    }

    pub(super) fn longest(&self) -> Option<Duration> {
        self.0.keys().next_back().copied()
    }

    /// Returns a note that names the members which differ from most others, unless the URL's
    /// `failover` time covers them all.
    pub(super) fn differences(&self, failover: Failover) -> Option<Finding> {
        let longest = self.longest()?;
        let is_covered = matches!(failover, Failover::Possible(Some(time)) if time >= longest);
        if self.0.len() == 1 || is_covered {
            return None;
        }

        // In a tie, the operator is probably halfway through lowering it.
        let (usual, _) = self
            .0
            .iter()
            .rev()
            .max_by_key(|(_, members)| members.len())?;
        let unusual: Vec<String> = self
            .0
            .iter()
            .filter(|(timeout, _)| *timeout != usual)
            .map(|(timeout, members)| format!("{} on {}", timeout.as_millis(), members.join(", ")))
            .collect();
        let message = format!(
            "its members differ, so a failover can give a lock two holders: cluster-node-timeout \
             is {}, but {} on the others",
            unusual.join(" and "),
            usual.as_millis()
        );
        let fix = format!(
            "write failover={}s in the URL of every client; or {}",
            PrimaryEpoch::cluster_cut_off(longest)
                .as_millis()
                .div_ceil(1_000),
            advice::set_node_timeout(*usual)
        );
        Some(Finding::new(Severity::Note, "node_timeouts_differ", message).with_fix(fix))
    }
}
