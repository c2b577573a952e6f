//! Examines a server for its operator: whether it grants locks, and what may make it forget them.
//!
//! Nothing here takes a lock or changes a setting. A `SET … XX` on a key that never exists shows
//! whether the server accepts writes.

use std::cmp::Reverse;
use std::sync::LazyLock;
use std::time::Duration;

use super::confirmations::{check_replicas, check_shards};
use super::data_loss::{
    finding, forgotten_jobs, hidden_replicas, lock_loss_risks, supports_restart_guard,
    tested_ledger, unguarded_failover, unguarded_restart,
};
use super::failover_time::{
    Tuning, failover_pause, longest_cut_off, slow_failover, unbacked_cut_off,
};
use super::finding::{Finding, Severity};
use super::host_name::several_primaries;
use super::markers::marker_notes;
use super::members::{Member, refused_logins};
use super::node_timeouts::NodeTimeouts;
use super::sentinels::missing_sentinels;
use super::successors::check_successors;
use crate::clock::node::TimerInstant;
use crate::clock::{Clock, SystemClock};
use crate::node::redis::config::address::Failover;
use crate::node::redis::connection::reconnecting::SUBSCRIBED;
use crate::node::redis::connection::subscriptions::MAX_FAILED_SUBSCRIPTIONS;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::product::Product;
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::dialect::{faults, info, keys, risky_settings};
use crate::node::redis::ops::extend::extend_lease;
use crate::node::redis::ops::permissions::{Permission, connect, missing_permissions};
use crate::node::redis::ops::release::release_by_script;
use crate::node::redis::route::{Route, Shard};
use crate::node::redis::wire::Command;
use crate::node::{Claim, ClientId, FaultKind, IfFree, NodeFault, Remedy, Succession};
use crate::protocol::words::{clean, in_words};
use crate::protocol::{
    Expiry, LockName, PauseMode, PauseRule, RequestTimeout, ServerRun, Token, Uptime, Withheld,
};

/// What a server says about itself, and what it means for locks: the result of
/// [`RedisNode::examine`](crate::redis::RedisNode::examine).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Examination {
    /// The server's name and version, such as `Redis 7.0.15`.
    pub server: Option<String>,
    /// The server's run id. Nodes with the same run id are the same server.
    pub run_id: Option<String>,
    /// How long the server has been running, in whole seconds.
    pub uptime: Option<Duration>,
    /// How long the server's votes do not count yet, because it restarted.
    pub withheld_for: Option<Duration>,
    /// How long the server takes to answer: the fastest of three requests.
    pub round_trip: Duration,
    /// How far the server's clock is ahead of this machine's, in microseconds. Negative if it is
    /// behind. It may be wrong by half the round trip.
    pub clock_ahead_micros: Option<i64>,
    /// How long the node would grant no new lock after a failover, from the moment when a replica has
    /// taken over. Zero if the failover guard is off. `None` if the URL does not allow for a failover.
    pub failover_pause: Option<Duration>,
    /// What would shorten that pause, for `redsync doctor`.
    #[doc(hidden)]
    pub shorter_pause: Option<String>,
    /// The findings, the worst first. Empty if all is well.
    pub findings: Vec<Finding>,
    /// Notes that `redsync doctor` shows only with `--verbose`.
    #[doc(hidden)]
    pub details: Vec<Finding>,
    /// True if a fix says to turn the restart guard on. `redsync doctor` then says how.
    #[doc(hidden)]
    pub advises_restart_guard: bool,
}

/// Implements [`RedisNode::examine`](crate::redis::RedisNode::examine).
pub(crate) async fn examine(
    route: &Route,
    expiry: Expiry,
    timeout: RequestTimeout,
    max_expiry: Option<Expiry>,
    restart_guard: bool,
) -> Result<Examination, NodeFault> {
    let name = LockName::new("redsync-doctor")
        .map_err(|invalid| NodeFault::nonsense(invalid.to_string()))?;
    connect(route, Some(&name)).await?;
    let given_max_expiry = max_expiry;
    let max_expiry = max_expiry.unwrap_or(expiry);
    let ledger = tested_ledger(route, &name).await?;

    let cut_off = route
        .open_connection(&name)
        .and_then(|it| Some(it.epoch.as_ref()?.cut_off));

    // If the server refuses the marker script, a later check reports why.
    let uptime = match route.known_uptime(&name) {
        None => route.uptime(&name).await.ok(),
        known => known,
    };
    let (round_trip, clock_ahead_micros) = compare_clocks(route).await?;
    let ServerReport {
        info,
        is_info_denied,
        fsync,
        replicas_needed,
    } = read_report(|command| route.execute(command)).await?;

    // Present on a plain server, unless its pause is off.
    let run = route.single().and_then(|server| server.server_run());
    let tuning = Tuning::of(route, &info, !replicas_needed.is_empty());
    let mut findings = Vec::new();
    let mut withheld_for = None;
    let mut node_timeout = None;
    let mut advises_restart_guard = false;
    if let Some(wrong) = wrong_role(route, &name, &info).await? {
        // The operator has to name another server, so other findings do not matter.
        findings.push(wrong);
    } else {
        // First, because a refusal may end the connection, and the server's capabilities are
        // unknown then.
        let permit_info =
            is_info_denied.then(|| format!("ACL SETUSER {} +info", route.account().acl_user()));
        let proxy_note = match &permit_info {
            Some(command) => Some(info_denied_note(route).with_fix(command)),
            None => note_on_proxy(route, &name, &info),
        };
        // Each member needs a new connection, which takes up to three round trips with TLS.
        let limit = timeout.as_duration() * 2 + round_trip * 3;
        let (obstacle, members, sentinels, successors, primaries) = tokio::join!(
            find_obstacle(route, &name, &info),
            Member::ask_all(route, limit),
            missing_sentinels(route, limit.max(LEAST_WAIT)),
            check_successors(route, &info, limit.max(LEAST_WAIT)),
            several_primaries(route, &info, limit.max(LEAST_WAIT))
        );
        let node_timeouts = if route.may_fail_over() {
            NodeTimeouts::of(&members)
        } else {
            NodeTimeouts::default()
        };
        node_timeout = node_timeouts.longest();
        findings.extend(obstacle?);
        findings.extend(check_latency(round_trip, timeout));
        findings.extend(proxy_note);

        if !route.may_fail_over() {
            findings.extend(unguarded_failover(route, &name, &info, run.is_some()).await);
        }
        match route.shards().await? {
            Some(shards) => findings.extend(examine_primaries(route, shards, ledger).await),
            None => findings.extend(lock_loss_risks(&info, &replicas_needed, route, ledger)),
        }
        findings.extend(check_replicas(
            &info,
            route.address().map_or(0, |it| it.replicas),
        ));

        // A note of two holders comes first, so that it is the one that names the settings.
        let unbacked = unbacked_cut_off(route, &info, &replicas_needed, cut_off, &findings).await;
        findings.extend(unbacked);
        if route.may_fail_over() {
            let (change, expiries) = (tuning.change_below(&findings), (expiry, max_expiry));
            let slow = slow_failover(route, node_timeout, expiries, restart_guard, &change).await;
            findings.extend(slow);
        }

        if !restart_guard && run.is_some() && supports_restart_guard(&info) {
            findings.extend(forgotten_jobs(&info, &fsync));
        } else if !restart_guard {
            let risk = unguarded_restart(route, &info, &fsync);
            advises_restart_guard =
                risk.is_some() && (route.may_fail_over() || supports_restart_guard(&info));
            findings.extend(risk);
        }

        let (mode, expiry) = match restart_guard {
            true => (PauseMode::Guard, max_expiry),
            false => (PauseMode::Default, expiry),
        };
        let uptime = uptime.unwrap_or(Uptime::Unknown);
        let withheld = withheld_by(mode, (expiry, given_max_expiry), run, uptime);
        if let Some(withheld) = withheld {
            withheld_for = withheld.wait;
            // If the server refuses the marker script, an earlier finding explains the unknown
            // uptime.
            let is_explained = findings.iter().any(|it| it.severity == Severity::Error);
            if withheld.wait.is_some() || !is_explained {
                findings.push(restart_finding(withheld, permit_info.as_deref()));
            }
        }
        findings.extend(hidden_replicas(route, &info));
        findings.extend(node_timeouts.differences(route.failover()));
        findings.extend(refused_logins(&members));
        findings.extend(sentinels);
        findings.extend(successors);
        findings.extend(primaries);
    }
    findings.sort_by_key(|finding| Reverse(finding.severity));

    let details = if route.may_fail_over() && restart_guard {
        marker_notes(route, max_expiry)
    } else {
        Vec::new()
    };
    let cut_off = cut_off.map(|cut_off| longest_cut_off(route, cut_off, node_timeout));
    let pause = failover_pause(
        route,
        cut_off,
        max_expiry,
        restart_guard,
        &tuning,
        &findings,
    );
    Ok(Examination {
        failover_pause: pause.as_ref().map(|(pause, _)| *pause),
        shorter_pause: pause.and_then(|(_, advice)| advice),
        details,
        advises_restart_guard,
        server: Product::from_info(&info).with_version(&info),
        run_id: info::field(&info, "run_id")
            .filter(|id| info::is_identity(id))
            .map(|id| clean(id, info::SHOWN)),
        uptime: info::parse_uptime(&info),
        withheld_for,
        round_trip,
        clock_ahead_micros,
        findings,
    })
}

/// Returns the time of the fastest answer, and how far the server's clock was ahead then.
async fn compare_clocks(route: &Route) -> Result<(Duration, Option<i64>), NodeFault> {
    let mut fastest = (Duration::MAX, None);
    for _ in 0..3 {
        let wall = SystemClock.wall_micros();
        let sent = TimerInstant::now();
        let time = match route.execute(Command::new("TIME")).await {
            Ok(reply) => parse_time(&reply),
            Err(fault) if fault.kind() == FaultKind::Refused => None,
            Err(fault) => return Err(fault),
        };
        let took = sent.elapsed();

        if took < fastest.0 {
            let middle = i64::try_from(wall)
                .unwrap_or(i64::MAX)
                .saturating_add(half_in_micros(took));
            fastest = (took, time.map(|time| time.saturating_sub(middle)));
        }
    }
    Ok(fastest)
}

/// Finds a replica, or a member of a cluster that shares the locks with others.
async fn wrong_role(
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
async fn find_obstacle(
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

/// Returns the note for a user who may not run INFO. No server can prove to be genuine then.
fn info_denied_note(route: &Route) -> Finding {
    let message = format!(
        "user {} lacks a permission to run INFO: locks are slower under load, and redsync \
         cannot see restarts, replicas or eviction",
        route.account().acl_user()
    );
    Finding::new(Severity::Note, "cautious", message)
}

/// Returns a note if the server has not proved to be a genuine Redis or Valkey, which turns the
/// fast paths off.
fn note_on_proxy(route: &Route, name: &LockName, info: &str) -> Option<Finding> {
    let (is_genuine, has_pushes) = route.capabilities(name, |capabilities| {
        (capabilities.is_genuine, capabilities.has_pushes)
    });
    if is_genuine || route.is_own_client() {
        return None;
    }

    let fields = [
        ("run_id", "a run id"),
        ("master_replid", "a replication id"),
    ];
    let hidden = fields
        .into_iter()
        .filter(|(field, _)| info::field(info, field).is_none())
        .map(|(_, what)| what);
    let mut lacks: Vec<&str> = match info {
        "" => vec!["INFO"],
        _ => hidden
            .chain(info::parse_uptime(info).is_none().then_some("an uptime"))
            .collect(),
    };
    if !has_pushes {
        lacks.push("RESP3");
    }
    let lacks = if lacks.is_empty() {
        String::new()
    } else {
        format!(" (it lacks {})", lacks.join(", "))
    };

    // A proxy shows no role. If it shows an uptime, that is one shard's.
    let unseen = match ["role", "maxmemory_policy"].map(|field| info::field(info, field).is_some())
    {
        [true, _] => "",
        [false, true] => ", and redsync cannot see restarts or replicas",
        [false, false] => ", and redsync cannot see restarts, replicas or eviction",
    };
    let message = format!(
        "it may be a proxy or a compatible server{lacks}: locks are slower under load{unseen}"
    );
    Some(Finding::new(Severity::Note, "cautious", message))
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

/// One server's INFO and settings. A field is empty if the server refuses the command.
struct ServerReport {
    info: String,
    is_info_denied: bool,
    fsync: String,
    replicas_needed: String,
}

async fn read_report<F: Future<Output = Result<Reply, NodeFault>>>(
    execute: impl Fn(Command) -> F,
) -> Result<ServerReport, NodeFault> {
    let setting = |name: &str| execute(Command::new("CONFIG").arg("GET").arg(name));
    let (info, fsync, replicas_needed) = tokio::join!(
        execute(Command::new("INFO")),
        setting("appendfsync"),
        setting("min-replicas-to-write")
    );

    Ok(ServerReport {
        is_info_denied: info.as_ref().is_err_and(is_denied),
        info: last_text(info)?,
        fsync: last_text(fsync)?,
        replicas_needed: last_text(replicas_needed)?,
    })
}

/// Examines each primary of a cluster, because each keeps a part of the locks.
async fn examine_primaries(route: &Route, shards: Vec<Shard>, ledger: Ledger) -> Vec<Finding> {
    let (mut findings, mut of_replicas) = (Vec::new(), Vec::new());
    for (address, server) in shards {
        let found = match read_report(|command| server.execute(command)).await {
            Ok(ServerReport {
                info,
                replicas_needed,
                ..
            }) => {
                let needed = server.address().replicas;
                of_replicas.push((address.clone(), check_replicas(&info, needed)));
                lock_loss_risks(&info, &replicas_needed, route, ledger)
            }
            // The fault names the server.
            Err(fault) => {
                findings.push(fault.into());
                continue;
            }
        };
        findings.extend(found.into_iter().map(|finding| Finding {
            message: format!("{address}: {}", finding.message),
            ..finding
        }));
    }
    findings.extend(check_shards(of_replicas));
    findings
}

/// Reads the reply to `TIME`.
fn parse_time(reply: &Reply) -> Option<i64> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let [seconds, micros] = parts.as_slice() else {
        return None;
    };
    let number = |part: &Reply| match part {
        Reply::Text(text) => std::str::from_utf8(text).ok()?.parse::<i64>().ok(),
        // Dragonfly sends integers.
        Reply::Int(number) => Some(*number),
        _ => None,
    };
    // Envoy's second field is the whole time.
    number(seconds)?
        .checked_mul(1_000_000)?
        .checked_add(number(micros)? % 1_000_000)
}

fn half_in_micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros() / 2).unwrap_or(i64::MAX)
}

fn check_latency(round_trip: Duration, timeout: RequestTimeout) -> Option<Finding> {
    // A request may have to subscribe, or to send a script's source.
    const ROUND_TRIPS: u32 = 3;
    let limit = timeout.as_duration();
    let severity = if round_trip >= limit {
        Severity::Error
    } else if round_trip.saturating_mul(ROUND_TRIPS) >= limit {
        Severity::Warning
    } else {
        return None;
    };

    let message = format!(
        "it answers after {round_trip:.0?}, but a request may take only {limit:.0?}, and some need {ROUND_TRIPS} round trips"
    );
    let fix = if limit < RequestTimeout::MAX {
        "use a larger timeout factor or a longer expiry, and give doctor the same --timeout-factor or --expiry"
    } else {
        "use a nearer server"
    };
    Some(Finding::new(severity, "slow", message).with_fix(fix))
}

/// Returns why the restart guard withholds a node's vote, if it does.
pub(super) fn withheld(uptime: Uptime, expiry: Expiry) -> Option<Withheld> {
    withheld_by(PauseMode::Guard, (expiry, None), None, uptime)
}

fn withheld_by(
    mode: PauseMode,
    (expiry, max_expiry): (Expiry, Option<Expiry>),
    run: Option<ServerRun>,
    uptime: Uptime,
) -> Option<Withheld> {
    let rule = PauseRule::usual(mode, expiry.as_duration(), max_expiry)?;
    rule.pause(run, uptime).vote(Duration::ZERO).err()
}

/// Returns the finding for a withheld vote. `permit_info` is the command that permits INFO, if the
/// user lacks that permission.
fn restart_finding(withheld: Withheld, permit_info: Option<&str>) -> Finding {
    match withheld.wait {
        Some(wait) => {
            let message = format!(
                "it counts as new, restarted or failed over, so it grants no lock for {}",
                in_words(wait)
            );
            Finding::new(Severity::Note, "restarted", message)
        }
        None => {
            let message = "it does not report its uptime, so its vote does not count";
            let finding = Finding::new(Severity::Error, "unknown_uptime", message);
            let fix = "permit INFO, or pass --restart-guard off, which risks a second holder after a server has restarted";
            let fix = match permit_info {
                Some(command) => &format!("{fix}; to permit it: {command}"),
                None => fix,
            };
            finding.with_fix(fix).with_remedy(Remedy::Node)
        }
    }
}

/// How long another server has at least, before its silence is reported. A short expiry must not make
/// it look down.
const LEAST_WAIT: Duration = Duration::from_millis(500);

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

    #[test]
    fn a_request_needs_time_for_several_round_trips() {
        let expiry = Expiry::new(Duration::from_secs(8)).unwrap();
        let timeout = RequestTimeout::of(expiry, Default::default());
        let severity = |millis| {
            check_latency(Duration::from_millis(millis), timeout).map(|finding| finding.severity)
        };
        assert_eq!(
            [133, 134, 399].map(severity),
            [None, Some(Severity::Warning), Some(Severity::Warning)]
        );
        assert_eq!(severity(400), Some(Severity::Error));
    }
}
