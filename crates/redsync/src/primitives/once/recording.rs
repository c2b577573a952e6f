//! Writes the record of a job's run to a majority of the nodes (protocol §12).
//!
//! A record normally follows the work. That of a job that runs at most once precedes it, and counts on a node only
//! when the replicas have it.

use std::sync::Arc;

use super::run_records::{Rule, RunRecords, or_name_fault};
use super::{period_records, schedule_records};
use crate::engine::broadcast::uptime_if;
use crate::error::{Error, NodeError};
use crate::events::RequestKind;
use crate::lock::lost::LostSignal;
use crate::node::fault::UNREPLICATED;
use crate::node::{Claim, Node, NodeFault, REPLICATION_TIME, Succession, Uptime};
use crate::protocol::{Expiry, Instant, LockName, ScheduledTime};

#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    BeforeWork,
    AfterWork,
}

impl RunRecords {
    /// Writes the record of a run that started at `began`. Retries for one expiry.
    pub(super) async fn write(&self, began: Instant) -> Result<(), Error> {
        let end = self.engine.enter_runtime()? + self.expiry();
        self.write_until(&self.claim()?, began, When::AfterWork, |_| end)
            .await
    }

    /// Writes the record of a run that has yet to start, for a caller that arrived at `began`. Waits for slow
    /// replicas until the caller's wait ends, or without a limit for one expiry. If the record stays
    /// unconfirmed, it is removed, so that the job stays due. So it is after a cancellation.
    pub(super) async fn write_ahead(&self, began: Instant, lost: &LostSignal) -> Result<(), Error> {
        let now = self.engine.enter_runtime()?;
        let limit = self.config.options().wait.end(began);
        let for_replicas = limit.unwrap_or(now + self.expiry());
        let end = |error: &Error| match lost.check() {
            Err(_) => now,
            Ok(()) if lacks_replicas(error) => for_replicas,
            Ok(()) => for_replicas.max(now + self.expiry()),
        };

        let claim = self.claim()?;
        let mut if_cancelled = RemoveOnDrop(Some((self, &claim)));
        let written = self.write_until(&claim, began, When::BeforeWork, end).await;
        // Without the lock, the next holder may have taken a late write for the record of its own run.
        let may_remove = |error: &Error| {
            lacks_replicas(error) || (is_unconfirmed(error) && lost.check().is_ok())
        };
        if written.as_ref().is_err_and(may_remove) {
            self.remove(&claim).await;
        }
        if_cancelled.0 = None;
        written
    }

    /// Returns the claim for a record. Its name and expiry are set for each write.
    fn claim(&self) -> Result<Claim, Error> {
        let mut claim = self.config.claim.clone().for_record();
        if let Rule::Time(time) = self.rule {
            let now = self.engine.clock.wall_micros();
            claim.token = schedule_records::record_token(time, &claim.token, now)?;
        }
        Ok(claim)
    }

    /// Tries to write the record. After an error, `end` says until when to retry.
    async fn write_until(
        &self,
        claim: &Claim,
        began: Instant,
        when: When,
        end: impl Fn(&Error) -> Instant,
    ) -> Result<(), Error> {
        loop {
            let Err(mut error) = self.try_to_write(claim.clone(), began, when).await else {
                return Ok(());
            };
            if let Error::NoQuorum {
                is_about_record, ..
            } = &mut error
            {
                *is_about_record = true;
            }

            // After a shutdown, the caller still needs to know why the record is missing.
            let pause = self.engine.pause_before_retry(error.clone(), end(&error));
            pause.await.map_err(|_| error)?;
        }
    }

    async fn try_to_write(
        &self,
        mut claim: Claim,
        began: Instant,
        when: When,
    ) -> Result<(), Error> {
        let (engine, rule, at_most_once) = (&self.engine, self.rule, self.at_most_once);
        let ago = engine.clock.now().saturating_since(began);
        if let Rule::Period(period) = rule {
            claim.expiry = Expiry::new(period.mark_expiry(ago))?;
        }

        let timeout = match when {
            // Another job's wait for the replicas may have to end first.
            When::BeforeWork => self.timeout() + REPLICATION_TIME * 2,
            When::AfterWork => self.timeout(),
        };
        let answers = engine.ask_all(RequestKind::Acquire, timeout, |node| {
            let (job, claim) = (self.job.clone(), claim.clone());
            async move {
                let node = &*node;
                let name = match rule {
                    Rule::Period(period) => {
                        period_records::write_record(node, &job, period, claim, ago).await?
                    }
                    Rule::Time(time) => {
                        schedule_records::write_record(node, &job, time, claim, at_most_once)
                            .await?
                    }
                };
                if when == When::BeforeWork {
                    replicate(node, &name).await?;
                }
                uptime_if(node.may_fail_over(), node, &name).await
            }
        });

        let shared = Arc::clone(engine);
        // SAFETY RULE (protocol §12): a write does not count during a failover, while another
        // server may answer for the node without the record.
        let on_reply = move |index: usize, result| {
            let wait = match result? {
                Uptime::Unbroken | Uptime::AtLeast(_) => return Ok(()),
                Uptime::Contested(left) => Some(left),
                Uptime::Unknown => None,
            };
            Err(NodeError::withheld(shared.node_name(index), wait))
        };
        engine
            .await_majority(&self.job, answers.with_patience(self.patience()), on_reply)
            .await
    }

    /// Removes what `claim` has written from each node that answers.
    fn remove(&self, claim: &Claim) -> impl Future<Output = ()> + Send + use<> {
        let rule = self.rule;
        let answers = self
            .engine
            .ask_all(RequestKind::Release, self.timeout(), |node| {
                let (job, token) = (self.job.clone(), claim.token.clone());
                async move {
                    let names = match rule {
                        Rule::Period(period) => {
                            period_records::stored_names(&*node, &job, period).await?
                        }
                        Rule::Time(_) => or_name_fault(ScheduledTime::names(&job))?.into(),
                    };
                    for name in names {
                        node.release(&name, &token, Succession::HandOver).await?;
                    }
                    Ok(())
                }
            });
        answers.finish()
    }
}

/// Removes the record of a run that will not start.
struct RemoveOnDrop<'a>(Option<(&'a RunRecords, &'a Claim)>);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        if let Some((records, claim)) = self.0 {
            records.engine.tasks.run_cold(records.remove(claim));
        }
    }
}

/// Waits until the replicas of `node` have the record `name`.
///
/// SAFETY RULE (protocol §12): read the record again afterwards. The confirmation may come from a server that
/// has taken over without it.
async fn replicate(node: &dyn Node, name: &LockName) -> Result<(), NodeFault> {
    let Some(replicating) = node.replicate(name) else {
        return Ok(());
    };
    replicating.await?;
    match node.inspect(name).await?.holder {
        Some(_) => Ok(()),
        None => Err(NodeFault::refused(
            UNREPLICATED,
            "it has lost the run's record",
        )),
    }
}

fn lacks_replicas(error: &Error) -> bool {
    error.nodes().iter().any(|node| {
        matches!(node, NodeError::Failed { source, .. } if source.code() == Some(UNREPLICATED))
    })
}

/// Returns true if a node that has failed may have the record nevertheless.
fn is_unconfirmed(error: &Error) -> bool {
    !error.nodes().iter().all(NodeError::is_certainly_unapplied)
}
