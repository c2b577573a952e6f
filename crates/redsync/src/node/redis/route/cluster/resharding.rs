//! Tells a resharding from a takeover, for a holder whose primary has a young marker.
//!
//! The client notes who serves each of its slots. If a marker is young, it compares that history
//! with the primary's `INFO`, and asks the slot's former owners whether they know of the move. The
//! protocol's [`SlotHistory`](crate::protocol::resharding::SlotHistory) decides.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::slot_records::History;
use super::{Cluster, slots_command};
use crate::node::Uptime;
use crate::node::redis::connection::epoch::{PrimaryEpoch, parse_setting};
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::info::{field, parse_uptime};
use crate::node::redis::dialect::slots::{HostAndPort, SlotMap, slot_of};
use crate::node::redis::wire::Command;
use crate::protocol::resharding::{Owner, Primary};
use crate::protocol::{Instant, LockName};

impl Cluster {
    /// Returns true if the marker behind `connection` names the primary that has kept the lock
    /// `name` all along. Sends no request.
    pub(crate) fn has_same_primary(&self, name: &LockName, connection: &Connection) -> bool {
        let named = connection.epoch.as_ref().and_then(PrimaryEpoch::primary);
        let history = self.history(slot_of(name.as_str().as_bytes()));
        named
            .zip(history)
            .is_some_and(|((primary, _), history)| history.is_kept_by(&primary))
    }

    /// Succeeds if only the primary behind `connection` may grant the lock `name`. It has extended
    /// the lease by a request that was sent at `sent`, and has then reported `info`. Each former
    /// owner has `patience` to answer.
    pub(crate) async fn rule_out_rivals(
        &self,
        name: &LockName,
        connection: &Connection,
        info: &str,
        sent: Instant,
        patience: Duration,
    ) -> Option<()> {
        let slot = slot_of(name.as_str().as_bytes());
        let epoch = connection.epoch.as_ref()?;
        let (address, cut_off) = (epoch.endpoint.host_and_port()?, epoch.cut_off);
        let mut owner = parse_owner(info)?;

        // After a takeover, no further request can help, and a former owner may hang.
        let mut history = self.history(slot)?;
        let former_owners = std::mem::take(&mut history.former_owners);
        if !history.rules_out_rivals(&owner, cut_off) {
            return None;
        }
        if owner.primary != history.trusted {
            owner.backlog_ttl = backlog_ttl(connection, info).await?;
        }
        for (former, _) in former_owners {
            let map = timeout(patience, self.slots_by(&former)).await.ok()??;
            if map.owner(slot) == Some(&address) {
                self.topology
                    .lock()
                    .records
                    .history(slot)?
                    .record_departure(&former);
            }
        }

        // The slot may have moved again meanwhile.
        let mut topology = self.topology.lock();
        let is_alone = topology.owner(slot) == Some(&address)
            && topology
                .records
                .history(slot)?
                .rules_out_rivals(&owner, cut_off);
        is_alone.then(|| {
            topology
                .records
                .record_sight(slot, owner.primary, sent, cut_off);
        })
    }

    /// Returns the last primary that served the slot of the lock `name` without a rival.
    pub(crate) fn trusted_primary(&self, name: &LockName) -> Option<Primary<Arc<str>>> {
        Some(self.history(slot_of(name.as_str().as_bytes()))?.trusted)
    }

    /// Returns the uptime that counts for the lock `name`, from that of its slot's `owner`.
    pub(crate) fn lock_uptime(&self, name: &LockName, owner: Uptime) -> Uptime {
        let slot = slot_of(name.as_str().as_bytes());
        self.topology.lock().records.uptime(slot, owner)
    }

    /// Records that the primary behind `connection` has served a request for `slot`, which was sent
    /// at `sent`.
    ///
    /// SAFETY RULE (protocol §10): that counts only if it has no rival.
    pub(super) fn record_sight(
        &self,
        slot: u16,
        address: &HostAndPort,
        connection: &Connection,
        sent: Instant,
    ) {
        let Some((primary, epoch)) = connection.epoch.as_ref().and_then(PrimaryEpoch::primary)
        else {
            return;
        };
        let mut topology = self.topology.lock();
        let is_alone = epoch.contested().is_none()
            || topology
                .records
                .history(slot)
                .is_some_and(|it| it.is_kept_by(&primary));
        if is_alone && topology.owner(slot) == Some(address) {
            topology
                .records
                .record_sight(slot, primary, sent, epoch.cut_off);
        }
    }

    fn history(&self, slot: u16) -> Option<History> {
        self.topology.lock().records.history(slot).cloned()
    }

    /// Returns the slot map of a member. Many holders may ask at once, so it uses an open
    /// connection if there is one.
    async fn slots_by(&self, member: &HostAndPort) -> Option<SlotMap> {
        let server = self.topology.lock().servers.get(member).cloned();
        match server.and_then(|server| server.current()) {
            Some(connection) => {
                let reply = connection.wire.send(&slots_command()).await.ok()?;
                SlotMap::read(&reply, &member.0)
            }
            None => self.fetch_slots(member).await.ok(),
        }
    }
}

/// Reads a primary's `INFO`. What it hides counts against it.
fn parse_owner(info: &str) -> Option<Owner<Arc<str>>> {
    field(info, "role").filter(|role| *role == "master")?;
    Some(Owner {
        primary: Primary {
            run: field(info, "run_id")?.into(),
            history: field(info, "master_replid")?.into(),
        },
        shows_promotion: field(info, "master_replid2") != Some(&"0".repeat(40)),
        // The server rounds its uptime.
        uptime: parse_uptime(info)
            .unwrap_or_default()
            .saturating_sub(SECOND),
        backlog_ttl: Duration::MAX,
    })
}

/// Returns the server's `repl-backlog-ttl`.
async fn backlog_ttl(connection: &Connection, info: &str) -> Option<Duration> {
    let command = Command::new("CONFIG").arg("GET").arg("repl-backlog-ttl");
    let reply = connection.wire.send(&command).await.ok()?;
    Some(match parse_setting(&reply) {
        Some(0) => Duration::MAX,
        Some(seconds) => SECOND * seconds,
        None if may_have_forgotten_promotion(info) => Duration::ZERO,
        None => Duration::MAX,
    })
}

/// For a server that hides its settings. Returns false if its process has never been a replica,
/// has never had a backlog, or still has its first.
fn may_have_forgotten_promotion(info: &str) -> bool {
    field(info, "total_net_repl_input_bytes") != Some("0")
        && field(info, "master_repl_offset") != Some("0")
        && field(info, "repl_backlog_first_byte_offset") != Some("1")
}

const SECOND: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_former_replica_without_its_first_backlog_may_have_forgotten_a_promotion() {
        let shown = [
            (90, 90, 0),
            (90, 90, 91),
            (0, 90, 91),
            (90, 0, 0),
            (90, 90, 1),
        ];
        let may_have = shown.map(|(received, offset, first)| {
            super::may_have_forgotten_promotion(&format!(
                "total_net_repl_input_bytes:{received}\r\nmaster_repl_offset:{offset}\r\n\
                 repl_backlog_first_byte_offset:{first}\r\n"
            ))
        });
        assert_eq!(may_have, [true, true, false, false, false]);
    }
}
