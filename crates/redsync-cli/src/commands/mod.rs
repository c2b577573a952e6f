//! Contains the subcommands, one file each, except that `lease` has `lock`, `extend` and `unlock`.
//! `dispatch` calls them with their parsed arguments, and each returns how redsync exits.

pub(crate) mod ask;
pub(crate) mod completions;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod force_unlock;
pub(crate) mod hold;
pub(crate) mod jobs;
pub(crate) mod lead;
pub(crate) mod leader;
pub(crate) mod lease;
pub(crate) mod ls;
pub(crate) mod man;
pub(crate) mod once;
mod orders;
pub(crate) mod run;
pub(crate) mod schedule;
pub(crate) mod status;
