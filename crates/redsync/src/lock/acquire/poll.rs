//! Waits for a lock by repeated tries, without a queue.

use std::sync::Arc;

use crate::engine::Engine;
use crate::engine::settings::Settings;
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::protocol::{Instant, RetryDelay};
use crate::random;
use crate::runtime::cold::Cold;
use crate::wait::{TryLimit, WaitLimit};

use super::CallSoFar;
use super::report::{Tries, WaitWarnings};
use super::split_vote::try_once;

/// Polls for the lock, as Go's redsync does: until a try succeeds, or until the time or the tries
/// that `settings` allow are used up. Sleeps for `delay` between two tries, and counts each in
/// `tries`.
///
/// Cancel safe: if the caller drops this future, a background task releases what the nodes granted.
#[inline(never)]
pub(super) fn poll<'a>(
    engine: &'a Arc<Engine>,
    settings: &'a Arc<Settings>,
    delay: &'a RetryDelay,
    so_far: Option<CallSoFar>,
    began: Instant,
    tries: &'a mut Tries,
) -> Cold<'a, Result<Guard, Error>> {
    Box::pin(try_until_limit(
        engine, settings, delay, so_far, began, tries,
    ))
}

async fn try_until_limit(
    engine: &Arc<Engine>,
    settings: &Arc<Settings>,
    delay: &RetryDelay,
    so_far: Option<CallSoFar>,
    began: Instant,
    tries: &mut Tries,
) -> Result<Guard, Error> {
    let deadline = settings.options.wait.end(began);
    // When the current series of tries without a quorum began.
    let mut unreachable_since: Option<Instant> = None;
    let mut last_error: Option<Error> = None;
    let mut restart_waits = 0_u32;
    let mut warnings = WaitWarnings::default();
    // The first try of a call for several locks counts for each of them.
    let mut counted_tries = u32::from(so_far.is_some());
    let mut refusal = so_far.and_then(|so_far| so_far.refusal);

    loop {
        let try_began = engine.clock.now();
        let error = match refusal.take() {
            Some(error) => error,
            None => {
                counted_tries = counted_tries.saturating_add(1);
                tries.count = tries.count.saturating_add(1);
                let limit = if tries.count == 1 {
                    settings.options.wait.first_try(began)
                } else {
                    TryLimit::later(deadline)
                };
                match try_once(engine, settings, limit).await {
                    Ok(guard) => return Ok(guard),
                    Err(error) => error,
                }
            }
        };

        tries.note_refusal(&error, engine.quorum);
        let now = engine.clock.now();
        let is_over = deadline.is_some_and(|deadline| now >= deadline);
        if error.is_permanent() {
            return Err(error);
        }
        if settings.limit != WaitLimit::Tries(1) {
            warnings.warn_of_data(&settings.name, &error);
        }
        warnings.warn_of_restart(settings, &error);

        let wait = error.wait_for_restarted();
        if wait.is_some() {
            // The restarted nodes will vote soon, so this counts neither as a try nor as an outage.
            counted_tries -= 1;
            restart_waits = restart_waits.saturating_add(1);
            unreachable_since = None;
            last_error = Some(error);
        } else if error.is_outage() {
            let since = *unreachable_since.get_or_insert(try_began);
            if settings.limit == WaitLimit::Unbounded
                && now.saturating_since(since) > settings.expiry()
            {
                return Err(error);
            }
            // If the deadline cut this try short, the previous error is more informative.
            if !(is_over && last_error.is_some()) {
                last_error = Some(error);
            }
        } else {
            unreachable_since = None;
            last_error = Some(error);
        }

        let is_last = match settings.limit {
            // One try means: do not wait.
            WaitLimit::Tries(1) => true,
            WaitLimit::Tries(max_tries) => counted_tries >= max_tries || restart_waits >= max_tries,
            WaitLimit::UpTo(_) => is_over,
            WaitLimit::Unbounded => false,
        };
        if is_last && let Some(error) = last_error {
            return Err(error);
        }

        let pause_end =
            now + wait.unwrap_or_default() + delay.after(counted_tries.max(1), random::number());
        match deadline {
            // A try that starts after the end cannot be answered in time.
            Some(deadline) if pause_end >= deadline => {
                engine.pause_until(deadline).await?;
                if let Some(error) = last_error {
                    return Err(error);
                }
            }
            _ => engine.pause_until(pause_end).await?,
        }
    }
}
