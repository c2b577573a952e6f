//! Extends and releases leases on a node that may fail over (protocol §10; §1 defines the terms).
//!
//! An extension has two steps. The node sends it to the primary. Then it checks that no other
//! server may still grant the lock, as a primary that was just replaced may. If one may, the node
//! returns a fault that says for how long. The extension may count nevertheless: the engine's
//! `outlasts_rivals` accepts it if the holder's previous lease outlasts that time.
//!
//! `rivals` finds that time, and `carry` restores a lease that a new primary lacks. Both query
//! servers through `probe`. The protocol's module `failover` decides what the replies mean.

mod carry;
mod probe;
mod rivals;

use std::sync::Arc;
use std::time::Duration;

use super::extend::extend_lease;
use super::hints::Hints;
use super::release::release_lease;
use super::takeovers::Takeovers;
use crate::clock::node::NodeClock;
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::route::Route;
use crate::node::{Claim, Extended, IfFree, NodeFault, Purpose, Released, Succession};
use crate::protocol::failover::Progress;
use crate::protocol::{Instant, LockName, Token};
use crate::sync::Mutex;

/// The failover guard of one node.
#[derive(Clone, Copy)]
pub(crate) struct FailoverGuard<'a> {
    pub(crate) route: &'a Route,
    pub(crate) takeovers: &'a Mutex<Takeovers>,
}

impl FailoverGuard<'_> {
    /// Extends a lease on a node that may fail over.
    pub(crate) async fn extend(
        self,
        claim: &Claim,
        if_free: IfFree,
    ) -> Result<Extended, NodeFault> {
        let sent = NodeClock::now();
        match self.send_extension(claim, if_free, sent).await? {
            extended @ (Extended::Extended(_) | Extended::Retaken) => {
                self.takeovers.lock().record_arrival(claim);
                self.check_rivals(claim, &extended, sent).await?;
                Ok(extended)
            }
            // Other libraries ignore the quarantine, so their client holds the lock.
            Extended::HeldByAnother(other) if other.owner().is_none() => {
                self.takeovers.lock().record_end(&claim.name, &claim.token);
                Ok(Extended::HeldByAnother(other))
            }
            denied => Ok(denied),
        }
    }

    /// Releases a lease on a node that may fail over. A carried lease was held, although the server
    /// may lack it.
    pub(crate) async fn release(
        self,
        hints: &Hints,
        name: &LockName,
        token: &Token,
        succession: Succession,
    ) -> Result<Released, NodeFault> {
        let is_carried = self.takeovers.lock().record_end(name, token) == Progress::Carried;
        match release_lease(self.route, hints, name, token, succession).await {
            Ok(Released::NotHeld) if is_carried => Ok(Released::Released),
            // What is left of the lease expires before the quarantine ends.
            Err(fault) if is_carried && fault.code() == Some(NO_REPLICAS) => Ok(Released::Released),
            released => released,
        }
    }

    /// Extends the lease on the primary. If only a failover has lost it, restores it there.
    async fn send_extension(
        &self,
        claim: &Claim,
        if_free: IfFree,
        sent: Instant,
    ) -> Result<Extended, NodeFault> {
        let progress = self.takeovers.lock().progress(&claim.name, &claim.token);
        if progress != Progress::Carried {
            let extended = self.send_once(claim, if_free, sent).await?;
            let is_denied = matches!(extended, Extended::NotHeld | Extended::HeldByAnother(_));
            let is_now_carried = is_denied
                && Box::pin(self.carry_from_predecessor(claim, sent))
                    .await
                    .is_some();
            if !is_now_carried {
                return Ok(extended);
            }
        }
        Box::pin(self.restore(claim, sent)).await
    }

    /// Returns `Ok` if an extension that the primary has applied counts by itself.
    ///
    /// A fault with [`rivals_for`](NodeFault::rivals_for) is not final. Only the engine knows when
    /// the holder's previous lease ends, so its `outlasts_rivals` decides.
    ///
    /// SAFETY RULE (protocol §10): a former primary does not know this extension. Once the lease
    /// ends there, it may grant the lock to another client.
    async fn check_rivals(
        &self,
        claim: &Claim,
        extended: &Extended,
        sent: Instant,
    ) -> Result<(), NodeFault> {
        let connection = self
            .lock_connection(&claim.name)
            .await
            .map_err(NodeFault::perhaps_applied)?;
        self.route.confirm_replicas(&claim.name).await?;

        let epoch = connection.epoch.as_ref().map(PrimaryEpoch::present);
        let Some(epoch) = epoch.filter(|epoch| epoch.contested().is_some()) else {
            return Ok(());
        };
        let fault = self
            .contested_fault(&connection, claim, extended, sent, epoch)
            .await;
        // No guard trusts the lease of a minimum hold, so it is enough that there is no rival.
        let is_hold = matches!(claim.purpose, Purpose::Hold | Purpose::HoldRetry);
        match is_hold && fault.rivals_for() == Some(Duration::ZERO) {
            true => Ok(()),
            false => Err(fault),
        }
    }

    async fn send_once(
        &self,
        claim: &Claim,
        if_free: IfFree,
        sent: Instant,
    ) -> Result<Extended, NodeFault> {
        match extend_lease(self.route, claim, if_free).await {
            Err(fault) => Err(Box::pin(self.handle_fault(fault, claim, sent)).await),
            extended => extended,
        }
    }

    /// Begins to carry the lease if a new primary only refuses writes for now, and adds to `fault`
    /// how long rivals may grant the lock. Otherwise adds which expiry would outlast the failover.
    async fn handle_fault(&self, fault: NodeFault, claim: &Claim, sent: Instant) -> NodeFault {
        // With `?replicas=N`, a lease counts only if replicas have it.
        let is_refusal = fault.code() == Some(NO_REPLICAS) && !self.route.needs_replicas();
        let rivals_for = if is_refusal && claim.trusts_quarantine {
            self.carry_through_refusal(claim, sent).await
        } else {
            None
        };

        match rivals_for {
            Some(rivals_for) => fault.with_rivals_for(rivals_for),
            None if fault.remedy().is_some() => fault,
            None => {
                let may_query = || self.takeovers.lock().may_query_settings();
                with_least_expiry(fault, claim, self.route.least_expiry(may_query))
            }
        }
    }

    /// Returns the connection on which the server of the lock `name` has just replied. If that is
    /// gone, a new one is as good: a server that has taken over since has a new epoch.
    async fn lock_connection(&self, name: &LockName) -> Result<Arc<Connection>, NodeFault> {
        let unguarded = "a Redis client supplied by the program has no failover guard";
        let connection = self.route.connection(name).await?;
        connection.ok_or_else(|| NodeFault::unreachable(unguarded))
    }
}

/// Adds to `fault` which expiry outlasts the failover, if that is longer than the claim's.
fn with_least_expiry(fault: NodeFault, claim: &Claim, least: Option<Duration>) -> NodeFault {
    match least.filter(|least| *least > claim.expiry.as_duration()) {
        Some(least) => {
            let seconds = least.as_millis().div_ceil(1_000);
            fault.with_fix(format!(
                "to survive such a failover, a lock needs an expiry of at least {seconds}s"
            ))
        }
        None => fault,
    }
}

const FAILOVER: &str = "FAILOVER";
const NO_REPLICAS: &str = "NOREPLICAS";
