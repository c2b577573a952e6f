//! Implements one run of a job, from the caller's turn to the report of its outcome.

use std::time::Duration;

use super::attempt::Attempt;
use super::verdict::Guess;
use crate::error::{Error, Lost};
use crate::events;
use crate::lock::guard::Guard;
use crate::lock::pinned_work::pinned;

/// The right to do one run of a job, returned by [`Once::begin`](crate::Once::begin).
///
/// It holds the job's lock. If it is dropped without [`finish`](Turn::finish), the job is not done,
/// and the next caller gets the turn, unless the job runs at most once. For a job with a schedule, operators then see a
/// [crash](crate::inspect::JobOutcome::Crashed), so also finish a turn that runs at most once.
#[derive(Debug)]
#[must_use = "a turn that is dropped leaves the job to the next caller; bind it with `let _turn =`, \
              because `let _ =` drops it at once"]
#[doc(alias = "JobGuard")]
pub struct Turn {
    pub(crate) guard: Guard,
    pub(crate) attempt: Attempt,
}

/// # Working and finishing
impl Turn {
    /// Runs `work` while the lock is held; see [`Guard::run`].
    ///
    /// Tasks, threads and child processes that the work starts do not stop with it; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lock is lost before `work` completes. Another caller may then do the job.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    pub async fn run<W: Future>(&self, work: W) -> Result<W::Output, Lost> {
        self.guard
            .run(pinned!(work))
            .await
            .inspect_err(|lost| self.attempt.log_loss(lost))
    }

    /// Records that the job has run, and releases the lock.
    ///
    /// # Errors
    ///
    /// * [`Error::NoQuorum`] if the job cannot be recorded for as long as the lock's expiry. The
    ///   next caller may do it again.
    /// * [`Error::Lost`] and others as [`Guard::unlock`]. The job is recorded, but another caller
    ///   may have done it too.
    ///
    /// # Cancel safety
    ///
    /// If dropped midway, the job may be recorded or not. The lock is released.
    pub async fn finish(self) -> Result<(), Error> {
        self.attempt.end(None, self.guard.unlock()).await?
    }

    /// Returns a future that makes the job due again, although it was recorded by
    /// [`at_most_once`](crate::Once::at_most_once). Await it only if no part of the work has begun, and before
    /// you release the lock. For any other job, it does nothing.
    ///
    /// The future does not borrow the turn, so it outlasts [`split`](Turn::split).
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] if the record cannot be removed for as long as the lock's expiry.
    ///
    /// # Cancel safety
    ///
    /// If dropped midway, the record may be removed or not.
    pub fn withdraw(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.attempt.withdraw()
    }

    /// The failure reason that is stored when the work returns an error. The error's own text may
    /// contain secrets.
    pub(crate) const ERROR: &str = "it returned an error";

    /// Releases the lock after work that has failed.
    pub(crate) async fn fail(self, reason: &str) -> Result<(), Error> {
        let failure = Some((None, reason));
        self.attempt.end(failure, self.guard.unlock()).await?
    }

    /// Releases the lock after the work, and records the job if it `has_succeeded`. The caller gets
    /// the work's result in any case.
    pub(crate) async fn end(self, has_succeeded: bool) {
        let ended = if has_succeeded {
            self.finish().await
        } else {
            events::job_failed(self.guard.name());
            self.fail(Self::ERROR).await
        };

        events::released_after_work(ended);
    }
}

/// # About this run
impl Turn {
    /// Returns the scheduled time of this run, as the time since 1970 in UTC. With a schedule, it
    /// is the run's id.
    ///
    /// With a period, it is the caller's arrival, rounded down to a multiple of the period. A
    /// caller that is slightly early, by up to 1/11 of the period, gets the next multiple instead.
    /// So for an hourly job, each arrival from 09:55 to 10:54 gives 10:00.
    ///
    /// It is the same for all callers that arrive together. Two runs may have the same time, as on
    /// the day when clocks go forward. The lock's [fencing token](crate::Mutex::fenced)
    /// distinguishes them.
    pub fn scheduled(&self) -> Duration {
        self.attempt.scheduled
    }

    /// Returns why the caller got the turn although the job may have run, or `None` if the nodes
    /// know that it is due.
    pub const fn guess(&self) -> Option<Guess> {
        self.attempt.guess
    }

    /// Returns the previous scheduled time, if that has passed without a run. It is not caught up,
    /// and neither are any missed times before it. Skipped and paused times do not count.
    pub const fn missed(&self) -> Option<Duration> {
        self.attempt.missed
    }

    /// Returns false if the Redis user may not read the job's retries, skips and
    /// [pauses](crate::Redsync::pause_job). This caller then ignores them.
    pub fn has_read_orders(&self) -> bool {
        self.attempt.has_read_orders()
    }

    /// Returns the lock that the job runs under.
    pub const fn guard(&self) -> &Guard {
        &self.guard
    }
}

/// # Taking the turn apart
impl Turn {
    /// Ends the turn without recording anything, and returns the lock.
    pub fn into_guard(self) -> Guard {
        self.guard
    }

    /// Splits the turn into its lock and a future that records the job as done. So the lock can
    /// move into [`Guards`](crate::Guards), for example.
    ///
    /// Await the future after the work and before you release the lock. It has the same errors and
    /// cancel safety as [`finish`](Turn::finish). If you drop it, nothing is recorded.
    pub fn split(self) -> (Guard, impl Future<Output = Result<(), Error>> + Send) {
        let Self { guard, attempt } = self;
        (guard, attempt.succeed())
    }

    /// Returns the lock, and the attempt that the caller must end. The `redsync` command uses this, because it
    /// releases the lock in its own way, and knows an exit code.
    #[doc(hidden)]
    pub fn into_parts(self) -> (Guard, Attempt) {
        (self.guard, self.attempt)
    }
}
