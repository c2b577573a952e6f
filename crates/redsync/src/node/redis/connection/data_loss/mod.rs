//! Detects that a server may have lost its leases, and waits for the replicas that prevent a loss (protocol §10).
//!
//! For a single server, the protocol's [`ServerTracker`](crate::protocol::server::ServerTracker) decides:
//! * `watch` feeds the tracker, and tells the clients of each loss.
//! * `local_server` finds out whether a server on this machine is the first at its address.
//! * `promotion` reads from `INFO` whether a server was ever a replica.
//! * `promotion_time` asks the server when it was promoted, and `known_promotions` remembers the answers.
//! * `shared_readings` lets callers share one reading of the uptime.
//!
//! With the failover guard:
//! * `epoch` reads the marker around each grant.
//! * `predecessor` probes the former primary.
//! * `slot_owner` finds out since when a member of a cluster has served a slot.
//!
//! For replication:
//! * `replicas` calls `WAIT`.
//! * `confirmation` waits until the replicas have a job's record.

pub(crate) mod confirmation;
pub(crate) mod epoch;
pub(crate) mod known_promotions;
mod local_server;
pub(crate) mod predecessor;
pub(crate) mod promotion;
mod promotion_time;
pub(crate) mod replicas;
pub(crate) mod shared_readings;
pub(crate) mod slot_owner;
pub(crate) mod watch;
