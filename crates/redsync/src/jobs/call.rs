//! Leads one call of a job from its arrival to its turn (protocol §12).
//!
//! The caller reads the run records, and leaves if the job has run. Otherwise it takes the job's lock, and reads
//! them again, because another caller may have run the job meanwhile.

use std::sync::Arc;
use std::time::Duration;

use super::early_record::Start;
use super::job_state::JobNotes;
use super::notes::{AttemptLog, NoteWriter};
use super::probe::Probe;
use super::run_records::{Arrival, Due, Guess, JobStatus, Rule, RunRecords, SkipReason, Undecided};
use super::{Once, PendingRecord, Turn};
use crate::admin::inspect::LockState;
use crate::engine::settings::Settings;
use crate::error::Error;
use crate::events;
use crate::lock::acquire::acquire;
use crate::lock::guard::Guard;
use crate::lock::mutex::Mutex;
use crate::node::replica_wait::REPLICATION_TIME;
use crate::protocol::{Instant, InvalidOption};
use crate::wait::{TryLimit, Wait};

/// # For a caller that takes the job's lock itself
impl Once {
    /// Performs the first half of [`begin`](Once::begin), for a caller that takes the job's lock
    /// itself. Returns `None` if the job has run. With [`at_most_once`](Once::at_most_once), it waits until the
    /// replicas keep up.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOption`], and [`Error::NoQuorum`] if the nodes lost their data and waiting
    /// for the lock cannot help, if they have not answered at the limit of the wait, or if
    /// their replicas lag for that long.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn call(&self) -> Result<Option<JobCall>, Error> {
        let job = self.for_this_call()?;
        let records = job.records()?;
        let mut arrival = Arrival {
            at: records.engine.enter_runtime()?,
            is_called: None,
            has_waited_out_doubt: false,
        };

        let mut queried = records.query_once(None).await;

        // This machine's clock may be slightly ahead of the nodes' clocks. Wait for them to catch
        // up.
        if let Err(Undecided {
            error,
            early_by: Some(early_by),
            ..
        }) = queried
        {
            records.wait_for_clocks(early_by, error).await?;
            queried = records.query_once(None).await;
        }

        // Nodes that lost their data cannot decide yet. Continue only if waiting can help.
        if let Err(Undecided {
            wait: Some(wait), ..
        }) = queried
        {
            if let Some(end) = records.decidable_at(wait) {
                // Treats the caller as arriving at the moment when the nodes can decide.
                arrival.at = end;
                arrival.has_waited_out_doubt = true;
            } else if records.within_limit(self.is_idle(&records)).await == Some(true) {
                // A holder may have recorded a run and released the lock since the first query.
                queried = match records.query_once(None).await {
                    Err(Undecided {
                        error,
                        wait: Some(_),
                        ..
                    }) => return Err(error),
                    queried => queried,
                };
            }
        }

        // If the nodes cannot decide yet, the caller queries them again under the lock.
        let mut found_due = None;
        match queried {
            Ok(status) => {
                // If this fails, the job may be due early.
                records.within_limit(records.record_call(&status)).await;

                let Some(due) = job.settle(&records, &status).await else {
                    return Ok(None);
                };
                arrival.is_called = Some(due.is_called);
                found_due = Some(due);
            }
            Err(Undecided { error, .. })
                if records.engine.time_until(records.limit.end()).is_zero() =>
            {
                return Err(error);
            }
            Err(_) => {}
        }

        let mut call = JobCall {
            job,
            arrival,
            came_in: found_due.as_ref().map(|due| due.time),
            probe: None,
        };
        // A job that may be waiting for its day needs no replicas yet.
        if let Some(due) = found_due.filter(|_| self.at_most_once && !call.job.needs_trace()) {
            let probed = tokio::select! {
                biased;
                probed = records.probe(&due, records.end_for_replicas(arrival.at)) => probed,
                // A standby probes when its turn has come.
                false = self.is_idle(&records) => Ok(None),
            };
            call.probe = match probed {
                Ok(probe) => probe,
                Err(_) if call.is_done().await.unwrap_or(false) => return Ok(None),
                Err(error) => return Err(error),
            };
        }
        Ok(Some(call))
    }

    /// Returns true if the job's lock is free, so that no holder is about to record a run.
    async fn is_idle(&self, records: &RunRecords) -> bool {
        let inspection = self.mutex.redsync.inspect(&records.job).await;
        inspection.is_ok_and(|inspection| matches!(inspection.state(), LockState::Free))
    }

    /// Calls the job, and waits for its lock if it may be due. Also returns what is left of the
    /// caller's limit.
    pub(super) async fn call_and_lock(&self) -> Result<Option<(JobCall, Guard, TryLimit)>, Error> {
        let engine = &self.mutex.redsync.engine;
        let wait = &self.mutex.options.wait;
        let began = engine.clock.now();
        let Some(call) = self.call().await? else {
            return Ok(None);
        };

        // The usual time of a probe must not keep a short wait from a free lock.
        let probed = call.probe.map_or_default(|probe| probe.took);
        let began = began + probed.min(REPLICATION_TIME);

        // Without a limit of its own, the caller waits until the next scheduled time.
        let deadline = call
            .job
            .time_until_next()
            .filter(|_| wait.is_unbounded())
            .map(|left| engine.clock.now() + left);
        let locking = self.lock_since(self.lock().settings(), began);
        let guard = match engine.timeout_at(deadline, locking).await {
            Some(guard) => guard?,
            None if call.is_done().await.unwrap_or(false) => return Ok(None),
            // Try once more, so that the error names the holder.
            None => {
                let settings = self.lock().wait(Wait::tries(1)).settings();
                self.lock_since(settings, engine.clock.now()).await?
            }
        };

        // A caller that waits until the nodes can decide may end a second after its limit.
        let limit = if call.arrival.has_waited_out_doubt {
            TryLimit::NoDeadline
        } else {
            wait.first_try(began)
        };
        Ok(Some((call, guard, limit)))
    }

    /// Acquires the job's lock, with a wait limit that counts from `began`. A loss is logged only once
    /// the program has its [`Turn`].
    async fn lock_since(
        &self,
        settings: Result<Arc<Settings>, Error>,
        began: Instant,
    ) -> Result<Guard, Error> {
        let (waiters, settings) = (&self.mutex.redsync.waiters, settings?);
        waiters.engine.enter_runtime()?;
        acquire(waiters, &settings, began).await
    }

    /// Returns the job's lock, without `hold_at_least`.
    pub(super) fn lock(&self) -> Mutex {
        let mut mutex = self.mutex.clone();
        mutex.options.hold_at_least = None;
        mutex
    }

    /// Acts on the `status` that a call has found. Returns its details if the job is due.
    async fn settle(&self, records: &RunRecords, status: &JobStatus) -> Option<Due> {
        Box::pin(records.remember(status)).await;

        // Without a plan, the nodes would take the job for a new one, which has missed no time.
        if let JobStatus::Done(done) = status
            && let SkipReason::Remembered { .. }
            | SkipReason::Paused {
                is_remembered: true,
                ..
            }
            | SkipReason::CalledOff {
                is_remembered: true,
            } = done.reason
        {
            let noting = Box::pin(self.note_plan_if_new(records));
            records.within_limit(noting).await;
        }
        records.if_due(status)
    }

    /// Returns true if the job is new, and so has not missed its latest time. Then it notes its plan,
    /// so that the next time is made up like any other.
    async fn note_plan_if_new(&self, records: &RunRecords) -> Result<bool, Error> {
        let Rule::Time(time) = records.rule else {
            return Ok(false);
        };
        let notes = JobNotes::read(&records.engine, &records.job, records.query_timeout()).await?;
        if notes.has_trace() {
            return Ok(false);
        }

        if notes.plan_with_schedule_of(time).is_none() {
            // If this fails, the next call tries again.
            let writer = NoteWriter::for_job(records, time);
            let _ = writer.planned(&self.schedule_text).await;
        }
        Ok(true)
    }
}

/// A call of a job that may be due, returned by [`Once::call`]. It remembers when the caller
/// arrived.
///
/// Only a caller that takes the job's lock itself needs it. Others use [`Once::run`] or
/// [`Once::begin`].
#[derive(Debug)]
#[must_use = "a call does nothing until it begins"]
pub struct JobCall {
    job: Once,
    arrival: Arrival,
    came_in: Option<Duration>,
    probe: Option<Probe>,
}

impl JobCall {
    /// Performs the second half of [`Once::begin`], under the job's lock. Returns `None`, and
    /// releases the lock, if the job has run meanwhile.
    ///
    /// # Errors
    ///
    /// As [`Once::begin`], and [`Error::InvalidOption`] if `guard` belongs to another lock.
    ///
    /// # Cancel safety
    ///
    /// As [`Once::begin`].
    pub async fn begin_under(self, guard: Guard) -> Result<Option<Turn>, Error> {
        self.turn(guard, TryLimit::NoDeadline).await
    }

    /// As [`turn`](Self::turn), under a lock that the job has taken itself.
    pub(super) async fn turn_under_own_lock(
        self,
        guard: Guard,
        limit: TryLimit,
    ) -> Result<Option<Turn>, Error> {
        let lock = guard.state();
        let turn = self.turn(guard, limit).await?;
        Ok(turn.inspect(|_| lock.record_receipt()))
    }

    /// Checks under `guard` that the job is still due, and starts the caller's turn if so.
    async fn turn(self, guard: Guard, limit: TryLimit) -> Result<Option<Turn>, Error> {
        let (job, arrival) = (self.job, self.arrival);
        let mut records = job.records()?;
        records.limit = limit;

        if *guard.name() != records.job {
            let reason = format!(
                "it belongs to lock {:?}, not {:?}",
                guard.name(),
                records.job
            );
            return Err(InvalidOption::new("guard", reason).into());
        }

        let earlier = AttemptLog::read_earlier(&records);
        let status = records.query(Some(arrival)).await?;
        let Some(due) = job.settle(&records, &status).await else {
            // The next waiter reads the records itself. If the release fails, the lock expires.
            let _ = guard.unlock().await;
            return Ok(None);
        };

        records.basis = Some(Arc::clone(&due.basis));
        if job.needs_trace()
            && due.missed_since.is_none()
            && Box::pin(job.note_plan_if_new(&records)).await?
        {
            events::job_waits_for_its_day(&records.job);
            let _ = guard.unlock().await;
            return Ok(None);
        }

        // A run counts from the caller's arrival, not from its turn. Otherwise a late start could
        // make the next period skip its run.
        let began = arrival.at.min(records.engine.clock.now());
        let token = &guard.state.config.claim.token;
        let log = match records.rule {
            Rule::Time(time) => Some(AttemptLog::new(&records, time, &job.schedule_text, token)),
            Rule::Period(_) => None,
        };

        let (guard, early) = if job.at_most_once {
            let start = Start {
                job: &job,
                records: &records,
                due: &due,
                began,
                probe: self.probe,
                log: log.clone(),
                earlier: Some(earlier),
            };
            // Boxed, to keep the future small for other jobs.
            let (guard, early) = Box::pin(start.record(guard)).await?;
            (guard, Some(early))
        } else {
            if let Some(log) = log.clone() {
                records.engine.tasks.run_cold(async move {
                    log.keep_crash(earlier).await;
                    log.started().await;
                });
            }
            // SAFETY RULE (protocol §12): the job starts only while its caller holds the lock.
            // Otherwise another caller may have run it.
            guard.lost().check()?;
            (guard, None)
        };

        let scheduled = self.came_in.unwrap_or(due.time);
        let guess = due
            .guess
            .or(arrival.has_waited_out_doubt.then_some(Guess::Waited));
        if guess.is_some() {
            events::job_in_doubt(&records.job, true);
        }

        if !due.basis.has_read_order {
            events::job_order_denied(&records.job);
        }

        Ok(Some(Turn {
            guard,
            record: PendingRecord {
                records,
                began,
                scheduled,
                guess,
                early,
                log,
            },
        }))
    }

    /// Returns true if a recorded run makes this call unnecessary. It takes no lock, and changes
    /// nothing.
    ///
    /// # Errors
    ///
    /// As [`Once::is_done`].
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn is_done(&self) -> Result<bool, Error> {
        let queried = self.job.records()?.query_once(Some(self.arrival)).await;
        let status = queried.map_err(|undecided| undecided.error)?;
        Ok(matches!(status, JobStatus::Done(_)))
    }

    /// Returns a copy, for a query on another thread. The type is not `Clone`, because a call may
    /// begin only once.
    #[cfg(feature = "blocking")]
    pub(crate) fn copy(&self) -> Self {
        Self {
            job: self.job.clone(),
            arrival: self.arrival,
            came_in: self.came_in,
            probe: self.probe,
        }
    }
}
