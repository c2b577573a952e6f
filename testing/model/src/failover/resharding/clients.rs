//! What the holder and the second client conclude from the servers' replies.

use std::time::Duration;

use redsync_proto::failover::{Epoch, outlasts_rivals};
use redsync_proto::resharding::{Owner, SlotHistory, uptime_during_move};

use super::cluster::{Cluster, LONG, Role, Server, TRUSTED};
use super::{CUT_OFF, EXPIRY, Resharding};
use crate::rules::Rule;
use crate::time::{TICK, quarantine, ticks};

impl Resharding {
    /// True if the second client would get the lock by asking `server` now.
    pub(super) fn grant_counts(&self, cluster: &Cluster, server: u8) -> bool {
        let Some(executor) = cluster.executor(server) else {
            return false;
        };
        let mut uptime = epoch(cluster[server].marker).uptime();
        if executor != server && self.keeps(Rule::ImportersAreJudged) {
            uptime = uptime_during_move(uptime, epoch(cluster[executor].marker));
        }
        cluster[executor].lease == 0 && quarantine(EXPIRY).vote(uptime, ticks(0)).is_ok()
    }

    /// The holder sends an extension to the owner in its slot map.
    pub(super) fn extend(&self, holder: &mut Holder, cluster: &mut Cluster, marker_at_most: u8) {
        let asked = holder.server;
        let server = cluster[asked];
        if server.role != Role::Loading && cluster.owner_by(asked) != asked {
            // MOVED.
            holder.follow(cluster.owner_by(asked));
            holder.history.record_departure(&asked);
            return;
        }
        let Some(executor) = cluster.executor(asked).filter(|it| cluster[*it].lease > 0) else {
            return;
        };
        cluster[executor].lease = EXPIRY;

        let epoch = epoch(server.marker.min(Some(marker_at_most)));
        // A stated hole: the marker of such a primary promises too much.
        let trusts_marker = !server.is_revived;
        let has_no_rival =
            trusts_marker && epoch.contested().is_none() || self.rules_out_rivals(holder, server);
        if has_no_rival || !self.keeps(Rule::ContestedPrimariesAreNotTrusted) {
            cluster.rename_ids(asked);
            holder
                .history
                .record_sight(TRUSTED, ticks(0), epoch.cut_off);
        }
        if has_no_rival
            || trusts_marker && outlasts_rivals(ticks(holder.holds), epoch.rivals_for(None))
        {
            holder.holds = EXPIRY;
        }
    }

    fn rules_out_rivals(&self, holder: &Holder, server: Server) -> bool {
        let mut history = holder.history.clone();
        let mut owner = Owner {
            primary: server.ids,
            shows_promotion: server.shows_promotion,
            uptime: ticks(server.uptime),
            backlog_ttl: ticks(if server.frees_backlog { 0 } else { LONG }),
        };
        match self.broken {
            Some(Rule::TheSamePrimaryHasTheSameRun) => owner.primary.run = history.trusted.run,

            Some(Rule::SlotsComeFromAnotherMember) => {
                (history.has_changed_owner, history.unseen) = (true, Duration::ZERO);
            }
            Some(Rule::NewOwnersRanBeforeTheMove) => history.unseen = Duration::ZERO,
            Some(Rule::FormerOwnersGiveSlotsUp) => history.former_owners.clear(),
            Some(Rule::NewOwnersWereNeverPromoted) => owner.shows_promotion = false,
            Some(Rule::NewOwnersHaveRunForLong) => owner.uptime = Duration::MAX,
            Some(Rule::NewOwnersKeepTheirBacklog) => owner.backlog_ttl = Duration::MAX,
            _ => {}
        }
        history.rules_out_rivals(&owner, ticks(CUT_OFF))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holder {
    /// For how many more ticks it trusts its lease.
    pub(super) holds: u8,
    /// The owner in its slot map.
    pub(super) server: u8,
    history: SlotHistory<u8, u8>,
}

impl Holder {
    pub(super) fn new() -> Self {
        Self {
            holds: EXPIRY,
            server: 0,
            history: SlotHistory::new(TRUSTED, ticks(0)),
        }
    }

    /// True if the holder knows that `server` has, or may still claim, the slot.
    pub(super) fn knows_owner(&self, server: u8) -> bool {
        let mut former = self.history.former_owners.iter();
        self.server == server || former.any(|(member, _)| *member == server)
    }

    pub(super) fn read_slot_map(&mut self, cluster: &Cluster, from: u8) {
        match cluster.owner_by(from) {
            owner if owner == self.server => self.history.record_departure(&from),
            owner => self.follow(owner),
        }
    }

    /// Drops the former owners that are no rivals, as if each had confirmed the move. That saves
    /// states, and only makes the holder bolder.
    pub(super) fn forget_harmless_owners(&mut self, cluster: &Cluster) {
        // No member would confirm a move to such a server.
        if cluster[self.server].is_revived {
            return;
        }
        self.history
            .former_owners
            .retain(|(member, _)| cluster.is_rival(*member) || *member == cluster.owner);
    }

    pub(super) fn tick(&mut self) {
        self.holds -= 1;
        self.history.grow_older(TICK);
        self.history.unseen = self.history.unseen.min(ticks(LONG));
        for (_, age) in &mut self.history.former_owners {
            *age = ticks(CUT_OFF).min(*age);
        }
    }

    fn follow(&mut self, owner: u8) {
        self.history.record_change(Some(self.server), Some(&owner));
        // Their order does not matter, and would only add states.
        self.history.former_owners.sort_unstable();
        self.server = owner;
    }
}

/// A server without a marker counts as new.
fn epoch(marker: Option<u8>) -> Epoch {
    Epoch {
        age: ticks(marker.unwrap_or(0)),
        cut_off: ticks(CUT_OFF),
    }
}
