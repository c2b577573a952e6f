//! Keeps a machine's copy of a job's last run and of its order up to date (protocol §12).

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use super::query::Done;
use super::run_records::{Basis, JobStatus, Rule, RunRecords, SkipReason};
use crate::engine::broadcast::NodeResult;
use crate::error::{Error, NodeError};
use crate::events::RequestKind;
use crate::node::Claim;
use crate::protocol::{Instant, LocalRecord, LocalRun, LockName, token_id};

/// A place on this machine for 48 bytes about one job, for [`Once::memory`](crate::Once::memory).
///
/// The bytes belong to one job, on one set of nodes with one prefix. They hold no secret. Both methods are called
/// on the job's task, so they must be quick. If they fail, the job goes on without its copy.
pub trait JobMemory: Debug + Send + Sync + 'static {
    /// Returns the bytes that were last stored, or zeros.
    fn load(&self) -> [u8; 48];

    /// Replaces them.
    fn store(&self, bytes: [u8; 48]);
}

impl RunRecords {
    pub(super) fn load_copy(&self) -> LocalRecord {
        let bytes = self.memory.as_ref().map(|memory| memory.load());
        bytes.map_or_default(LocalRecord::from_bytes)
    }

    /// Copies what a call has learnt.
    pub(super) async fn remember(&self, status: &JobStatus) {
        let (basis, done) = match status {
            JobStatus::Due(due) => (&due.basis, None),
            JobStatus::Done(done) => (&done.basis, Some(&**done)),
        };
        let (Some(_), Some((before, mut copy))) = (&self.memory, basis.copy) else {
            return;
        };

        if let Some(done) = done {
            copy.run = self.seen_run(done, copy.run).await.or(copy.run);
            if let (Some(run), SkipReason::Ran(_) | SkipReason::Remembered { .. }) =
                (&mut copy.run, &done.reason)
                && let Rule::Period(_) = self.rule
            {
                run.called = basis.clock;
            }
        }
        self.change_copy(|stored| {
            stored.order = copy.order;
            // Another call may have stored a later run meanwhile.
            if stored.run == before {
                stored.run = copy.run;
            }
        });
    }

    /// Returns a copy of the record that has made this call skip the job, if that is new and final.
    async fn seen_run(&self, done: &Done, known: Option<LocalRun>) -> Option<LocalRun> {
        let (name, id, began) = done.seen.as_ref()?;
        let is_later = |known: LocalRun| matches!(self.rule, Rule::Time(_)) && known.began > *began;
        if known.is_some_and(|known| known.id == *id || is_later(known)) {
            return None;
        }

        // SAFETY RULE (protocol §12): a record that precedes the work is withdrawn if the replicas do not get
        // it. The order which says so would not reach them either.
        let is_final = !self.at_most_once
            || tokio::select! {
                biased;
                is_replicated = Box::pin(self.is_replicated(name)) => is_replicated,
                Ok(()) = Box::pin(self.check_ended(name, *id)) => true,
            };
        is_final.then(|| copied(&done.basis, *id, *began))
    }

    /// Succeeds if the job's lock is free, and the record with this `name` and `id` is still there.
    async fn check_ended(&self, name: &LockName, id: u32) -> Result<(), Error> {
        let answers = self
            .engine
            .ask_all(RequestKind::Look, self.query_timeout(), |node| {
                let (job, name) = (self.job.clone(), name.clone());
                async move {
                    let is_free = node.inspect(&job).await?.holder.is_none();
                    let record = node.inspect(&name).await?.holder;
                    Ok(is_free && record.is_some_and(|record| token_id(record.token()) == id))
                }
            });
        let engine = Arc::clone(&self.engine);
        let vote = move |index, has_ended: NodeResult<bool>| match has_ended? {
            true => Ok(()),
            false => Err(NodeError::withheld(engine.node_name(index), None)),
        };
        self.engine.await_majority(&self.job, answers, vote).await
    }

    /// Copies the record of this caller's run, which `began` at that time.
    pub(super) fn remember_own(&self, claim: &Claim, began: Instant) {
        let Some(basis) = &self.basis else { return };
        let began = match self.rule {
            Rule::Time(time) => Duration::from_secs(time.time),
            Rule::Period(_) => (basis.clock).saturating_sub(basis.read_at.saturating_since(began)),
        };
        let run = copied(basis, token_id(claim.token.as_str()), began);
        let called = began;
        self.change_copy(|copy| copy.run = Some(LocalRun { called, ..run }));
    }

    /// Drops the copy of a record that this caller withdraws.
    pub(super) fn forget_own(&self, claim: &Claim) {
        let id = token_id(claim.token.as_str());
        self.change_copy(|copy| copy.run = copy.run.filter(|run| run.id != id));
    }

    fn change_copy(&self, change: impl FnOnce(&mut LocalRecord)) {
        let Some(memory) = &self.memory else { return };
        let before = memory.load();
        let mut copy = LocalRecord::from_bytes(before);
        change(&mut copy);
        if copy.to_bytes() != before {
            memory.store(copy.to_bytes());
        }
    }
}

fn copied(basis: &Basis, id: u32, began: Duration) -> LocalRun {
    LocalRun {
        began,
        called: basis.clock,
        retried: basis.order.retried(),
        id,
    }
}
