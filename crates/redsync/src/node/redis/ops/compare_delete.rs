//! Implements a release without a script, by the server's own compare-and-delete command: `DELIFEQ`
//! or `DELEX`.
//!
//! That command ignores the queue. So a `ZCARD` of the queue follows in the same write, and if
//! there is a waiter, the release script hands the free lock over. A newcomer may take the lock in
//! between and overtake the waiter. Therefore a client uses this path only after it has found many
//! locks free in a row, and only until such a release first finds a waiter.
//!
//! With 64 tasks, it saves about 23 % of the server's time for a lock and its release on Redis 8.8, and
//! 38 % on Valkey 9.1 (`redsync-bench pairs --beside fast`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::hints::Hints;
use crate::node::NodeFault;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::dialect::info::DeleteIf;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Value};
use crate::protocol::{LockName, Token};

/// What the release script still has to do.
#[derive(PartialEq, Eq)]
pub(crate) enum Remaining {
    Nothing,
    HandOver,
    Everything,
}

/// Deletes the lease of `token`, if the server can and no waiter is likely.
pub(crate) async fn compare_delete(
    route: &Route,
    hints: &Hints,
    name: &LockName,
    token: &Token,
) -> Result<Remaining, NodeFault> {
    if !hints.is_uncontended() || route.capabilities(name, |it| it.delete_if.is_none()) {
        return Ok(Remaining::Everything);
    }
    let Some((server, connection)) = route.plain_connection() else {
        return Ok(Remaining::Everything);
    };

    let delete = match connection.capabilities.delete_if {
        Some(DeleteIf::Delifeq) => Command::new("DELIFEQ").arg(name.as_str()),
        Some(DeleteIf::Delex) => Command::new("DELEX").arg(name.as_str()).arg("IFEQ"),
        None => return Ok(Remaining::Everything),
    };

    // The order matters: `ZCARD` counts each waiter that entered before the delete, and a later
    // waiter finds the lock free.
    let commands = [
        &delete.arg(token.as_str()),
        &Command::new("ZCARD").joined(&Keys::new(name).queue()),
    ];
    let [deleted, waiting] = connection.wire.send_all(commands);
    let deleted = Exchange::sent(&server.shared, Arc::clone(&connection), deleted).await?;
    let waiting = Exchange::sent(&server.shared, connection, waiting).await;

    let (remaining, must_stop) = match (deleted, waiting) {
        (Value::Int(1), Ok(Value::Int(0))) => (Remaining::Nothing, false),
        (Value::Int(1), _) => (Remaining::HandOver, true),
        (Value::Error(error), _) => (
            Remaining::Everything,
            matches!(error.code(), "NOPERM" | "ERR"),
        ),
        _ => (Remaining::Everything, false),
    };
    if must_stop {
        hints.needs_release_script.store(true, Relaxed);
    }

    Ok(remaining)
}
