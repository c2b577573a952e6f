//! One file for each subcommand.

pub(crate) mod ask;
pub(crate) mod checkup;
pub(crate) mod completions;
pub(crate) mod doctor;
pub(crate) mod force;
pub(crate) mod hold;
pub(crate) mod lead;
pub(crate) mod leader;
pub(crate) mod lease_commands;
pub(crate) mod ls;
pub(crate) mod man;
pub(crate) mod once;
pub(crate) mod run;
pub(crate) mod status;
