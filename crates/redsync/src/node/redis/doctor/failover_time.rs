//! Checks whether the expiry outlasts a failover, whose duration `route::failover` estimates.
//!
//! After a crash, a holder keeps its lock if it extends its lease on the new primary in time. It
//! has half of the expiry for that: at worst, a third is over when the primary fails, and
//! `redsync run` ends its command when a sixth is left. That half must cover the time until a
//! replica takes over, plus the time for which a cut-off former primary may go on granting.

use std::time::Duration;

use super::finding::{Finding, Severity};
use crate::node::redis::route::Route;
use crate::node::redis::route::failover::Detector;
use crate::protocol::Expiry;

/// Returns a finding if a failover may take longer than a lease lasts. `None` also if the servers
/// do not show their settings.
pub(crate) async fn slow_failover(
    route: &Route,
    expiry: Expiry,
    max_expiry: Expiry,
) -> Option<Finding> {
    let (detector, silence, cut_off) = route.failover_settings().await?;
    check_expiry(
        detector,
        silence,
        cut_off,
        expiry.as_duration(),
        max_expiry.as_duration(),
    )
}

fn check_expiry(
    detector: Detector,
    silence: Duration,
    cut_off: Duration,
    expiry: Duration,
    max_expiry: Duration,
) -> Option<Finding> {
    const SILENCE: Duration = Duration::from_secs(1);
    let least = detector.least_expiry(silence, cut_off);
    if least <= expiry {
        return None;
    }

    let option = |expiry: Duration| {
        if expiry > max_expiry {
            format!("--expiry {expiry:?} and --max-expiry {expiry:?}")
        } else {
            format!("--expiry {expiry:?}")
        }
    };
    let setting = detector.setting();
    let message = format!(
        "if a primary crashes, holders may lose locks with an expiry of less than {least:?}"
    );
    let (usual, more) = match detector {
        Detector::Sentinels => (Duration::from_secs(3), " and min-replicas-max-lag 1"),
        Detector::Cluster => (Duration::from_secs(2), ""),
        Detector::Provider => {
            let message = format!("{message} plus twice the duration of the failover");
            let fix = format!(
                "use at least {}, or state when a cut-off primary stops: ?failover=3s",
                option(least)
            );
            return Some(Finding::new(Severity::Note, "slow_failover", message).with_fix(fix));
        }
    };

    let message = format!("{message} ({setting} {})", silence.as_millis());
    let fix = if silence > SILENCE || cut_off > usual {
        format!(
            "set {setting} 1000{more}, and use {}; or use {}",
            option(detector.least_expiry(SILENCE, usual)),
            option(least)
        )
    } else {
        format!("use {}", option(least))
    };
    Some(Finding::new(Severity::Note, "slow_failover", message).with_fix(fix))
}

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
                "set cluster-node-timeout 1000, and use --expiry 10s; or use --expiry 30s and --max-expiry 30s"
            )
        );
        assert_eq!(
            found(Detector::Sentinels, 1, 3, 8).as_deref(),
            Some("use --expiry 13s and --max-expiry 13s")
        );
    }
}
