//! Tells a resharding from a takeover, for a holder whose primary has a young marker.
//!
//! A primary's *marker* is a key that shows since when it has been the primary. Both events make it
//! young, but only a takeover can leave a *rival*: another server that still grants the same locks.
//!
//! The client notes who serves each of its slots. If a marker is young, it compares that sighting
//! with what the primary shows, and asks the slot's former owners whether they know of the move. The
//! protocol's [`Sighting`](crate::protocol::young_marker::Sighting) decides.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::slot_records::SlotSighting;
use super::{Cluster, slots_command};
use crate::node::Uptime;
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::connection::data_loss::slot_owner::{
    add_hidden_promotions, oldest_marker_age, parse_owner,
};
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::primary::discovery::query_one;
use crate::node::redis::dialect::info::field;
use crate::node::redis::dialect::slots::{HostAndPort, SlotMap, lock_slot, usual_home_slots};
use crate::node::redis::wire::{Command, Value};
use crate::protocol::resharding::Primary;
use crate::protocol::young_marker::{Departure, Role};
use crate::protocol::{Instant, LockName};
use crate::runtime::cold::Cold;

impl Cluster {
    /// Returns true if the marker behind `connection` names the primary that has kept the lock
    /// `name` all along. Sends no request.
    pub(crate) fn has_same_primary(&self, name: &LockName, connection: &Connection) -> bool {
        let named = connection.epoch.as_ref().and_then(PrimaryEpoch::primary);
        let sighting = self.sighting(lock_slot(name));
        named
            .zip(sighting)
            .is_some_and(|((primary, _), sighting)| sighting.slot.is_kept_by(&primary))
    }

    /// Succeeds if only the primary behind `connection` may grant the lock `name`. It has extended
    /// the lease by a request that was sent at `sent`, and has then reported `info`. Each former
    /// owner has `probe_timeout` to answer.
    pub(crate) async fn rule_out_rivals(
        &self,
        name: &LockName,
        connection: &Connection,
        info: &str,
        sent: Instant,
        probe_timeout: Duration,
    ) -> Option<()> {
        let slot = lock_slot(name);
        let epoch = connection.epoch.as_ref()?;
        let (address, cut_off) = (epoch.endpoint.host_and_port()?, epoch.cut_off);
        let mut owner = parse_owner(info)?;

        // Four kinds of evidence follow, and each costs requests to servers that may hang. So the
        // checks in between assume the best for what is still unknown, and give up if even that is
        // too little. At best, all former owners confirm that they have given the slot up.
        let mut at_best = self.sighting(slot)?;
        let former_owners = std::mem::take(&mut at_best.slot.former_owners);
        at_best.has_left |= !former_owners.is_empty();
        let role = |marker_age, is_confirmed| Role::Member {
            marker_age,
            is_confirmed,
        };
        let is_enough = |owner: &_, role| at_best.rules_out_rivals(owner, role, cut_off);
        // If it has replaced the sighted primary, the rules for a takeover decide.
        let is_successor = field(info, "master_replid2") == Some(&at_best.slot.trusted.history);
        if is_successor || !is_enough(&owner, role(Duration::MAX, true)) {
            return None;
        }

        // 1. Was the owner promoted, although its INFO does not show it?
        if owner.primary != at_best.slot.trusted && !owner.shows_promotion {
            add_hidden_promotions(connection, info, &mut owner).await?;
        }

        // 2. Does it have an older marker in another slot? Asked only if the age matters.
        let mut marker_age = Duration::ZERO;
        if !is_enough(&owner, role(marker_age, true)) {
            let slots = || self.former_marker_slots(&address);
            marker_age = oldest_marker_age(connection, &owner.primary, slots).await?;
        }
        if !is_enough(&owner, role(marker_age, true)) {
            return None;
        }

        // 3. Do the former owners know of the move?
        for (former, _) in former_owners {
            timeout(
                probe_timeout,
                self.ask_former_owner(slot, &former, &address),
            )
            .await
            .ok()??;
        }

        // 4. Do the other primaries name this owner?
        let needs_others = !is_enough(&owner, role(marker_age, false));
        let is_confirmed = needs_others
            && self
                .is_confirmed_by_others(slot, &address, probe_timeout)
                .await;

        // The decision assumes nothing. The slot may have moved again meanwhile.
        let mut topology = self.topology.lock();
        let is_alone = topology.owner(slot) == Some(&address)
            && topology.records.sighting(slot)?.rules_out_rivals(
                &owner,
                role(marker_age, is_confirmed),
                cut_off,
            );
        is_alone.then(|| {
            topology
                .records
                .record_sight(slot, owner.primary, sent, cut_off);
        })
    }

    /// Returns the last primary that served the slot of the lock `name` without a rival.
    pub(crate) fn trusted_primary(&self, name: &LockName) -> Option<Primary<Arc<str>>> {
        Some(self.sighting(lock_slot(name))?.slot.trusted)
    }

    /// Returns the uptime that counts for the lock `name`, from that of its slot's `owner`.
    pub(crate) fn lock_uptime(&self, name: &LockName, owner: Uptime) -> Uptime {
        let slot = lock_slot(name);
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
                .sighting(slot)
                .is_some_and(|it| it.slot.is_kept_by(&primary));
        if is_alone && topology.owner(slot) == Some(address) {
            topology
                .records
                .record_sight(slot, primary, sent, epoch.cut_off);
        }
    }

    fn sighting(&self, slot: u16) -> Option<SlotSighting> {
        self.topology.lock().records.sighting(slot).cloned()
    }

    /// Returns the slots in which the primary at `address` may have kept its marker before it got
    /// further slots.
    fn former_marker_slots(&self, address: &HostAndPort) -> Vec<u16> {
        let topology = self.topology.lock();
        let is_owned = |slot: &u16| topology.owner(*slot) == Some(address);
        usual_home_slots().filter(is_owned).collect()
    }

    /// Returns true if more than half of the other primaries name `owner` for `slot`, or if there are
    /// none. Each has `probe_timeout` to answer.
    async fn is_confirmed_by_others(
        &self,
        slot: u16,
        owner: &HostAndPort,
        probe_timeout: Duration,
    ) -> bool {
        let others: Vec<HostAndPort> = {
            let topology = self.topology.lock();
            let mut others = Vec::new();
            let primaries = topology.owners.iter().filter_map(Option::as_deref);
            for primary in primaries.filter(|it| *it != owner) {
                if let Err(place) = others.binary_search(primary) {
                    others.insert(place, primary.clone());
                }
            }
            others
        };

        let mut missing = others.len().min(others.len() / 2 + 1);
        for other in &others {
            if missing > 0
                && let Ok(Some([_, map])) = timeout(probe_timeout, self.query_member(other)).await
                && SlotMap::read(&map, &other.0).is_some_and(|map| map.owner(slot) == Some(owner))
            {
                missing -= 1;
            }
        }
        missing == 0
    }

    /// Records whether `former` has given `slot` up for `owner`. Returns `None` if it has not.
    async fn ask_former_owner(
        &self,
        slot: u16,
        former: &HostAndPort,
        owner: &HostAndPort,
    ) -> Option<()> {
        let [info, map] = self.query_member(former).await?;
        let answer = match &map {
            Value::Array(ranges) if ranges.is_empty() => Departure::KnowsNoSlots,
            _ if SlotMap::read(&map, &former.0)?.owner(slot) == Some(owner) => {
                Departure::NamesOwner
            }
            _ => return None,
        };
        let run = match &info {
            Value::Text(info) => field(&String::from_utf8_lossy(info), "run_id").map(Arc::from),
            _ => None,
        };
        let mut topology = self.topology.lock();
        topology
            .records
            .sighting(slot)?
            .record_answer(former, run.as_ref(), answer);
        Some(())
    }

    /// Returns the `INFO server` and the slot map of `member`. Many holders may ask at once, so this
    /// uses an open connection if there is one.
    #[inline(never)]
    fn query_member<'a>(&'a self, member: &'a HostAndPort) -> Cold<'a, Option<[Value; 2]>> {
        Box::pin(async move {
            let commands = [Command::new("INFO").arg("server"), slots_command()];
            let server = self.topology.lock().servers.get(member).cloned();
            let Some(connection) = server.and_then(|server| server.current()) else {
                let login = (&self.membership.url.login, &self.membership.url.account);
                let endpoint = self.membership.endpoint(member)?;
                return query_one((&endpoint, None), login, &commands).await.ok();
            };
            let [info, map] = connection.wire.send_all(commands.each_ref());
            Some([info.await.ok()?, map.await.ok()?])
        })
    }
}
