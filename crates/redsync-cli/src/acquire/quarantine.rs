//! Keeps the default quarantine of a single server from counting against `--try` and `--wait`. They limit
//! the wait for a holder, and a scheduler's call should not fail because the server has just started.

use std::cell::Cell;
use std::time::{Duration, Instant};

use redsync::{Error, ErrorKind, NodeError, Wait};
use redsync_proto::{QuarantineRule, Uptime};
use tokio::time::sleep;

use super::{INSPECT_INTERVAL, Waiting};

impl Waiting<'_> {
    /// Calls `locking` with the limit of the arguments. If a quarantine has used up some of that limit while the
    /// lock was free, calls it again with the time that it has lost.
    pub(super) async fn outlast_quarantines<T>(
        &self,
        locking: impl AsyncFn(Wait) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut limit = match self.args.wait() {
            _ if self.args.gives_up_at_once() => Duration::ZERO,
            Some(limit) => limit,
            None => return locking(Wait::forever()).await,
        };

        let mut first_quarantine = None;
        loop {
            let (began, lost) = (Instant::now(), Cell::default());
            // A try uses `lock` too, because `try_lock` does not return the holder.
            let wait = match limit {
                Duration::ZERO => Wait::tries(1),
                limit => Wait::up_to(limit).with_whole_first_try(),
            };
            let error = tokio::select! {
                biased;
                outcome = locking(wait) => match outcome {
                    Ok(locked) => return Ok(locked),
                    Err(error) => error,
                },
                never = self.count_free_quarantine(&lost), if !limit.is_zero() => never,
            };

            limit = limit.min(lost.get());
            let is_default = self.client.redsync.has_default_pause();
            let left = match error.nodes() {
                [
                    NodeError::Withheld {
                        wait: Some(left), ..
                    },
                ] if is_default => *left,
                _ if error.kind() == ErrorKind::Taken && !limit.is_zero() => continue,
                _ => return Err(error),
            };
            // A server that restarts again and again must not keep the call forever.
            if first_quarantine.get_or_insert_with(Instant::now).elapsed() + left
                > QuarantineRule::LONGEST
            {
                return Err(error);
            }
            let interval = INSPECT_INTERVAL.saturating_sub(began.elapsed());
            sleep(interval.min(left + MARGIN)).await;
        }
    }

    /// Adds to `time` for how long only the quarantine keeps the lock from being granted.
    async fn count_free_quarantine(&self, time: &Cell<Duration>) -> ! {
        // The first request connects, and so finds the quarantine.
        sleep(MARGIN).await;
        let rule = self
            .quarantine_rule()
            .filter(|rule| rule.mode().is_default());
        loop {
            if let Some(rule) = rule
                && let Some(left) = rule
                    .quarantine(self.client.server_run(), Uptime::Unbroken)
                    .left()
                && let (_, Ok(inspection)) = self.inspect().await
                && inspection
                    .holder()
                    .is_none_or(|it| self.tokens.contains(it.token()))
            {
                time.set(time.get() + left.min(INSPECT_INTERVAL));
            }
            sleep(INSPECT_INTERVAL).await;
        }
    }
}

/// The next request must be sent after the quarantine's end.
const MARGIN: Duration = Duration::from_millis(50);
