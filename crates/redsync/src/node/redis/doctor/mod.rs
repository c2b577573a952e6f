//! What `redsync doctor` checks on a server.

pub(crate) mod examine;
pub(crate) mod finding;
pub(crate) mod takeover;
