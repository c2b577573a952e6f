//! Implements what `redsync doctor` checks on a server.
//!
//! `examine` runs the checks, and reports each problem as a `Finding`. `failover_time` says what a
//! failover would cost, and `confirmations` counts the replicas that `?replicas=N` needs. `markers`
//! guides the resharding of a cluster, and `data_loss` finds what makes a server lose locks.
//! `node_timeouts` compares the members of a cluster.

mod confirmations;
mod data_loss;
pub(crate) mod examine;
pub(crate) mod failover_time;
pub(crate) mod finding;
mod markers;
mod node_timeouts;
