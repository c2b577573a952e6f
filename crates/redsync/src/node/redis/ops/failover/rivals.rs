//! Finds out for how long a *rival*, any server but the present primary, may still grant a lock.
//!
//! Each primary has a *marker*, a key that shows since when it has been the primary. A young marker
//! may mean a failover. The replaced primary, the *predecessor*, may then be cut off and still grant
//! locks, until its settings stop it. This file tries to shorten that worst case in two ways:
//!
//! 1. It asks the predecessor. That is no rival if it is now a replica, or extends this lease too.
//! 2. It shows that there was no failover: a cluster has only moved slots, or a server has only
//!    changed its replication id.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::probe::{LeaseProbe, is_successor, read_info};
use super::{FAILOVER, FailoverGuard, with_least_expiry};
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::connection::data_loss::predecessor::Predecessor;
use crate::node::redis::connection::data_loss::promotion::has_kept_role;
use crate::node::redis::connection::data_loss::slot_owner::parse_owner;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::primary::sentinel::LEFT_WITHIN;
use crate::node::redis::dialect::advice;
use crate::node::redis::wire::Command;
use crate::node::{Claim, Extended, NodeFault};
use crate::protocol::Instant;
use crate::protocol::failover::{Epoch, FormerPrimary, Incarnation, ProbedLease, Progress};
use crate::protocol::resharding::Primary;
use crate::protocol::words::{Topic, in_words};
use crate::protocol::young_marker::{Role, Sighting};
use crate::runtime::cold::Cold;

impl FailoverGuard<'_> {
    /// Returns the result of an extension on a primary with a young marker: a fault that says for how
    /// long there may be rivals.
    ///
    /// SAFETY RULE (protocol §10): it is a fault even if that time is zero. The extension may count
    /// only if the holder's lease has lasted until now, which the engine knows and this node does not.
    #[inline(never)]
    pub(super) fn contested_fault<'a>(
        &'a self,
        connection: &'a Connection,
        claim: &'a Claim,
        extended: &'a Extended,
        sent: Instant,
        epoch: Epoch,
    ) -> Cold<'a, NodeFault> {
        Box::pin(async move {
            let predecessor = connection
                .epoch
                .as_ref()
                .and_then(PrimaryEpoch::predecessor);
            let (rivals_for, is_silent) = match self
                .find_cause(connection, claim, extended, sent)
                .await
            {
                Some(Cause::Takeover(status)) => {
                    self.takeovers.lock().record(
                        &status.predecessor,
                        claim,
                        sent,
                        Progress::Arrived,
                    );
                    (epoch.rivals_for(status.rivals_for), status.is_silent)
                }
                Some(Cause::Maintenance) => {
                    let message = match self.route.has_shards() {
                        true => "its slots have just changed, so only present holders can extend",
                        false => {
                            "its replication id has just changed, so only present holders can extend"
                        }
                    };
                    return NodeFault::refused(FAILOVER, message)
                        .perhaps_applied()
                        .with_rivals_for(Duration::ZERO);
                }
                None => (epoch.rivals_for(None), false),
            };

            let message = format!(
                "it took over from another server, which may still grant this lock for {} \
                 (or it is just new to redsync)",
                in_words(rivals_for)
            );
            let fault = NodeFault::refused(FAILOVER, message)
                .perhaps_applied()
                .with_rivals_for(rivals_for);

            // A holder has half of its expiry to outlast a failover (see `doctor::failover_time`), so
            // the error advises twice the time that this one takes.
            let least = predecessor
                .as_ref()
                .map(|it| 2 * (it.observed().unseen + rivals_for));
            let fault = with_least_expiry(fault, claim, least);

            if is_silent && self.route.sentinel_server().is_some() {
                let replicas = predecessor.and_then(|it| Some(it.first_info.as_ref()?.replicas));
                let advice = Topic::Replicas.after(&advice::require_replicas(replicas));
                fault.with_fix(format!("{PERHAPS_PAUSED}, then {advice}"))
            } else {
                fault
            }
        })
    }

    /// Finds out why the marker behind `connection` is young. `None` if the client cannot tell.
    async fn find_cause(
        &self,
        connection: &Connection,
        claim: &Claim,
        extended: &Extended,
        sent: Instant,
    ) -> Option<Cause> {
        // SAFETY RULE (protocol §10): maintenance loses no lease, so the token must have been there.
        let has_found_token = matches!(extended, Extended::Extended(_));
        let cluster = self.route.cluster().filter(|_| has_found_token);
        if cluster.is_some_and(|cluster| cluster.has_same_primary(&claim.name, connection)) {
            return Some(Cause::Maintenance);
        }
        if has_found_token && cluster.is_none() && has_kept_its_role(connection).await == Some(true)
        {
            return Some(Cause::Maintenance);
        }

        let candidates = self.possible_predecessors(connection, claim);
        if candidates.is_empty() && cluster.is_none() {
            return None;
        }
        let info = read_info(connection, &Command::new("INFO")).await?;
        if let Some(predecessor) = candidates.into_iter().find(|it| is_successor(&info, it)) {
            return Some(Cause::Takeover(
                self.query_predecessor(predecessor, claim).await,
            ));
        }

        cluster?
            .rule_out_rivals(&claim.name, connection, &info, sent, probe_timeout(claim))
            .await?;
        Some(Cause::Maintenance)
    }

    /// Returns the primaries that the one behind `connection` may have replaced. Each was seen so
    /// recently that no grant of a primary in between has counted. Empty unless the marker is young.
    pub(super) fn possible_predecessors(
        &self,
        connection: &Connection,
        claim: &Claim,
    ) -> Vec<Arc<Predecessor>> {
        let primary = connection.epoch.as_ref();
        let epoch = primary.and_then(PrimaryEpoch::known_epoch);
        let Some(epoch) = epoch.filter(|epoch| epoch.contested().is_some()) else {
            return Vec::new();
        };

        let by_marker = primary.and_then(PrimaryEpoch::predecessor);
        // A marker's key changes when slots move.
        let by_slot = self.route.cluster().and_then(|cluster| {
            cluster
                .predecessors
                .find(&cluster.trusted_primary(&claim.name)?)
        });

        let expiry = claim.expiry.as_duration();
        by_marker
            .into_iter()
            .chain(by_slot)
            .filter(|it| it.observed().is_only_rival(epoch.age, expiry))
            .collect()
    }

    /// Extends the lease on a former primary, and finds out whether that server still grants
    /// leases.
    #[inline(never)]
    pub(super) fn query_predecessor<'a>(
        &'a self,
        predecessor: Arc<Predecessor>,
        claim: &'a Claim,
    ) -> Cold<'a, PredecessorStatus> {
        Box::pin(async move {
            predecessor.observe(FormerPrimary::record_successor);

            let mut lease = ProbedLease::Unknown;
            let mut is_silent = false;
            // If it is known to be a replica, it grants nothing, and need not be queried.
            if let Some(address) = self.route.predecessor_address(&predecessor)
                && predecessor.observed().demoted.is_none()
            {
                let server = self.takeovers.lock().server(&predecessor, address);

                let probing =
                    async { LeaseProbe::send(&*server.connection().await.ok()?, claim).await };
                let probe = timeout(probe_timeout(claim), probing).await;
                is_silent = probe.is_err();

                // Another server may be at that address by now, so check the run id.
                let probe = probe
                    .ok()
                    .flatten()
                    .filter(|probe| probe.field("run_id") == Some(predecessor.incarnation().run));
                match probe {
                    Some(probe) if probe.field("role") == Some("slave") => {
                        predecessor.observe(FormerPrimary::record_demotion);
                    }
                    Some(probe) => {
                        let replica_counts = ["connected_slaves", "min_slaves_good_slaves"]
                            .map(|name| probe.field(name));
                        if replica_counts == [Some("0"); 2] {
                            predecessor.observe(FormerPrimary::record_desertion);
                        }
                        lease = probe.lease;
                    }
                    None => server.disconnect(),
                }
            }

            let rivals_for = predecessor
                .observed()
                .rivals_for(lease, self.route.sentinel_server().map(|_| LEFT_WITHIN));
            PredecessorStatus {
                predecessor,
                rivals_for,
                lease,
                is_silent,
            }
        })
    }
}

/// Returns true if the supposed predecessor is the very process behind `connection`, and has been the
/// primary all along. If it is another process, returns `None` without a request.
async fn has_kept_its_role(connection: &Connection) -> Option<bool> {
    let epoch = connection.epoch.as_ref()?;
    let sighted = epoch.predecessor()?;
    let Incarnation { run, history, .. } = sighted.incarnation();
    epoch.primary().filter(|(named, _)| &*named.run == run)?;

    let info = read_info(connection, &Command::new("INFO").arg("all")).await?;
    let role = Role::Single {
        is_unchanged: has_kept_role(sighted.first_info.as_ref()?, &info),
        is_named: epoch
            .sentinels
            .as_ref()
            .is_none_or(|it| it.recent_sight().is_some()),
    };
    let primary = Primary {
        run: run.into(),
        history: history.into(),
    };
    let sighting = Sighting::<(), _>::new(primary, sighted.observed().unseen);
    Some(sighting.rules_out_rivals(&parse_owner(&info)?, role, epoch.cut_off))
}

/// How long an extension waits for another server than the primary. That server may hang, and the
/// extension may count without it. So it gets only half of the default request timeout.
fn probe_timeout(claim: &Claim) -> Duration {
    (claim.expiry.as_duration() / 40).clamp(Duration::from_millis(25), Duration::from_secs(1))
}

/// Why a primary's marker is young.
enum Cause {
    Takeover(PredecessorStatus),
    Maintenance,
}

/// What a former primary means for one extension.
pub(super) struct PredecessorStatus {
    pub(super) predecessor: Arc<Predecessor>,
    /// For how much longer it may grant the lock. `None` if that is unknown.
    pub(super) rivals_for: Option<Duration>,
    pub(super) lease: ProbedLease,
    is_silent: bool,
}

const PERHAPS_PAUSED: &str = "the former primary does not answer: if CLIENT PAUSE is the cause, as in the pre-stop \
                              hook of Bitnami's chart";
