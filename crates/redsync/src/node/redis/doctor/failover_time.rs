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
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::info::field;
use crate::node::redis::dialect::replies::last_text;
use crate::node::redis::route::Route;
use crate::node::redis::route::failover::Detector;
use crate::protocol::Expiry;
use crate::protocol::words::in_words;

/// Returns the pause after a failover, and what would shorten it. `cut_off` is how long a former primary
/// may go on granting, if the server has the failover guard.
pub(super) fn failover_pause(
    route: &Route,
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
    let (tuned, setting) = match route.has_shards() {
        true => (TUNED_CLUSTER, CLUSTER_SETTINGS),
        false => (TUNED_PRIMARY, PRIMARY_SETTINGS),
    };
    let shorter = in_words(pause(tuned, max_expiry));
    let advice = if cut_off <= tuned {
        "a lower --max-expiry and --expiry on every client would shorten that".to_owned()
    } else if shows_settings && route.failover() == Failover::Possible(None) {
        format!("{setting} would make it {shorter}")
    } else {
        format!("{setting}, and then failover={tuned:?} in the URL, would make it {shorter}")
    };
    Some((pause(cut_off, max_expiry), Some(advice)))
}

/// Includes the default allowance for drift.
fn pause(cut_off: Duration, max_expiry: Duration) -> Duration {
    cut_off + max_expiry + max_expiry / 100
}

/// Returns a note if the failover guard relies on a short `cut_off` that the server's settings do not keep.
/// That time comes from the URL, or from a lowered `min-replicas-max-lag`.
pub(super) async fn unbacked_cut_off(
    route: &Route,
    info: &str,
    cut_off: Option<Duration>,
) -> Option<Finding> {
    let cut_off = cut_off?;
    let setting = async |name: &str| {
        let shown = route.execute(Command::new("CONFIG").arg("GET").arg(name));
        last_text(shown.await).ok()?.parse::<u64>().ok()
    };

    let fix = if route.has_shards() {
        let timeout = Duration::from_millis(setting(Detector::Cluster.setting()).await?);
        (cut_off < timeout).then(|| "write failover=on".to_owned())?
    } else if cut_off < DEFAULT_PRIMARY {
        // The server shows this field if min-replicas-to-write is set.
        let needs_replicas = field(info, "min_slaves_good_slaves").is_some();
        let lag = setting("min-replicas-max-lag").await;
        if needs_replicas && lag.is_none_or(|lag| lag.saturating_add(2) <= cut_off.as_secs()) {
            return None;
        }
        let time = cut_off.max(TUNED_PRIMARY);
        format!(
            "write failover={DEFAULT_PRIMARY:?}; or set {PRIMARY_SETTINGS}, and write failover={time:?}"
        )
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
/// do not show their settings.
pub(crate) async fn slow_failover(
    route: &Route,
    expiry: Expiry,
    max_expiry: Expiry,
    has_pause: bool,
) -> Option<Finding> {
    let (detector, silence, cut_off) = route.failover_settings().await?;
    check_expiry(
        detector,
        silence,
        cut_off,
        expiry.as_duration(),
        max_expiry.as_duration(),
        has_pause,
    )
}

fn check_expiry(
    detector: Detector,
    silence: Duration,
    cut_off: Duration,
    expiry: Duration,
    max_expiry: Duration,
    has_pause: bool,
) -> Option<Finding> {
    let least = detector.least_expiry(silence, cut_off);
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
    let (tuned_silence, tuned_cut_off, settings) = match detector {
        Detector::Sentinels => (
            Duration::from_secs(2),
            TUNED_PRIMARY,
            format!("{PRIMARY_SETTINGS}, set {SENTINEL_SETTINGS}"),
        ),
        Detector::Cluster => (
            Duration::from_secs(1),
            TUNED_CLUSTER,
            CLUSTER_SETTINGS.to_owned(),
        ),
        Detector::Provider => {
            let message = format!("{message} plus twice the duration of the failover");
            let mut fix = format!("use at least {}", option(least, cut_off));
            if cut_off > TUNED_PRIMARY {
                fix += &format!(
                    "; or set {PRIMARY_SETTINGS}, and then write failover={TUNED_PRIMARY:?} in the URL"
                );
            }
            return note(message, fix);
        }
    };

    let message = format!("{message} ({setting} {})", silence.as_millis());
    let fix = if silence > tuned_silence || cut_off > tuned_cut_off {
        let tuned_expiry = detector.least_expiry(tuned_silence, tuned_cut_off);
        format!(
            "set {settings}, and use {}; or use {}",
            option(tuned_expiry, tuned_cut_off),
            option(least, cut_off)
        )
    } else {
        format!("use {}", option(least, cut_off))
    };
    note(message, fix)
}

/// The lag has no effect unless the primary needs a replica. A promoted replica then needs another one.
const PRIMARY_SETTINGS: &str =
    "min-replicas-to-write 1 and min-replicas-max-lag 1 on a primary and two replicas";
const CLUSTER_SETTINGS: &str = "cluster-node-timeout 1000";

/// With a shorter time, the sentinels sometimes replace the new primary too. After a split vote, they wait
/// for twice `failover-timeout`, which is six minutes by default.
const SENTINEL_SETTINGS: &str =
    "down-after-milliseconds 2000 and failover-timeout 10000 on the sentinels";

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
        let found = |detector: Detector, silence, cut_off, expiry| {
            let found = check_expiry(
                detector,
                seconds(silence),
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
            found(Detector::Cluster, 5, 6, 8).as_deref(),
            Some(
                "set cluster-node-timeout 1000, and use --expiry 10s; or use --expiry 30s and --max-expiry 30s \
                 (a failover then pauses new locks for 36 s)"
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
