//! Defines the reasons that a call gives for skipping a job, or for running it on a guess.

use std::time::Duration;

use crate::node::Holder;

/// Why a job is not due: the result of [`Once::skip_reason`](crate::Once::skip_reason).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SkipReason {
    /// The nodes have the record of a run.
    Ran(LastRun),
    /// The nodes lack that record, but this machine [remembers](crate::Once::memory) the run.
    #[non_exhaustive]
    Remembered {
        /// How long until the job is due again, at the latest.
        due_in: Duration,
        /// False if the user may not read the job's orders, so that no retry overrules the local record.
        has_read_orders: bool,
    },
    /// An operator has [paused](crate::Redsync::pause_job) the job.
    #[non_exhaustive]
    Paused {
        /// The end of the pause, counted from 1970. It may have passed since the call's scheduled time.
        until: Duration,
        /// The owner label of that operator.
        by: Option<String>,
        /// True if only this machine remembers the order.
        is_remembered: bool,
    },
    /// An operator has [skipped](crate::Redsync::skip_job) this run.
    #[non_exhaustive]
    CalledOff {
        /// True if only this machine remembers the order.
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

/// The run that keeps a job from being due.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LastRun {
    /// Who ran the job. [`Holder::since`] is when, by the clock of that machine.
    pub holder: Holder,
    /// How long until the job is due again, at the latest.
    pub due_in: Duration,
    /// True if that run was under a schedule with other times. Either the schedule was edited, or
    /// two jobs have the same name by mistake.
    pub has_other_schedule: bool,
    /// True if an operator has called off the run that would be due then.
    pub is_next_called_off: bool,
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
