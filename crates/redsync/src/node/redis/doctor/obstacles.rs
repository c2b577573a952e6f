//! Finds what keeps a server from granting, releasing or handing over locks.
//!
//! Nothing here takes a lock or changes a setting. A `SET … XX` on a key that never exists shows
//! whether the server accepts writes.

use std::sync::LazyLock;

use super::data_loss::finding;
use super::finding::{Finding, Severity};
use crate::node::redis::config::address::Failover;
use crate::node::redis::connection::reconnecting::SUBSCRIBED;
use crate::node::redis::connection::subscriptions::MAX_FAILED_SUBSCRIPTIONS;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::dialect::{faults, info, keys, risky_settings};
use crate::node::redis::ops::extend::extend_lease;
use crate::node::redis::ops::permissions::{Permission, missing_permissions};
use crate::node::redis::ops::release::release_by_script;
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::node::{Claim, ClientId, FaultKind, IfFree, NodeFault, Remedy, Succession};
use crate::protocol::{Expiry, LockName, Token};

/// Finds a replica, or a member of a cluster that shares the locks with others.
pub(super) async fn wrong_role(
    route: &Route,
    name: &LockName,
    info: &str,
) -> Result<Option<Finding>, NodeFault> {
    let is_guard_off = route
        .address()
        .is_some_and(|it| it.failover == Failover::Off);
    if let Some(replica) = risky_settings::replica(info)
        && (!is_guard_off || info::is_read_only(info))
    {
        return Ok(Some(finding(Severity::Error, replica)));
    }

    let is_cluster = info::is_cluster_member(info) || route.capabilities(name, |it| it.is_cluster);
    if !is_cluster || route.has_shards() {
        return Ok(None);
    }

    let cluster = last_text(route.execute(Command::new("CLUSTER").arg("INFO")).await)?;
    let has_all_slots = info::field(&cluster, "cluster_size") == Some("1")
        && info::field(&cluster, "cluster_slots_ok") == Some("16384");
    // A provider's proxy says that it is a cluster, and serves all slots.
    let is_silent = info::field(&cluster, "cluster_size").is_none();
    if has_all_slots || is_silent || serves_any_key(route, name).await {
        return Ok(None);
    }

    let message = "it is a member of a cluster, and keeps only some of the locks";
    let finding = Finding::new(Severity::Error, "cluster_member", message);
    Ok(Some(
        finding
            .with_fix(faults::AS_CLUSTER)
            .with_remedy(Remedy::Node),
    ))
}

/// Returns true if keys of many slots can be read here. Envoy forwards them, although it answers as
/// one member does.
async fn serves_any_key(route: &Route, name: &LockName) -> bool {
    for key in keys::spread(name, 16) {
        if route.execute(Command::new("GET").arg(key)).await.is_err() {
            return false;
        }
    }
    true
}

/// Finds what keeps the server from granting, releasing or handing over locks.
pub(super) async fn find_obstacle(
    route: &Route,
    name: &LockName,
    info: &str,
) -> Result<Option<Finding>, NodeFault> {
    let write = Command::new("SET")
        .joined(&Keys::new(name).none())
        .arg("")
        .arg("XX");
    match route.execute(write).await {
        // The user's key patterns cover its real locks, and need not cover the doctor's key.
        Err(fault) if fault.kind() == FaultKind::Refused && !is_denied(&fault) => {
            return Ok(Some(fault.into()));
        }
        Err(fault) if fault.kind() != FaultKind::Refused => return Err(fault),
        _ => {}
    }

    let (missing, wait_refusal) =
        tokio::join!(missing_permissions(route, name), try_wait(route, name));
    let missing = match missing {
        Ok(missing) => missing,
        Err(fault) if fault.kind() == FaultKind::Refused => return Ok(Some(fault.into())),
        Err(fault) => return Err(fault),
    };
    let command_rule = |permission| match permission {
        Permission::Command(verb) => Some(format!("+{verb}")),
        Permission::Key(_) => None,
    };
    let mut commands: Vec<String> = missing.into_iter().filter_map(command_rule).collect();
    match wait_refusal {
        Some(fault) if is_denied(&fault) => commands.push("+wait".to_owned()),
        Some(fault) => {
            let fix = "replace replicas=N with failover=on in the URL";
            return Ok(Some(Finding {
                message: "it refuses WAIT, so no replica can confirm a lock".to_owned(),
                ..Finding::from(fault).with_fix(fix)
            }));
        }
        None => {}
    }
    if commands.is_empty() {
        return match failing_script(route, name).await? {
            None => push_problem(route, name, info).await,
            failing => Ok(failing),
        };
    }

    let (user, subject) = (route.account().acl_user(), route.account().subject());
    let message = format!("{subject} lacks permissions to take and release locks");
    let finding = Finding::new(Severity::Error, "permissions", message).with_remedy(Remedy::Access);
    let fix = format!("ACL SETUSER {user} {}", commands.join(" "));
    Ok(Some(finding.with_fix(fix)))
}

/// Returns the server's refusal of `WAIT`, if the URL has `?replicas=N`.
async fn try_wait(route: &Route, name: &LockName) -> Option<NodeFault> {
    if !route.needs_replicas() {
        return None;
    }

    // It waits for no replica, so it does not block the connection.
    let wait = Command::new("WAIT").number(0).number(1);
    let server = route.server(name).await.ok()??;
    server
        .execute(wait)
        .await
        .err()
        .filter(faults::is_lasting_refusal)
}

/// Runs scripts of a lock that change nothing. A server may refuse in a script what it permits
/// otherwise.
async fn failing_script(route: &Route, name: &LockName) -> Result<Option<Finding>, NodeFault> {
    let token =
        Token::from_text("@doctor").map_err(|invalid| NodeFault::nonsense(invalid.to_string()))?;
    let claim = Claim::new(name.clone(), token, Expiry::MAX);

    let released = release_by_script(route, name, &claim.token, Succession::HandOver)
        .await
        .map(drop);
    let extended = extend_lease(route, &claim, IfFree::Leave).await;

    match released.and(extended) {
        // The user's key patterns need not cover the doctor's key.
        Err(fault) if fault.kind() == FaultKind::Refused => {
            Ok((!is_denied(&fault)).then(|| fault.into()))
        }
        result => result.map(|_| None),
    }
}

/// Finds what keeps the server from notifying waiters.
async fn push_problem(
    route: &Route,
    name: &LockName,
    info: &str,
) -> Result<Option<Finding>, NodeFault> {
    // One for the whole process, so that a program that examines its nodes often has only one
    // subscription.
    static CLIENT: LazyLock<ClientId> = LazyLock::new(ClientId::random);

    // A proxy may close the connection at SUBSCRIBE. After two such failures, the node stops
    // subscribing.
    let mut subscription = route.push_channel(&CLIENT, name).await;
    for _ in 0..MAX_FAILED_SUBSCRIPTIONS {
        if subscription.is_err() {
            subscription = route.push_channel(&CLIENT, name).await;
        }
    }

    let subscription = subscription?;
    let user = route.account().acl_user();
    let (has_pushes, is_cluster) = route.capabilities(name, |it| (it.has_pushes, it.is_cluster));
    let with_rules = |finding: Finding, verb| match channel_rules(info, is_cluster, verb) {
        Some(rules) if has_pushes => finding.with_fix(format!("ACL SETUSER {user} {rules}")),
        _ => finding,
    };

    let Some((kind, channel)) = subscription.split_at_checked(1) else {
        let message = "waiters cannot subscribe to its messages, and poll every 50 ms instead";
        let finding = Finding::new(Severity::Note, "no_subscription", message);
        return Ok(Some(with_rules(finding, "subscribe")));
    };

    let publish = if kind == "S" { "SPUBLISH" } else { "PUBLISH" };
    let message =
        "it does not notify waiters, so they get a free lock up to a third of its expiry late";
    let finding = Finding::new(Severity::Warning, "no_notification", message);
    match route
        .execute(Command::new(publish).arg(channel).arg(""))
        .await
    {
        Ok(Reply::Int(1..)) => Ok(None),
        // Waiters poll such a server, too.
        Ok(_) if !route.capabilities(name, |capabilities| capabilities.is_genuine) => Ok(None),
        Err(fault) if fault.code() == Some(SUBSCRIBED) => {
            Box::pin(push_problem(route, name, info)).await
        }
        Err(fault) if is_denied(&fault) => Ok(Some(with_rules(finding, "publish"))),
        Err(fault) if fault.kind() != FaultKind::Refused => Err(fault),
        _ => Ok(Some(finding)),
    }
}

/// Returns the ACL rules that let a user `subscribe` or `publish` to the waiters' channels. `None`
/// if no rule helps.
fn channel_rules(info: &str, is_cluster: bool, verb: &str) -> Option<String> {
    let is_before =
        |first| info::version(info, "redis_version").is_some_and(|version| version < first);

    if is_cluster {
        // Sharded Pub/Sub needs Redis 7.0.
        if is_before([7, 0, 0]) {
            return None;
        }
        return Some(format!("+s{verb} &{{*}}:redsync:redsync:grants:*"));
    }

    // Channel patterns need Redis 6.2.
    if is_before([6, 2, 0]) {
        return Some(format!("+{verb}"));
    }
    Some(format!("+{verb} &redsync:grants:*"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_rule_for_channels_exists_in_the_server_s_version() {
        let rules = |version, is_cluster| {
            channel_rules(&format!("redis_version:{version}"), is_cluster, "subscribe")
        };
        assert_eq!(rules("6.0.16", false).unwrap(), "+subscribe");
        assert_eq!(
            rules("6.2.0", false).unwrap(),
            "+subscribe &redsync:grants:*"
        );
        assert_eq!(rules("6.2.14", true), None);
        assert_eq!(
            rules("7.0.0", true).unwrap(),
            "+ssubscribe &{*}:redsync:redsync:grants:*"
        );
    }
}
