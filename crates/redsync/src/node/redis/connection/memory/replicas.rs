//! Waits until replicas have a lease: each lease with `?replicas=N`, and otherwise the record of a job that
//! runs at most once.
//!
//! `WAIT` reports how many replicas have received the last write of its own connection, and blocks
//! that connection. So it has a connection of its own, which first writes a small key. Replication
//! is one ordered stream, so replicas that have this key have every lease that was granted before.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use crate::node::fault::UNREPLICATED;
use crate::node::overdue::Overdue;
use crate::node::redis::connection::exchange::{Exchange, Executing};
use crate::node::redis::connection::reconnecting::{DEMOTED, ReconnectingConnection};
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::is_command_refusal;
use crate::node::redis::dialect::info::{synchronised_replicas, written_offset};
use crate::node::redis::dialect::keys::{Keys, marker_in_slot};
use crate::node::redis::dialect::replies::{text, unexpected};
use crate::node::{NodeFault, REPLICATION_TIME};
use crate::protocol::LockName;

/// Waits briefly until all connected replicas have the record `name`. Succeeds at once if the server hides its
/// replicas, or refuses to wait for them.
pub(crate) async fn replicate_record(
    primary: &ReconnectingConnection,
    name: &LockName,
) -> Result<(), NodeFault> {
    if primary.server_info().await?.is_none() {
        return Ok(());
    }
    // Not the handshake's count, because replicas come and go.
    let replication = replication(primary).await?;
    let connected = synchronised_replicas(&replication, 0);
    if connected == 0 {
        return Ok(());
    }

    let key = Keys::new(name).replicated().concat();
    let is_elsewhere = |code: &str| code == TAKEN_OVER || DEMOTED.contains(&code);
    let (replicas, goal) = (primary.replicas(), (connected, REPLICATION_TIME));
    let confirmed = match replicas.server.connection().await {
        Ok(_) => replicas.wait(primary, &key, false, goal).await,
        // The server may be full, or have a new password.
        Err(_) => poll(primary, written_offset(&replication), connected).await,
    };
    match confirmed {
        Ok(confirmed) if confirmed < connected => Err(NodeFault::refused(
            UNREPLICATED,
            format!("only {confirmed} of its {connected} replicas have the run's record, so a failover could repeat the job"),
        )
        .with_fix("check the replicas with INFO replication, and call the job again")),
        Err(fault) if !is_command_refusal(&fault) || fault.code().is_some_and(is_elsewhere) => Err(fault),
        _ => Ok(()),
    }
}

/// Returns how many replicas have reached `offset`, once that is `needed`, or after [`REPLICATION_TIME`]. Unlike
/// `WAIT`, it does not block the connection. But replicas report their offset only once a second.
async fn poll(
    primary: &ReconnectingConnection,
    offset: u64,
    needed: u32,
) -> Result<u32, NodeFault> {
    let mut confirmed = 0;
    for _ in 0..POLLS {
        tokio::time::sleep(REPLICATION_TIME / POLLS).await;
        confirmed = synchronised_replicas(&replication(primary).await?, offset);
        if confirmed >= needed {
            break;
        }
    }
    Ok(confirmed)
}

async fn replication(primary: &ReconnectingConnection) -> Result<String, NodeFault> {
    text(
        primary
            .execute(Command::new("INFO").arg("replication"))
            .await,
    )
}

/// Confirms leases on a server's replicas.
pub(crate) struct Replicas {
    /// A second connection, because `WAIT` blocks it.
    server: ReconnectingConnection,
}

impl Replicas {
    pub(crate) fn new(server: ReconnectingConnection) -> Self {
        Self { server }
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
            .wait(primary, &key, importing.is_some(), (needed, WAIT_TIMEOUT))
            .await?;
        if confirmed >= needed {
            return Ok(());
        }
        let message = format!(
            "only {confirmed} of {needed} replicas have confirmed the lease, so it does not count"
        );
        Err(NodeFault::refused("NOREPLICAS", message).perhaps_applied())
    }

    /// Returns how many replicas have all writes so far, once that is `needed`, or after `limit`.
    async fn wait(
        &self,
        primary: &ReconnectingConnection,
        key: &str,
        is_importing: bool,
        (needed, limit): (u32, Duration),
    ) -> Result<u32, NodeFault> {
        let Some(connection) = primary.current() else {
            return Err(NodeFault::disconnected("the connection broke"));
        };
        let server_info = primary.known_info();
        let run_id = server_info
            .as_ref()
            .map_or("", |server_info| server_info.run_id());
        let count = async {
            // While this caller waited for its turn, another one may have given the connection up.
            match primary.current() {
                Some(present) if Arc::ptr_eq(&present, &connection) => {
                    self.count(key, is_importing, run_id, (needed, limit)).await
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
        (needed, limit): (u32, Duration),
    ) -> Result<u32, NodeFault> {
        let write = Command::new("SET")
            .arg(key)
            .arg("")
            .arg("PX")
            .number(KEY_EXPIRY);
        let wait = Command::new("WAIT")
            .number(needed.into())
            .number(limit.as_millis() as u64);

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
            return Err(NodeFault::refused(
                TAKEN_OVER,
                "another server has just taken over",
            ));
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

const POLLS: u32 = 8;

const TAKEN_OVER: &str = "FAILOVER";

/// How long the key for `WAIT` lasts, in milliseconds.
const KEY_EXPIRY: u64 = 100;

/// The timeout of `WAIT` for a lease. Meanwhile, other leases wait for the next round.
const WAIT_TIMEOUT: Duration = Duration::from_millis(250);
