//! Defines the reasons that a call gives for skipping a job, or for running it on a guess.

use std::fmt;
use std::time::Duration;

use crate::node::Holder;
use crate::protocol::Status;
use crate::protocol::words::{clean, in_words};

/// Why a job is not due: the result of [`Once::skip_reason`](crate::Once::skip_reason).
///
/// It displays as one line for a log, whose wording can change:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), redsync::Error> {
/// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// # let day = std::time::Duration::from_secs(86_400);
/// let report = redsync.once("lock:report", day);
/// # report.run(async { Ok::<_, ()>(()) }).await?;
/// if let Some(reason) = report.skip_reason().await? {
///     println!("no report: {reason}"); // the job has run on web-1:20, and is due again within 16 h
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SkipReason {
    /// The nodes have the record of a run. Its [status](LastRun::status) says whether that has succeeded.
    Ran(LastRun),
    /// The nodes lack that record, but this machine [remembers](crate::Once::memory) the run.
    #[non_exhaustive]
    Remembered {
        /// How long until the job is due again, at the latest.
        due_in: Duration,
        /// False if the Redis user may not read the job's retries, skips and pauses. A retry then
        /// cannot override the local record.
        has_read_orders: bool,
    },
    /// An operator has [paused](crate::Redsync::pause_job) the job.
    #[non_exhaustive]
    Paused {
        /// The end of the pause, measured from the Unix epoch. It may have passed since the call's
        /// scheduled time.
        until: Duration,
        /// The owner label of that operator.
        by: Option<String>,
        /// True if the pause is only in this machine's local record.
        is_remembered: bool,
    },
    /// An operator has [skipped](crate::Redsync::skip_job) this run.
    #[non_exhaustive]
    CalledOff {
        /// True if the skip is only in this machine's local record.
        is_remembered: bool,
    },
    /// The nodes cannot say whether it has run, and [`run_if_unknown`](crate::Once::run_if_unknown) is false.
    InDoubt,
    /// The job is new, its schedule has `L` or `#`, and this is not its day.
    #[non_exhaustive]
    NotItsDay {
        /// How long until its first time.
        due_in: Duration,
    },
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ran(last) => {
                let owner = last.holder.owner().unwrap_or("an unknown machine");
                let verb = match last.status {
                    RunStatus::Succeeded => "has run",
                    RunStatus::Running => "is running",
                    RunStatus::Failed => "has failed",
                    RunStatus::Started => "has started",
                };
                write!(f, "the job {verb} on {}", clean(owner, usize::MAX))?;
                if last.has_other_schedule {
                    f.write_str(" under another schedule")?;
                }
                if last.is_next_called_off {
                    f.write_str(", and its next run is skipped")
                } else {
                    write!(f, ", and is due again within {}", in_words(last.due_in))
                }
            }
            Self::Remembered { due_in, .. } => write!(
                f,
                "this machine remembers a run of the job, which is due again within {}",
                in_words(*due_in)
            ),
            Self::Paused { until, by, .. } => write!(
                f,
                "{} has paused the job until Unix time {}",
                clean(by.as_deref().unwrap_or("an operator"), usize::MAX),
                until.as_secs()
            ),
            Self::CalledOff { .. } => f.write_str("an operator has asked to skip this run"),
            Self::InDoubt => f.write_str("the nodes cannot say whether the job has run"),
            Self::NotItsDay { due_in } => {
                write!(
                    f,
                    "the job is new, and its first time is in {}",
                    in_words(*due_in)
                )
            }
        }
    }
}

/// The run that keeps a job from being due.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LastRun {
    /// Who ran the job. [`Holder::since`] is when, by the clock of that machine.
    pub holder: Holder,
    /// What has become of the run.
    pub status: RunStatus,
    /// How long until the job is due again, at the latest.
    pub due_in: Duration,
    /// True if that run was under a schedule with other times. Either the schedule was edited, or
    /// two jobs have the same name by mistake.
    pub has_other_schedule: bool,
    /// True if an operator has skipped or paused the run that would be due then.
    pub is_next_called_off: bool,
}

/// What has become of a [`LastRun`]. Only a job that runs [at most once](crate::Once::at_most_once) is on record
/// before it has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RunStatus {
    /// It has succeeded.
    Succeeded,
    /// It still holds the job's lock.
    Running,
    /// It has failed or crashed.
    Failed,
    /// It has started, and its outcome is not known. A job with a period stores none.
    Started,
}

impl RunStatus {
    /// Returns the status of a run whose record precedes its work, and whose time has this `status`.
    pub(super) const fn of_early_record(status: Status) -> Self {
        match status {
            Status::Succeeded => Self::Succeeded,
            Status::Running => Self::Running,
            Status::Failed => Self::Failed,
            _ => Self::Started,
        }
    }
}

/// Why a job runs although the nodes cannot say whether it already has, because they are new or
/// lost their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Guess {
    /// The nodes have been up since the current period began, by their clocks. The last run may
    /// have been just before that.
    NewPeriod,
    /// The job was told to run by [`Once::run_if_unknown`](crate::Once::run_if_unknown).
    RunIfUnknown,
    /// The nodes could not decide when the caller arrived. The caller waited a few seconds, until
    /// the job was due in any case.
    Waited,
    /// The job has a schedule, and the nodes started after its time or less than five minutes
    /// before it.
    Restarted,
    /// The only server is too young to know the last run, or may have just been promoted. That looks
    /// like a first start, so it causes no refusal.
    YoungServer,
}
