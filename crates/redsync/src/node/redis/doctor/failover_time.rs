//! Says how long the quarantine after a failover would last, and whether the expiry outlasts a failover.
//! `route::failover` estimates its duration.
//!
//! After a crash, a holder keeps its lock if it extends its lease on the new primary in time. It
//! has half of the expiry for that: at worst, a third is over when the primary fails, and
//! `redsync run` ends its command when a sixth is left. That half must cover the time until a
//! replica takes over, plus the time for which a cut-off former primary may go on granting.

use std::time::Duration;

use super::finding::{Finding, Severity};
use crate::node::redis::config::address::Failover;
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::dialect::advice;
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::info::{field, is_cluster_member, replica_count};
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::route::Route;
use crate::node::redis::route::failover::Detector;
use crate::protocol::Expiry;
use crate::protocol::words::{Topic, in_words};

/// The change that lets a cut-off primary stop sooner. Several lines advise it, but only the first spells
/// it out.
pub(super) struct Tuning {
    /// How long a former primary may go on granting afterwards.
    cut_off: Duration,
    /// Includes the change of the URL, if that needs one.
    change: String,
    topic: Topic,
}

impl Tuning {
    /// If the server `shows_settings`, redsync reads them, unless the URL has a time.
    pub(super) fn of(route: &Route, info: &str, shows_settings: bool) -> Self {
        let (cut_off, mut change, topic) = if route.has_shards() || is_cluster_member(info) {
            let change = advice::set_node_timeout(TUNED_NODE_TIMEOUT);
            (TUNED_CLUSTER, change, Topic::Cluster)
        } else {
            let change = advice::require_replicas(Some(replica_count(info)));
            (TUNED_PRIMARY, change, Topic::Replicas)
        };
        if !shows_settings || route.failover() != Failover::Possible(None) {
            change += &format!("; then write failover={cut_off:?} in the URL");
        }
        Self {
            cut_off,
            change,
            topic,
        }
    }

    /// Returns the words for the change in a fix that follows the findings `above`.
    pub(super) fn change_below(&self, above: &[Finding]) -> String {
        unless_advised(self.change.clone(), above)
    }
}

/// Returns `change`, or a reference to it if one of the findings `above` advises it.
fn unless_advised(change: String, above: &[Finding]) -> String {
    if is_advised(&change, above) {
        "change the servers as above".to_owned()
    } else {
        change
    }
}

fn is_advised(change: &str, findings: &[Finding]) -> bool {
    let mut fixes = findings.iter().filter_map(|it| it.fix.as_ref());
    fixes.any(|fix| fix.contains(change))
}

/// Returns the quarantine after a failover, and what would shorten it. `cut_off` is how long a former primary
/// may go on granting, if the server has the failover guard.
pub(super) fn failover_quarantine(
    route: &Route,
    cut_off: Option<Duration>,
    max_expiry: Expiry,
    restart_guard: bool,
    tuning: &Tuning,
    above: &[Finding],
) -> Option<(Duration, Option<String>)> {
    if !route.may_fail_over() || !restart_guard {
        return (route.may_fail_over() || route.follows_primary())
            .then_some((Duration::ZERO, None));
    }

    let (cut_off, max_expiry) = (cut_off?, max_expiry.as_duration());
    let mut advice =
        "a lower --max-expiry and --expiry on every client would shorten that".to_owned();
    if cut_off > tuning.cut_off {
        let shorter = in_words(quarantine_length(tuning.cut_off, max_expiry));
        advice += &if is_advised(&tuning.change, above) {
            format!(", and the server settings above would make it {shorter}")
        } else {
            let change = tuning.topic.after(&tuning.change);
            format!("; or, to make it {shorter}, {change}")
        };
    }
    Some((quarantine_length(cut_off, max_expiry), Some(advice)))
}

/// Returns the longest cut-off time among a cluster's shards, given that of one shard and the longest
/// `node_timeout`. A time in the URL applies to all shards.
pub(super) fn longest_cut_off(
    route: &Route,
    cut_off: Duration,
    node_timeout: Option<Duration>,
) -> Duration {
    match (route.failover(), node_timeout) {
        (Failover::Possible(None), Some(timeout)) => {
            cut_off.max(PrimaryEpoch::cluster_cut_off(timeout))
        }
        _ => cut_off,
    }
}

/// Includes the default allowance for drift.
fn quarantine_length(cut_off: Duration, max_expiry: Duration) -> Duration {
    cut_off + max_expiry + max_expiry / 100
}

/// Returns a note if the failover guard relies on a `cut_off` that the server's settings do not keep.
/// `replicas_needed` is its `min-replicas-to-write`, or empty if that is unknown.
pub(super) async fn unbacked_cut_off(
    route: &Route,
    info: &str,
    replicas_needed: &str,
    cut_off: Option<Duration>,
    above: &[Finding],
) -> Option<Finding> {
    let cut_off = cut_off?;
    let setting = async |name: &str| {
        let shown = route.execute(Command::new("CONFIG").arg("GET").arg(name));
        last_text(shown.await).ok()?.parse::<u64>().ok()
    };
    let note = |message, fix: String| {
        Some(Finding::new(Severity::Note, "unbacked_cut_off", message).with_fix(fix))
    };
    let unbacked = format!(
        "redsync assumes that a former primary stops granting locks within {cut_off:?}, but the \
         server's settings do not ensure that; unless something else stops it, a lock can get two holders"
    );

    if route.has_shards() || is_cluster_member(info) {
        let timeout = Duration::from_millis(setting(Detector::Cluster.setting()).await?);
        if cut_off >= timeout {
            return None;
        }
        return note(unbacked, "write failover=on".to_owned());
    }

    // The server shows this field if both min-replicas settings are above zero.
    let needs_replicas = field(info, "min_slaves_good_slaves").is_some();
    let count = replica_count(info);
    let needs_too_few = replicas_needed
        .parse()
        .is_ok_and(|needed: usize| needed < count.div_ceil(2));
    // A provider stops a former primary within the default time. Sentinel cannot stop one that is cut off,
    // so no time is long enough there. If that one needs no replicas at all, it has a warning already.
    let is_under_sentinel = route.sentinel_server().is_some();
    let outlasts_any_time = is_under_sentinel && needs_replicas && needs_too_few;
    if cut_off >= DEFAULT_PRIMARY && !outlasts_any_time {
        return None;
    }

    let lag = setting("min-replicas-max-lag").await;
    let stops_in_time = lag.is_none_or(|lag| lag.saturating_add(2) <= cut_off.as_secs());
    let stops = needs_replicas && !needs_too_few;
    if stops && stops_in_time {
        return None;
    }

    let mut change = advice::require_replicas(Some(count));
    if cut_off < TUNED_PRIMARY {
        change += &format!("; then write failover={TUNED_PRIMARY:?} in the URL");
    }
    let change = Topic::Replicas.after(&unless_advised(change, above));
    if !is_under_sentinel {
        note(
            unbacked,
            format!("write failover={DEFAULT_PRIMARY:?}; or {change}"),
        )
    } else if stops {
        note(unbacked, format!("write failover=on; or {change}"))
    } else if outlasts_any_time {
        let message = format!(
            "it requires only {replicas_needed} of its {count} replicas, so it goes on granting locks \
             if it is cut off together with that many, and a lock can get two holders"
        );
        note(message, change)
    } else {
        note(unbacked, change)
    }
}

/// Returns a finding if a failover may take longer than a lease lasts. `None` also if the servers
/// do not show their settings. `node_timeout` is the longest one among a cluster's members, and
/// `tuning` says how to let a cut-off primary stop sooner.
pub(super) async fn slow_failover(
    route: &Route,
    node_timeout: Option<Duration>,
    (expiry, max_expiry): (Expiry, Expiry),
    has_quarantine: bool,
    tuning: &str,
) -> Option<Finding> {
    let (detector, down_after, cut_off) = route.failover_settings().await?;
    check_expiry(
        detector,
        down_after.max(node_timeout.unwrap_or_default()),
        longest_cut_off(route, cut_off, node_timeout),
        (expiry.as_duration(), max_expiry.as_duration()),
        has_quarantine,
        tuning,
    )
}

fn check_expiry(
    detector: Detector,
    down_after: Duration,
    cut_off: Duration,
    (expiry, max_expiry): (Duration, Duration),
    has_quarantine: bool,
    tuning: &str,
) -> Option<Finding> {
    let least = detector.least_expiry(down_after, cut_off);
    if least <= expiry {
        return None;
    }

    let options = |expiry: Duration, cut_off| {
        let mut text = format!("--expiry {expiry:?}");
        if expiry > max_expiry {
            text += &format!(" and --max-expiry {expiry:?}");
            if has_quarantine {
                let pause = in_words(quarantine_length(cut_off, expiry));
                text += &format!(", which makes a failover block new locks for {pause}");
            }
        }
        text
    };
    let note = |message, fix: String| {
        Some(Finding::new(Severity::Note, "slow_failover", message).with_fix(fix))
    };
    let message = format!(
        "if a primary crashes, holders may lose locks with an expiry of less than {least:?}"
    );
    let on_clients = options(least, cut_off);

    let mut changes = Vec::new();
    let (tuned_down_after, tuned_cut_off, topic) = match detector {
        Detector::Provider => {
            let message = format!("{message} plus twice the duration of the failover");
            let mut fix = format!("use at least {on_clients}");
            if cut_off > TUNED_PRIMARY {
                fix += &format!("; or {}", Topic::Replicas.after(tuning));
            }
            return note(message, fix);
        }
        Detector::Cluster => {
            if down_after > TUNED_NODE_TIMEOUT || cut_off > TUNED_CLUSTER {
                changes.push(tuning.to_owned());
            }
            (TUNED_NODE_TIMEOUT, TUNED_CLUSTER, Topic::Cluster)
        }
        Detector::Sentinels => {
            if cut_off > TUNED_PRIMARY {
                changes.push(tuning.to_owned());
            }
            if down_after > TUNED_DOWN_AFTER {
                changes.push(advice::set_down_after(TUNED_DOWN_AFTER));
                (TUNED_DOWN_AFTER, TUNED_PRIMARY, Topic::Sentinels)
            } else {
                (down_after, TUNED_PRIMARY, Topic::Replicas)
            }
        }
    };

    let mut fix = format!("use {on_clients}");
    if !changes.is_empty() {
        let tuned_expiry = detector.least_expiry(tuned_down_after, tuned_cut_off);
        let (changes, options) = (
            changes.join(", and also "),
            options(tuned_expiry, tuned_cut_off),
        );
        fix = topic.after(&format!("{fix}; or {changes}; then use {options}"));
    }
    let (setting, millis) = (detector.setting(), down_after.as_millis());
    note(format!("{message} ({setting} {millis})"), fix)
}

const TUNED_NODE_TIMEOUT: Duration = Duration::from_secs(1);
const TUNED_DOWN_AFTER: Duration = Duration::from_secs(2);

/// How long a former primary may go on granting, with those settings.
const TUNED_PRIMARY: Duration = Duration::from_secs(3);
const TUNED_CLUSTER: Duration = Duration::from_secs(2);

/// The same for `failover=on` and a server with default settings.
const DEFAULT_PRIMARY: Duration = Duration::from_secs(12);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_expiry_covers_the_takeover_and_the_former_primary() {
        let seconds = Duration::from_secs;
        let found = |detector: Detector, down_after, cut_off, expiry| {
            let found = check_expiry(
                detector,
                seconds(down_after),
                seconds(cut_off),
                (seconds(expiry), seconds(10)),
                true,
                "tune it",
            )?;
            found.fix
        };
        assert_eq!(found(Detector::Cluster, 1, 2, 10), None);
        assert_eq!(
            found(Detector::Cluster, 1, 2, 8).as_deref(),
            Some("use --expiry 10s")
        );
        assert_eq!(
            found(Detector::Cluster, 5, 6, 8).unwrap(),
            "use --expiry 30s and --max-expiry 30s, which makes a failover block new locks for 36 s; \
             or tune it; then use --expiry 10s (redsync explain cluster)"
        );
        assert_eq!(
            found(Detector::Sentinels, 1, 3, 8).as_deref(),
            Some(
                "use --expiry 13s and --max-expiry 13s, which makes a failover block new locks for 16 s"
            )
        );
    }
}
