//! Implements a release without a script, by the server's own compare-and-delete command: `DELIFEQ`
//! or `DELEX`.
//!
//! That command ignores the queue. So a `ZCARD` of the queue follows in the same write, and if
//! there is a waiter, the release script hands the free lock over. A newcomer may take the lock in
//! between and overtake the waiter. Therefore a client uses this path only after it has found many
//! locks free in a row, and only until such a release first finds a waiter.
//!
//! In a cluster, both commands go to the primary of the lock's slot. If that redirects one of them, the
//! script follows, which takes care of redirections.
//!
//! With 64 tasks, it saves about 23 % of the server's time for a lock and its release on Redis 8.8, and
//! 38 % on Valkey 9.1 (`redsync-bench pairs --beside fast`).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::hints::Hints;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::dialect::info::DeleteIf;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::slots::{has_moved, slot_of};
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Value};
use crate::node::{Answer, Applied, NodeFault};
use crate::protocol::{LockName, Token};

/// What the release script still has to do.
#[derive(PartialEq, Eq)]
pub(crate) enum Remaining {
    Nothing,
    HandOver,
    /// The server has answered, but has deleted nothing.
    Everything,
    /// Everything too, because no command was sent.
    Untried,
}

/// Deletes the lease of `token`, if the server can and no waiter is likely.
pub(crate) async fn compare_delete(
    route: &Route,
    hints: &Hints,
    name: &LockName,
    token: &Token,
) -> Result<Remaining, NodeFault> {
    if !hints.is_uncontended() || route.capabilities(name, |it| it.delete_if.is_none()) {
        return Ok(Remaining::Untried);
    }
    match route.plain_connection() {
        Some((server, connection)) => delete_on(server, connection, hints, name, token).await,
        None => delete_in_cluster(route, hints, name, token).await,
    }
}

#[inline(never)]
fn delete_in_cluster<'a>(
    route: &'a Route,
    hints: &'a Hints,
    name: &'a LockName,
    token: &'a Token,
) -> Answer<'a, Remaining> {
    Box::pin(async move {
        let slot = Some(slot_of(name.as_str().as_bytes()));
        if let Some(cluster) = route.cluster()
            && let Some((address, server)) = cluster.known_server(slot)
            && let Some(connection) = server.current()
        {
            let deleting = pin!(delete_on(&server, connection, hints, name, token));
            match cluster.unless_replaced(slot, &address, deleting).await {
                // The slot may have another primary by now.
                Err(fault) if fault.applied() == Applied::No => {}
                remaining => return remaining,
            }
        }
        Ok(Remaining::Untried)
    })
}

async fn delete_on(
    server: &ReconnectingConnection,
    connection: Arc<Connection>,
    hints: &Hints,
    name: &LockName,
    token: &Token,
) -> Result<Remaining, NodeFault> {
    let delete = match connection.capabilities.delete_if {
        Some(DeleteIf::Delifeq) => Command::new("DELIFEQ").arg(name.as_str()),
        Some(DeleteIf::Delex) => Command::new("DELEX").arg(name.as_str()).arg("IFEQ"),
        None => return Ok(Remaining::Untried),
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
        // The slot is moving, so the queue may be on another server.
        (Value::Int(1), Ok(reply)) if has_moved(&reply) => (Remaining::HandOver, false),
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
