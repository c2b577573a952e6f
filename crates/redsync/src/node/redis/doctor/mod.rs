//! Implements what `redsync doctor` checks on a server.
//!
//! `examine` runs the checks, and reports each problem as a `Finding`. `failover_time` checks
//! whether a lease outlasts a failover. `markers` guides the resharding of a cluster.

mod confirmations;
pub(crate) mod examine;
pub(crate) mod failover_time;
pub(crate) mod finding;
mod markers;
