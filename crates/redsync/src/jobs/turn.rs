//! Implements one run of a job, from the caller's turn to the record of its outcome.

use std::sync::Arc;
use std::time::Duration;

use super::early_record::{EarlyRecord, Unstarted};
use super::notes::AttemptLog;
use super::run_records::{Guess, Rule, RunRecords};
use crate::error::{Error, Lost};
use crate::events;
use crate::lock::guard::Guard;
use crate::lock::pinned_work::pinned;
use crate::protocol::Instant;

/// The right to do one run of a job, returned by [`Once::begin`](crate::Once::begin).
///
/// It holds the job's lock. If it is dropped without [`finish`](Turn::finish), the job is not done,
/// and the next caller gets the turn. For a job with a schedule, operators then see a
/// [crash](crate::inspect::JobOutcome::Crashed), so also finish a turn that runs at most once.
#[derive(Debug)]
#[must_use = "a turn that is dropped leaves the job to the next caller; bind it with `let _turn =`, \
              because `let _ =` drops it at once"]
#[doc(alias = "JobGuard")]
pub struct Turn {
    pub(super) guard: Guard,
    pub(super) record: PendingRecord,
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
            .inspect_err(|lost| self.record.note_loss(lost))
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
        self.record.write().await?;

        // The note must not delay the release, or the lock could be lost meanwhile.
        let (released, ()) = tokio::join!(self.guard.unlock(), self.record.note_success());
        released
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
        self.record.withdraw()
    }

    /// The failure reason that is noted when the work returns an error. The error's own text may
    /// contain secrets.
    pub(super) const ERROR: &str = "it returned an error";

    /// Releases the lock after work that has failed.
    pub(super) async fn fail(self, reason: &str) -> Result<(), Error> {
        // The lock is released in any case.
        if let Some(early) = self.record.standing() {
            _ = early.put_back().await;
        }
        let Some(log) = &self.record.log else {
            return self.guard.unlock().await;
        };

        let (released, ()) = tokio::join!(self.guard.unlock(), log.failed(None, reason));
        released
    }

    /// Leaves it to the caller to note the outcome. The `redsync` command uses this, because it
    /// knows the exit code.
    #[doc(hidden)]
    pub const fn take_log(&mut self) -> Option<AttemptLog> {
        self.record.log.take()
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
    /// the day when clocks go forward. The [fence](crate::Mutex::fenced) of the lock distinguishes
    /// them.
    pub fn scheduled(&self) -> Duration {
        self.record.scheduled
    }

    /// Returns why the caller got the turn although the job may have run, or `None` if the nodes
    /// know that it is due.
    pub const fn guess(&self) -> Option<Guess> {
        self.record.guess
    }

    /// Returns false if the user may not read the job's [orders](crate::Redsync::pause_job), so that none
    /// holds for this caller.
    pub fn has_read_orders(&self) -> bool {
        self.record.has_read_orders()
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
        let Self { guard, record } = self;
        (guard, record.write_and_note())
    }

    #[cfg(feature = "blocking")]
    pub(crate) fn into_parts(self) -> (Guard, PendingRecord) {
        (self.guard, self.record)
    }

    #[cfg(feature = "blocking")]
    pub(crate) const fn from_parts(guard: Guard, record: PendingRecord) -> Self {
        Self { guard, record }
    }
}

/// A run that is to be recorded after the work.
#[derive(Debug)]
pub(crate) struct PendingRecord {
    pub(super) records: RunRecords,
    pub(super) began: Instant,
    pub(crate) scheduled: Duration,
    pub(crate) guess: Option<Guess>,
    /// With `at_most_once`, the record that was written before the work.
    pub(super) early: Option<Arc<EarlyRecord>>,
    pub(super) log: Option<AttemptLog>,
}

impl PendingRecord {
    /// As [`write`](Self::write), for a caller that releases the lock itself. Notes the success in
    /// the background.
    pub(crate) async fn write_and_note(self) -> Result<(), Error> {
        self.write().await?;

        if let Some(log) = self.log {
            self.records
                .engine
                .tasks
                .run_cold(async move { log.succeeded().await });
        }
        Ok(())
    }

    pub(crate) fn has_read_orders(&self) -> bool {
        (self.records.basis.as_ref()).is_none_or(|basis| basis.has_read_order)
    }

    async fn note_success(&self) {
        if let Some(log) = &self.log {
            log.succeeded().await;
        }
    }

    /// Notes in the background that the attempt has failed, because its lock was lost.
    pub(crate) fn note_loss(&self, lost: &Lost) {
        let Some(log) = self.log.clone() else { return };

        let reason = loss_note(lost);
        self.records
            .engine
            .tasks
            .run_cold(async move { log.failed(None, &reason).await });
    }

    /// Records the job after the work, unless a record from before the work still keeps it from
    /// being due.
    pub(crate) async fn write(&self) -> Result<(), Error> {
        let is_current = match self.records.rule {
            Rule::Period(period) => self.records.engine.clock.now() < self.began + period.length(),
            Rule::Time(_) => true,
        };
        match self.standing() {
            // The release must not overtake the record's return after a loss of data.
            Some(early) if is_current => early.put_back().await,
            _ => self.records.write(self.began).await,
        }
    }

    /// Returns the record from before the work, unless it was withdrawn.
    fn standing(&self) -> Option<&EarlyRecord> {
        self.early.as_deref().filter(|early| !early.is_withdrawn())
    }

    /// See [`Turn::withdraw`].
    pub(crate) fn withdraw(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (early, began) = (self.early.clone(), self.began);
        async move {
            match early {
                Some(early) => early.withdraw(began).await,
                None => Ok(()),
            }
        }
    }

    /// Returns what the work must [begin](Unstarted::begin) with, because the lock may be lost just before.
    pub(crate) fn unstarted(&self) -> Unstarted {
        Unstarted::new(self.early.clone())
    }
}

/// Returns the failure reason that is noted when a job's lock is lost.
pub(super) fn loss_note(lost: &Lost) -> String {
    format!("its lock was lost: {}", lost.reason.text())
}
