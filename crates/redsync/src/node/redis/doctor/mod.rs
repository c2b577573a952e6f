//! Implements what `redsync doctor` checks on a server.
//!
//! `examine` runs the checks, and reports each problem as a `Finding`. `obstacles` finds what stops locks.
//! `failover_time` says what a
//! failover would cost, and `confirmations` checks the replicas that must confirm. `markers`
//! guides the resharding of a cluster, and `data_loss` finds what makes a server lose locks.
//! `members` asks all members of a cluster, and `node_timeouts` compares them.
//! `sentinels` asks each sentinel, and `successors` each replica that may take over. `host_name` asks each
//! address of a name.

mod confirmations;
mod data_loss;
pub(crate) mod examine;
mod failover_time;
pub(crate) mod finding;
mod flushes;
mod host_name;
mod markers;
mod members;
mod node_timeouts;
mod obstacles;
mod orders;
mod sentinels;
mod successors;
