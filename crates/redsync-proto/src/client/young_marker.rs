//! Decides whether a holder's extension counts although its primary's marker is young (protocol §10).
//!
//! A young marker usually means that the primary has replaced another one, which may still grant the
//! lock. But maintenance makes young markers too: a new shard has none, a marker changes its slot, and
//! a first replica changes the replication id. So the holder compares the primary with its last
//! [`Sighting`]. The extension counts if the primary has *replaced nobody*, and each former owner of the
//! slot has given it up.
//!
//! That helps only a valid guard whose extension has found its token. No grant counts earlier.

use alloc::vec::Vec;
use core::time::Duration;

use crate::resharding::{Owner, Primary, SlotHistory};

/// The last primary that served a lock without a rival, and what has become of its slot since. Outside
/// a cluster, the slot never changes its owner.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sighting<Member, Id> {
    /// That primary, and the slot's former owners.
    pub slot: SlotHistory<Member, Id>,
    /// True once the very process that was sighted has given the slot up.
    pub has_left: bool,
    /// The former owners that were sighted, each with the run id that it had then.
    sighted_owners: Vec<(Member, Id)>,
}

impl<Member: Clone + PartialEq, Id: Clone + PartialEq> Sighting<Member, Id> {
    /// Begins with a reply that `primary` gave without a rival, some time `ago`.
    pub const fn new(primary: Primary<Id>, ago: Duration) -> Self {
        Self {
            slot: SlotHistory::new(primary, ago),
            has_left: false,
            sighted_owners: Vec::new(),
        }
    }

    /// Returns true if no server but `owner` may grant the lock, however young its marker is. A primary
    /// that is cut off goes on granting for `cut_off`.
    ///
    /// SAFETY RULE: a former owner that has not given the slot up may be cut off, and still grant.
    pub fn rules_out_rivals(&self, owner: &Owner<Id>, role: Role, cut_off: Duration) -> bool {
        self.has_replaced_nobody(owner, role, cut_off) && self.slot.former_owners.is_empty()
    }

    fn has_replaced_nobody(&self, owner: &Owner<Id>, role: Role, cut_off: Duration) -> bool {
        let is_same_process = owner.primary.run == self.slot.trusted.run;
        match role {
            Role::Single {
                is_unchanged,
                is_named,
            } => is_same_process && !owner.shows_promotion && is_unchanged && is_named,
            Role::Member { .. } if owner.primary == self.slot.trusted => true,
            Role::Member {
                marker_age,
                is_confirmed,
            } => {
                // SAFETY RULE: a server forgets a promotion when it frees its backlog, and when it
                // restarts. A young process may so have replaced the sighted one, unless that has left.
                // And a restart lets it serve beside a sighted primary that was cut off and replaced.
                let is_vouched_for = is_same_process || (self.has_left && is_confirmed);
                let hides_no_promotion = !owner.shows_promotion
                    && owner.backlog_ttl >= cut_off
                    && (owner.uptime >= cut_off || is_vouched_for);
                self.slot.has_received_slot(owner) && (hides_no_promotion || marker_age >= cut_off)
            }
        }
    }

    /// Records another reply that `primary` gave without a rival, some time `ago`.
    ///
    /// SAFETY RULE: a reply after `ASK` is none. It comes from the importer, which may be a rival.
    pub fn record(&mut self, primary: Primary<Id>, ago: Duration, cut_off: Duration) {
        self.slot.record_sight(primary, ago, cut_off);
        self.has_left = false;
        self.forget_departed();
    }

    /// Records that the client's slot map has changed. `None` means that the slot has no owner.
    pub fn record_change(&mut self, from: Option<Member>, to: Option<&Member>) {
        if let Some(sighted) = from.as_ref().filter(|_| !self.slot.has_changed_owner) {
            self.sighted_owners
                .push((sighted.clone(), self.slot.trusted.run.clone()));
        }
        self.slot.record_change(from, to);
        self.forget_departed();
    }

    /// Records an `answer` from the address `member`. `run` is the run id of the process that gave it.
    ///
    /// SAFETY RULE: an address may lead to another process while the former one still serves.
    pub fn record_answer(&mut self, member: &Member, run: Option<&Id>, answer: Departure) {
        let mut sighted = self.sighted_owners.iter();
        let has_served = sighted.any(|(owner, its_run)| owner == member && Some(its_run) == run);
        if has_served || answer == Departure::NamesOwner {
            self.slot.record_departure(member);
            self.forget_departed();
        }
        self.has_left |= run == Some(&self.slot.trusted.run);
    }

    fn forget_departed(&mut self) {
        let former_owners = &self.slot.former_owners;
        self.sighted_owners
            .retain(|(member, _)| former_owners.iter().any(|(former, _)| former == member));
    }
}

/// What shows, apart from its [`Owner`], that a primary has had its role for long enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is a member of a cluster, which changes its role without a command.
    Member {
        /// The age of the oldest marker in its slots that names its run id and replication id.
        marker_age: Duration,
        /// True if most of the other primaries name it as the slot's owner.
        is_confirmed: bool,
    },
    /// It is the one primary behind an address, or of some sentinels.
    Single {
        /// True if its counts of the commands that change a role are visible, and neither changed nor
        /// reset since before the sighting.
        is_unchanged: bool,
        /// True if it has no sentinels, or they still name it.
        is_named: bool,
    },
}

/// How a former owner shows that it has given a slot up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It redirects the client, or names the same owner as the client's slot map.
    NamesOwner,
    /// It knows no slots at all, as after `del-node`.
    KnowsNoSlots,
}

#[cfg(test)]
mod tests {
    use super::*;

    const CUT_OFF: Duration = Duration::from_secs(16);

    #[test]
    fn a_young_process_counts_once_the_sighted_process_itself_has_left() {
        let counts = [None, Some(9), Some(0)].map(|run| {
            let mut sighting = moved();
            sighting.record_answer(&'a', run.as_ref(), Departure::NamesOwner);
            sighting.rules_out_rivals(&owner(1, 4), member(0), CUT_OFF)
        });

        assert_eq!(counts, [false, false, true]);
    }

    #[test]
    fn a_promoted_primary_counts_with_a_marker_as_old_as_the_cut_off_time() {
        let mut sighting = moved();
        sighting.record_answer(&'a', None, Departure::NamesOwner);
        let promoted = Owner {
            shows_promotion: true,
            ..owner(1, 3_600)
        };

        let counts = [15, 16].map(|age| sighting.rules_out_rivals(&promoted, member(age), CUT_OFF));

        assert_eq!(counts, [false, true]);
    }

    #[test]
    fn an_empty_slot_map_counts_only_from_the_sighted_process() {
        let counts = [9, 0].map(|run| {
            let mut sighting = moved();
            sighting.record_answer(&'a', Some(&run), Departure::KnowsNoSlots);
            sighting.rules_out_rivals(&owner(1, 3_600), member(0), CUT_OFF)
        });

        assert_eq!(counts, [false, true]);
    }

    #[test]
    fn a_young_process_does_not_count_unless_the_other_primaries_confirm_it() {
        let mut sighting = moved();
        sighting.record_answer(&'a', Some(&0), Departure::NamesOwner);
        let unconfirmed = Role::Member {
            marker_age: Duration::ZERO,
            is_confirmed: false,
        };

        assert!(!sighting.rules_out_rivals(&owner(1, 4), unconfirmed, CUT_OFF));
    }

    #[test]
    fn an_empty_slot_map_still_counts_after_the_next_owner_was_sighted() {
        let counts = [1, 0].map(|run| {
            let (mut sighting, next) = (moved(), owner(1, 3_600));
            sighting.record(next.primary, Duration::ZERO, CUT_OFF);
            sighting.record_answer(&'a', Some(&run), Departure::KnowsNoSlots);
            sighting.rules_out_rivals(&next, member(0), CUT_OFF)
        });

        assert_eq!(counts, [false, true]);
    }

    fn moved() -> Sighting<char, u8> {
        let mut sighting = Sighting::new(Primary { run: 0, history: 0 }, Duration::from_secs(2));
        sighting.record_change(Some('a'), Some(&'b'));
        sighting
    }

    fn owner(run: u8, uptime: u64) -> Owner<u8> {
        Owner {
            primary: Primary { run, history: 1 },
            shows_promotion: false,
            uptime: Duration::from_secs(uptime),
            backlog_ttl: Duration::MAX,
        }
    }

    const fn member(marker_age: u64) -> Role {
        Role::Member {
            marker_age: Duration::from_secs(marker_age),
            is_confirmed: true,
        }
    }
}
