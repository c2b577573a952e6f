//! Compares `cluster-node-timeout` among the members of a cluster.
//!
//! The failover guard reads that setting from the new primary, and assumes that the former one has
//! stopped within that time. A former primary with a longer timeout goes on granting locks.

use std::collections::BTreeMap;
use std::time::Duration;

use super::finding::{Finding, Severity};
use super::members::Member;
use crate::node::redis::config::address::Failover;
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::dialect::advice;
use crate::protocol::words::Topic;

/// Each timeout, with the addresses of the members that have it.
#[derive(Default)]
pub(super) struct NodeTimeouts(BTreeMap<Duration, Vec<String>>);

impl NodeTimeouts {
    /// Leaves out the `members` that do not show the setting.
    pub(super) fn of(members: &[Member]) -> Self {
        let mut timeouts = Self::default();
        for member in members {
            if let Some(timeout) = member.node_timeout() {
                let addresses = timeouts.0.entry(timeout).or_default();
                addresses.push(member.address.clone());
            }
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
            Topic::Cluster.after(&advice::set_node_timeout(*usual))
        );
        Some(Finding::new(Severity::Note, "node_timeouts_differ", message).with_fix(fix))
    }
}
