//! Finds a host name that leads to several primaries, as when two projects on one network both call theirs `redis`,
//! or that has a silent address.

use std::collections::HashSet;
use std::time::Duration;

use tokio::time::timeout;

use super::finding::{Finding, Severity};
use crate::node::Remedy;
use crate::node::redis::config::address::Target;
use crate::node::redis::connection::primary::discovery::query_one;
use crate::node::redis::connection::stream::resolve;
use crate::node::redis::dialect::info::{field, is_cluster_member};
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Value};
use crate::sync::join_all;

pub(super) fn silent_address(route: &Route) -> Option<Finding> {
    let address = route.single()?.known_info()?.silent_address?;
    let message = format!(
        "its address {address} accepts connections but does not answer, so new clients use another \
         one, after a quarantine as for a restart"
    );
    let finding = Finding::new(Severity::Warning, "silent_address", message);
    Some(finding.with_fix("repair what listens there, or take that address out of the name"))
}

/// Asks each address of the URL's host, for up to `limit`. Any client may log in at each of them.
pub(super) async fn several_primaries(
    route: &Route,
    info: &str,
    limit: Duration,
) -> Option<Finding> {
    let url = route.address()?;
    let Target::Server(endpoint) = &url.target else {
        return None;
    };
    let (host, port) = endpoint.host_and_port()?;
    let addresses = resolve(&host, port).await.ok()?;
    // The members of a cluster agree on each lock's server. A proxy that shows no role may close the connection at INFO.
    if addresses.len() < 2 || is_cluster_member(info) || field(info, "role").is_none() {
        return None;
    }

    let ask = async |address| {
        let (login, commands) = ((&url.login, &url.account), [Command::new("INFO")]);
        let asking = query_one((endpoint, Some(address)), login, &commands);
        let [Value::Text(info)] = timeout(limit, asking).await.ok()?.ok()? else {
            return None;
        };
        let info = String::from_utf8_lossy(&info);
        let run_id = field(&info, "run_id").filter(|_| field(&info, "role") == Some("master"))?;
        Some((run_id.to_owned(), address.ip().to_string()))
    };
    let answers = join_all(addresses.into_iter().map(ask)).await;
    let (run_ids, primaries): (HashSet<_>, Vec<_>) = answers.into_iter().flatten().unzip();
    if run_ids.len() < 2 {
        return None;
    }

    let message = format!(
        "its name leads to {} primaries ({}), so clients can hold the same lock on different ones",
        run_ids.len(),
        primaries.join(", ")
    );
    let finding = Finding::new(Severity::Error, "several_primaries", message);
    let fix = "give each server a name of its own, or write its IP address in the URL";
    Some(finding.with_fix(fix).with_remedy(Remedy::Node))
}
