//! Decides whether a holder's extension counts although its primary's marker is young (protocol §10).
//!
//! A young marker usually means that the primary has replaced another one, which may still grant the
//! lock. But maintenance makes young markers too: a new shard has none, a marker changes its slot, and
//! a first replica changes the replication id. So the holder compares the primary with its last
//! [`Sighting`]. The extension counts if the primary has *replaced nobody*, and each former owner of the
//! slot has given it up.
//!
//! That helps only a valid guard whose extension has found its token. No grant counts earlier.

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
}

impl<Member: PartialEq, Id: PartialEq> Sighting<Member, Id> {
    /// Begins with a reply that `primary` gave without a rival, some time `ago`.
    pub const fn new(primary: Primary<Id>, ago: Duration) -> Self {
        Self {
            slot: SlotHistory::new(primary, ago),
            has_left: false,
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
            Role::Member { marker_age } => {
                // SAFETY RULE: a server forgets a promotion when it frees its backlog, and when it
                // restarts. A young process may so have replaced the sighted one, unless that has left.
                let hides_no_promotion = !owner.shows_promotion
                    && owner.backlog_ttl >= cut_off
                    && (owner.uptime >= cut_off || self.has_left || is_same_process);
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
    }

    /// Records an `answer` from the address `member`. `run` is the run id of the process that gave it.
    ///
    /// SAFETY RULE: an address may lead to another process while the former one still serves.
    pub fn record_answer(&mut self, member: &Member, run: Option<&Id>, answer: Departure) {
        let is_sighted = run == Some(&self.slot.trusted.run);
        if is_sighted || answer == Departure::NamesOwner {
            self.slot.record_departure(member);
        }
        self.has_left |= is_sighted;
    }
}

/// What shows, apart from its [`Owner`], that a primary has had its role for long enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is a member of a cluster, which changes its role without a command.
    Member {
        /// The age of the oldest marker in its slots that names its run id and replication id.
        marker_age: Duration,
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

    fn moved() -> Sighting<char, u8> {
        let mut sighting = Sighting::new(Primary { run: 0, history: 0 }, Duration::from_secs(2));
        sighting.slot.record_change(Some('a'), Some(&'b'));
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
        }
    }
}
