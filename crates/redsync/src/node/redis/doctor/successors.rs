//! Compares the `min-replicas` settings of a primary with those of its replicas. Settings are not
//! replicated, so a replica that lacks them ends the protection when it takes over.

use std::time::Duration;

use tokio::time::timeout;

use super::finding::{Finding, Severity};
use crate::node::redis::config::address::{Address, Target};
use crate::node::redis::connection::data_loss::epoch::parse_setting;
use crate::node::redis::connection::primary::discovery::query_one;
use crate::node::redis::dialect::info::{field, is_cluster_member};
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::protocol::words::Topic;
use crate::sync::join_all;

/// Returns notes on the replicas that require less than their primary, and on those that do not show
/// their settings within `limit`. `info` is the primary's.
pub(super) async fn check_successors(route: &Route, info: &str, limit: Duration) -> Vec<Finding> {
    // A cluster stops a primary that is cut off by itself.
    if !route.may_fail_over() || route.has_shards() || is_cluster_member(info) {
        return Vec::new();
    }
    let (Some(address), Some(wanted)) = (route.address(), Requirement::of_primary(route).await)
    else {
        return Vec::new();
    };

    let may_log_in = may_log_in_elsewhere(address);
    let queries = replica_addresses(info)
        .into_iter()
        .map(|(host, port)| async move {
            let name = format!("{host}:{port}");
            if !may_log_in {
                return (name, None);
            }
            let found = timeout(limit, Requirement::of_replica(address, host, port)).await;
            (name, found.ok().flatten())
        });
    let (mut lacking, mut unknown) = (Vec::new(), Vec::new());
    for (name, found) in join_all(queries).await {
        match found {
            Some(found) if found.is_as_strict_as(wanted) => {}
            Some(_) => lacking.push(name),
            None => unknown.push(name),
        }
    }

    let Requirement { replicas, lag } = wanted;
    let settings = format!("min-replicas-to-write {replicas} and min-replicas-max-lag {lag}");
    let mut findings = Vec::new();
    if !lacking.is_empty() {
        let message = format!(
            "its min-replicas settings are missing or weaker on {}, so after a failover a lock can \
             get two holders",
            in_words(&lacking)
        );
        let fix = Topic::Replicas.after(&format!(
            "set {settings} on every replica, which stops all writes after a failover until enough \
             replicas follow"
        ));
        findings
            .push(Finding::new(Severity::Note, "replica_lacks_settings", message).with_fix(fix));
    }
    if !unknown.is_empty() {
        let message = format!("redsync cannot read the settings of {}", in_words(&unknown));
        let fix = if may_log_in {
            format!("check that every replica accepts the login, and has {settings}")
        } else {
            format!(
                "without verified TLS, it sends the password only to the URL's address; check that every replica has {settings}"
            )
        };
        findings.push(Finding::new(Severity::Note, "replica_unchecked", message).with_fix(fix));
    }
    findings
}

/// Returns false if a login at a replica could expose the password. A plain URL may lead into a tunnel, which
/// the replica's own address would bypass. Under Sentinel, every client logs in at such addresses.
fn may_log_in_elsewhere(address: &Address) -> bool {
    let Target::Server(endpoint) = &address.target else {
        return true;
    };
    let has_password = address.login.password.is_some() || address.login.may_change();
    !has_password || (endpoint.has_tls() && endpoint.is_verified())
}

/// How many replicas a server needs for a write, and how many seconds they may lag.
#[derive(Clone, Copy)]
struct Requirement {
    replicas: u32,
    lag: u32,
}

impl Requirement {
    /// `None` if the primary hides its settings, or does not check its replicas.
    async fn of_primary(route: &Route) -> Option<Self> {
        let [replicas, lag] = Self::commands();
        let (replicas, lag) = tokio::join!(route.execute(replicas), route.execute(lag));
        let found = Self {
            replicas: last_text(replicas).ok()?.parse().ok()?,
            lag: last_text(lag).ok()?.parse().ok()?,
        };
        (found.replicas > 0 && found.lag > 0).then_some(found)
    }

    async fn of_replica(primary: &Address, host: String, port: u16) -> Option<Self> {
        let known = match &primary.target {
            Target::Server(endpoint) | Target::Member(endpoint) => endpoint,
            Target::SentinelPrimary(watched) => watched.sentinels.first()?,
        };
        let endpoint = known.at(host, port).ok()?;
        let login = (&primary.login, &primary.account);
        let [replicas, lag] = query_one((&endpoint, None), login, &Self::commands())
            .await
            .ok()?;
        Some(Self {
            replicas: parse_setting(&replicas)?,
            lag: parse_setting(&lag)?,
        })
    }

    fn commands() -> [Command; 2] {
        ["min-replicas-to-write", "min-replicas-max-lag"]
            .map(|name| Command::new("CONFIG").arg("GET").arg(name))
    }

    /// A lag of 0 turns the check off.
    fn is_as_strict_as(self, other: Self) -> bool {
        self.replicas >= other.replicas && (1..=other.lag).contains(&self.lag)
    }
}

/// Reads lines such as `slave0:ip=10.0.0.2,port=6379,state=online`.
fn replica_addresses(info: &str) -> Vec<(String, u16)> {
    let address = |line: &str| {
        let value = |name: &str| line.split(',').find_map(|part| part.strip_prefix(name));
        Some((value("ip=")?.to_owned(), value("port=")?.parse().ok()?))
    };
    let lines = (0..MAX_REPLICAS).map_while(|number| field(info, &format!("slave{number}")));
    lines.filter_map(address).collect()
}

fn in_words(replicas: &[String]) -> String {
    match replicas {
        [replica] => format!("the replica {replica}"),
        _ => format!("the replicas {}", replicas.join(", ")),
    }
}

/// Limits the connections that a server's reply can cause.
const MAX_REPLICAS: usize = 64;
