//! What a holder concludes from the primary that it has left. It remembers each primary, sends its
//! extensions to the former one too, and judges from both replies whether the lock is still its own.
//!
//! The protocol's `FormerPrimary` and `Progress` decide. A mutant falsifies what they are told:
//! `self.keeps(rule)` is false only in the mutant of that rule.
//!
//! The former primary is the *predecessor*. It is *deserted* once it has no replicas, and so refuses
//! writes. A holder *carries* a lease that it cannot yet write to the new primary, and the lease
//! *arrives* when that one extends it. `named` is the time since the sentinels last named a server,
//! and `forces` is true if an operator may delete leases. A connection `has_own_marker` unless its
//! server refuses writes, and so still has its predecessor's marker.

use std::time::Duration;

use redsync_proto::failover::{FormerPrimary, ProbedLease, Progress, outlasts_rivals};

use super::deployment::Deployment;
use super::state::{Client, Connection, Predecessor, Request, Role, State};
use crate::rules::Rule;
use crate::time::ticks;

impl Deployment {
    /// The client remembers its server, in case another one takes over. `has_answered` is false
    /// if it has only connected.
    pub(super) fn remember(&self, state: &mut State, client: usize, has_answered: bool) {
        let me = &mut state.clients[client];
        let Some(Connection {
            server,
            marker,
            named,
            has_own_marker: true,
        }) = me.connection
        else {
            return;
        };
        let ignores_contest = has_answered && !self.keeps(Rule::PredecessorsWereUncontested);
        if !self.remembers_former_primary
            || self.epoch(marker).contested().is_some() && !ignores_contest
        {
            return;
        }
        match &mut me.predecessor {
            Some(same) if same.identity == marker.identity => {
                same.observed.record_sight(ticks(named));
            }
            other => {
                let observed = FormerPrimary::seen(ticks(named));
                *other = Some(Predecessor {
                    server,
                    identity: marker.identity,
                    observed,
                });
            }
        }
    }

    /// The client asks its former primary to extend the lease, too, and what has become of it.
    pub(super) fn ask_predecessor(&self, state: &mut State, client: usize) {
        let Client {
            predecessor: Some(predecessor),
            request,
            ..
        } = &mut state.clients[client]
        else {
            return;
        };
        let (server, observed) = (
            &mut state.servers[predecessor.server],
            &mut predecessor.observed,
        );
        if server.role == Role::Replica {
            return observed.record_demotion();
        }
        if server.is_paused && self.keeps(Rule::PausesAreNoDesertions) {
            // It holds back writes, so it does not reply.
            return;
        }
        let accepts_writes = server.accepts_writes();
        if !accepts_writes {
            // This counts only once a successor is known. The mutant counts it at any time.
            observed.record_desertion();
            observed.is_deserted |= !self.keeps(Rule::DesertionsFollowTheTakeover);
        }
        let lease = server
            .keys
            .lease
            .as_mut()
            .filter(|lease| lease.client == client);
        let Some((request, lease)) = request.as_mut().zip(lease) else {
            return;
        };
        if accepts_writes {
            request.on_former = ProbedLease::Extended;
            if self.keeps(Rule::PredecessorsExtendToo) {
                lease.left = self.expiries[client];
            }
        } else if self.forces {
            request.on_former = ProbedLease::Unchanged;
        }
    }

    /// Records what the reply to an extension shows. Returns true if the client believes
    /// it although a rival may still grant locks.
    pub(super) fn judge_early_extension(
        &self,
        state: &mut State,
        client: usize,
        mut connection: Connection,
        request: Request,
    ) -> bool {
        let time_left = state.clients[client].holds;
        if !self.is_current_version(client) || time_left == 0 {
            return false;
        }
        if !self.keeps(Rule::QuarantinesNeedTheSentinels) {
            connection.named = 0;
        }
        // A new primary refuses writes for a moment, but one that is cut off does so for ever. Only a
        // recent reply of the sentinels tells them apart.
        if !connection.has_own_marker
            && self
                .sentinel_reply_ttl
                .is_none_or(|ttl| connection.named > ttl)
        {
            return false;
        }
        let by_predecessor = self.record_takeover(state, client, connection, request);
        let rivals = if connection.has_own_marker {
            self.epoch(connection.marker).rivals_for(by_predecessor)
        } else if let Some(rivals) = by_predecessor
            && self.carry(&mut state.clients[client], request)
        {
            rivals
        } else {
            return false;
        };
        let lease_left =
            self.unless_mutant(Rule::LeasesOutlastRivals, ticks(time_left), Duration::MAX);
        outlasts_rivals(lease_left, rivals)
    }

    /// Records that the server of `connection` has taken over. Returns for how much longer the
    /// predecessor may grant the lock, or `None` if a third server may do so too.
    fn record_takeover(
        &self,
        state: &mut State,
        client: usize,
        connection: Connection,
        request: Request,
    ) -> Option<Duration> {
        let predecessor = state.clients[client].predecessor.as_mut()?;
        let (former, observed) = (predecessor.identity, &mut predecessor.observed);

        // The new primary must have been a replica of the predecessor. Its `parent` is the
        // replication id that it had until its promotion, and `history` is the predecessor's.
        let successor = state.servers[connection.server];
        let parent = self.unless_mutant(
            Rule::SuccessorsFollowDirectly,
            successor.parent,
            Some(former.history),
        )?;
        if !former.is_succeeded_by(&successor.identity.run, &parent) {
            return None;
        }

        // Another of its replicas may have been the primary in between. A new primary's grants
        // count only after an expiry, so that is harmless if each gap between the client's sightings
        // of a primary is shorter. The last gap ends when the successor writes its marker. If it has
        // none yet, this reply is a sighting, and the gap lasts until now.
        let age = if connection.has_own_marker {
            connection.marker.age
        } else {
            observed.record_quarantine(ticks(connection.named));
            0
        };
        let expiry = self.unless_mutant(Rule::NoPrimaryGoesUnseen, self.expiries[client], u8::MAX);
        if !observed.is_only_rival(ticks(age), ticks(expiry)) {
            return None;
        }

        // So only the predecessor is left. It is harmless if it has extended the lease, or is a
        // replica. If it is deserted, it is harmless once the sentinels have sent its clients away.
        observed.record_successor();
        let clients_leave_within = self
            .sentinel_reply_ttl
            .map(|ttl| ticks(self.unless_mutant(Rule::DesertionsMayEnd, ttl, 0)));
        observed.rivals_for(request.on_former, clients_leave_within)
    }

    /// True if the holder may put back a lease that its server lacks. Without forced releases
    /// it always may, which is the worst case for mutual exclusion.
    pub(super) fn may_put_back(&self, me: Client, request: Request) -> bool {
        !self.forces
            || me.progress == Progress::Carried
            || me.progress.was_left_behind(self.on_former(request))
    }

    /// Carries the lease while a new primary refuses writes. False if the holder may not.
    fn carry(&self, me: &mut Client, request: Request) -> bool {
        if !self.forces {
            return true;
        }
        let may_carry = me
            .progress
            .may_carry(ProbedLease::Unknown, self.on_former(request));
        if may_carry {
            me.progress = me.progress.then(Progress::Carried);
        }
        may_carry
    }

    /// Records that the server of `connection` has extended the lease.
    pub(super) fn record_arrival(&self, state: &mut State, client: usize, connection: Connection) {
        let me = &mut state.clients[client];
        let is_successor = me
            .predecessor
            .is_some_and(|it| it.server != connection.server);
        if self.forces
            && is_successor
            && connection.has_own_marker
            && self.keeps(Rule::ArrivalsAreRecorded)
        {
            me.progress = me.progress.then(Progress::Arrived);
        }
    }

    /// What the predecessor has replied about the lease.
    fn on_former(&self, request: Request) -> ProbedLease {
        self.unless_mutant(
            Rule::OnlyHeldLeasesAreCarried,
            request.on_former,
            ProbedLease::Unchanged,
        )
    }

    /// Returns `truth`, except in the mutant of `rule`.
    fn unless_mutant<T>(&self, rule: Rule, truth: T, lie: T) -> T {
        if self.keeps(rule) { truth } else { lie }
    }
}
