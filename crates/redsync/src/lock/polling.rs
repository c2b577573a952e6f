//! Waiting for a lock by trying again and again, as Go's redsync does.

use std::sync::Arc;

use crate::error::{Error, ErrorKind};
use crate::events;
use crate::leases::Core;
use crate::lock::guard::Guard;
use crate::lock::settling::try_once;
use crate::protocol::{Instant, RetryDelay};
use crate::settings::Settings;
use crate::wait::Patience;

/// Tries to acquire the lock until it succeeds, until `end`, or until the tries that `settings` allow are over. Pauses for
/// `delay` between two tries. Counts each try in `tries`.
///
/// Cancel safe: dropped at any point, the background releases what the nodes granted.
pub(crate) async fn poll(
    core: &Arc<Core>,
    settings: &Arc<Settings>,
    delay: &RetryDelay,
    end: Option<Instant>,
    tries: &mut u32,
) -> Result<Guard, Error> {
    // Since when no quorum could be reached, and the error to end with.
    let mut unreachable_since: Option<Instant> = None;
    let mut verdict: Option<Error> = None;
    let (mut counted, mut waits, mut has_told) = (0_u32, 0_u32, false);
    let mut has_warned = settings.patience == Patience::Tries(1);
    loop {
        counted = counted.saturating_add(1);
        *tries = tries.saturating_add(1);
        let begun = core.clock.now();
        // The limit does not cut the first try short.
        let error = match try_once(core, settings, end.filter(|_| *tries > 1)).await {
            Ok(guard) => return Ok(guard),
            Err(error) => error,
        };
        let now = core.clock.now();
        let is_over = end.is_some_and(|end| now >= end);
        let is_final = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Runtime | ErrorKind::ShutDown);
        if is_final || error.remedy().is_some() {
            // No further try can end differently.
            return Err(error);
        }
        has_warned = has_warned || events::waits_behind_data(&settings.name, &error);
        let wait = error.wait_for_restarted();
        if let Some(wait) = wait {
            // The nodes will vote soon. So this counts as no try, and as no failure to reach them.
            if !has_told {
                events::waits_for_restarted(&settings.name, wait, &error);
                has_told = true;
            }
            counted -= 1;
            waits = waits.saturating_add(1);
            unreachable_since = None;
            verdict = Some(error);
        } else if matches!(error.kind(), ErrorKind::NoQuorum | ErrorKind::ValidityExhausted) {
            let since = *unreachable_since.get_or_insert(begun);
            if settings.patience == Patience::Unbounded && now.saturating_since(since) > settings.expiry() {
                return Err(error);
            }
            // A try that the deadline cut short says less than an earlier one.
            if !(is_over && verdict.is_some()) {
                verdict = Some(error);
            }
        } else {
            unreachable_since = None;
            verdict = Some(error);
        }
        let is_last = match settings.patience {
            // One try means: do not wait.
            Patience::Tries(1) => true,
            Patience::Tries(most) => counted >= most || waits >= most,
            Patience::UpTo(_) => is_over,
            Patience::Unbounded => false,
        };
        if is_last && let Some(error) = verdict {
            return Err(error);
        }
        let pause_end = now + wait.unwrap_or_default() + delay.after(counted.max(1), rand::random());
        match end {
            // A try that starts after the end cannot be answered in time.
            Some(end) if pause_end >= end => {
                core.clock.sleep_until(end).await;
                if let Some(error) = verdict {
                    return Err(error);
                }
            }
            _ => core.clock.sleep_until(pause_end).await,
        }
    }
}
