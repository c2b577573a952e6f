//! Finds what makes a server lose locks: its settings, its replicas, and a restart without persistence.

use super::finding::{Finding, Severity};
use crate::node::NodeFault;
use crate::node::redis::config::address::Failover;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::dialect::keys::{Keys, MARKER, MarkerPlace};
use crate::node::redis::dialect::ledger::{Eviction, Ledger, has_evicted};
use crate::node::redis::dialect::product::Product;
use crate::node::redis::dialect::replication::Replication;
use crate::node::redis::dialect::risky_settings::RiskySetting;
use crate::node::redis::dialect::{advice, faults, info, risky_settings, scripts};
use crate::node::redis::route::Route;
use crate::protocol::LockName;
use crate::protocol::words::Topic;

/// Finds what makes a server lose locks while it runs.
pub(super) fn lock_loss_risks(
    info: &str,
    replicas_needed: &str,
    route: &Route,
    ledger: Ledger,
) -> Vec<Finding> {
    let is_under_sentinel = route.may_fail_over() && route.sentinel_server().is_some();
    let is_cut_off_serious = is_under_sentinel && risky_settings::grants_when_cut_off(info);
    let cut_off =
        is_cut_off_serious.then(|| risky_settings::cut_off(Some(info::replica_count(info))));
    let risks = risky_settings::risks(info).chain(cut_off);

    // Under Sentinel, the warning replaces the note. A cluster stops such a primary by itself.
    let mut replica_findings = replicas(info, replicas_needed);
    if is_under_sentinel || route.has_shards() || info::is_cluster_member(info) {
        replica_findings.retain(|it| it.kind != risky_settings::CUT_OFF);
    }
    risks
        .map(|risk| finding(Severity::Warning, risk))
        .chain(eviction(info, ledger, &route.account().acl_user()))
        .chain(replica_findings)
        .collect()
}

/// Says what eviction means for the locks of `user`.
fn eviction(info: &str, ledger: Ledger, user: &str) -> Option<Finding> {
    if let Some(policy) = risky_settings::eviction_policy(info) {
        let protected = || {
            let message = format!(
                "it evicts keys when its memory is full (maxmemory-policy {policy}), but the locks \
                 are protected against eviction"
            );
            Finding::new(Severity::Note, "keeps_ledger", message)
        };
        let risk = risky_settings::eviction(&policy, ledger, user);
        return Some(risk.map_or_else(protected, |risk| finding(Severity::Warning, risk)));
    }

    // These two have no eviction, and so no setting for it.
    let never_evicts = matches!(Product::from_info(info), Product::Kvrocks | Product::Garnet);
    if never_evicts || ledger == Ledger::Unneeded || !risky_settings::may_evict(info) {
        return None;
    }

    let seen = if has_evicted(info) {
        "it has evicted keys, and hides its maxmemory-policy"
    } else {
        "it does not show whether it evicts keys"
    };
    let note = |effect: &str| {
        Finding::new(
            Severity::Note,
            "hidden_eviction",
            format!("{seen}; {effect}"),
        )
    };
    let look_up = || Topic::Eviction.after("look the policy up in the provider's console");
    let remedy = || match ledger.denial() {
        Some(lacks_key) => advice::permit_ledger(user, lacks_key),
        None => advice::turn_off_eviction(),
    };
    Some(if ledger.works() {
        note("redsync keeps its ledger, so the locks are protected unless the policy is allkeys, and DEL frees no lock")
            .with_fix(look_up())
    } else if has_evicted(info) {
        let message = format!("{seen}; it may evict locks");
        Finding::new(Severity::Warning, "evicts_keys", message).with_fix(remedy())
    } else {
        note(
            "redsync cannot keep its ledger there, so the locks are not protected against eviction",
        )
        .with_fix(format!("if it can run out of memory, {}", remedy()))
    })
}

/// Finds out whether an [untested](Ledger::Untested) ledger works, by a script with a key, which every
/// proxy passes on.
pub(super) async fn tested_ledger(route: &Route, name: &LockName) -> Result<Ledger, NodeFault> {
    let ledger = route.ledger(name).await?;
    if ledger != Ledger::Untested {
        return Ok(ledger);
    }
    let keys = [Keys::new(name).none()];
    Ledger::choose(Eviction::read("", None), None, &keys, |it| {
        route.execute(it)
    })
    .await
}

pub(super) fn finding(severity: Severity, risk: RiskySetting) -> Finding {
    Finding::new(severity, risk.kind, risk.message).with_fix(risk.fix)
}

/// Finds replicas that may take over an address whose URL does not allow for that. `has_quarantine` is true if
/// the client waits after a start.
pub(super) async fn unguarded_failover(
    route: &Route,
    name: &LockName,
    info: &str,
    has_quarantine: bool,
) -> Option<Finding> {
    if !shows_replicas(route, info) {
        return None;
    }

    // The failover guard reads both ids in a script. A missing permission can be added.
    let has_ids = ["run_id", "master_replid"]
        .iter()
        .all(|id| info::field(info, id).is_some());
    let read_run_id = scripts::RUN_ID.by_source(&[Keys::new(name).lease()]);
    let can_be_guarded = has_ids
        && match route.execute(read_run_id).await {
            Ok(run_id) => run_id != Reply::Nil,
            Err(fault) => is_denied(&fault) || !faults::is_command_refusal(&fault),
        };

    let message = if has_quarantine && can_be_guarded && route.failover() == Failover::Never {
        "it has replicas: if one takes over this address, holders may lose their locks; and if this \
         server serves for over 12 s more, the replica may grant a lock that is still held"
    } else {
        "it has replicas: if one takes over this address, it may grant a lock that is still held"
    };
    let fix = if can_be_guarded && route.follows_primary() {
        "to prevent that, remove failover=off from the URL; a failover then blocks new locks for a while"
    } else if can_be_guarded && route.failover() == Failover::Off {
        "if a provider or a proxy moves this address, replace failover=off with failover=on; under Sentinel, write redis+sentinel:// without it"
    } else if can_be_guarded {
        "if a provider or a proxy moves this address, add ?failover=on to the URL; under Sentinel, write redis+sentinel://"
    } else {
        "use fencing tokens, or independent servers; the failover guard cannot work on this server"
    };
    Some(Finding::new(Severity::Note, "unguarded_failover", message).with_fix(fix))
}

/// Finds that a client without a prefix can date no promotion, and so starts no quarantine after one.
///
/// The examiner's own prefix does not count, because other clients of this user may write it into their names.
pub(super) async fn denied_marker(route: &Route, info: &str) -> Option<Finding> {
    if route.failover() != Failover::Never || !shows_replicas(route, info) {
        return None;
    }

    let mut question = scripts::MARKER_ACCESS.by_source(&[]);
    for place in MarkerPlace::all("") {
        question = question.arg(place.marker);
    }
    if route.execute(question).await.ok()? != Reply::Int(0) {
        return None;
    }

    let (user, subject) = (route.account().acl_user(), route.account().subject());
    let message = format!(
        "{subject} may not write the marker that dates a failover, so a new client without a prefix \
         may get a lock that is still held after one"
    );
    let fix = format!("run on every server: ACL SETUSER {user} '~{MARKER}*'");
    Some(Finding::new(Severity::Warning, "denied_marker", message).with_fix(fix))
}

/// Returns true if the server lists a replica, other than a placeholder that the URL says to ignore.
fn shows_replicas(route: &Route, info: &str) -> bool {
    let has_only_placeholder = route.address().is_some_and(|it| it.has_no_replica)
        && Replication::parse(info).has_placeholder();
    info::field(info, "connected_slaves").is_some_and(|count| count != "0") && !has_only_placeholder
}

/// Returns a note if the server shows its role but not its replicas, as Azure Cache does.
pub(super) fn hidden_replicas(route: &Route, info: &str) -> Option<Finding> {
    let is_hidden = info::field(info, "role") == Some("master")
        && info::field(info, "connected_slaves").is_none();
    if !is_hidden || route.may_fail_over() {
        return None;
    }

    let message = "it does not show its replicas, so redsync cannot tell whether one may take over \
                   and grant a lock that is still held";
    let note = Finding::new(Severity::Note, "hidden_replicas", message);
    Some(note.with_fix("if it can fail over, use fencing tokens, or independent servers"))
}

/// Finds what a restart or a failover costs while the restart guard is off.
pub(super) fn unguarded_restart(route: &Route, info: &str, fsync: &str) -> Option<Finding> {
    let risk = persistence_risk(info, fsync);
    if !route.may_fail_over() {
        return risk;
    }

    Some(match risk {
        // Persistence is no cure here, because a replica may never have received the lock.
        Some(risk) => risk.with_fix(
            "turn the restart guard on; without it, redsync does not wait after a failover either",
        ),
        None => {
            let message = "it can fail over, and with the restart guard off, redsync does not \
                           wait for the locks that a failover loses";
            Finding::new(Severity::Note, "forgets_locks", message)
                .with_fix("turn the restart guard on")
        }
    })
}

/// Finds what a restart costs while the default quarantine protects the locks. `fsync` is empty if it is unknown.
pub(super) fn forgotten_jobs(info: &str, fsync: &str) -> Option<Finding> {
    let (event, setting, fix) = match (info::field(info, "aof_enabled"), fsync) {
        _ if Product::from_info(info) == Product::Dragonfly => (
            "a restart",
            "Dragonfly has no append-only file".to_owned(),
            "keep jobs that must not run twice on another server".to_owned(),
        ),
        (Some("0"), _) => (
            "a restart",
            "appendonly no".to_owned(),
            advice::keep_records_of_jobs("appendonly yes"),
        ),
        (None, _) | (_, "" | "always") => return None,
        (_, fsync) => (
            "a crash of its machine",
            format!("appendfsync {fsync}"),
            advice::keep_records_of_jobs("appendfsync always"),
        ),
    };

    let message = format!(
        "{event} can erase the records of jobs, so a job may run again ({setting}); new locks \
         wait until the forgotten ones have expired"
    );
    Some(Finding::new(Severity::Note, "forgets_jobs", message).with_fix(fix))
}

/// Without an uptime, the restart guard would refuse every lock on a server that cannot fail over.
pub(super) fn supports_restart_guard(info: &str) -> bool {
    info::parse_uptime(info).is_some()
}

/// Finds what a restart makes the server forget. `fsync` is empty if it is unknown.
fn persistence_risk(info: &str, fsync: &str) -> Option<Finding> {
    let (severity, message, on_server) = match (info::field(info, "aof_enabled"), fsync) {
        _ if Product::from_info(info) == Product::Dragonfly => (
            Severity::Warning,
            "a restart makes it forget who holds its locks (Dragonfly has no append-only file)"
                .to_owned(),
            None,
        ),
        (Some("0"), _) => (
            Severity::Warning,
            "a restart makes it forget who holds its locks (appendonly no)".to_owned(),
            Some(advice::turn_on_persistence(false)),
        ),
        (None, _) | (_, "" | "always") => return None,
        (_, fsync) => (
            Severity::Note,
            format!(
                "a crash of its machine makes it forget the latest locks (appendfsync {fsync})"
            ),
            Some(advice::turn_on_persistence(true)),
        ),
    };

    let on_client = if supports_restart_guard(info) {
        "turn the restart guard on"
    } else {
        "use fencing tokens, as the restart guard cannot work here"
    };
    let fix = match on_server {
        Some(on_server) => format!("{on_client}; or {on_server}"),
        None => on_client.to_owned(),
    };
    Some(Finding::new(severity, "forgets_locks", message).with_fix(fix))
}

/// Finds replicas to which a failover loses locks. `needed` is how many of them a write needs;
/// empty if it is unknown.
fn replicas(info: &str, needed: &str) -> Vec<Finding> {
    // A replica reports every second.
    const LAG: u64 = 2;
    let replicas: Vec<&str> = (0..)
        .map_while(|n| info::field(info, &format!("slave{n}")))
        .collect();

    // Other products count the lag in writes or bytes, of which a healthy replica may lack many.
    let has_lag_in_seconds = Product::from_info(info).has_code_of_redis();

    let mut findings = Vec::new();
    for replica in &replicas {
        let part = |name: &str| {
            let mut parts = replica.split(',').filter_map(|part| part.split_once('='));
            parts.find_map(|(part, value)| (part == name).then_some(value))
        };
        // Kvrocks shows no state, and `stable_sync` is Dragonfly's.
        let state = part("state").unwrap_or("online");
        let lag = part("lag").filter(|_| has_lag_in_seconds);
        let is_late = lag.is_some_and(|lag| lag.parse().is_ok_and(|lag: u64| lag > LAG));
        if is_late || !["online", "stable_sync"].contains(&state) {
            let [ip, port] = ["ip", "port"].map(|name| part(name).unwrap_or("?"));
            let lag = lag.map_or_default(|lag| format!(", {lag} s"));
            let message = format!(
                "its replica {ip}:{port} is behind ({state}{lag}): a failover to it would lose \
                 locks"
            );
            findings.push(Finding::new(Severity::Warning, "replica_behind", message));
        }
    }

    let count = replicas.len();
    if needed == "0" && count > 0 {
        let message = "after a failover, it may still grant locks until it notices";
        findings.push(finding(
            Severity::Note,
            RiskySetting {
                message: message.into(),
                ..risky_settings::cut_off(Some(count))
            },
        ));
    }
    if needed == "1" && count == 1 {
        let message = "after a failover, no lock can be taken until a replica follows the new primary, and all other writes stop too";
        findings.push(
            Finding::new(Severity::Note, "one_replica", message).with_fix("add a second replica"),
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_behind_is_a_warning() {
        let info = |state, lag| {
            format!(
                "role:master\r\nslave0:ip=10.0.0.9,port=6379,state={state},offset=1,lag={lag}\r\n"
            )
        };
        assert_eq!(replicas(&info("online", 1), "2"), []);
        assert_eq!(
            replicas(&info("online", 1), ""),
            [],
            "the setting is unknown"
        );
        assert_eq!(replicas("role:master\r\n", "0"), []);
        let behind = &replicas(&info("online", 12), "2")[0];
        assert_eq!(behind.severity, Severity::Warning);
        assert_eq!(
            behind.message,
            "its replica 10.0.0.9:6379 is behind (online, 12 s): a failover to it would lose locks"
        );
        assert_eq!(replicas(&info("wait_bgsave", 0), "2").len(), 1);
        let fix = replicas(&info("online", 0), "0")[0].fix.clone();
        assert!(fix.unwrap().contains("add a second replica, and then set"));
        assert_eq!(replicas(&info("online", 0), "1")[0].kind, "one_replica");
    }

    #[test]
    fn only_a_synchronous_log_keeps_every_lock() {
        let severity = |log, fsync| {
            persistence_risk(&format!("aof_enabled:{log}\r\n"), fsync)
                .map(|finding| finding.severity)
        };
        assert_eq!(severity(0, "everysec"), Some(Severity::Warning));
        assert_eq!(severity(1, "everysec"), Some(Severity::Note));
        assert_eq!(severity(1, "always"), None);
        assert_eq!(severity(1, ""), None, "the setting is unknown");
    }
}
