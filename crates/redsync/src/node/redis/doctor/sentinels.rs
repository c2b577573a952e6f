//! Asks each sentinel in the URL for the primary. A connection needs only one answer, so nothing
//! else shows that the others are down. The sentinels also report on those that the URL omits.

use std::slice;
use std::time::Duration;

use tokio::time::timeout;

use super::finding::{Finding, Severity};
use crate::node::redis::config::address::{SentinelPrimary, Target};
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::primary::discovery::{IfSilent, query_all};
use crate::node::redis::dialect::slots::field_value;
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Value};
use crate::protocol::Quorum;
use crate::sync::join_all;

/// Returns a finding if some sentinels do not name a primary within `limit`, or are reported as
/// down. It is a warning if the others are no majority.
pub(super) async fn missing_sentinels(route: &Route, limit: Duration) -> Option<Finding> {
    let Target::SentinelPrimary(watched) = &route.address()?.target else {
        return None;
    };

    let queries = watched.sentinels.iter().map(|sentinel| async move {
        match timeout(limit, ask(watched, sentinel, &watched.command())).await {
            Ok(Some(_)) => None,
            Ok(None) | Err(_) => Some(match sentinel.host_and_port() {
                Some((host, port)) => format!("{host}:{port}"),
                None => "a Unix socket".to_owned(),
            }),
        }
    });
    let censuses = watched
        .sentinels
        .iter()
        .map(|sentinel| async move { timeout(limit, census(watched, sentinel)).await.ok()? });
    let (missing, censuses) = tokio::join!(join_all(queries), join_all(censuses));
    let missing: Vec<String> = missing.into_iter().flatten().collect();
    let census = censuses.into_iter().flatten().max().unwrap_or_default();

    let in_url = watched.sentinels.len();
    let total = census.total.max(in_url);
    // For those in the URL, their own answers count. A report on them lags behind.
    let most_down = missing.len() + (total - in_url);
    let down = census.down.clamp(missing.len(), most_down);
    if down == 0 {
        return None;
    }

    let working = total - down;
    let (severity, effect) = if working < Quorum::majority_of(total) {
        (
            Severity::Warning,
            "that is no majority, so a failover may be impossible or go unnoticed",
        )
    } else {
        (Severity::Note, "that is still a majority")
    };
    let silent = if missing.is_empty() {
        String::new()
    } else {
        format!(", and {} did not name the primary", missing.join(", "))
    };
    let message = format!("only {working} of {total} sentinels seem to work{silent}; {effect}");
    let fix = "check that each sentinel runs, accepts the login and monitors this primary, and that \
               its address in the URL is right";
    Some(Finding::new(severity, "missing_sentinels", message).with_fix(fix))
}

/// What one sentinel knows of all that monitor the primary, including itself.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Census {
    total: usize,
    down: usize,
}

/// Returns `None` if `sentinel` does not tell, as when the user lacks the permission.
async fn census(watched: &SentinelPrimary, sentinel: &Endpoint) -> Option<Census> {
    let command = Command::new("SENTINEL")
        .arg("SENTINELS")
        .arg(&watched.primary);
    let others = ask(watched, sentinel, &command).await?;
    Some(Census {
        total: others.len() + 1,
        down: others.iter().filter(|other| is_down(other)).count(),
    })
}

fn is_down(sentinel: &Value) -> bool {
    let flags = field_value(sentinel, "flags");
    flags.is_some_and(|it| it.split(|byte| *byte == b',').any(|flag| flag == b"s_down"))
}

/// Returns the reply of `sentinel` to `command`, if it is an array.
async fn ask(
    watched: &SentinelPrimary,
    sentinel: &Endpoint,
    command: &Command,
) -> Option<Vec<Value>> {
    let replies = query_all(
        slice::from_ref(sentinel),
        (&watched.login, &watched.account),
        command,
        IfSilent::AskOtherAddresses,
        |replies| !replies.is_empty(),
    )
    .await;
    match replies.into_iter().next()? {
        (_, Ok(Value::Array(values))) => Some(values),
        _ => None,
    }
}
