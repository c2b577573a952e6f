//! Asks each sentinel in the URL for the primary. A connection needs only one answer, so nothing
//! else shows that the others are down.

use std::slice;
use std::time::Duration;

use tokio::time::timeout;

use super::finding::{Finding, Severity};
use crate::node::redis::config::address::{SentinelPrimary, Target};
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::discovery::{IfSilent, query_all};
use crate::node::redis::route::Route;
use crate::node::redis::wire::Value;
use crate::protocol::Quorum;
use crate::sync::join_all;

/// Returns a finding if some sentinels do not name a primary within `limit`. It is a warning if the
/// others are no majority.
pub(super) async fn missing_sentinels(route: &Route, limit: Duration) -> Option<Finding> {
    let Target::SentinelPrimary(watched) = &route.address()?.target else {
        return None;
    };

    let queries = watched.sentinels.iter().map(|sentinel| async move {
        match timeout(limit, names_primary(watched, sentinel)).await {
            Ok(true) => None,
            Ok(false) | Err(_) => Some(match sentinel.host_and_port() {
                Some((host, port)) => format!("{host}:{port}"),
                None => "a Unix socket".to_owned(),
            }),
        }
    });
    let missing: Vec<String> = join_all(queries).await.into_iter().flatten().collect();
    if missing.is_empty() {
        return None;
    }

    let total = watched.sentinels.len();
    let answering = total - missing.len();
    let (severity, effect) = if answering < Quorum::majority_of(total) {
        (
            Severity::Warning,
            "that is no majority, so a failover may be impossible or go unnoticed",
        )
    } else {
        (Severity::Note, "that is still a majority")
    };
    let message = format!(
        "only {answering} of {total} sentinels named the primary, and {} did not; {effect}",
        missing.join(", ")
    );
    let fix = "check that each sentinel runs, accepts the login and monitors this primary, and that \
               its address in the URL is right";
    Some(Finding::new(severity, "missing_sentinels", message).with_fix(fix))
}

async fn names_primary(watched: &SentinelPrimary, sentinel: &Endpoint) -> bool {
    let replies = query_all(
        slice::from_ref(sentinel),
        (&watched.login, &watched.account),
        &watched.command(),
        IfSilent::AskOtherAddresses,
        |replies| !replies.is_empty(),
    )
    .await;
    matches!(replies.first(), Some((_, Ok(Value::Array(_)))))
}
