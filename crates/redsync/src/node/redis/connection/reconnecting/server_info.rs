//! Says what is known of the connected server from its INFO: its uptime, and whether it has restarted.
//!
//! The handshake reads INFO. The client reads it again only if the server may be a proxy, or was a
//! replica.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{ReconnectingConnection, Shared};
use crate::clock::node::{CoarseInstant, TimerInstant};
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::connection::data_loss::watch::Evidence;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_lasting_refusal;
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::redis::dialect::replies;
use crate::node::watch::Watch;
use crate::node::{NodeFault, Uptime};
use crate::protocol::server::Run;
use crate::protocol::{QuarantineRule, ServerRun};
use crate::runtime::cold::Cold;

impl ReconnectingConnection {
    /// Returns the server's INFO, after connecting if necessary. `None` if the server refuses INFO.
    pub(crate) async fn server_info(&self) -> Result<Option<Arc<ServerInfo>>, NodeFault> {
        self.connection().await?;
        Ok(self.known_info())
    }

    /// Completes the evidence that a caller of the uptime needs next. It leaves a replica, because only a
    /// handshake shows its promotion.
    pub(crate) fn prepare_uptime(&self) {
        if self.may_fail_over() {
            return;
        }
        self.shared.dialler.watch.check_first();
        if self.known_info().is_some_and(|known| known.is_replica()) {
            self.disconnect();
        }
    }

    /// Returns how long the current server has certainly remembered every lease. `None` if that
    /// takes a round trip.
    pub(crate) fn known_uptime(&self) -> Option<Uptime> {
        if self.may_fail_over() {
            return self
                .current()?
                .epoch
                .as_ref()
                .map(PrimaryEpoch::uptime)
                .filter(|uptime| *uptime != Uptime::Unknown);
        }

        // The last INFO is available even if the connection has just broken.
        if !self.shared.was_genuine.load(Ordering::Relaxed) {
            return None;
        }
        self.shared.dialler.watch.uptime()
    }

    /// As [`known_uptime`](Self::known_uptime), but connects or sends INFO if necessary.
    pub(crate) async fn uptime(&self) -> Result<Uptime, NodeFault> {
        self.shared.readings.share(|| self.read_uptime()).await
    }

    #[inline(never)]
    fn read_uptime(&self) -> Cold<'_, Result<Uptime, NodeFault>> {
        Box::pin(async move {
            let connection = self.connection().await?;
            self.prepare_uptime();
            if let Some(uptime) = self.known_uptime() {
                return Ok(uptime);
            }

            if self.may_fail_over() {
                return Err(NodeFault::disconnected(
                    "it has not reported how long it has been the primary",
                ));
            }

            // SAFETY RULE (protocol §10): behind a proxy, the connection outlasts a restart of the
            // server. So the client sends INFO each time.
            let Some(server_info) = self.shared.read_info(&connection).await? else {
                return Ok(Uptime::Unknown);
            };
            let watch = &self.shared.dialler.watch;
            watch.record_reading(Some(server_info));
            Ok(watch.uptime().unwrap_or(Uptime::Unknown))
        })
    }

    /// Makes the handshakes of a plain server collect the evidence for a client's quarantine.
    pub(crate) fn watch(&self, client: &Watch) {
        if !self.may_fail_over() && self.shared.dialler.watch.add(client) {
            self.disconnect();
        }
    }

    /// Returns that evidence. `None` if no client has a quarantine, or the server refuses INFO.
    #[inline]
    pub(crate) fn server_run(&self) -> Option<ServerRun> {
        self.shared.dialler.watch.describe()
    }

    /// Returns how often the server has been found to have lost leases.
    pub(crate) fn notices(&self) -> u32 {
        self.shared.dialler.watch.notices()
    }

    /// Returns what is left of the server's quarantine, if that keeps a lock with this `rule` from being granted.
    #[inline]
    pub(crate) fn held_back_for(&self, rule: QuarantineRule) -> Option<Duration> {
        self.shared.dialler.watch.held_back_for(rule)
    }

    /// Reads INFO again, because a server that was a replica when `connection` opened has been promoted.
    pub(crate) async fn record_promotion(
        &self,
        connection: &Arc<Connection>,
    ) -> Result<(), NodeFault> {
        let server_info = self.shared.read_info(connection).await?;
        let connections = self.shared.connections.lock();
        if server_info.is_some() && connections.uses(connection) {
            let watch = &self.shared.dialler.watch;
            watch.record_handshake(server_info, Evidence::default());
        }
        Ok(())
    }

    /// Returns the latest INFO, without a round trip.
    pub(crate) fn known_info(&self) -> Option<Arc<ServerInfo>> {
        self.shared.dialler.watch.info()
    }

    /// Applies `read` to the server's run, without a round trip. `None` if the server has refused INFO.
    pub(crate) fn with_run<T>(&self, read: impl FnOnce(&Run) -> T) -> Option<T> {
        self.shared.dialler.watch.with_run(read)
    }
}

impl Shared {
    /// Sends INFO. Returns `None` if the server refuses it. The warnings and the silent address of the
    /// handshake are kept.
    #[inline(never)]
    fn read_info<'a>(
        &'a self,
        connection: &'a Arc<Connection>,
    ) -> Cold<'a, Result<Option<ServerInfo>, NodeFault>> {
        Box::pin(async move {
            let account = &self.dialler.address.account;
            let [server, replication, memory] = ServerInfo::commands();
            let [pending @ .., stats] = connection.wire.send_all([
                &server,
                &replication,
                &memory,
                &ServerInfo::command_stats(),
            ]);
            let mut answers = [const { String::new() }; 3];
            for (answer, reply) in answers.iter_mut().zip(pending) {
                let value = self.on_reply(connection, CoarseInstant::now(), reply.await)?;
                match Reply::read(value, account) {
                    Err(fault) if !is_lasting_refusal(&fault) => return Err(fault),
                    reply => *answer = replies::text(reply)?,
                }
            }

            // The statistics are optional, so a proxy may refuse them in any words.
            let stats = self.on_reply(connection, CoarseInstant::now(), stats.await)?;
            let stats = replies::text(Reply::read(stats, account)).unwrap_or_default();

            let Some(mut info) = ServerInfo::read(&answers, TimerInstant::now()) else {
                return Ok(None);
            };
            if let Some(last) = self.dialler.watch.info() {
                info.health_warnings.clone_from(&last.health_warnings);
                info.silent_address = last.silent_address;
            }
            Ok(Some(info.with_command_stats(&stats)))
        })
    }
}
