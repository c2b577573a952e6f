//! Keeps the default pause of a single server from counting against `--try` and `--wait`. They limit
//! the wait for a holder, and a scheduler's call should not fail because the server has just started.

use std::time::{Duration, Instant};

use redsync::{Error, ErrorKind, NodeError, Wait};
use tokio::time::sleep;

use super::Waiting;

impl Waiting<'_> {
    /// Calls `locking` with the limit of the arguments. If a short pause has used up some of that limit,
    /// calls it again after the pause, with the time that it has lost.
    pub(super) async fn outlast_pauses<T>(
        &self,
        locking: impl AsyncFn(Wait) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut limit = match self.args.wait() {
            _ if self.args.gives_up_at_once() => Duration::ZERO,
            Some(limit) => limit,
            None => return locking(Wait::forever()).await,
        };

        let mut paused = Duration::ZERO;
        loop {
            let began = Instant::now();
            // A try uses `lock` too, because `try_lock` does not return the holder.
            let wait = match limit {
                Duration::ZERO => Wait::tries(1),
                limit => Wait::up_to(limit).with_whole_first_try(),
            };
            let error = match locking(wait).await {
                Err(error) if may_be_due_to_pause(&error, limit) => error,
                outcome => return outcome,
            };

            let took = began.elapsed();
            let Some((overlap, left)) = self.pause_since(took) else {
                return Err(error);
            };
            paused += overlap + left;
            if paused > LONGEST_PAUSE {
                return Err(error);
            }

            limit = limit.saturating_sub(took.saturating_sub(overlap));
            sleep(left + MARGIN).await;
        }
    }

    /// Returns how much of the last `time` was a pause, and how much of that pause is left. `None` if
    /// there was none in that time.
    fn pause_since(&self, time: Duration) -> Option<(Duration, Duration)> {
        let pause = self.client.redsync.default_pause(self.lease())?;
        let since_its_end = pause.age.saturating_sub(pause.length);
        let overlap = pause.age.min(time).checked_sub(since_its_end)?;
        Some((overlap, pause.length.saturating_sub(pause.age)))
    }
}

/// A try that finds a holder has its answer. A wait may have needed the time of the pause.
fn may_be_due_to_pause(error: &Error, limit: Duration) -> bool {
    let is_withheld = matches!(error.nodes(), [NodeError::Withheld { .. }]);
    is_withheld || (error.kind() == ErrorKind::Taken && !limit.is_zero())
}

/// A call waits out pauses of this length in all.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The next request must be sent after the pause's end.
const MARGIN: Duration = Duration::from_millis(50);
