//! Describes what a client sees while a cluster is resharded: the history of a slot, and its present
//! owner (protocol §10). The module `young_marker` decides by these whether an extension counts.

use alloc::vec::Vec;
use core::time::Duration;

use crate::Uptime;
use crate::failover::Epoch;

/// What a client has seen of one hash slot. `Member` is a server's address, and `Id` is a run id or
/// a replication id.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SlotHistory<Member, Id> {
    /// The last primary that served the slot while no other server could grant its locks.
    pub trusted: Primary<Id>,
    /// The time since then.
    pub unseen: Duration,
    /// True if the client's slot map has named another owner since then.
    pub has_changed_owner: bool,
    /// The members that have lost the slot, but may not know it, each with the time since the loss.
    pub former_owners: Vec<(Member, Duration)>,
}

impl<Member: PartialEq, Id: PartialEq> SlotHistory<Member, Id> {
    /// Begins the history of a slot that `primary` served without a rival, some time `ago`.
    pub const fn new(primary: Primary<Id>, ago: Duration) -> Self {
        Self {
            trusted: primary,
            unseen: ago,
            has_changed_owner: false,
            former_owners: Vec::new(),
        }
    }

    /// Returns true if this history and the `owner` alone show that no other server may grant the
    /// slot's locks. A primary that is cut off goes on granting for `cut_off`. redsync's own clients
    /// know more, and use the wider rule of `young_marker`.
    pub fn rules_out_rivals(&self, owner: &Owner<Id>, cut_off: Duration) -> bool {
        let is_long_unpromoted =
            !owner.shows_promotion && owner.uptime.min(owner.backlog_ttl) >= cut_off;
        let is_alone = self.has_received_slot(owner) && self.former_owners.is_empty();
        self.is_kept_by(&owner.primary) || (is_alone && is_long_unpromoted)
    }

    /// Returns true if the identity of the slot's owner alone rules out rivals.
    pub fn is_kept_by(&self, owner: &Primary<Id>) -> bool {
        *owner == self.trusted && self.former_owners.is_empty()
    }

    /// Returns true if the owner's process got the slot from another member, or had it already. In
    /// the second case, a first replica has given it a new replication id.
    ///
    /// SAFETY RULE: the process must have run at the last sight. Otherwise it may be a replaced
    /// primary that has restarted, and has loaded the slot from its disk.
    pub(super) fn has_received_slot(&self, owner: &Owner<Id>) -> bool {
        (self.has_changed_owner || owner.primary.run == self.trusted.run)
            && owner.uptime > self.unseen
    }

    /// Records that `primary` served the slot without a rival, some time `ago`.
    ///
    /// SAFETY RULE: recent former owners stay. The primary may itself be cut off, and know nothing
    /// of them.
    pub fn record_sight(&mut self, primary: Primary<Id>, ago: Duration, cut_off: Duration) {
        (self.trusted, self.unseen) = (primary, ago);
        self.has_changed_owner = false;
        self.former_owners.retain(|(_, age)| *age < cut_off);
    }

    /// Records that the client's slot map has changed. `None` means that the slot has no owner.
    pub fn record_change(&mut self, from: Option<Member>, to: Option<&Member>) {
        self.has_changed_owner = true;
        self.former_owners
            .extend(from.map(|member| (member, Duration::ZERO)));
        self.former_owners.retain(|(member, _)| Some(member) != to);
    }

    /// Records that `member` has given the slot up: it has redirected the client, or has named the
    /// same owner as the client's slot map.
    pub fn record_departure(&mut self, member: &Member) {
        self.former_owners.retain(|(former, _)| former != member);
    }

    /// Adds `time` to the age of each observation.
    pub fn grow_older(&mut self, time: Duration) {
        let ages = self.former_owners.iter_mut().map(|(_, age)| age);
        for age in ages.chain([&mut self.unseen]) {
            *age = age.saturating_add(time);
        }
    }
}

/// A primary, from its start or promotion until its end or demotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Primary<Id> {
    /// The run id: new when a server starts.
    pub run: Id,
    /// The replication id: new when a replica is promoted.
    pub history: Id,
}

/// What the present owner of a slot reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner<Id> {
    /// Its identity.
    pub primary: Primary<Id>,
    /// True unless its `master_replid2` is all zeros. A replica that is promoted before it has
    /// synchronised shows zeros too, once it has a replica of its own. So for a member of a cluster,
    /// this is also true if it has accepted `CLUSTER FAILOVER`.
    pub shows_promotion: bool,
    /// A lower bound of the time for which its process has run.
    pub uptime: Duration,
    /// How long it keeps its replication backlog without a replica.
    pub backlog_ttl: Duration,
}

/// Returns the uptime by which a grant is judged if a slot's `owner` has sent the client on to an
/// `importer`, with `ASK`.
///
/// SAFETY RULE: the lease may have been on either server, so the younger one counts.
pub fn uptime_during_move(owner: Uptime, importer: Epoch) -> Uptime {
    match (owner, importer.uptime()) {
        (Uptime::AtLeast(one), Uptime::AtLeast(other)) => Uptime::AtLeast(one.min(other)),
        (Uptime::Contested(one), Uptime::Contested(other)) => Uptime::Contested(one.max(other)),
        (Uptime::Contested(_) | Uptime::Unknown, _) => owner,
        (Uptime::AtLeast(_) | Uptime::Unbroken, importer) => importer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CUT_OFF: Duration = Duration::from_secs(16);

    fn owner(run: u8, history: u8, uptime: u64) -> Owner<u8> {
        Owner {
            primary: Primary { run, history },
            shows_promotion: false,
            uptime: Duration::from_secs(uptime),
            backlog_ttl: Duration::MAX,
        }
    }

    fn seen() -> SlotHistory<char, u8> {
        SlotHistory::new(Primary { run: 0, history: 0 }, Duration::from_secs(2))
    }

    #[test]
    fn a_new_replication_id_is_a_takeover_if_the_server_shows_a_promotion() {
        let mut owner = owner(0, 1, 60);
        assert!(seen().rules_out_rivals(&owner, CUT_OFF));

        owner.shows_promotion = true;
        assert!(!seen().rules_out_rivals(&owner, CUT_OFF));
    }

    #[test]
    fn a_new_owner_must_have_run_for_the_cut_off_time() {
        let mut history = seen();
        history.record_change(Some('a'), Some(&'b'));
        history.record_departure(&'a');

        assert!(!history.rules_out_rivals(&owner(1, 1, 15), CUT_OFF));
        assert!(history.rules_out_rivals(&owner(1, 1, 16), CUT_OFF));
    }
}
