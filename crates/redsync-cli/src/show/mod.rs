//! Formats the results of inspections, as text and as JSON.

pub(crate) mod fence;
pub(crate) mod holder;
pub(crate) mod jobs;
pub(crate) mod queue;
pub(crate) mod run_records;
pub(crate) mod slots;
pub(crate) mod status_line;
pub(crate) mod time;
pub(crate) mod withheld;
