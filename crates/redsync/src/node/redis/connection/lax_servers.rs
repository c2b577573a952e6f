//! Handles servers that would grant a lease although they should refuse the write: a replica with
//! `replica-read-only no`, and a KeyDB or old Redis whose scripts ignore `min-replicas-to-write`.
//! The client refuses in their place, with the error code that a stricter server sends.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::exchange::Exchange;
use super::open::Connection;
use super::reconnecting::ReconnectingConnection;
use crate::node::NodeFault;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::refused;
use crate::node::redis::dialect::info::{self, field};
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replies;
use crate::node::redis::wire::Value;

impl ReconnectingConnection {
    /// Fails if a server that was a replica when the client connected is now one that takes writes.
    ///
    /// SAFETY RULE (protocol §10): its primary does not see those writes, and grants the same lock.
    pub(super) async fn refuse_replica(
        &self,
        connection: &Arc<Connection>,
    ) -> Result<(), NodeFault> {
        let reply = Exchange::begin(
            &self.shared,
            Arc::clone(connection),
            Command::new("INFO").arg("replication"),
        );
        let replication = replies::text(Ok(Reply::read(reply.await?, self.account())?))?;

        if field(&replication, "role") != Some("slave") {
            self.record_promotion(connection).await?;
            connection.capabilities.was_replica.store(false, Relaxed);
        } else if !info::is_read_only(&replication) {
            self.shared.refused_to_write(connection);
            let message = "this server is a replica that accepts writes";
            return Err(NodeFault::refused("READONLY", message).with_fix(
                "name its primary instead; with ?failover=off in the URL, it grants locks, \
                 but its primary grants the same ones",
            ));
        }
        Ok(())
    }

    /// Sends a request that may grant or extend a lease. If that is a script which the server would
    /// run without enough replicas, a plain write follows in the same round trip. It changes
    /// nothing.
    ///
    /// SAFETY RULE (protocol §10): no script's grant counts where `SET NX` would be refused.
    pub(super) async fn exchange_if_writable(
        &self,
        connection: &Arc<Connection>,
        command: Command,
    ) -> Result<Value, NodeFault> {
        let begin = |command| Exchange::begin(&self.shared, Arc::clone(connection), command);
        if !connection.capabilities.has_lax_scripts {
            return begin(command).await;
        }
        let Some(write) = noop_write(&command) else {
            return begin(command).await;
        };

        let both = Box::pin(async { tokio::join!(biased; begin(command), begin(write)) });
        let (value, written) = both.await;
        match (value?, written.map_err(NodeFault::perhaps_applied)?) {
            (_, Value::Error(error)) if error.code() == "NOREPLICAS" => {
                Err(refused(error.code(), error.details(), self.account()).perhaps_applied())
            }
            (value, _) => Ok(value),
        }
    }
}

/// Returns a write that has no effect, in the slot of a script's lock. `None` if `command` is not a
/// script.
fn noop_write(command: &Command) -> Option<Command> {
    let mut parts = command.parts();
    if !parts.next()?.starts_with(b"EVAL") {
        return None;
    }

    // The first key follows the script and the number of keys.
    let lease = parts.nth(2)?;
    let keys = Keys::from_lease_key(std::str::from_utf8(lease).ok()?);
    Some(Command::new("SET").joined(&keys.none()).arg("").arg("XX"))
}
