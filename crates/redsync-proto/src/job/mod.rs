//! Decides when a job that runs once across all machines is due (protocol §12).

pub(crate) mod local_record;
pub(crate) mod order;
pub(crate) mod period;
pub(crate) mod query;
pub(crate) mod scheduled_time;
