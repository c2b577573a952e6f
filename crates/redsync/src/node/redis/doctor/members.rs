//! Asks every member of a cluster, replicas too, for its `cluster-node-timeout`. That also shows
//! which members refuse the login.

use std::time::Duration;

use tokio::time::timeout;

use super::finding::{Finding, Severity};
use crate::node::redis::connection::data_loss::epoch::parse_setting;
use crate::node::redis::connection::primary::discovery::query_one;
use crate::node::redis::route::Route;
use crate::node::redis::route::failover::Detector;
use crate::node::redis::wire::{Command, Value};
use crate::node::{NodeFault, Remedy};
use crate::protocol::words::Topic;
use crate::sync::join_all;

/// A member that has answered.
pub(super) struct Member {
    pub(super) address: String,
    is_primary: bool,
    reply: Result<Value, NodeFault>,
}

impl Member {
    /// Returns the members that answer within `limit`. Empty without a cluster.
    pub(super) async fn ask_all(route: &Route, limit: Duration) -> Vec<Self> {
        let Some(cluster) = route.cluster() else {
            return Vec::new();
        };

        let membership = cluster.membership();
        let login = (&membership.url.login, &membership.url.account);
        let owners = &route.slot_owners();
        let command = &[Command::new("CONFIG")
            .arg("GET")
            .arg(Detector::Cluster.setting())];
        // Not the URL's hosts: one may be a member by another name, or no member at all.
        let addresses = membership.all_but(&[]).into_iter();
        let queries = addresses.map(|address| async move {
            let endpoint = membership.endpoint(&address)?;
            let replies = timeout(limit, query_one((&endpoint, None), login, command)).await;
            Some(Self {
                address: format!("{}:{}", address.0, address.1),
                is_primary: owners.iter().any(|(_, owner)| *owner == address),
                reply: replies.ok()?.map(|[reply]| reply),
            })
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    pub(super) fn node_timeout(&self) -> Option<Duration> {
        let millis = parse_setting(self.reply.as_ref().ok()?)?;
        Some(Duration::from_millis(millis.into()))
    }

    fn refuses_login(&self) -> bool {
        match &self.reply {
            Ok(reply) => matches!(reply, Value::Error(error) if error.code() == "NOAUTH"),
            Err(fault) => fault.remedy() == Some(Remedy::Access),
        }
    }
}

/// Returns a note if replicas refuse the login. A primary that does so has an error of its own.
pub(super) fn refused_logins(members: &[Member]) -> Option<Finding> {
    let refusing = members
        .iter()
        .filter(|it| !it.is_primary && it.refuses_login());
    let addresses: Vec<&str> = refusing.map(|it| it.address.as_str()).collect();
    let subject = match addresses[..] {
        [] => return None,
        [address] => format!("the replica {address} refuses"),
        _ => format!("the replicas {} refuse", addresses.join(", ")),
    };

    let message = format!("{subject} the login, so locks will fail after a failover");
    let fix = Topic::Settings.after("give every member the same users and passwords");
    Some(Finding::new(Severity::Note, "replica_refuses_login", message).with_fix(fix))
}
