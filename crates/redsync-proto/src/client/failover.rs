//! Decides when a new primary's grants count, and when a holder may trust its lease through a
//! takeover (protocol §10).
//!
//! A promoted replica may lack the latest leases, and the former primary may go on granting for a
//! while. Any server that may still grant a lock beside the present primary is a *rival*.
//!
//! | type | question |
//! | --- | --- |
//! | [`Incarnation`] | Is this still the primary that wrote the marker key? |
//! | [`Epoch`] | By the marker's age, do grants count, and for how long may there be rivals? |
//! | [`FormerPrimary`] | Does the primary that the client has left rule out rivals earlier? |
//! | [`Progress`] | May the client put back a lease that the new primary lacks? |
//!
//! All times are ages or durations, so none of this needs a clock.

use core::time::Duration;

use crate::Uptime;

/// The identity of a primary, which distinguishes it from any other. `Id` is a run id or a
/// replication id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Incarnation<Id> {
    /// The run id: new when a server starts.
    pub run: Id,
    /// The replication id: new when a replica is promoted. Its own replicas adopt it.
    pub history: Id,
    /// How often the server was told to be or to follow a primary, since its statistics were reset.
    pub elections: Id,
    /// Tells one reset of the statistics from another.
    pub resets: Id,
}

impl<Id: PartialEq + Default> Incarnation<Id> {
    /// Returns true if a marker that names `self` stays valid on the primary `present`.
    /// `marker.lua` follows this rule.
    ///
    /// SAFETY RULE: the run id survives a demotion and a promotion, and the replication id may
    /// survive a restart. Both survive if a primary that was only partitioned is elected again. A
    /// reset alone does not count as an election.
    pub fn continues_in(&self, present: &Self) -> bool {
        let is_unelected = present.elections == Id::default()
            || self.elections == present.elections && self.resets == present.resets;
        self.run == present.run && self.history == present.history && is_unelected
    }

    /// Returns true if a primary was promoted from among the replicas of this one. It has the run
    /// id `run`, and had the replication id `former_history` until then.
    pub fn is_succeeded_by(&self, run: &Id, former_history: &Id) -> bool {
        self.run != *run && self.history == *former_history
    }
}

/// The period for which a server has been the primary, and has remembered every lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epoch {
    /// A lower bound of the time since it began.
    pub age: Duration,
    /// How long a former primary may go on granting during a network partition.
    pub cut_off: Duration,
}

impl Epoch {
    /// Returns for how much longer there may be rivals. `None` if there are none, so extensions
    /// count.
    pub fn contested(self) -> Option<Duration> {
        Some(self.cut_off.saturating_sub(self.age)).filter(|left| !left.is_zero())
    }

    /// Returns the uptime by which [`QuarantineLength`](crate::QuarantineLength) judges a grant.
    ///
    /// SAFETY RULE: the time in which a rival may grant leases does not count.
    pub fn uptime(self) -> Uptime {
        match self.contested() {
            Some(left) => Uptime::Contested(left),
            None => Uptime::AtLeast(self.age.saturating_sub(self.cut_off)),
        }
    }

    /// Returns [`contested`](Self::contested), shortened by the result of
    /// [`FormerPrimary::rivals_for`].
    pub fn rivals_for(self, by_former_primary: Option<Duration>) -> Duration {
        self.contested()
            .unwrap_or_default()
            .min(by_former_primary.unwrap_or(Duration::MAX))
    }
}

/// Returns true if an extension counts although other servers may still grant the lock.
/// `rivals_for` is how much longer they may.
///
/// SAFETY RULE: no server grants the lock while the holder's present lease lasts, which is for
/// `lease_left`. If that outlasts all rivals, only the new primary is left afterwards.
pub fn outlasts_rivals(lease_left: Duration, rivals_for: Duration) -> bool {
    lease_left > rivals_for
}

/// What a client has observed of its last uncontested primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FormerPrimary {
    /// The time since its last confirmation: a moment at which it was certainly not replaced yet.
    pub unseen: Duration,
    /// The longest time without a confirmation that [`record_quarantine`](Self::record_quarantine) has ended.
    pub longest_gap: Duration,
    /// The time since the client learnt that it is a replica.
    pub demoted: Option<Duration>,
    /// The time since the client first saw a successor.
    pub replaced: Option<Duration>,
    /// True if it had no replica and took no writes, after that.
    pub is_deserted: bool,
}

impl FormerPrimary {
    /// Creates the record of a primary that was last known to be the primary some time `ago`.
    pub fn seen(ago: Duration) -> Self {
        Self {
            unseen: ago,
            ..Self::default()
        }
    }

    /// Adds `time` to the age of each observation.
    pub fn grow_older(&mut self, time: Duration) {
        let ages = [&mut self.unseen]
            .into_iter()
            .chain(&mut self.demoted)
            .chain(&mut self.replaced);
        for age in ages {
            *age = age.saturating_add(time);
        }
    }

    /// Records another confirmation that it was the primary. `ago` is the age of that confirmation.
    /// It cancels what the client has observed before it: an address may lead to a replica for a
    /// moment, and a failover may be undone.
    pub fn record_sight(&mut self, ago: Duration) {
        self.unseen = self.unseen.min(ago);
        self.demoted = self.demoted.filter(|demoted| *demoted < ago);

        if self.replaced.is_some_and(|replaced| replaced > ago) {
            self.replaced = None;
            self.is_deserted = false;
            self.longest_gap = Duration::ZERO;
        }
    }

    /// Records that, some time `ago`, the primary was a successor which had never taken a write. No
    /// grant of any primary counted then, so the time without a confirmation starts anew.
    pub fn record_quarantine(&mut self, ago: Duration) {
        self.longest_gap = self.longest_gap.max(self.unseen);
        self.unseen = self.unseen.min(ago);
    }

    /// Records that another server has taken over.
    pub fn record_successor(&mut self) {
        self.replaced.get_or_insert(Duration::ZERO);
    }

    /// Records that it is a replica.
    pub const fn record_demotion(&mut self) {
        self.demoted = Some(Duration::ZERO);
    }

    /// Records that it has no replica, and takes no writes.
    ///
    /// SAFETY RULE: that counts only after the takeover. Before, its replicas may come back for
    /// good.
    pub const fn record_desertion(&mut self) {
        self.is_deserted |= self.replaced.is_some();
    }

    /// Returns true if it is the only possible rival of its direct successor, whose epoch has the
    /// age `successor_age`.
    ///
    /// SAFETY RULE: any primary between the two began after a confirmation, and ended before the
    /// next one or before that epoch. If each such gap is shorter than an expiry, none of its
    /// grants has ever counted.
    pub fn is_only_rival(&self, successor_age: Duration, expiry: Duration) -> bool {
        let last_gap = self.unseen.saturating_sub(successor_age);
        last_gap.max(self.longest_gap) < expiry
    }

    /// Returns for how much longer it may grant a lock whose lease it has just shown as `lease`.
    /// `None` if that is unknown. If there are sentinels, they send its clients to the successor
    /// within `left_within`.
    ///
    /// SAFETY RULE: a replica grants again only after a promotion, in a new epoch. A deserted
    /// primary may take writes again, so it is harmless only once its clients have left.
    pub fn rivals_for(
        &self,
        lease: ProbedLease,
        left_within: Option<Duration>,
    ) -> Option<Duration> {
        match lease {
            ProbedLease::Another => None,
            ProbedLease::Extended => Some(Duration::ZERO),
            _ if self.demoted.is_some() => Some(Duration::ZERO),
            _ => {
                let left_within = left_within?;
                let since_replaced = self.replaced.filter(|_| self.is_deserted)?;
                Some(left_within.saturating_sub(since_replaced))
            }
        }
    }
}

/// A server's reply when a holder extends its lease there, whatever that server's epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ProbedLease {
    /// The server has extended it.
    Extended,
    /// The holder has the lease, but the server refuses writes.
    Unchanged,
    /// The name is free, or the server does not say.
    #[default]
    Unknown,
    /// Another client has the lease.
    Another,
}

impl ProbedLease {
    const fn is_own(self) -> bool {
        matches!(self, Self::Extended | Self::Unchanged)
    }
}

/// The state of a lease's transfer to the new primary.
///
/// SAFETY RULE: a client puts back only a lease that the failover has lost. One that was deleted on
/// purpose stays deleted, or a guard would outlive a forced release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Progress {
    /// The client has not extended it during this takeover.
    #[default]
    Unknown,
    /// The holder had it, but the new primary has not extended it yet. The client may put it back.
    Carried,
    /// The new primary has extended it.
    Arrived,
    /// It was released, or another client has had the lock. That is final.
    Ended,
}

impl Progress {
    /// Returns the progress after the client has observed `next`.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        if self == Self::Ended { self } else { next }
    }

    /// Returns true if the lease may never have reached the new primary.
    pub fn may_be_left_behind(self) -> bool {
        self == Self::Unknown
    }

    /// Returns true if the client starts to carry a lease that a new primary lacks, although it
    /// takes writes.
    pub fn was_left_behind(self, on_former: ProbedLease) -> bool {
        self.may_be_left_behind() && on_former.is_own()
    }

    /// Returns true if the client carries the lease while a new primary refuses writes.
    pub fn may_carry(self, on_successor: ProbedLease, on_former: ProbedLease) -> bool {
        let had_lease = self == Self::Carried || on_successor.is_own() || on_former.is_own();
        had_lease && self != Self::Ended && on_successor != ProbedLease::Another
    }
}

#[cfg(test)]
mod tests;
