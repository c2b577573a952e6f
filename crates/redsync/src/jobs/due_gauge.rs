//! Keeps the metric that says when a repeated job is *due*: its first scheduled time without a
//! success. An alert fires if that time is long past. While it is behind, the loop also watches for a retry.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::Once;
use super::job_state::{Job, JobNotes};
use super::repeat::{MAX_SLEEP, MIN_BACKOFF};
use crate::events::{self, JobLabels};
use crate::protocol::ScheduledTime;

pub(super) struct DueGauge {
    job: Once,
    labels: Arc<JobLabels>,
    /// True if the gauge depends on the outcome of another machine's run.
    awaits_outcome: AtomicBool,
    due: AtomicU64,
}

impl DueGauge {
    pub(super) fn new(job: Once, labels: Arc<JobLabels>) -> Self {
        Self {
            job,
            labels,
            awaits_outcome: AtomicBool::new(false),
            due: AtomicU64::new(0),
        }
    }

    /// Sets the gauge, in seconds since 1970.
    pub(super) fn set(&self, due: u64) {
        self.due.store(due, Ordering::Relaxed);
        events::job_due(&self.labels, due);
    }

    /// Returns true if `time` is not known to have succeeded.
    pub(super) fn is_behind(&self, time: ScheduledTime) -> bool {
        self.due.load(Ordering::Relaxed) <= time.time
    }

    /// Sets the gauge for a job that has no run record from `missed_since` on.
    pub(super) async fn report_missed(&self, missed_since: u64) {
        // The record of a job that runs at most once does not prove a success.
        let known = if self.job.at_most_once {
            self.job.read_job().await
        } else {
            None
        };
        let due = known.map_or(missed_since, |known| known.due.as_secs());
        self.set(due.min(missed_since));
    }

    /// Sets the gauge after the loop has skipped `time`, because it is on record.
    pub(super) async fn report_skip(&self, time: ScheduledTime) {
        // A record proves a success, unless the job runs at most once.
        let notes = if self.job.at_most_once {
            self.job.read_notes().await
        } else {
            None
        };

        if notes.as_ref().and_then(JobNotes::crashed_start).is_some() {
            // The run has no outcome yet, but that may be on its way.
            self.awaits_outcome.store(true, Ordering::Relaxed);
        } else {
            self.report_due(notes.and_then(|notes| notes.to_job()), time);
        }
    }

    /// Sets the gauge as `redsync jobs` does. If the job is not `known`, counts `time` as done.
    pub(super) fn report_due(&self, known: Option<Job>, time: ScheduledTime) {
        let due = known.map_or(time.until, |known| known.due.as_secs());
        self.set(due);
        self.awaits_outcome
            .store(due < time.until, Ordering::Relaxed);
    }

    /// Polls with backoff until another machine's run has ended, and updates the gauge. The caller
    /// drops this at the next scheduled time.
    pub(super) async fn follow_outcome(&self) -> ! {
        let mutex = &self.job.mutex;
        let clock = &mutex.redsync.engine.clock;

        let mut is_open = self.awaits_outcome.swap(false, Ordering::Relaxed);
        let mut backoff = MIN_BACKOFF;
        while is_open {
            clock.sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_SLEEP);

            match Box::pin(mutex.redsync.job(mutex.name())).await {
                Ok(Some(known)) => {
                    self.set(known.due.as_secs());
                    is_open = known.running.is_some();
                }
                Ok(None) => break,
                Err(_) => {}
            }
        }
        pending().await
    }
}

impl Once {
    /// As [`Redsync::job`], without the wait for a late outcome.
    pub(super) async fn read_job(&self) -> Option<Job> {
        self.read_notes().await?.to_job()
    }

    async fn read_notes(&self) -> Option<JobNotes> {
        let records = self.records().ok()?;
        let reading = JobNotes::read(
            &records.engine,
            &records.job,
            records.engine.defaults.query_timeout,
        );
        Box::pin(reading).await.ok()
    }
}
