//! Words the advice that changes a server's settings.
//!
//! The server usually holds an application's data too. So each text gives its commands in an order
//! that loses no data, names the servers, says what the change costs the application, and points to
//! the page that has the rest. If a change on redsync's side does the job, that comes first.

use std::time::Duration;

/// Says how to write every change to disk, on a server that `has_log` or not.
///
/// A server that starts with `appendonly yes` and has no append-only file yet ignores its snapshot. So
/// the wait is part of both texts: this server, or a replica, may still be writing its first file.
pub(crate) fn turn_on_persistence(has_log: bool) -> String {
    let first = if has_log {
        ""
    } else {
        "CONFIG SET appendonly yes and "
    };
    format!(
        "run {first}CONFIG SET appendfsync always on every server, which slows every write; wait \
         until INFO persistence shows aof_enabled:1, no rewrite running or scheduled, and \
         aof_last_bgrewrite_status:ok; only then run CONFIG REWRITE or change any configuration \
         file, or a restart can erase all data \
         (docs/reference/servers.md#turn-on-persistence)"
    )
}

pub(crate) const TURN_OFF_EVICTION: &str = "keep the locks on another server; or give it and its replicas more memory, and run CONFIG \
     SET maxmemory-policy noeviction and CONFIG REWRITE on each; once full, it then refuses all \
     writes and locks (docs/reference/servers.md#turn-off-eviction)";

/// Says how to stop a primary that is cut off from its `replicas`. With `None`, the text fits any
/// number of them.
///
/// Half of them, rounded up, form a majority together with the primary. So only one side of a
/// partition accepts writes. With a single replica, none would be left after a failover.
pub(crate) fn require_replicas(replicas: Option<usize>) -> String {
    let (condition, needed) = match replicas {
        None => (
            "with two replicas or more, and N as half of them, rounded up",
            "N".to_owned(),
        ),
        Some(0..=2) => ("only once it has two replicas", "1".to_owned()),
        Some(count) => ("as it has over two replicas", count.div_ceil(2).to_string()),
    };
    let too_few = match needed.as_str() {
        "1" => "no replica follows".to_owned(),
        _ => format!("fewer than {needed} replicas follow"),
    };
    format!(
        "{condition}, run CONFIG SET min-replicas-to-write {needed}, CONFIG SET \
         min-replicas-max-lag 1 and CONFIG REWRITE on every server; all writes then stop while \
         {too_few} the primary, as for some seconds after a failover \
         (docs/reference/failovers.md#require-replicas)"
    )
}

/// Says how to give a cluster this `cluster-node-timeout`.
///
/// By default, a replica that has had no primary for ten timeouts and one ping period never takes over.
pub(crate) fn set_node_timeout(timeout: Duration) -> String {
    let longest_outage = timeout.as_secs() * 10 + 10;
    format!(
        "run CONFIG SET cluster-node-timeout {} and CONFIG REWRITE on every member; a stall of \
         {timeout:?} then causes a failover, which interrupts writes, and no replica takes over \
         once the cluster has been down for {longest_outage}s \
         (docs/reference/failovers.md#tune-a-cluster)",
        timeout.as_millis()
    )
}
