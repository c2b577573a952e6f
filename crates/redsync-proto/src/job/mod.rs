//! Decides when a job that runs once across all machines is due (protocol §12).
//!
//! These files describe what is stored:
//!
//! * `scheduled_time`: one time of a schedule, which is also the content of its run record.
//! * `period`: the run records of a job that has a period in place of a schedule.
//! * `order`: the retry, skip and pause that operators have given, each with its `timestamp`.
//! * `entry`: how the last attempts went, and which schedule the job has.
//! * `local_record`: what one machine remembers, in case the nodes lose their data.
//!
//! These files draw the conclusions:
//!
//! * `stored_runs` finds the last success, the last failure and the current schedule among the entries.
//! * `timeline` gives each scheduled time its status. Calls, the job list, orders and the loop all ask it.
//! * `cycle` does the same for a job with a period.
//! * `query` counts the nodes' votes for one call, because a node that has restarted may have lost a record.

pub(crate) mod cycle;
pub(crate) mod entry;
pub(crate) mod local_record;
pub(crate) mod order;
pub(crate) mod period;
pub(crate) mod query;
pub(crate) mod scheduled_time;
pub(crate) mod stored_runs;
pub(crate) mod timeline;
pub(crate) mod timestamp;
