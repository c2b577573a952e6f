//! Defines what the job list shows of one scheduled job. All of it comes from the job's [`Timeline`].

use std::fmt;
use std::time::Duration;

use super::store::snapshot::Snapshot;
use crate::node::Holder;
use crate::protocol::{Entry, Evidence, LocalRecord, LockName, StoredRuns, Summary, Timeline};

/// What the nodes know about a job with a schedule: the result of
/// [`Redsync::job`](crate::Redsync::job).
///
/// Its times are measured from the Unix epoch.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Job {
    /// The job's name, which is that of its lock.
    pub name: LockName,
    /// The text of its schedule. `None` if the nodes have only its run record.
    pub schedule: Option<String>,
    /// The first scheduled time that has not started, and is neither skipped nor paused.
    pub next: Duration,
    /// The first scheduled time since the last success. It does not advance while the job fails,
    /// hangs or is not called, so one alert on it covers all three. Zero if the job has failed and
    /// never succeeded.
    pub due: Duration,
    /// Who holds the job's lock.
    pub running: Option<Holder>,
    /// How long that holder has been running the job, if that is known.
    pub running_for: Option<Duration>,
    /// The last attempt that succeeded, or whose outcome is [unknown](JobOutcome::Unknown).
    pub last_success: Option<JobAttempt>,
    /// The last attempt that failed, even if a later one has succeeded.
    pub last_failure: Option<JobAttempt>,
    /// The end of its [pause](crate::Redsync::pause_job), if it is paused.
    pub paused_until: Option<Duration>,
    /// The owner label of the operator who paused it.
    pub paused_by: Option<String>,
    summary: Summary,
}

impl Job {
    /// The `grace` of a serialised job's [state](Self::state), and the default of `redsync jobs --grace`.
    pub const DEFAULT_GRACE: Duration = Duration::from_mins(5);

    /// Returns the job's state when it was read, if a run may start as late as `grace` after its
    /// time.
    ///
    /// Runs never overlap, so `grace` must be longer than the longest run, plus any random delay.
    pub fn state(&self, grace: Duration) -> JobState {
        if self.summary.is_failing {
            JobState::Failed
        } else if self.summary.late_by > grace {
            JobState::Overdue
        } else if self.paused_until.is_some() {
            JobState::Paused
        } else if self.summary.is_unknown {
            JobState::Unknown
        } else if self.running.is_some() {
            JobState::Running
        } else {
            JobState::Ok
        }
    }

    /// Returns `None` if the job is unknown, or was taken off the list.
    pub(super) fn new(name: LockName, snapshot: &Snapshot) -> Option<Self> {
        let timeline: Timeline = snapshot.timeline(LocalRecord::default());
        let (summary, runs) = (timeline.summary()?, timeline.runs());
        let paused_until = timeline.order().paused_until(runs.now);
        Some(Self {
            name,
            schedule: runs.schedule().map(|(text, _)| text.to_owned()),
            next: Duration::from_secs(summary.next),
            due: Duration::from_secs(summary.due),
            running: runs.holder.clone(),
            running_for: runs.running_for(),
            last_success: JobAttempt::last_success(runs),
            last_failure: JobAttempt::last_failure(runs),
            paused_until,
            paused_by: paused_until.and(snapshot.stored.paused_by.clone()),
            summary,
        })
    }
}

/// The state of a [`Job`]. If several apply, the first of `Failed`, `Overdue`, `Paused`, `Unknown` and `Running`
/// counts.
///
/// It displays as the word that `redsync jobs` prints:
///
/// ```
/// assert_eq!(redsync::inspect::JobState::Overdue.to_string(), "overdue");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// An attempt has failed or crashed, and none has succeeded since. A pause silences a failure that precedes it.
    Failed,
    /// A time is due, and has not started within the grace period.
    Overdue,
    /// The job's lock is held.
    Running,
    /// The job's lock is free, and nothing is missing.
    Ok,
    /// An operator has paused the job.
    Paused,
    /// The nodes have lost their data, and no machine knows whether the last time has succeeded, or they have lost a
    /// pause or a skip. A call that is refused as [in doubt](crate::Error::is_in_doubt) has the same effect. This ends with the
    /// next run, or when an operator retries, skips or pauses the job.
    Unknown,
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Failed => "failed",
            Self::Overdue => "overdue",
            Self::Running => "running",
            Self::Ok => "ok",
            Self::Paused => "paused",
            Self::Unknown => "unknown",
        })
    }
}

/// One attempt to run a scheduled time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobAttempt {
    /// The scheduled time, measured from the Unix epoch.
    pub scheduled: Duration,
    /// Who made the attempt. [`Holder::since`] is when, by the clock of that machine.
    pub holder: Holder,
    /// How it ended.
    pub outcome: JobOutcome,
    /// How long it took, if that is known.
    pub took: Option<Duration>,
    /// The exit code of a command that failed.
    pub exit_code: Option<i32>,
    /// Why it failed, in a few fixed words. This is never the text of the job's error.
    pub reason: Option<String>,
}

impl JobAttempt {
    fn new(entry: &Entry, outcome: JobOutcome, reason: Option<&str>) -> Self {
        Self {
            scheduled: Duration::from_secs(entry.scheduled.time),
            holder: entry.holder.clone(),
            outcome,
            took: entry.value("took").map(Duration::from_millis),
            exit_code: entry.value("code"),
            reason: reason.map(str::to_owned),
        }
    }

    fn last_success(runs: &StoredRuns) -> Option<Self> {
        Some(match runs.last_success()? {
            (success, Evidence::Certain) => Self::new(success, JobOutcome::Succeeded, None),
            (record, Evidence::OnlyRecord) => Self::new(record, JobOutcome::Unknown, None),
        })
    }

    fn last_failure(runs: &StoredRuns) -> Option<Self> {
        if let Some(record) = runs.future_record() {
            let reason = "its run record is for a future time, so a clock is or was wrong";
            return Some(Self::new(record, JobOutcome::Failed, Some(reason)));
        }
        let failure = runs.last_failure()?;
        Some(if failure.is_crash() || runs.crashed_start().is_some() {
            Self::new(failure, JobOutcome::Crashed, Some(Entry::CRASH_REASON))
        } else {
            Self::new(failure, JobOutcome::Failed, failure.text())
        })
    }
}

/// How a [`JobAttempt`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobOutcome {
    /// It succeeded.
    Succeeded,
    /// It failed.
    Failed,
    /// It started, and then its lock ended without an outcome. Its process was probably killed.
    Crashed,
    /// Only its run record exists. A job that runs at most once may have failed.
    Unknown,
}
