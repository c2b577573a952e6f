//! Implements jobs that run once at each time of a schedule, or in each period, across all machines (protocol §12).
//!
//! A job runs under the exclusive lock of its name, and leaves a run record on the nodes. The status of each
//! scheduled time comes from one place, the [`Timeline`](crate::protocol::Timeline) of `redsync-proto`. The code here fetches its facts, and
//! acts on its answers.
//!
//! * `once`: the public type of a job, with its options.
//! * `run`: one call of a job, from its arrival to its outcome.
//! * `repeat`: the loop that makes a call at each scheduled time.
//! * `list` and `job`: the job list, and what it shows of each job.
//! * `control`: retry, skip, pause and resume.
//! * `serialize`: jobs and orders as JSON, for programs and for the command.
//! * `store`: reads and writes what a job keeps on the nodes.
//! * `local_record` and `job_file`: what a machine keeps, in case the nodes lose their data.
//! * `schedule`: cron expressions and time zones.

// The reference lists methods in the order of these modules. Blank lines keep rustfmt from sorting them.
mod once;

#[cfg(feature = "schedule")]
pub(crate) mod repeat;

mod run;

mod list;

mod control;

mod job;
mod job_file;
mod local_record;
#[cfg(feature = "schedule")]
mod schedule;
#[cfg(feature = "serde")]
mod serialize;
mod store;

pub use self::control::Ordered;
pub use self::job::{Job, JobAttempt, JobOutcome, JobState};
pub use self::job_file::JobFile;
pub use self::local_record::JobMemory;
pub use self::once::Once;
#[cfg(feature = "blocking")]
pub(crate) use self::run::attempt::Attempt;
pub use self::run::turn::Turn;
pub use self::run::verdict::{Guess, LastRun, RunStatus, SkipReason};
pub use self::run::{Begun, JobCall, Locked};
#[cfg(feature = "schedule")]
pub use self::schedule::next_times;
