//! Formats the results of inspections, as text and as JSON. Each file covers one aspect of a lock
//! or a job, so that all subcommands describe it in the same words.

pub(crate) mod fence;
pub(crate) mod holder;
pub(crate) mod jobs;
pub(crate) mod layout;
pub(crate) mod queue;
pub(crate) mod run_records;
pub(crate) mod slots;
pub(crate) mod status_line;
pub(crate) mod time;
pub(crate) mod withheld;
