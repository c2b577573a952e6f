//! Determines which server is behind a node, and whether it may have lost leases.
//!
//! `info` detects restarts. `sentinel` and `cluster` find the primary through `discovery`, and
//! `slots` maps keys to cluster members. `replicas` waits for replication. `shards` detects a proxy
//! that hides several servers. `risky_settings` finds settings that put locks at risk. `uptime`
//! shares readings of the uptime.

pub(crate) mod cluster;
pub(crate) mod discovery;
pub(crate) mod info;
pub(crate) mod replicas;
pub(crate) mod risky_settings;
pub(crate) mod sentinel;
pub(crate) mod shards;
pub(crate) mod slots;
pub(crate) mod uptime;
