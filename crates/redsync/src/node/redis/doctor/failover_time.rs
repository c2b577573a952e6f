//! Says how long a failover would pause new locks, and whether the expiry outlasts one.
//! `route::failover` estimates its duration.
//!
//! After a crash, a holder keeps its lock if it extends its lease on the new primary in time. It
//! has half of the expiry for that: at worst, a third is over when the primary fails, and
//! `redsync run` ends its command when a sixth is left. That half must cover the time until a
//! replica takes over, plus the time for which a cut-off former primary may go on granting.

use std::time::Duration;

use super::finding::{Finding, Severity};
use crate::node::redis::config::address::Failover;
use crate::node::redis::connection::epoch::PrimaryEpoch;
use crate::node::redis::dialect::advice;
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::info::{field, is_cluster_member, replica_count};
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::route::Route;
use crate::node::redis::route::failover::Detector;
use crate::protocol::Expiry;
use crate::protocol::words::in_words;

/// Returns the pause after a failover, and what would shorten it. `cut_off` is how long a former primary
/// may go on granting, if the server has the failover guard.
pub(super) fn failover_pause(
    route: &Route,
    info: &str,
    cut_off: Option<Duration>,
    max_expiry: Expiry,
    restart_guard: bool,
    shows_settings: bool,
) -> Option<(Duration, Option<String>)> {
    if !route.may_fail_over() || !restart_guard {
        return (route.may_fail_over() || route.follows_primary())
            .then_some((Duration::ZERO, None));
    }

    let (cut_off, max_expiry) = (cut_off?, max_expiry.as_duration());
    let (tuned, change) = if route.has_shards() || is_cluster_member(info) {
        (TUNED_CLUSTER, advice::set_node_timeout(TUNED_NODE_TIMEOUT))
    } else {
        (
            TUNED_PRIMARY,
            advice::require_replicas(Some(replica_count(info))),
        )
    };

    let mut advice =
        "a lower --max-expiry and --expiry on every client would shorten that".to_owned();
    if cut_off > tuned {
        let shorter = in_words(pause(tuned, max_expiry));
        advice += &format!("; or, to make it {shorter}: {change}");
        if !shows_settings || route.failover() != Failover::Possible(None) {
            advice += &format!("; then write failover={tuned:?} in the URL");
        }
    }
    Some((pause(cut_off, max_expiry), Some(advice)))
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
fn pause(cut_off: Duration, max_expiry: Duration) -> Duration {
    cut_off + max_expiry + max_expiry / 100
}

/// Returns a note if the failover guard relies on a short `cut_off` that the server's settings do not keep.
/// `replicas_needed` is its `min-replicas-to-write`, or empty if that is unknown.
pub(super) async fn unbacked_cut_off(
    route: &Route,
    info: &str,
    replicas_needed: &str,
    cut_off: Option<Duration>,
) -> Option<Finding> {
    let cut_off = cut_off?;
    let setting = async |name: &str| {
        let shown = route.execute(Command::new("CONFIG").arg("GET").arg(name));
        last_text(shown.await).ok()?.parse::<u64>().ok()
    };

    let fix = if route.has_shards() || is_cluster_member(info) {
        let timeout = Duration::from_millis(setting(Detector::Cluster.setting()).await?);
        (cut_off < timeout).then(|| "write failover=on".to_owned())?
    } else if cut_off < DEFAULT_PRIMARY {
        // The server shows this field if both min-replicas settings are above zero.
        let needs_replicas = field(info, "min_slaves_good_slaves").is_some();
        let lag = setting("min-replicas-max-lag").await;
        let stops_in_time = lag.is_none_or(|lag| lag.saturating_add(2) <= cut_off.as_secs());
        let needs_too_few = replicas_needed
            .parse()
            .is_ok_and(|needed: usize| needed < replica_count(info).div_ceil(2));
        if needs_replicas && stops_in_time && !needs_too_few {
            return None;
        }
        let time = cut_off.max(TUNED_PRIMARY);
        let change = advice::require_replicas(Some(replica_count(info)));
        format!("write failover={DEFAULT_PRIMARY:?}; or {change}; then write failover={time:?}")
    } else {
        return None;
    };

    let message = format!(
        "redsync assumes that a former primary stops granting locks within {cut_off:?}, but the \
         server's settings do not ensure that; unless something else stops it, a lock can get two holders"
    );
    Some(Finding::new(Severity::Note, "unbacked_cut_off", message).with_fix(fix))
}

/// Returns a finding if a failover may take longer than a lease lasts. `None` also if the servers
/// do not show their settings. `node_timeout` is the longest one among a cluster's members.
pub(crate) async fn slow_failover(
    route: &Route,
    node_timeout: Option<Duration>,
    expiry: Expiry,
    max_expiry: Expiry,
    has_pause: bool,
) -> Option<Finding> {
    let (detector, down_after, cut_off) = route.failover_settings().await?;
    check_expiry(
        detector,
        down_after.max(node_timeout.unwrap_or_default()),
        longest_cut_off(route, cut_off, node_timeout),
        expiry.as_duration(),
        max_expiry.as_duration(),
        has_pause,
    )
}

fn check_expiry(
    detector: Detector,
    down_after: Duration,
    cut_off: Duration,
    expiry: Duration,
    max_expiry: Duration,
    has_pause: bool,
) -> Option<Finding> {
    let least = detector.least_expiry(down_after, cut_off);
    if least <= expiry {
        return None;
    }

    let option = |expiry: Duration, cut_off| {
        let mut text = format!("--expiry {expiry:?}");
        if expiry > max_expiry {
            text += &format!(" and --max-expiry {expiry:?}");
            if has_pause {
                text += &format!(
                    " (a failover then pauses new locks for {})",
                    in_words(pause(cut_off, expiry))
                );
            }
        }
        text
    };
    let note = |message, fix: String| {
        Some(Finding::new(Severity::Note, "slow_failover", message).with_fix(fix))
    };
    let setting = detector.setting();
    let message = format!(
        "if a primary crashes, holders may lose locks with an expiry of less than {least:?}"
    );
    let (tuned_down_after, tuned_cut_off, settings) = match detector {
        Detector::Sentinels => (
            Duration::from_secs(2),
            TUNED_PRIMARY,
            TUNE_SENTINELS.to_owned(),
        ),
        Detector::Cluster => (
            TUNED_NODE_TIMEOUT,
            TUNED_CLUSTER,
            advice::set_node_timeout(TUNED_NODE_TIMEOUT),
        ),
        Detector::Provider => {
            let message = format!("{message} plus twice the duration of the failover");
            let mut fix = format!("use at least {}", option(least, cut_off));
            if cut_off > TUNED_PRIMARY {
                fix += &format!(
                    "; or {TUNE_PRIMARY}; then write failover={TUNED_PRIMARY:?} in the URL"
                );
            }
            return note(message, fix);
        }
    };

    let message = format!("{message} ({setting} {})", down_after.as_millis());
    let fix = if down_after > tuned_down_after || cut_off > tuned_cut_off {
        let tuned_expiry = detector.least_expiry(tuned_down_after, tuned_cut_off);
        format!(
            "use {}; or {settings}; then use {}",
            option(least, cut_off),
            option(tuned_expiry, tuned_cut_off)
        )
    } else {
        format!("use {}", option(least, cut_off))
    };
    note(message, fix)
}

/// These two leave the commands to the page, because `doctor`'s line on the pause has them already.
const TUNE_PRIMARY: &str = "follow docs/reference/failovers.md#require-replicas, which needs two replicas, and stops \
     all writes while too few are up";
const TUNE_SENTINELS: &str = "follow docs/reference/failovers.md#settings-for-the-servers, which needs two replicas, stops \
     all writes while too few are up, and fails over after a stall of 2s, but never if the \
     sentinels are down for 20s too";

const TUNED_NODE_TIMEOUT: Duration = Duration::from_secs(1);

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
                seconds(expiry),
                seconds(10),
                true,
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
            format!(
                "use --expiry 30s and --max-expiry 30s (a failover then pauses new locks for 36 s); \
                 or {}; then use --expiry 10s",
                advice::set_node_timeout(seconds(1))
            )
        );
        assert_eq!(
            found(Detector::Sentinels, 1, 3, 8).as_deref(),
            Some(
                "use --expiry 13s and --max-expiry 13s (a failover then pauses new locks for 16 s)"
            )
        );
    }
}
