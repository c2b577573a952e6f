//! Keeps a lease that a new primary lacks, or cannot extend yet.
//!
//! The lease may never have been replicated. Or it expires while the new primary refuses writes,
//! because no replica follows it yet. No other client's grant counts there for now, so the holder is
//! still safe. The node *carries* such a lease: it remembers it in `takeovers`, and writes it again
//! as soon as it can.

use std::time::Duration;

use super::probe::{LeaseProbe, is_successor, read_info};
use super::{FAILOVER, FailoverGuard};
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::scripts;
use crate::node::redis::wire::{Command, Value};
use crate::node::{Claim, Extended, Holder, IfFree, NodeFault};
use crate::protocol::Instant;
use crate::protocol::failover::{FormerPrimary, ProbedLease, Progress};

impl FailoverGuard<'_> {
    /// Starts to carry a lease that never reached the new primary. `None` unless the predecessor
    /// still holds it.
    pub(super) async fn carry_from_predecessor(&self, claim: &Claim, sent: Instant) -> Option<()> {
        let progress = self.takeovers.lock().progress(&claim.name, &claim.token);
        // The query would extend the lease on the predecessor, so it is sent only if its reply can
        // matter.
        if !claim.trusts_quarantine || !progress.may_be_left_behind() {
            return None;
        }

        let connection = self.lock_connection(&claim.name).await.ok()?;
        let candidates = self.possible_predecessors(&connection, claim);
        if candidates.is_empty() {
            return None;
        }
        let info = read_info(&connection, &Command::new("INFO")).await?;
        let predecessor = candidates.into_iter().find(|it| is_successor(&info, it))?;
        let status = self.query_predecessor(predecessor, claim).await;

        progress.was_left_behind(status.lease).then(|| {
            self.takeovers
                .lock()
                .record(&status.predecessor, claim, sent, Progress::Carried);
        })
    }

    /// Writes a carried lease on the new primary.
    pub(super) async fn restore(
        &self,
        claim: &Claim,
        sent: Instant,
    ) -> Result<Extended, NodeFault> {
        let retake = || self.send_once(claim, IfFree::Retake, sent);
        let extended = match retake().await? {
            // When writes resume, a waiter's request may arrive first.
            Extended::HeldByAnother(other) if self.displace(claim, &other).await => {
                retake().await?
            }
            extended => extended,
        };

        match extended {
            // That waiter's lease does not count, and may end in time.
            Extended::HeldByAnother(other) if other.owner().is_some() => Err(NodeFault::refused(
                FAILOVER,
                "it is a new primary, and has granted the lease to another client",
            )),
            extended => Ok(extended),
        }
    }

    /// Ends the lease of `other`, a waiter that reached the new primary before the holder. Its
    /// grant does not count, but it would keep the lease for the whole quarantine. Returns false if the
    /// lease stays.
    ///
    /// Other libraries ignore the quarantine and trust their grants, so their leases stay.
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

        let keys = [Keys::new(&claim.name).lease(), [epoch.key(), "", ""]];
        let script = connection
            .capabilities
            .ledger
            .call(&scripts::DISPLACE, &keys, true);
        let cut_off = u64::try_from(epoch.present().cut_off.as_micros()).unwrap_or_default();
        let reply = connection
            .wire
            .send(&script.arg(other.token()).number(cut_off))
            .await;
        matches!(reply, Ok(Value::Int(1)))
    }

    /// Carries the lease through the time in which a new primary refuses writes. Returns for how
    /// long rivals may grant the lock, or `None` if the quarantine does not protect this token.
    ///
    /// SAFETY RULE (protocol §10): the server still has its predecessor's marker. Its own epoch,
    /// and with it the quarantine, begins only when it can write a new one. So none of its grants counts
    /// for `max_expiry`. The sentinels must name it, because a primary that is cut off also refuses
    /// writes, and its successor's quarantine may be over.
    pub(super) async fn carry_through_refusal(
        &self,
        claim: &Claim,
        sent: Instant,
    ) -> Option<Duration> {
        let server = self.route.sentinel_server()?;
        let connection = server.connection().await.ok()?;
        let epoch = connection.epoch.as_ref()?;
        let predecessor = epoch.predecessor()?;

        let sentinels = epoch.sentinels.as_ref()?;
        server.poll_sentinels(sentinels, &connection);
        let (probe, text) = tokio::join!(
            LeaseProbe::send(&connection, claim),
            connection.wire.send(epoch.read_command())
        );
        let probe = probe.filter(|probe| is_successor(&probe.info, &predecessor))?;

        let is_inherited = matches!(text, Ok(Value::Text(text)) if text == predecessor.marker);
        if probe.lease == ProbedLease::Another {
            self.takeovers.lock().record_end(&claim.name, &claim.token);
        }
        if !is_inherited || probe.lease == ProbedLease::Another {
            return None;
        }

        sentinels.confirm().await.ok()?;
        predecessor.observe_at(sentinels.recent_sight()?, FormerPrimary::record_quarantine);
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
}
