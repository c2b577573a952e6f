//! What the holder and the second client conclude from the servers' replies.

use std::time::Duration;

use redsync_proto::failover::{Epoch, outlasts_rivals};
use redsync_proto::resharding::{Owner, uptime_during_move};
use redsync_proto::young_marker::{self, Departure, Sighting};

use super::cluster::{Cluster, Counts, OTHER, Role, Server, Setup, TRUSTED, Times};
use super::{Resharding, Twist};
use crate::rules::Rule;
use crate::time::{TICK, quarantine_length, ticks};

impl Resharding {
    /// True if the second client would get the lock by asking `server` now.
    pub(super) fn grant_counts(&self, cluster: &Cluster, server: u8) -> bool {
        let Some(executor) = cluster.executor(server) else {
            return false;
        };
        let mut uptime = self.epoch(cluster[server].marker).uptime();
        if executor != server && self.keeps(Rule::ImportersAreJudged) {
            uptime = uptime_during_move(uptime, self.epoch(cluster[executor].marker));
        }
        let length = quarantine_length(self.times.expiry);
        cluster[executor].lease == 0 && length.quarantine(uptime).vote(ticks(0)).is_ok()
    }

    /// The holder sends an extension to the owner in its slot map.
    pub(super) fn extend(&self, holder: &mut Holder, cluster: &mut Cluster, marker_at_most: u8) {
        let asked = holder.server;
        let server = cluster[asked];
        if self.setup == Setup::Cluster
            && !matches!(server.role, Role::Loading | Role::Reset)
            && cluster.owner_by(asked) != asked
        {
            // MOVED.
            holder.follow(cluster.owner_by(asked));
            return holder.hear(cluster, asked, Departure::NamesOwner);
        }

        // Sentinels send their clients away within the cut-off time, but the server itself goes on.
        let is_named = server.role != Role::CutOff { serves_for: 0 };
        let executor = match self.setup == Setup::Sentinels && !is_named {
            true => Some(asked),
            false => cluster.executor(asked),
        };
        let Some(executor) = executor.filter(|it| cluster[*it].lease > 0) else {
            return;
        };
        cluster[executor].lease = self.times.expiry;

        let epoch = self.epoch(server.marker.min(Some(marker_at_most)));
        // A stated hole: the marker of a revived primary promises too much.
        let trusts_marker = !server.is_revived && is_named;
        let is_uncontested = trusts_marker && epoch.contested().is_none();
        let has_no_rival =
            is_uncontested || self.rules_out_rivals(holder, cluster, server, is_named);
        let is_sighting = match self.setup {
            Setup::Cluster => has_no_rival || !self.keeps(Rule::ContestedPrimariesAreNotTrusted),
            Setup::StableAddress | Setup::Sentinels => is_uncontested,
        };
        if is_sighting && (executor == asked || !self.keeps(Rule::AsksAreNoSightings)) {
            cluster.rename_ids(asked);
            holder.sighting.record(TRUSTED, ticks(0), epoch.cut_off);
            if self.setup != Setup::Cluster {
                // The holder compares later counts with the present ones.
                cluster[asked].counts = Counts::Unchanged;
            }
        }
        if has_no_rival
            || trusts_marker && outlasts_rivals(ticks(holder.holds), epoch.rivals_for(None))
        {
            holder.holds = self.times.expiry;
        }
    }

    /// Another process answers at the address of the server `at`.
    pub(super) fn ask_impostor(&self, holder: &mut Holder, cluster: &Cluster, at: u8) {
        let (answer, rule) = match self.twist {
            Some(Twist::Reset) => (
                Departure::KnowsNoSlots,
                Rule::EmptyMapsComeFromTheSightedProcess,
            ),
            _ => (
                Departure::NamesOwner,
                Rule::YoungOwnersNeedTheSightedProcess,
            ),
        };
        let ids = if self.keeps(rule) { OTHER } else { TRUSTED };
        // Another member names the true owner.
        if at != holder.server && holder.server == cluster.owner {
            holder.sighting.record_answer(&at, Some(&ids.run), answer);
        }
    }

    fn rules_out_rivals(
        &self,
        holder: &Holder,
        cluster: &Cluster,
        server: Server,
        mut is_named: bool,
    ) -> bool {
        let mut sighting = holder.sighting.clone();
        let history = &mut sighting.slot;
        let long = self.times.long();
        let mut owner = Owner {
            primary: server.ids,
            shows_promotion: server.shows_promotion,
            uptime: ticks(server.uptime),
            backlog_ttl: ticks(if server.frees_backlog { 0 } else { long }),
        };
        let (mut marker_age, mut counts) = (server.marker.unwrap_or(0), server.counts);
        match self.broken {
            Some(Rule::TheSamePrimaryHasTheSameRun | Rule::SinglePrimariesAreTheSameProcess) => {
                owner.primary.run = history.trusted.run;
            }
            Some(Rule::SlotsComeFromAnotherMember) => {
                (history.has_changed_owner, history.unseen) = (true, Duration::ZERO);
            }
            Some(Rule::NewOwnersRanBeforeTheMove) => history.unseen = Duration::ZERO,
            Some(Rule::FormerOwnersGiveSlotsUp) => history.former_owners.clear(),
            Some(Rule::NewOwnersWereNeverPromoted | Rule::SinglePrimariesShowNoPromotion) => {
                (owner.shows_promotion, counts) = (false, Counts::Unchanged);
            }
            Some(Rule::NewOwnersHaveRunForLong) => owner.uptime = Duration::MAX,
            Some(Rule::NewOwnersKeepTheirBacklog) => {
                (owner.backlog_ttl, counts) = (Duration::MAX, Counts::Unchanged);
            }
            Some(Rule::OldMarkersNameThePrimary) if server.marker.is_some() => marker_age = long,
            Some(Rule::OldMarkersOutlastRivals) => marker_age = marker_age.saturating_mul(long),
            Some(Rule::ZerosProveNothingAlone | Rule::RolesAreUnchanged) => {
                counts = Counts::Unchanged;
            }
            Some(Rule::CountsWereNotReset) if counts == Counts::Reset => counts = Counts::Unchanged,
            Some(Rule::SinglePrimariesAreNamed) => is_named = true,
            _ => {}
        }

        let role = if self.setup == Setup::Cluster {
            // A member's own election is not counted. So only the promotion that needs a command is.
            owner.shows_promotion |=
                counts == Counts::Changed && self.twist == Some(Twist::Unsynchronised);
            young_marker::Role::Member {
                marker_age: ticks(marker_age),
                is_confirmed: holder.server == cluster.owner
                    || !self.keeps(Rule::YoungOwnersAreConfirmed),
            }
        } else {
            young_marker::Role::Single {
                is_unchanged: counts == Counts::Unchanged,
                is_named,
            }
        };
        sighting.rules_out_rivals(&owner, role, ticks(self.times.cut_off))
    }

    /// A server without a marker counts as new.
    fn epoch(&self, marker: Option<u8>) -> Epoch {
        Epoch {
            age: ticks(marker.unwrap_or(0)),
            cut_off: ticks(self.times.cut_off),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holder {
    /// For how many more ticks it trusts its lease.
    pub(super) holds: u8,
    /// The owner in its slot map.
    pub(super) server: u8,
    sighting: Sighting<u8, u8>,
}

impl Holder {
    pub(super) fn new(times: Times) -> Self {
        Self {
            holds: times.expiry,
            server: 0,
            sighting: Sighting::new(TRUSTED, ticks(0)),
        }
    }

    /// True if the holder knows that `server` has, or may still claim, the slot.
    pub(super) fn knows_owner(&self, server: u8) -> bool {
        let mut former = self.sighting.slot.former_owners.iter();
        self.server == server || former.any(|(member, _)| *member == server)
    }

    pub(super) fn read_slot_map(&mut self, cluster: &Cluster, from: u8) {
        match cluster.owner_by(from) {
            _ if from == self.server && cluster[from].role == Role::Reset => {}
            _ if cluster[from].role == Role::Reset => {
                self.hear(cluster, from, Departure::KnowsNoSlots);
            }
            owner if owner != self.server => self.follow(owner),
            _ if self.knows_owner(from) && from != self.server => {
                self.hear(cluster, from, Departure::NamesOwner);
            }
            _ => {}
        }
    }

    /// Drops the former owners that are no rivals, as if each had confirmed the move. That saves
    /// states, and only makes the holder bolder.
    pub(super) fn forget_harmless_owners(&mut self, cluster: &Cluster) {
        // No member would confirm a move to such a server.
        if cluster[self.server].is_revived {
            return;
        }
        for (member, _) in self.sighting.slot.former_owners.clone() {
            if !cluster.is_rival(member) && member != cluster.owner {
                self.hear(cluster, member, Departure::NamesOwner);
            }
        }
    }

    pub(super) fn tick(&mut self, times: Times) {
        self.holds -= 1;
        let history = &mut self.sighting.slot;
        history.grow_older(TICK);
        history.unseen = history.unseen.min(ticks(times.long()));
        for (_, age) in &mut history.former_owners {
            *age = ticks(times.cut_off).min(*age);
        }
    }

    fn hear(&mut self, cluster: &Cluster, from: u8, answer: Departure) {
        self.sighting
            .record_answer(&from, Some(&cluster[from].ids.run), answer);
    }

    fn follow(&mut self, owner: u8) {
        self.sighting.record_change(Some(self.server), Some(&owner));
        // Their order does not matter, and would only add states.
        self.sighting.slot.former_owners.sort_unstable();
        self.server = owner;
    }
}
