//! Examines a server for its operator: whether it grants locks, and what may make it forget them.

use std::cmp::Reverse;
use std::time::Duration;

use super::confirmations::{check_job_replicas, check_replicas, check_shards};
use super::data_loss::{
    denied_marker, forgotten_jobs, hidden_replicas, lock_loss_risks, supports_restart_guard,
    tested_ledger, unguarded_failover, unguarded_restart,
};
use super::failover_time::{
    Tuning, failover_quarantine, longest_cut_off, slow_failover, unbacked_cut_off,
};
use super::finding::{Finding, Severity};
use super::flushes::unheard_flushes;
use super::host_name::{several_primaries, silent_address};
use super::markers::marker_notes;
use super::members::{Member, refused_logins};
use super::node_timeouts::NodeTimeouts;
use super::obstacles::{find_obstacle, wrong_role};
use super::orders::denied_orders;
use super::sentinels::missing_sentinels;
use super::successors::check_successors;
use crate::clock::node::TimerInstant;
use crate::clock::{Clock, SystemClock};
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::dialect::info;
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::product::Product;
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::ops::permissions::connect;
use crate::node::redis::route::{Route, Shard};
use crate::node::redis::wire::Command;
use crate::node::{FaultKind, NodeFault, Remedy};
use crate::protocol::words::{clean, in_words};
use crate::protocol::{
    Expiry, LockName, QuarantineMode, QuarantineRule, RequestTimeout, ServerRun, Uptime, Withheld,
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
    /// How much longer the server is in quarantine, because it restarted.
    pub withheld_for: Option<Duration>,
    /// How long the server takes to answer: the fastest of three requests.
    pub round_trip: Duration,
    /// How far the server's clock is ahead of this machine's, in microseconds. Negative if it is
    /// behind. It may be wrong by half the round trip.
    pub clock_ahead_micros: Option<i64>,
    /// How long the node's quarantine would last after a failover, from the moment when a replica has
    /// taken over. Zero if the failover guard is off. `None` if the URL does not allow for a failover.
    pub failover_pause: Option<Duration>,
    /// What would shorten that quarantine, for `redsync doctor`.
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
    let report = read_report(|command| route.execute(command)).await?;

    let examiner = Examiner {
        route,
        name: &name,
        expiry,
        timeout,
        max_expiry,
        restart_guard,
        ledger,
        cut_off,
        uptime: uptime.unwrap_or(Uptime::Unknown),
        round_trip,
        // The quarantine for a silent address is this client's own, and has a finding of its own.
        run: (route.single().and_then(|server| server.server_run())).map(|run| ServerRun {
            silent_address: None,
            ..run
        }),
        tuning: Tuning::of(route, &report.info, !report.replicas_needed.is_empty()),
        report,
    };
    let results = match wrong_role(route, &name, &examiner.report.info).await? {
        // The operator has to name another server, so other findings do not matter.
        Some(wrong) => Results {
            findings: vec![wrong],
            ..Results::default()
        },
        None => examiner.check_all().await?,
    };
    Ok(examiner.summarise(results, clock_ahead_micros))
}

/// The clients' options, and what the server has shown before the checks.
struct Examiner<'a> {
    route: &'a Route,
    name: &'a LockName,
    expiry: Expiry,
    timeout: RequestTimeout,
    max_expiry: Option<Expiry>,
    restart_guard: bool,
    ledger: Ledger,
    /// For how long a former primary may go on granting locks. Present with the failover guard.
    cut_off: Option<Duration>,
    uptime: Uptime,
    round_trip: Duration,
    /// Present on a plain server, unless its quarantine is off.
    run: Option<ServerRun>,
    tuning: Tuning,
    report: ServerReport,
}

/// What the checks have found.
#[derive(Default)]
struct Results {
    findings: Vec<Finding>,
    withheld_for: Option<Duration>,
    /// The longest `cluster-node-timeout` of a cluster's members.
    node_timeout: Option<Duration>,
    advises_restart_guard: bool,
}

impl Examiner<'_> {
    /// Runs the checks. A check that takes the `earlier` findings leaves out what those have said.
    async fn check_all(&self) -> Result<Results, NodeFault> {
        let (route, info) = (self.route, &self.report.info);
        // First, because a refusal may end the connection, and the server's capabilities are unknown then.
        let proxy_note = match self.permit_info() {
            Some(command) => Some(info_denied_note(route).with_fix(command)),
            None => note_on_proxy(route, self.name, info),
        };

        let silent = silent_address(route);

        // Each other server needs a new connection, which takes up to three round trips with TLS.
        let limit = self.timeout.as_duration() * 2 + self.round_trip * 3;
        let (obstacle, members, sentinels, successors, primaries, orders, job_replicas) = tokio::join!(
            find_obstacle(route, self.name, info),
            Member::ask_all(route, limit),
            missing_sentinels(route, limit.max(LEAST_WAIT)),
            check_successors(route, info, limit.max(LEAST_WAIT)),
            several_primaries(route, info, limit.max(LEAST_WAIT)),
            denied_orders(route, self.name),
            check_job_replicas(route, self.name, info)
        );
        let node_timeouts = if route.may_fail_over() {
            NodeTimeouts::of(&members)
        } else {
            NodeTimeouts::default()
        };

        let mut findings = Vec::from_iter(obstacle?);
        findings.extend(check_latency(self.round_trip, self.timeout));
        findings.extend(proxy_note);
        findings.extend(self.losses().await?);
        let needed = &self.report.replicas_needed;
        findings.extend(unbacked_cut_off(route, info, needed, self.cut_off, &findings).await);
        findings.extend(self.slow_failover(node_timeouts.longest(), &findings).await);
        let (restart_risk, advises_restart_guard) = self.restart_risk();
        findings.extend(restart_risk);
        findings.extend(self.quarantine(&findings));
        findings.extend(hidden_replicas(route, info));
        findings.extend(node_timeouts.differences(route.failover()));
        findings.extend(refused_logins(&members));
        findings.extend(sentinels);
        findings.extend(successors);
        findings.extend(primaries);
        findings.extend(silent);
        findings.extend(orders);
        findings.extend(job_replicas);
        if self.run.is_some() {
            // A user who can take no lock needs other rules first.
            if !findings.iter().any(|it| it.remedy == Some(Remedy::Access)) {
                findings.extend(denied_marker(route, info).await);
            }
            // Last, because a proxy may close the connection at it.
            findings.extend(unheard_flushes(route, self.name).await);
        }

        Ok(Results {
            findings,
            withheld_for: self.withheld().and_then(|withheld| withheld.wait),
            node_timeout: node_timeouts.longest(),
            advises_restart_guard,
        })
    }

    /// Finds how a running server can lose locks, or fail to have them confirmed.
    async fn losses(&self) -> Result<Vec<Finding>, NodeFault> {
        let (route, report) = (self.route, &self.report);
        let mut findings = Vec::new();
        if !route.may_fail_over() {
            findings.extend(
                unguarded_failover(route, self.name, &report.info, self.run.is_some()).await,
            );
        }
        match route.shards().await? {
            Some(shards) => findings.extend(examine_primaries(route, shards, self.ledger).await),
            None => findings.extend(lock_loss_risks(
                &report.info,
                &report.replicas_needed,
                route,
                self.ledger,
            )),
        }
        let needed = route.address().map_or_default(|it| it.replicas);
        findings.extend(check_replicas(&report.info, needed));
        Ok(findings)
    }

    async fn slow_failover(
        &self,
        node_timeout: Option<Duration>,
        earlier: &[Finding],
    ) -> Option<Finding> {
        if !self.route.may_fail_over() {
            return None;
        }
        let (change, expiries) = (
            self.tuning.change_below(earlier),
            (self.expiry, self.longest_expiry()),
        );
        slow_failover(
            self.route,
            node_timeout,
            expiries,
            self.restart_guard,
            &change,
        )
        .await
    }

    /// Finds what a restart costs without the restart guard. Also returns true if the fix is to turn that on.
    fn restart_risk(&self) -> (Option<Finding>, bool) {
        let ServerReport { info, fsync, .. } = &self.report;
        if self.restart_guard {
            return (None, false);
        }
        if self.run.is_some() && supports_restart_guard(info) {
            return (forgotten_jobs(info, fsync), false);
        }
        let risk = unguarded_restart(self.route, info, fsync);
        let can_guard = self.route.may_fail_over() || supports_restart_guard(info);
        let is_advised = risk.is_some() && can_guard;
        (risk, is_advised)
    }

    /// Finds that the server's vote does not count.
    fn quarantine(&self, earlier: &[Finding]) -> Option<Finding> {
        let withheld = self.withheld()?;
        // If the server refuses the marker script, that error explains the unknown uptime.
        let is_explained = earlier.iter().any(|it| it.severity == Severity::Error);
        (withheld.wait.is_some() || !is_explained)
            .then(|| restart_finding(withheld, self.permit_info().as_deref()))
    }

    fn withheld(&self) -> Option<Withheld> {
        let (mode, expiry) = match self.restart_guard {
            true => (QuarantineMode::Guard, self.longest_expiry()),
            false => (QuarantineMode::Default, self.expiry),
        };
        withheld_by(mode, (expiry, self.max_expiry), self.run, self.uptime)
    }

    fn longest_expiry(&self) -> Expiry {
        self.max_expiry.unwrap_or(self.expiry)
    }

    /// Returns the command that permits INFO, if the user lacks that right.
    fn permit_info(&self) -> Option<String> {
        let user = self.route.account().acl_user();
        self.report
            .is_info_denied
            .then(|| format!("ACL SETUSER {user} +info"))
    }

    fn summarise(&self, mut results: Results, clock_ahead_micros: Option<i64>) -> Examination {
        let (route, info, longest) = (self.route, &self.report.info, self.longest_expiry());
        results
            .findings
            .sort_by_key(|finding| Reverse(finding.severity));

        let details = if route.may_fail_over() && self.restart_guard {
            marker_notes(route, longest)
        } else {
            Vec::new()
        };
        let cut_off = self
            .cut_off
            .map(|cut_off| longest_cut_off(route, cut_off, results.node_timeout));
        let quarantine = failover_quarantine(
            route,
            cut_off,
            longest,
            self.restart_guard,
            &self.tuning,
            &results.findings,
        );
        Examination {
            failover_pause: quarantine.as_ref().map(|(quarantine, _)| *quarantine),
            shorter_pause: quarantine.and_then(|(_, advice)| advice),
            details,
            advises_restart_guard: results.advises_restart_guard,
            server: Product::from_info(info).with_version(info),
            run_id: info::field(info, "run_id")
                .filter(|id| info::is_identity(id))
                .map(|id| clean(id, info::SHOWN)),
            uptime: info::parse_uptime(info),
            withheld_for: results.withheld_for,
            round_trip: self.round_trip,
            clock_ahead_micros,
            findings: results.findings,
        }
    }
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
        let report = match read_report(|command| server.execute(command)).await {
            Ok(report) => report,
            // The fault names the server.
            Err(fault) => {
                findings.push(fault.into());
                continue;
            }
        };
        let needed = server.address().replicas;
        of_replicas.push((address.clone(), check_replicas(&report.info, needed)));
        let found = lock_loss_risks(&report.info, &report.replicas_needed, route, ledger);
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
    withheld_by(QuarantineMode::Guard, (expiry, None), None, uptime)
}

fn withheld_by(
    mode: QuarantineMode,
    (expiry, max_expiry): (Expiry, Option<Expiry>),
    run: Option<ServerRun>,
    uptime: Uptime,
) -> Option<Withheld> {
    let rule = QuarantineRule::usual(mode, expiry.as_duration(), max_expiry)?;
    rule.quarantine(run, uptime).vote(Duration::ZERO).err()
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
