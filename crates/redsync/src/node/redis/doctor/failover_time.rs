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
        true => (TUNED_CLUSTER, "cluster-node-timeout 1000"),
        false => (TUNED_PRIMARY, "min-replicas-max-lag 1"),
    };
    let shorter = in_words(pause(tuned, max_expiry));
    let advice = if cut_off <= tuned {
        "a lower --max-expiry and --expiry on every client would shorten that".to_owned()
    } else if shows_settings && route.failover() == Failover::Possible(None) {
        format!("{setting} would make it {shorter}")
    } else {
        format!("{setting}, with failover={tuned:?} in the URL, would make it {shorter}")
    };
    Some((pause(cut_off, max_expiry), Some(advice)))
}

/// Includes the default allowance for drift.
fn pause(cut_off: Duration, max_expiry: Duration) -> Duration {
    cut_off + max_expiry + max_expiry / 100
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
    const ADVISED_DETECTION_TIME: Duration = Duration::from_secs(1);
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
    let (usual, more) = match detector {
        Detector::Sentinels => (TUNED_PRIMARY, " and min-replicas-max-lag 1"),
        Detector::Cluster => (TUNED_CLUSTER, ""),
        Detector::Provider => {
            let message = format!("{message} plus twice the duration of the failover");
            let fix = format!(
                "use at least {}, or state when a cut-off primary stops: ?failover=3s",
                option(least, cut_off)
            );
            return note(message, fix);
        }
    };

    let message = format!("{message} ({setting} {})", silence.as_millis());
    let fix = if silence > ADVISED_DETECTION_TIME || cut_off > usual {
        format!(
            "set {setting} 1000{more}, and use {}; or use {}",
            option(detector.least_expiry(ADVISED_DETECTION_TIME, usual), usual),
            option(least, cut_off)
        )
    } else {
        format!("use {}", option(least, cut_off))
    };
    note(message, fix)
}

/// How long a former primary may go on granting, with the settings that the manual advises.
const TUNED_PRIMARY: Duration = Duration::from_secs(3);
const TUNED_CLUSTER: Duration = Duration::from_secs(2);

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
