//! Keeps the machine's local record up to date, and tells the nodes what they have lost of it (protocol §12).

use std::time::Duration;

use super::call::Call;
use super::query::Finding;
use super::verdict::SkipReason;
use crate::protocol::{Instant, LocalRun, Run, RunRecord, Status, Token, token_id};

impl Call {
    /// Stores the order and the run that a query has found.
    pub(super) async fn remember(&self, finding: &Finding) {
        if self.job.local.0.is_none() || !finding.has_majority {
            return;
        }
        let mut run = finding.decision.local.run;
        if let (Some(SkipReason::Ran(_)), Some(record)) = (&finding.skip, &finding.decision.record)
        {
            run = self.new_run(record, finding).await.or(run);
        }
        if let (Some(run), Run::Periodic(_)) = (&mut run, self.run)
            && let Some(SkipReason::Ran(_) | SkipReason::Remembered { .. }) = finding.skip
        {
            run.called = finding.decision.clock;
        }

        self.job.local.change(|local| {
            local.order = finding.decision.local.order;
            // Another call may have stored a later run meanwhile.
            if local.run == finding.local_run {
                local.run = run;
            }
        });
    }

    /// Stores this caller's own run, which `began` at that time and has a record with `token`.
    pub(super) fn remember_own_run(&self, finding: &Finding, token: &Token, began: Instant) {
        let began = match self.run {
            Run::Scheduled(time) => Duration::from_secs(time.time),
            Run::Periodic(_) => {
                (finding.decision.clock).saturating_sub(finding.read_at.saturating_since(began))
            }
        };
        let run = LocalRun {
            began,
            called: began,
            retried: finding.decision.stored.retried(),
            id: token_id(token.as_str()),
        };
        self.job.local.change(|local| local.run = Some(run));
    }

    /// Drops this caller's own run, whose record with `token` it withdraws.
    pub(super) fn forget_own_run(&self, token: &Token) {
        let id = token_id(token.as_str());
        (self.job.local).change(|local| _ = local.run.take_if(|run| run.id == id));
    }

    /// Registers the job, after a call that the nodes alone could not decide. So the job list shows it, and an
    /// order finds it. `seen` is the status that the call has found.
    pub(super) async fn register_lost_runs(&self, seen: Option<Status>) {
        let Run::Scheduled(time) = self.run else {
            return;
        };
        // If this fails, the next call tries again.
        let registering = async {
            let mut snapshot = self
                .snapshot(self.query_timeout())
                .await
                .ok()?
                .complete()
                .ok()?;
            let timeline = self.timeline(&snapshot);
            let registration = timeline.lost_runs(time, self.job.at_most_once, seen, time.time)?;
            self.register(registration, &mut snapshot).await;
            Some(())
        };
        self.within_limit(Box::pin(registering)).await;
    }

    /// Returns the run of another caller's `record`, if the local record lacks it, and it is final.
    async fn new_run(&self, record: &RunRecord, finding: &Finding) -> Option<LocalRun> {
        let (decision, id) = (&finding.decision, record.id());
        let mut began = record.began(decision.clock);
        if let Run::Scheduled(time) = self.run {
            // A machine in another time zone may have a later time for the same run.
            began = began.max(Duration::from_secs(time.time));
            if decision.local.run.is_some_and(|known| known.began > began) {
                return None;
            }
        }
        if decision.local.run.is_some_and(|known| known.id == id) {
            return None;
        }

        // SAFETY RULE (protocol §12): a record that precedes the work is withdrawn if the replicas do not get it.
        // The order which says so would not reach them either.
        let is_final = !self.job.at_most_once
            || tokio::select! {
                biased;
                is_replicated = Box::pin(self.store.is_replicated(&record.name)) => is_replicated,
                true = Box::pin(self.store.has_ended(&record.name, id, self.query_timeout())) => true,
            };
        is_final.then_some(LocalRun {
            began,
            called: decision.clock,
            retried: decision.stored.retried(),
            id,
        })
    }
}
