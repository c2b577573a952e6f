//! Extends and releases leases on a node that may fail over, and keeps them while a new primary
//! takes over. The other parts of the failover guard are:
//!
//! * `connection::epoch` reads from a marker key how long the server has been the primary.
//! * `connection::predecessor` remembers the last primary, in case another server replaces it.
//! * `takeovers` tracks which leases have reached the new primary.
//!
//! An extension on a new primary proves nothing while a *rival*, any other server, may still grant
//! the lock. By the epoch alone, rivals are possible for the whole *cut-off time*, for which an
//! isolated primary may go on granting. Until that has passed, the new primary's epoch is
//! *contested*. The *predecessor*, the primary that the client has left, can shorten that time: it
//! extends the lease too, or shows that it has stopped granting. The node reports the remaining
//! time in its fault, and the guard compares it with the validity of its own lease.
//!
//! A new primary may refuse writes until a replica has copied its data. Its *pause*, the time in
//! which its grants do not count, begins only then, so the pause protects the holder as an
//! extension would. The lease may expire on the server meanwhile. The node *carries* such a lease:
//! it remembers the lease, and restores it as soon as it can. See protocol §10.
//!
//! This file sends the requests. The protocol's module `failover` decides what their replies mean.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::acquire::{extend_lease, plain_extension};
use super::hints::Hints;
use super::release::release_lease;
use super::takeovers::Takeovers;
use crate::clock::{Clock, SystemClock};
use crate::node::redis::connection::epoch::PrimaryEpoch;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::predecessor::Predecessor;
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::connection::sentinel::LEFT_WITHIN;
use crate::node::redis::dialect::info::field;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Value};
use crate::node::{Claim, Extended, Holder, IfFree, NodeFault, Released, Succession};
use crate::protocol::failover::{Epoch, FormerPrimary, ProbedLease, Progress};
use crate::protocol::words::{PERHAPS_NEW, in_words};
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
    ///
    /// SAFETY RULE (protocol §10): a rival does not know this extension. Once the lease ends there,
    /// it may grant the lock to another client. So the extension fails while there may be a rival,
    /// although the server has applied it.
    pub(crate) async fn extend(
        self,
        claim: &Claim,
        if_free: IfFree,
    ) -> Result<Extended, NodeFault> {
        let sent = SystemClock.now();
        let mut is_carried =
            self.takeovers.lock().progress(&claim.name, &claim.token) == Progress::Carried;
        let if_free = if is_carried { IfFree::Retake } else { if_free };
        let mut extended = extend_lease(self.route, claim, if_free).await;

        // The lease may be missing only because it was never replicated to the new primary.
        let is_denied = matches!(extended, Ok(Extended::NotHeld | Extended::HeldByAnother(_)));
        if is_denied && claim.trusts_pause && Box::pin(self.was_left_behind(claim, sent)).await {
            is_carried = true;
            extended = Box::pin(extend_lease(self.route, claim, IfFree::Retake)).await;
        }

        // A waiter may have reached the new primary before the carried lease did: the lease expires
        // while the server refuses writes, writes resume, and the waiter's request arrives first.
        if let Ok(Extended::HeldByAnother(other)) = &extended
            && is_carried
            && Box::pin(self.displace(claim, other)).await
        {
            extended = Box::pin(extend_lease(self.route, claim, IfFree::Retake)).await;
        }

        match extended {
            Ok(extended @ (Extended::Extended(_) | Extended::Retaken)) => {
                self.takeovers.lock().record_arrival(claim);
                let connection = self
                    .lock_connection(&claim.name)
                    .await
                    .map_err(NodeFault::perhaps_applied)?;
                self.route.confirm_replicas(&claim.name).await?;

                let epoch = connection.epoch.as_ref().map(PrimaryEpoch::present);
                match epoch.filter(|epoch| epoch.contested().is_some()) {
                    None => Ok(extended),
                    Some(epoch) => {
                        Err(Box::pin(self.contested_fault(&connection, claim, sent, epoch)).await)
                    }
                }
            }
            // Other libraries ignore the pause, so their client holds the lock.
            Ok(Extended::HeldByAnother(other)) if other.owner().is_none() => {
                self.takeovers.lock().record_end(&claim.name, &claim.token);
                Ok(Extended::HeldByAnother(other))
            }
            // The other lease does not count, and may end in time.
            Ok(Extended::HeldByAnother(_)) if is_carried => Err(NodeFault::refused(
                FAILOVER,
                "it is a new primary, and has granted the lease to another client",
            )),
            Ok(denied) => Ok(denied),
            Err(fault) => Err(Box::pin(self.annotate_fault(fault, claim, sent)).await),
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
            // What is left of the lease expires before the pause ends.
            Err(fault) if is_carried && fault.code() == Some(NO_REPLICAS) => Ok(Released::Released),
            released => released,
        }
    }

    /// Returns the fault of an extension on a primary whose epoch is contested.
    async fn contested_fault(
        &self,
        connection: &Connection,
        claim: &Claim,
        sent: Instant,
        epoch: Epoch,
    ) -> NodeFault {
        let predecessor = connection
            .epoch
            .as_ref()
            .and_then(PrimaryEpoch::predecessor);
        let status = self.check_predecessor(connection, claim).await;
        if let Some(status) = &status {
            self.takeovers
                .lock()
                .record(&status.predecessor, claim, sent, Progress::Arrived);
        }

        let rivals_for = epoch.rivals_for(status.as_ref().and_then(|status| status.rivals_for));
        let message = format!(
            "it took over from another server, which may still grant this lock for {} \
             {PERHAPS_NEW}",
            in_words(rivals_for)
        );
        let fault = NodeFault::refused(FAILOVER, message)
            .perhaps_applied()
            .with_rivals_for(rivals_for);

        // Half of the expiry is available; see `doctor::failover_time`.
        let least = predecessor.map(|it| 2 * (it.observed().unseen + rivals_for));
        let fault = with_least_expiry(fault, claim, least);

        let is_silent = status.is_some_and(|status| status.is_silent);
        if is_silent && self.route.sentinel_server().is_some() {
            fault.with_fix(PERHAPS_PAUSED)
        } else {
            fault
        }
    }

    /// Returns true if the lease never reached the new primary, and its predecessor still holds it.
    /// The node carries such a lease from now on.
    async fn was_left_behind(&self, claim: &Claim, sent: Instant) -> bool {
        let progress = self.takeovers.lock().progress(&claim.name, &claim.token);
        // The query would extend the lease on the predecessor, so it is sent only if its reply can
        // matter.
        if !progress.was_left_behind(ProbedLease::Extended) {
            return false;
        }

        let Ok(connection) = self.lock_connection(&claim.name).await else {
            return false;
        };
        let status = self.check_predecessor(&connection, claim).await;
        let Some(status) = status.filter(|status| progress.was_left_behind(status.lease)) else {
            return false;
        };

        self.takeovers
            .lock()
            .record(&status.predecessor, claim, sent, Progress::Carried);
        true
    }

    /// Ends the lease of `other`, a waiter that reached the new primary before the holder. Its
    /// grant does not count, but it would keep the lease for the whole pause. Returns false if the
    /// lease stays.
    ///
    /// Other libraries ignore the pause and trust their grants, so their leases stay.
    async fn displace(&self, claim: &Claim, other: &Holder) -> bool {
        let Some(connection) = self
            .route
            .sentinel_server()
            .and_then(ReconnectingConnection::current)
        else {
            return false;
        };
        let Some(epoch) = connection
            .epoch
            .as_ref()
            .filter(|_| other.owner().is_some())
        else {
            return false;
        };

        let script =
            scripts::DISPLACE.by_source(&[Keys::new(&claim.name).lease(), [epoch.key(), "", ""]]);
        let pause = u64::try_from(epoch.present().cut_off.as_micros()).unwrap_or_default();
        let reply = connection
            .wire
            .send(&script.arg(other.token()).number(pause))
            .await;
        matches!(reply, Ok(Value::Int(1)))
    }

    /// Adds to `fault` how long rivals may grant the lock, or else which expiry would outlast the
    /// failover.
    async fn annotate_fault(&self, fault: NodeFault, claim: &Claim, sent: Instant) -> NodeFault {
        // With `?replicas=N`, a lease counts only if replicas have it.
        let is_refusal = fault.code() == Some(NO_REPLICAS) && !self.route.needs_replicas();
        let rivals_for = if is_refusal && claim.trusts_pause {
            self.carry(claim, sent).await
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

    /// Carries the lease through the time in which a new primary refuses writes. Returns for how
    /// long rivals may grant the lock, or `None` if the pause does not protect this token.
    ///
    /// SAFETY RULE (protocol §10): the server still has its predecessor's marker. Its own epoch,
    /// and with it the pause, begins only when it can write a new one. So none of its grants counts
    /// for `max_expiry`. The sentinels must name it, because a primary that is cut off also refuses
    /// writes, and its successor's pause may be over.
    async fn carry(&self, claim: &Claim, sent: Instant) -> Option<Duration> {
        let server = self.route.sentinel_server()?;
        let connection = server.connection().await.ok()?;
        let epoch = connection.epoch.as_ref()?;
        let predecessor = epoch.predecessor()?;

        let sentinels = epoch.sentinels.as_ref()?;
        server.poll_sentinels(sentinels, &connection);
        let (probe, text) = tokio::join!(
            LeaseProbe::send(&connection, claim),
            connection.wire.send(&epoch.read_command())
        );
        let probe = probe.filter(|probe| probe.is_successor(&predecessor))?;

        let is_inherited = matches!(text, Ok(Value::Text(text)) if text == predecessor.marker);
        if probe.lease == ProbedLease::Another {
            self.takeovers.lock().record_end(&claim.name, &claim.token);
        }
        if !is_inherited || probe.lease == ProbedLease::Another {
            return None;
        }

        sentinels.confirm().await.ok()?;
        predecessor.observe_at(sentinels.recent_sight()?, FormerPrimary::record_pause);
        if !predecessor
            .observed()
            .is_only_rival(Duration::ZERO, claim.expiry.as_duration())
        {
            return None;
        }

        let status = self.query_predecessor(predecessor, claim).await;
        let mut takeovers = self.takeovers.lock();
        if !takeovers
            .progress(&claim.name, &claim.token)
            .may_carry(probe.lease, status.lease)
        {
            return None;
        }

        takeovers.record(&status.predecessor, claim, sent, Progress::Carried);
        status.rivals_for
    }

    /// Queries the predecessor of the contested primary behind `connection`. `None` if there is
    /// none, or if it cannot be the only rival.
    async fn check_predecessor(
        &self,
        connection: &Connection,
        claim: &Claim,
    ) -> Option<PredecessorStatus> {
        let primary = connection.epoch.as_ref()?;
        let epoch = primary.known_epoch()?;
        let predecessor = primary.predecessor()?;
        epoch.contested()?;

        if !predecessor
            .observed()
            .is_only_rival(epoch.age, claim.expiry.as_duration())
        {
            return None;
        }

        let info = into_string(connection.wire.send(&Command::new("INFO")).await.ok()?)?;
        let probe = LeaseProbe {
            info,
            lease: ProbedLease::Unknown,
        };
        if !probe.is_successor(&predecessor) {
            return None;
        }

        drop(probe);

        Some(self.query_predecessor(predecessor, claim).await)
    }

    /// Extends the lease on a former primary, and finds out whether that server still grants
    /// leases.
    async fn query_predecessor(
        &self,
        predecessor: Arc<Predecessor>,
        claim: &Claim,
    ) -> PredecessorStatus {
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
            // The predecessor may hang, and the extension may count without it. So it gets only
            // half of the default request timeout.
            let limit = (claim.expiry.as_duration() / 40)
                .clamp(Duration::from_millis(25), Duration::from_secs(1));
            let probe = timeout(limit, probing).await;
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

/// What a former primary means for one extension.
struct PredecessorStatus {
    predecessor: Arc<Predecessor>,
    /// For how much longer it may grant the lock. `None` if that is unknown.
    rivals_for: Option<Duration>,
    lease: ProbedLease,
    is_silent: bool,
}

/// A server's INFO, and the result of extending one lease on it.
struct LeaseProbe {
    info: String,
    lease: ProbedLease,
}

impl LeaseProbe {
    /// Extends the lease without checking the server's epoch. The script writes only if the token
    /// holds the lease, so a refused write also proves that it does.
    async fn send(connection: &Connection, claim: &Claim) -> Option<Self> {
        let [info, reply] = connection
            .wire
            .send_all([&Command::new("INFO"), &plain_extension(claim)]);
        let info = into_string(info.await.ok()?)?;

        let lease = match reply.await.ok()? {
            Value::Int(1) => ProbedLease::Extended,
            Value::Array(_) => ProbedLease::Another,
            // Before Redis 7.0, the error of a command in a script is a part of the script's error.
            Value::Error(error)
                if error.code() == NO_REPLICAS || error.details().contains(NO_REPLICAS) =>
            {
                ProbedLease::Unchanged
            }
            _ => ProbedLease::Unknown,
        };
        Some(Self { info, lease })
    }

    /// Returns true if the server is another primary, and followed `predecessor` until it was
    /// promoted.
    fn is_successor(&self, predecessor: &Predecessor) -> bool {
        let ids = self.field("run_id").zip(self.field("master_replid2"));
        self.field("role") == Some("master")
            && ids.is_some_and(|(run, history)| {
                predecessor.incarnation().is_succeeded_by(&run, &history)
            })
    }

    fn field(&self, name: &str) -> Option<&str> {
        field(&self.info, name)
    }
}

fn into_string(value: Value) -> Option<String> {
    let Value::Text(text) = value else {
        return None;
    };
    Some(String::from_utf8_lossy(&text).into_owned())
}

const PERHAPS_PAUSED: &str = "the former primary does not answer: if CLIENT PAUSE is the cause, as in the pre-stop \
                              hook of Bitnami's chart, set min-replicas-to-write 1 and min-replicas-max-lag 1";

const FAILOVER: &str = "FAILOVER";
const NO_REPLICAS: &str = "NOREPLICAS";
