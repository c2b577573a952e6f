//! Finds out since when a server remembers its leases (protocol §10).
//!
//! With the failover guard, `epoch` reads the marker around each grant, `predecessor` probes the former
//! primary, `replicas` waits for replication, and `slot_owner` serves resharding. Without it, `watch`
//! keeps what the handshakes have shown: a change in the `history`, whether a `local_server` is the first,
//! and the `promotion_time` of a promotion, which `known_promotions` remembers. `shared_readings` lets callers share a reading of the uptime.
//! `promotion` judges what INFO shows of promotions. `confirmation` waits until the replicas have a job's record.

pub(crate) mod confirmation;
pub(crate) mod epoch;
pub(crate) mod history;
pub(crate) mod known_promotions;
mod local_server;
pub(crate) mod predecessor;
pub(crate) mod promotion;
mod promotion_time;
pub(crate) mod replicas;
pub(crate) mod shared_readings;
pub(crate) mod slot_owner;
pub(crate) mod watch;
