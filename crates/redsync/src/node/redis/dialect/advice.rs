//! Words the advice that changes a server's settings.
//!
//! A message names the choice: what redsync can do instead, the values that this setup needs, the servers,
//! and what the change costs an application. A safe procedure does not fit into a line, so the message ends
//! with a [`Topic`], which `redsync explain` prints.

use std::time::Duration;

use super::ledger::KEY_PATTERN;
use crate::protocol::words::Topic;

/// Says to write every change to disk, on a server that `has_log` or not.
///
/// It names no setting. A server that starts with `appendonly yes`, and has no append-only file yet,
/// ignores its snapshot.
pub(crate) fn turn_on_persistence(has_log: bool) -> String {
    let change = if has_log {
        "make persistence synchronous"
    } else {
        "turn on persistence"
    };
    Topic::Persistence.after(&format!(
        "{change} on every server, which slows every write, and erases the data if its steps are \
         out of order"
    ))
}

/// Says to reach `setting`, but only by the procedure, for the same reason.
pub(crate) fn keep_records_of_jobs(setting: &str) -> String {
    Topic::Persistence.after(&format!(
        "if you run jobs, switch to {setting}, which slows every write, and erases the data if its \
         steps are out of order"
    ))
}

pub(crate) fn turn_off_eviction() -> String {
    Topic::Eviction.after(
        "keep the locks on another server; or set maxmemory-policy noeviction on it and its \
         replicas, which makes a full server refuse writes",
    )
}

/// Says to let `user` keep the ledger. The server refuses a pattern for a user who has all keys.
pub(crate) fn permit_ledger(user: &str, lacks_key: bool) -> String {
    let pattern = if lacks_key {
        format!(" ~{KEY_PATTERN}")
    } else {
        String::new()
    };
    format!(
        "to let redsync protect them, run on every server: ACL SETUSER {user}{pattern} +evalsha \
         +time +zadd +zrem +zrank +zscore +zrange +zrangebyscore +zremrangebyrank"
    )
}

/// Says how to stop a primary that is cut off from its `replicas`. With `None`, the text fits any
/// number of them. The topic is [`Topic::Replicas`].
///
/// Half of them, rounded up, form a majority together with the primary. So only one side of a
/// partition accepts writes. With a single replica, none would be left after a failover.
pub(crate) fn require_replicas(replicas: Option<usize>) -> String {
    let Some(count) = replicas else {
        return "require replicas on every server, which needs at least two of them, and stops all \
                writes while too few follow the primary"
            .to_owned();
    };

    let first = match count {
        0 => "add two replicas, and then ",
        1 => "add a second replica, and then ",
        _ => "",
    };
    let (count, needed) = (count.max(2), count.max(2).div_ceil(2));
    let too_few = match needed {
        1 => "no replica follows".to_owned(),
        _ => format!("fewer than {needed} replicas follow"),
    };
    format!(
        "{first}set min-replicas-to-write {needed} and min-replicas-max-lag 1 on the primary and its \
         {count} replicas, which stops all writes while {too_few}, as for some seconds after a failover"
    )
}

/// Says to let the sentinels replace a primary after this `stall`. The topic is [`Topic::Sentinels`].
pub(crate) fn set_down_after(stall: Duration) -> String {
    format!(
        "set down-after-milliseconds {} on every sentinel, which lets a stall of {stall:?} cause a \
         failover and interrupt writes",
        stall.as_millis()
    )
}

/// Says to give a cluster this `cluster-node-timeout`. The topic is [`Topic::Cluster`].
pub(crate) fn set_node_timeout(timeout: Duration) -> String {
    format!(
        "set cluster-node-timeout {} on every member, which lets a stall of {timeout:?} cause a \
         failover and interrupt writes",
        timeout.as_millis()
    )
}
