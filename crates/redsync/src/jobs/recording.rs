//! Writes the record of a job's run to a majority of the nodes (protocol §12).
//!
//! A record normally follows the work. For one that precedes it, see [`early_record`](super::early_record).

use std::sync::Arc;
use std::time::Duration;

use super::run_records::{Rule, RunRecords};
use super::{period_records, schedule_records};
use crate::engine::broadcast::uptime_if;
use crate::error::{Error, NodeError};
use crate::events::RequestKind;
use crate::node::{Claim, Node, NodeFault, Uptime};
use crate::protocol::{Expiry, Instant, LockName, Order};

impl RunRecords {
    /// Writes the record of a run that started at `began`. Retries for one expiry.
    pub(super) async fn write(&self, began: Instant) -> Result<(), Error> {
        let claim = self.claim()?;
        // First, because the nodes may be down.
        self.remember_own(&claim, began);
        self.write_as(&claim, began).await
    }

    /// As [`write`](Self::write), with the token of `claim`.
    pub(super) async fn write_as(&self, claim: &Claim, began: Instant) -> Result<(), Error> {
        let end = self.engine.enter_runtime()? + self.expiry();
        loop {
            let record = self.prepare(claim, began)?;
            let write_to = |node: Arc<dyn Node>| {
                let record = record.clone();
                async move { record.write_to(&*node, None).await }
            };
            let Err(error) = self.write_to_majority(self.timeout(), write_to).await else {
                return Ok(());
            };

            // After a shutdown, the caller still needs to know why the record is missing.
            let pause = self.engine.pause_before_retry(error.clone(), end);
            pause.await.map_err(|_| error)?;
        }
    }

    /// Returns the claim for a record. Its name and expiry are set for each write.
    pub(super) fn claim(&self) -> Result<Claim, Error> {
        let mut claim = self.config.claim.clone().for_record();
        if let Rule::Time(time) = self.rule {
            let now = self.engine.clock.wall_micros();
            claim.token = schedule_records::record_token(time, &claim.token, now)?;
        }
        Ok(claim)
    }

    /// Returns the record of a run that started at `began`, as it is to be written now.
    pub(super) fn prepare(&self, claim: &Claim, began: Instant) -> Result<NewRecord, Error> {
        let mut claim = claim.clone();
        let ago = self.engine.clock.now().saturating_since(began);
        if let Rule::Period(period) = self.rule {
            claim.expiry = Expiry::new(period.mark_expiry(ago))?;
        }

        Ok(NewRecord {
            job: self.job.clone(),
            rule: self.rule,
            at_most_once: self.at_most_once,
            claim,
            ago,
            order: self.order(),
        })
    }

    /// Calls `write_to` for each node, and waits until a majority has returned the record's name.
    pub(super) async fn write_to_majority<W>(
        &self,
        timeout: Duration,
        write_to: impl Fn(Arc<dyn Node>) -> W,
    ) -> Result<(), Error>
    where
        W: Future<Output = Result<LockName, NodeFault>> + Send + 'static,
    {
        let engine = &self.engine;
        let answers = engine.ask_all(RequestKind::Acquire, timeout, |node| {
            let writing = write_to(Arc::clone(&node));
            async move { uptime_if(node.may_fail_over(), &*node, &writing.await?).await }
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
        let answers = answers.with_patience(self.patience());
        let written = engine.await_majority(&self.job, answers, on_reply).await;
        written.map_err(about_record)
    }
}

/// A record on its way to the nodes.
#[derive(Clone)]
pub(super) struct NewRecord {
    pub(super) job: LockName,
    rule: Rule,
    pub(super) at_most_once: bool,
    pub(super) claim: Claim,
    /// How long ago its run began.
    pub(super) ago: Duration,
    /// Says which of the nodes' records are void.
    pub(super) order: Order,
}

impl NewRecord {
    /// Writes it to one node, and returns its name there.
    pub(super) async fn write_to(
        self,
        node: &dyn Node,
        early: Option<Permit<'_>>,
    ) -> Result<LockName, NodeFault> {
        match self.rule {
            Rule::Period(period) => period_records::write_record(node, period, self, early).await,
            Rule::Time(time) => schedule_records::write_record(node, time, self, early).await,
        }
    }
}

/// What the write of a record that precedes the work asks before each change to a node. It gets the record's name.
pub(super) type Permit<'a> = &'a (dyn Fn(&LockName) -> Result<(), NodeFault> + Sync);

/// Returns the fault of such a write if it finds another record of its run.
///
/// SAFETY RULE (protocol §12): it neither uses nor replaces that. Its caller may yet withdraw it, or may have
/// done the job after a forced unlock.
pub(super) fn recorded_by_another() -> NodeFault {
    NodeFault::refused("NAME", "another caller has just recorded this run")
}

/// Makes `error` say that it is about a run's record, and not about the job's lock.
pub(super) fn about_record(mut error: Error) -> Error {
    if let Error::NoQuorum {
        is_about_record, ..
    } = &mut error
    {
        *is_about_record = true;
    }
    error
}
