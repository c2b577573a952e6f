//! Implements a release without a script, by the server's own compare-and-delete command: `DELIFEQ`
//! or `DELEX`.
//!
//! That command ignores the queue. So a `ZCARD` of the queue follows in the same write, and if
//! there is a waiter, the release script hands the free lock over. A newcomer may take the lock in
//! between and overtake the waiter. Therefore a client uses this path only after it has found many
//! locks free in a row, and only until such a release first finds a waiter.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::node::NodeFault;
use crate::node::redis::RedisNode;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::dialect::client::{Command, Effect};
use crate::node::redis::dialect::info::DeleteIf;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::wire::Value;
use crate::protocol::{LockName, Token};

/// What the release script still has to do.
#[derive(PartialEq, Eq)]
pub(crate) enum Remaining {
    Nothing,
    HandOver,
    Everything,
}

impl RedisNode {
    /// Records whether a request found the lock `name` free of other clients.
    pub(crate) fn record_attempt(&self, name: &LockName, is_free: bool) {
        if is_free {
            self.recently_queued.remove(name);
        }

        let count = |streak| {
            if is_free {
                (streak < FREE_IN_A_ROW).then_some(streak + 1)
            } else {
                Some(0)
            }
        };
        _ = self.free_in_a_row.fetch_update(Relaxed, Relaxed, count);
    }

    /// Deletes the lease of `token`, if the server can and no waiter is likely.
    pub(crate) async fn compare_delete(
        &self,
        name: &LockName,
        token: &Token,
    ) -> Result<Remaining, NodeFault> {
        let is_uncontended =
            self.free_in_a_row.load(Relaxed) == FREE_IN_A_ROW && self.may_delete.load(Relaxed);
        if !is_uncontended || self.capabilities(name, |it| it.delete_if.is_none()) {
            return Ok(Remaining::Everything);
        }
        let Some((server, connection)) = self.plain_connection(Effect::None) else {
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
            self.may_delete.store(false, Relaxed);
        }

        Ok(remaining)
    }
}

/// How many locks in a row must be free before we release without Lua. Short-lived processes never
/// get there; busy services do at once.
const FREE_IN_A_ROW: u32 = 100;
