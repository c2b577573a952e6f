//! Stores what happens in one attempt to run a job: its start, its outcome, and the run record (protocol §12).
//!
//! The record normally follows the work. For one that precedes it, see [`early_record`](super::early_record).

use std::sync::Arc;
use std::time::Duration;

use super::EarlierAttempts;
use super::call::Call;
use super::early_record::{EarlyRecord, Unstarted};
use super::query::Finding;
use super::verdict::Guess;
use crate::error::{Error, Lost};
use crate::jobs::store::entries::AttemptLog;
use crate::jobs::store::records::NewRecord;
use crate::lock::guard::Guard;
use crate::node::{Claim, Node, drawn_token};
use crate::protocol::{Instant, Payload, Run, Standing};

/// An attempt to run a job, whose caller holds the lock.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub(super) call: Call,
    /// The reading that has found the job due.
    pub(super) finding: Arc<Finding>,
    /// When the run counts as begun.
    pub(super) began: Instant,
    pub(crate) scheduled: Duration,
    pub(crate) guess: Option<Guess>,
    pub(crate) missed: Option<Duration>,
    /// `None` for a job with a period, which stores no outcome.
    pub(crate) log: Option<AttemptLog>,
    /// With `at_most_once`, the record that was written before the work.
    pub(super) early: Option<Arc<EarlyRecord>>,
}

/// # The start
impl Attempt {
    pub(super) fn new(call: Call, finding: Arc<Finding>, guard: &Guard, arrival: Instant) -> Self {
        let (job, token) = (&call.job, &guard.state.config.claim.token);
        let log = match call.run {
            Run::Scheduled(time) => Some(AttemptLog::new(
                &call.store,
                time,
                &job.schedule,
                job.at_most_once,
                token,
            )),
            Run::Periodic(_) => None,
        };
        Self {
            // A run counts from the caller's arrival, not from its turn. Otherwise a late start could make the next
            // period skip its run.
            began: arrival.min(call.engine().clock.now()),
            scheduled: finding.time,
            guess: finding.guess,
            missed: None,
            log,
            early: None,
            finding,
            call,
        }
    }

    /// Returns the previous scheduled time, if it has passed without an attempt.
    pub(super) async fn missed_time(
        &self,
        earlier: &mut EarlierAttempts,
        guard: &Guard,
    ) -> Option<Duration> {
        let Standing::Scheduled(time, ref timeline) = self.finding.decision.standing else {
            return None;
        };
        // Usually the records show that nothing was missed. If they do not, a failed attempt may have left none.
        if timeline.runs().record().is_some() && timeline.missed_before(time).is_none() {
            return None;
        }
        let reading = self
            .call
            .engine()
            .timeout(guard.remaining() / 8, earlier.get());
        let missed = self.call.timeline(reading.await??).missed_before(time)?;
        Some(Duration::from_secs(missed.time))
    }

    pub(super) fn log_start_in_background(&self, mut earlier: EarlierAttempts) {
        let Some(log) = self.log.clone() else { return };
        let attempt = self.clone();
        self.call.engine().tasks.run_cold(async move {
            attempt.store_earlier_crash(&mut earlier).await;
            log.started().await;
        });
    }

    /// Stores the previous start as the job's failure, if it has no outcome. Otherwise this attempt's start would
    /// hide that crash.
    pub(super) async fn store_earlier_crash(&self, earlier: &mut EarlierAttempts) {
        let (Some(log), Some(snapshot)) = (&self.log, earlier.get().await) else {
            return;
        };
        let mut runs = snapshot.runs.clone();
        // An earlier attempt has lost the lock, even if some node still has its lease.
        if runs
            .start
            .as_ref()
            .is_some_and(|it| it.scheduled.time <= self.scheduled.as_secs())
        {
            runs.holder = None;
        }
        if let Some(start) = runs.crashed_start() {
            (self
                .call
                .store
                .store_crash(start, snapshot.clock, Some(log.id)))
            .await;
        }
    }

    /// Returns what the work must [begin](Unstarted::begin) with, because the lock may be lost just before.
    pub(crate) fn unstarted(&self) -> Unstarted {
        Unstarted::new(self.early.clone())
    }

    /// See [`Turn::withdraw`](super::Turn::withdraw).
    pub(crate) fn withdraw(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (early, began) = (self.early.clone(), self.began);
        async move {
            match early {
                Some(early) => early.withdraw(began).await,
                None => Ok(()),
            }
        }
    }

    pub(crate) fn has_read_orders(&self) -> bool {
        self.finding.has_read_order
    }

    /// Returns the last retry that preceded this attempt.
    #[cfg(feature = "schedule")]
    pub(crate) fn retried(&self) -> Option<crate::protocol::Timestamp> {
        self.finding.decision.stored.retried()
    }
}

/// # The outcome
impl Attempt {
    /// Records the run if it counts, and then stores its outcome while `release` frees the lock. A `failure` has an
    /// exit code, and a reason that must not quote the job.
    ///
    /// # Errors
    ///
    /// If the run cannot be recorded. After a success, `release` is then dropped, and no outcome is stored.
    pub async fn end<R>(
        self,
        failure: Option<(Option<i32>, &str)>,
        release: impl Future<Output = R>,
    ) -> Result<R, Error> {
        let recorded = match failure {
            None => Ok(Box::pin(self.record()).await?),
            // A job that runs at most once has had its turn.
            Some(_) if self.standing().is_some() => Box::pin(self.record()).await,
            Some(_) => Ok(()),
        };

        let logging = async {
            match (&self.log, failure) {
                (Some(log), None) => log.succeeded().await,
                (Some(log), Some((exit_code, reason))) => log.failed(exit_code, reason).await,
                (None, _) => {}
            }
        };
        // The outcome must not delay the release, or the lock could be lost meanwhile.
        let (released, ()) = tokio::join!(release, Box::pin(logging));
        recorded.map(|()| released)
    }

    /// Records the run, for a caller that releases the lock later. Stores the success in the background.
    pub(crate) async fn succeed(self) -> Result<(), Error> {
        self.record().await?;
        if let Some(log) = self.log {
            (self.call.engine().tasks).run_cold(async move { log.succeeded().await });
        }
        Ok(())
    }

    /// Stores in the background that the attempt has failed, because its lock was lost.
    pub(crate) fn log_loss(&self, lost: &Lost) {
        let Some(log) = self.log.clone() else { return };
        let reason = loss_reason(lost);
        (self.call.engine().tasks).run_cold(async move { log.failed(None, &reason).await });
    }

    /// Returns the record from before the work, unless it was withdrawn.
    fn standing(&self) -> Option<&EarlyRecord> {
        self.early.as_deref().filter(|early| !early.is_withdrawn())
    }
}

/// # The run record
impl Attempt {
    /// Records the run after the work, unless a record from before the work still keeps the job from being due.
    async fn record(&self) -> Result<(), Error> {
        let is_current = match self.call.run {
            Run::Periodic(period) => self.call.engine().clock.now() < self.began + period.length(),
            Run::Scheduled(_) => true,
        };
        if is_current && let Some(early) = self.standing() {
            // The release must not overtake the record's return after a loss of data.
            return early.restore().await;
        }

        let claim = self.new_claim()?;
        // First, because the nodes may be down.
        self.call
            .remember_own_run(&self.finding, &claim.token, self.began);
        self.write_record(&claim).await
    }

    /// Writes the record with the token of `claim`. Retries for one expiry.
    pub(super) async fn write_record(&self, claim: &Claim) -> Result<(), Error> {
        let (call, engine) = (&self.call, self.call.engine());
        let end = engine.enter_runtime()? + call.expiry();
        loop {
            let record = self.new_record(claim);
            let write_to = |node: Arc<dyn Node>| {
                let record = record.clone();
                async move { record.write_to(&*node, None).await }
            };
            let writing = call
                .store
                .write_record(call.timeout(), call.patience(), write_to);
            let Err(error) = writing.await else {
                return Ok(());
            };

            // After a shutdown, the caller still needs to know why the record is missing.
            let pause = engine.pause_before_retry(error.clone(), end);
            pause.await.map_err(|_| error)?;
        }
    }

    /// Returns the claim for a record. With a schedule, its token says which time has run.
    pub(super) fn new_claim(&self) -> Result<Claim, Error> {
        let mut claim = self.call.config.claim.clone().for_record();
        if let Run::Scheduled(time) = self.call.run {
            let now = self.call.engine().clock.wall_micros() / 1_000;
            let payload = Payload::new(time.payload())?;
            claim.token = drawn_token(&self.call.store.owner, now, false).with_payload(&payload);
        }
        Ok(claim)
    }

    /// Returns the record as it is to be written now.
    pub(super) fn new_record(&self, claim: &Claim) -> NewRecord {
        NewRecord {
            job: self.call.store.job.clone(),
            run: self.call.run,
            at_most_once: self.call.job.at_most_once,
            precedes_work: false,
            claim: claim.clone(),
            ago: self.call.engine().clock.now().saturating_since(self.began),
            order: self.finding.decision.stored,
        }
    }
}

/// Returns the reason that is stored for an attempt whose lock was lost.
pub(crate) fn loss_reason(lost: &Lost) -> String {
    format!("its lock was lost: {}", lost.reason.text())
}
