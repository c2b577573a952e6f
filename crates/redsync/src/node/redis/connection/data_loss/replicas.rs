//! Calls `WAIT`: for each lease with `?replicas=N`, and for the [`confirmation`](super::confirmation) of a
//! job's record.
//!
//! `WAIT` reports how many replicas have received the last write of its own connection, and blocks
//! that connection. So it has a connection of its own, which first writes a small key. Replication
//! is one ordered stream, so replicas that have this key have every lease that was granted before.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::node::NodeFault;
use crate::node::overdue::Overdue;
use crate::node::redis::connection::exchange::{Exchange, Executing};
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::keys::marker_in_slot;
use crate::node::redis::dialect::replies::unexpected;

/// Confirms leases on a server's replicas.
pub(crate) struct Replicas {
    /// A second connection, because `WAIT` blocks it.
    server: ReconnectingConnection,
    /// How many replicas a confirmation has last seen, and when.
    pub(super) last_listed: crate::sync::Mutex<Option<(usize, Instant)>>,
}

impl Replicas {
    pub(crate) fn new(server: ReconnectingConnection) -> Self {
        Self {
            server,
            last_listed: crate::sync::Mutex::default(),
        }
    }

    /// Waits until enough replicas have the lease that the server has just granted. `importing` is the
    /// lease's slot, if the server does not own that yet.
    ///
    /// SAFETY RULE (protocol §10): the required number of replicas comes from the configuration,
    /// never from how many are connected.
    ///
    /// # Errors
    ///
    /// If too few replicas have it in time. The lease remains on the server nevertheless.
    pub(crate) async fn confirm(
        &self,
        primary: &ReconnectingConnection,
        importing: Option<u16>,
    ) -> Result<(), NodeFault> {
        // A key in the marker's slot stays on this server while the lock's slot moves. But an importer
        // may have no slot of its own.
        let connection = primary.current();
        let epoch = connection.as_ref().and_then(|it| it.epoch.as_ref());
        let marker = importing
            .map(marker_in_slot)
            .or_else(|| Some(epoch?.key().to_owned()));
        let key = marker.map(|marker| marker.replace("marker", "replicated"));
        let Some(key) = key else {
            return Err(NodeFault::disconnected("the connection broke"));
        };

        let needed = primary.address().replicas;
        let confirmed = self
            .wait(primary, &key, importing.is_some(), needed, WAIT_TIMEOUT)
            .await?;
        if confirmed >= needed {
            return Ok(());
        }
        let message = format!(
            "only {confirmed} of {needed} replicas have confirmed the lease, so it does not count"
        );
        Err(NodeFault::refused("NOREPLICAS", message).perhaps_applied())
    }

    /// Returns how many replicas have all writes so far, once that is `needed`, or after a `round`. A
    /// round of less than 1 ms would never end.
    pub(super) async fn wait(
        &self,
        primary: &ReconnectingConnection,
        key: &str,
        is_importing: bool,
        needed: u32,
        round: Duration,
    ) -> Result<u32, NodeFault> {
        let Some(connection) = primary.current() else {
            return Err(NodeFault::disconnected("the connection broke"));
        };
        let server_info = primary.known_info();
        let run_id = server_info
            .as_ref()
            .map_or_default(|server_info| server_info.run_id());
        let count = async {
            // While this caller waited for its turn, another one may have given the connection up.
            match primary.current() {
                Some(present) if Arc::ptr_eq(&present, &connection) => {
                    self.count(key, is_importing, run_id, needed, round).await
                }
                _ => Err(NodeFault::disconnected("the connection broke")),
            }
        };

        // The rounds belong to their connection, so that one on a dead connection holds nobody up.
        let waiting = self
            .server
            .connection()
            .await
            .map_err(NodeFault::perhaps_applied)?;
        waiting.rounds.next(count).await.map_err(|fault| {
            if fault.code() == Some(TAKEN_OVER) {
                // Either connection may be the one that still leads to the former server.
                primary.shared.replace(&connection, Some(&fault));
            }
            fault.perhaps_applied()
        })
    }

    async fn count(
        &self,
        key: &str,
        is_importing: bool,
        run_id: &str,
        needed: u32,
        round: Duration,
    ) -> Result<u32, NodeFault> {
        let write = write_briefly(key);
        let wait = Command::new("WAIT")
            .number(needed.into())
            .number(round.as_millis() as u64);

        // SAFETY RULE (protocol §10): `WAIT` covers only the writes of its own connection.
        let connection = self.server.connection().await?;
        Overdue::check_send()?;
        let [written, replicas] = if is_importing {
            let asking = Command::new("ASKING");
            let [_, replies @ ..] = connection.wire.send_all([&asking, &write, &wait]);
            replies
        } else {
            connection.wire.send_all([&write, &wait])
        };
        let shared = &self.server.shared;
        let read =
            |reply| Executing::Direct(Exchange::sent(shared, Arc::clone(&connection), reply));
        let (written, replicas) = tokio::join!(biased; read(written), read(replicas));
        written?;

        // The address may lead to another server by now.
        if self
            .server
            .known_info()
            .is_none_or(|server_info| server_info.run_id() != run_id)
        {
            self.server.disconnect();
            return Err(taken_over());
        }

        match replicas? {
            Reply::Int(replicas) => Ok(u32::try_from(replicas).unwrap_or_default()),
            reply => Err(unexpected("WAIT", &reply)),
        }
    }
}

/// Coalesces calls of `WAIT`: one round serves all callers that arrived before it began.
#[derive(Default)]
pub(crate) struct Rounds {
    /// The number of the latest caller.
    callers: AtomicU64,
    last: Mutex<Round>,
}

#[derive(Clone, Copy, Default)]
struct Round {
    /// The number of the last caller that this round serves.
    last_caller: u64,
    /// How many replicas had their leases.
    replicas: u32,
}

impl Rounds {
    /// Returns how many replicas have every lease that was granted before this call. `count` finds
    /// out, unless another caller has just done so.
    async fn next(
        &self,
        count: impl Future<Output = Result<u32, NodeFault>>,
    ) -> Result<u32, NodeFault> {
        let number = self.callers.fetch_add(1, Ordering::Relaxed) + 1;
        let mut last = self.last.lock().await;
        if last.last_caller < number {
            let last_caller = self.callers.load(Ordering::Relaxed);
            *last = Round {
                last_caller,
                replicas: count.await?,
            };
        }

        Ok(last.replicas)
    }
}

/// Returns a write that only serves to be replicated.
pub(super) fn write_briefly(key: &str) -> Command {
    let write = Command::new("SET").arg(key).arg("");
    write.arg("PX").number(KEY_EXPIRY)
}

pub(super) fn taken_over() -> NodeFault {
    NodeFault::refused(TAKEN_OVER, "another server has just taken over")
}

const TAKEN_OVER: &str = "FAILOVER";

/// How long the key for `WAIT` lasts, in milliseconds.
const KEY_EXPIRY: u64 = 100;

/// The usual timeout of `WAIT`. Meanwhile, other callers wait for the next round.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_millis(250);
