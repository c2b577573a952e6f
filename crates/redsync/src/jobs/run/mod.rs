//! Leads one call of a job from its arrival to its turn (protocol §12). The steps are:
//!
//! 1. [Read](Call::read_on_arrival) the run records, and leave if the job is not due.
//! 2. [Wait for the replicas](Call::wait_for_replicas), if the job runs at most once.
//! 3. [Lock](JobCall::lock) the job.
//! 4. [Read again](JobCall::read_again), because another caller may have run the job meanwhile.
//! 5. [Record](JobCall::start) the start, and the run itself if the job runs at most once.
//!
//! A job is *in doubt* if the nodes may have lost its record. Step 1 then fails, unless a holder of the lock may still
//! write that record, or the doubt ends soon. In those cases the call goes on, and step 4 waits for the answer.
//!
//! The caller then has a [`Turn`], under which it works and reports the outcome. The other files here are:
//!
//! * `call`: what all steps share.
//! * `query`: one reading of the run records.
//! * `verdict`: the reasons for a skip or a guess.
//! * `remember`: the updates of the local record.
//! * `attempt`: the start and the outcome of a run, and the record that follows the work.
//! * `early_record`: the record that precedes the work.
//! * `turn`: the public face of an attempt.

pub(super) mod attempt;
pub(super) mod call;
mod early_record;
mod query;
mod remember;
pub(super) mod turn;
pub(super) mod verdict;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use self::attempt::Attempt;
use self::call::Call;
use self::query::{Arrival, Cause, Finding, Undecided};
use self::turn::Turn;
use self::verdict::{Guess, RunStatus, SkipReason};
use super::Once;
use super::store::JobStore;
use super::store::replicas::Probe;
use super::store::snapshot::Snapshot;
use crate::admin::inspect::LockState;
use crate::error::Error;
use crate::events;
use crate::lock::acquire::acquire;
use crate::lock::guard::Guard;
use crate::lock::mutex::Mutex;
use crate::node::replica_wait::REPLICATION_TIME;
use crate::protocol::{Instant, InvalidOption, Obstacle, Registration, Run, ScheduledTime, Status};
use crate::wait::{TryLimit, Wait};

/// The result of a step: what the next one needs, or why the job is skipped.
pub(super) type Step<T> = Result<Result<T, SkipReason>, Error>;

/// # For a caller that takes the job's lock itself
impl Once {
    /// Performs the first half of [`begin`](Once::begin), for a caller that takes the job's lock
    /// itself. Returns `None` if the job has run. With [`at_most_once`](Once::at_most_once), it waits until the
    /// replicas keep up.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOption`], and [`Error::NoQuorum`] if the nodes lost their data and waiting
    /// for the lock cannot help, if they have not answered at the limit of the wait, or if
    /// their replicas lag for that long.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn call(&self) -> Result<Option<JobCall>, Error> {
        Ok(Call::new(self)?.arrive().await?.ok())
    }

    /// As [`begin`](Once::begin), with the `lock` step of the `redsync` command. That gets the time until the next
    /// scheduled time, or the period. Unless it `needs_status`, a skip saves the request for the status of the last run.
    #[doc(hidden)]
    pub async fn begin_with<E, L: Future<Output = Locked<E>>>(
        &self,
        needs_status: bool,
        lock: impl FnOnce(Duration) -> L,
    ) -> Result<Begun<E>, Error> {
        let call = Call::new(self)?;
        let (time, period) = match call.run {
            Run::Scheduled(time) => (Some(time), Duration::ZERO),
            Run::Periodic(period) => (None, period.length()),
        };
        let skipped = async |mut reason| {
            if needs_status {
                call.add_status(&mut reason).await;
            }
            Begun::Skipped(reason, time.map(|time| time.time))
        };
        let mut arrived = match call.clone().arrive().await? {
            Ok(arrived) => arrived,
            Err(reason) => return Ok(skipped(reason).await),
        };

        let next_in = time.map_or(period, |time| arrived.call.time_until(time.until));
        let step = match lock(next_in).await {
            Locked::Held { guard, has_waited } => {
                arrived.arrival.has_waited_for_lock = has_waited;
                arrived.begin(guard, TryLimit::NoDeadline).await?
            }
            Locked::Failed(error) => return Ok(Begun::NotLocked(error)),
            Locked::GaveUp(error) => match arrived.skip_reason().await {
                Ok(Some(reason)) => Err(reason),
                _ => return Ok(Begun::NotLocked(error)),
            },
        };
        Ok(match step {
            Ok(turn) => Begun::Turn(Box::new(turn)),
            Err(reason) => skipped(reason).await,
        })
    }
}

/// How the lock step of [`Once::begin_with`] has ended.
#[doc(hidden)]
#[derive(Debug)]
pub enum Locked<E> {
    /// `has_waited` is for a wait that the guard does not know of, because it took several calls.
    Held {
        guard: Guard,
        has_waited: bool,
    },
    Failed(E),
    /// The error counts only if the job is still due.
    GaveUp(E),
}

/// The result of [`Once::begin_with`].
#[doc(hidden)]
#[derive(Debug)]
pub enum Begun<E> {
    Turn(Box<Turn>),
    /// With the call's scheduled time, in seconds since 1970.
    Skipped(SkipReason, Option<u64>),
    NotLocked(E),
}

/// A call of a job that may be due, returned by [`Once::call`]. It remembers when the caller
/// arrived.
///
/// Only a caller that takes the job's lock itself needs it. Others use [`Once::run`] or
/// [`Once::begin`].
#[derive(Debug)]
#[must_use = "a call does nothing until it begins"]
pub struct JobCall {
    call: Call,
    arrival: Arrival,
    /// The time of the run, as the first reading has found it.
    time: Option<Duration>,
    probe: Option<Probe>,
}

impl JobCall {
    /// Performs the second half of [`Once::begin`], under the job's lock. Returns `None`, and
    /// releases the lock, if the job has run meanwhile.
    ///
    /// # Errors
    ///
    /// As [`Once::begin`], and [`Error::InvalidOption`] if `guard` belongs to another lock.
    ///
    /// # Cancel safety
    ///
    /// As [`Once::begin`].
    pub async fn begin_under(self, guard: Guard) -> Result<Option<Turn>, Error> {
        let (locked, job) = (guard.name(), &self.call.store.job);
        if locked != job {
            let reason = format!("it belongs to lock {locked:?}, not {job:?}");
            return Err(InvalidOption::new("guard", reason).into());
        }
        Ok(self.begin(guard, TryLimit::NoDeadline).await?.ok())
    }

    /// Returns true if a recorded run makes this call unnecessary. It takes no lock, and changes
    /// nothing.
    ///
    /// # Errors
    ///
    /// As [`Once::is_done`].
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn is_done(&self) -> Result<bool, Error> {
        Ok(self.skip_reason().await?.is_some())
    }

    async fn skip_reason(&self) -> Result<Option<SkipReason>, Error> {
        self.call.skip_reason(self.arrival).await
    }

    /// Returns a copy, for a query on another thread. The type is not `Clone`, because a call may
    /// begin only once.
    #[cfg(feature = "blocking")]
    pub(crate) fn copy(&self) -> Self {
        Self {
            call: self.call.clone(),
            ..*self
        }
    }
}

/// # Step 1: read
impl Call {
    /// Performs steps 1 and 2.
    async fn arrive(self) -> Step<JobCall> {
        let mut arrival = Arrival {
            at: self.engine().enter_runtime()?,
            is_called: None,
            has_waited_out_doubt: false,
            has_waited_for_lock: false,
        };
        let finding = Box::pin(self.read_on_arrival(&mut arrival)).await?;
        let (mut time, mut probe) = (None, None);
        if let Some(finding) = finding {
            self.record_call(&finding).await;
            if let Some(reason) = self.act_on(&finding).await {
                return Ok(Err(reason));
            }
            (time, arrival.is_called) = (Some(finding.time), Some(finding.is_called));
            match Box::pin(self.wait_for_replicas(&finding, arrival)).await? {
                Ok(probed) => probe = probed,
                Err(reason) => return Ok(Err(reason)),
            }
        }
        Ok(Ok(JobCall {
            call: self,
            arrival,
            time,
            probe,
        }))
    }

    /// Returns `None` if the nodes cannot decide yet, but may when the caller has the lock.
    async fn read_on_arrival(&self, arrival: &mut Arrival) -> Result<Option<Arc<Finding>>, Error> {
        let mut result = self.query_once(None).await;

        // This machine's clock may be slightly ahead of the nodes' clocks.
        if let Err(Undecided {
            error,
            cause: Cause::ClocksBehind(by),
        }) = result
        {
            let end = self.end_of_wait_for_clocks(by).ok_or(error)?;
            self.engine().pause_until(end).await?;
            result = self.query_once(None).await;
        }

        if let Err(Undecided { cause, .. }) = result
            && cause.is_doubt()
        {
            if let Cause::DoubtFor(wait) = cause
                && let Some(end) = self.end_of_doubt(wait)
            {
                // The call counts as arriving then, so it finds the job due even if a record was lost.
                (arrival.at, arrival.has_waited_out_doubt) = (end, true);
            } else if self.within_limit(self.is_idle()).await == Some(true) {
                // No holder is about to record a run, but one may have done so since the first query.
                result = self.query_once(None).await;
                if let Err(undecided) = &result
                    && undecided.cause.is_doubt()
                {
                    return Err(self.refuse(undecided.error.clone()).await);
                }
            }
        }

        match result {
            Ok(finding) => Ok(Some(finding)),
            Err(undecided) if self.engine().time_until(self.limit.end()).is_zero() => {
                Err(undecided.error)
            }
            Err(_) => Ok(None),
        }
    }

    /// Returns when nodes whose clocks are behind `by` this much accept the run. `None` if they are further behind
    /// than is tolerated, or if the caller's wait ends first.
    fn end_of_wait_for_clocks(&self, by: Duration) -> Option<Instant> {
        let Run::Scheduled(time) = self.run else {
            return None;
        };
        let now = self.engine().clock.now();
        let is_in_time = (self.config.options().wait.end(now)).is_none_or(|end| now + by < end);
        let is_tolerated = by + time.lead(self.job.at_most_once) <= ScheduledTime::TOLERANCE;
        (is_in_time && is_tolerated).then_some(now + by)
    }

    /// Returns when nodes that are in doubt can decide again, which takes `wait`. `None` if the caller should not
    /// wait for that.
    ///
    /// A caller waits for two expiries at most: one that the restart guard costs anyway, and one more. A longer
    /// wait would hold the lock without visible progress, and move the run far from its scheduled time.
    fn end_of_doubt(&self, wait: Duration) -> Option<Instant> {
        let now = self.engine().clock.now();
        let latest = now + self.expiry() * 2;
        let limit = (self.config.options().wait.end(now)).map_or(latest, |end| end.min(latest));

        // SAFETY RULE (protocol §12): an at-most-once job never gets a turn by waiting. It may have run just before
        // the caller arrived. The extra second is there because servers report their uptime in whole seconds.
        (!self.job.at_most_once && now + wait <= limit).then(|| now + wait + Duration::from_secs(1))
    }

    /// Records on the nodes that a job with a period was called between its runs. A job that is called rarely may be
    /// due before its period is over, and this record prevents that.
    ///
    /// A call within a third of a period after a run's start is not recorded: it counts as the call that began the
    /// run.
    async fn record_call(&self, finding: &Finding) {
        let Run::Periodic(period) = self.run else {
            return;
        };
        let recording = async {
            let age_of_run = match &finding.skip {
                Some(SkipReason::Ran(last)) => Some(period.length() - last.due_in),
                Some(_) => None,
                None => self.store.holder_age(self.timeout()).await,
            };
            if age_of_run.is_some_and(|age| age >= period.third()) {
                // If this fails, the job may be due early.
                _ = self.store.record_call(period, self.timeout()).await;
            }
        };
        self.within_limit(Box::pin(recording)).await;
    }

    /// Remembers and reports `finding`. Returns why the job is skipped, if it is.
    async fn act_on(&self, finding: &Finding) -> Option<SkipReason> {
        Box::pin(self.remember(finding)).await;
        if let Some(Obstacle::LocalRun | Obstacle::LocalOrder) = finding.decision.obstacle {
            self.register_lost_runs(None).await;
        }

        let job = &self.store.job;
        match finding.skip.as_ref()? {
            SkipReason::InDoubt => events::job_in_doubt(job, false),
            SkipReason::Ran(last) if last.has_other_schedule => events::job_has_two_schedules(job),
            SkipReason::Paused { .. } | SkipReason::CalledOff { .. } => events::job_called_off(job),
            _ => {}
        }
        finding.skip.clone()
    }

    /// Ends the call with `error`. If the run is in doubt, the job list then says so.
    async fn refuse(&self, error: Error) -> Error {
        if error.is_in_doubt() {
            self.register_lost_runs(Some(Status::Unknown)).await;
        }
        error
    }

    /// Returns true if the job's lock is free.
    async fn is_idle(&self) -> bool {
        let inspection = self.job.mutex.redsync.inspect(&self.store.job).await;
        inspection.is_ok_and(|inspection| matches!(inspection.state(), LockState::Free))
    }
}

/// # Step 2: wait for the replicas
impl Call {
    async fn wait_for_replicas(&self, finding: &Finding, arrival: Arrival) -> Step<Option<Probe>> {
        // A job that may be waiting for its day needs no replicas yet.
        if !self.job.at_most_once || self.is_off_day {
            return Ok(Ok(None));
        }

        let probed = tokio::select! {
            biased;
            probed = self.probe(finding, self.end_for_replicas(arrival.at)) => probed,
            // A standby probes when its turn has come.
            false = self.is_idle() => Ok(None),
        };
        match probed {
            Ok(probe) => Ok(Ok(probe)),
            // The error counts only if the job is still due.
            Err(error) => match self.skip_reason(arrival).await {
                Ok(Some(reason)) => Ok(Err(reason)),
                _ => Err(error),
            },
        }
    }

    /// Reads the records once more, for a call that cannot go on.
    async fn skip_reason(&self, arrival: Arrival) -> Result<Option<SkipReason>, Error> {
        let finding = self.renewed()?.query_once(Some(arrival)).await;
        Ok(finding.map_err(|undecided| undecided.error)?.skip.clone())
    }
}

/// # Step 3: lock
impl Call {
    /// Performs steps 1 to 3.
    pub(super) async fn arrive_and_lock(self) -> Step<LockedCall> {
        let began = self.engine().clock.now();
        match self.arrive().await? {
            Ok(call) => call.lock(began).await,
            Err(reason) => Ok(Err(reason)),
        }
    }
}

impl JobCall {
    /// Waits for the job's lock, with a limit that counts from `began`.
    async fn lock(self, began: Instant) -> Step<LockedCall> {
        let (call, engine) = (&self.call, self.call.engine());
        let wait = &call.job.mutex.options.wait;
        // The usual time of a probe must not keep a short wait from a free lock.
        let began = began
            + self
                .probe
                .map_or_default(|it| it.took.min(REPLICATION_TIME));

        // Without a limit of its own, the caller waits until the next scheduled time.
        let deadline = match call.run {
            Run::Scheduled(time) if wait.is_unbounded() => {
                Some(engine.clock.now() + call.time_until(time.until))
            }
            _ => None,
        };
        let guard = match engine
            .timeout_at(deadline, lock_since(call.job.lock(), began))
            .await
        {
            Some(guard) => guard?,
            None => match self.skip_reason().await {
                Ok(Some(reason)) => return Ok(Err(reason)),
                // Try once more, so that the error names the holder.
                _ => lock_since(call.job.lock().wait(Wait::tries(1)), engine.clock.now()).await?,
            },
        };

        // A caller that waits until the nodes can decide may end a second after its limit.
        let limit = if self.arrival.has_waited_out_doubt {
            TryLimit::NoDeadline
        } else {
            wait.first_try(began)
        };
        Ok(Ok(LockedCall {
            call: self,
            guard,
            limit,
        }))
    }
}

/// Acquires `mutex`, with a wait limit that counts from `began`.
fn lock_since(mutex: Mutex, began: Instant) -> impl Future<Output = Result<Guard, Error>> {
    let (settings, waiters) = (mutex.settings(), mutex.redsync.waiters.clone());
    drop(mutex);
    async move {
        let settings = settings?;
        waiters.engine.enter_runtime()?;
        acquire(&waiters, &settings, began).await
    }
}

/// A call that has taken the job's lock.
pub(super) struct LockedCall {
    call: JobCall,
    guard: Guard,
    /// What is left of the caller's limit.
    limit: TryLimit,
}

impl LockedCall {
    /// Performs steps 4 and 5. A loss of the lock is logged only once the program has its [`Turn`].
    pub(super) async fn begin(self) -> Step<Turn> {
        let lock = self.guard.state();
        let step = self.call.begin(self.guard, self.limit).await?;
        Ok(step.inspect(|_| lock.record_receipt()))
    }
}

/// # Step 4: read again
impl JobCall {
    /// Performs steps 4 and 5.
    async fn begin(mut self, guard: Guard, limit: TryLimit) -> Step<Turn> {
        self.call = self.call.renewed()?;
        self.call.limit = limit;
        self.arrival.has_waited_for_lock |= guard.has_waited;

        let earlier = self.call.read_earlier_attempts();
        match Box::pin(self.read_again()).await? {
            Ok(finding) => Box::pin(self.start(guard, finding, earlier)).await.map(Ok),
            Err(reason) => {
                // The next waiter reads the records itself. If the release fails, the lock expires.
                _ = guard.unlock().await;
                Ok(Err(reason))
            }
        }
    }

    async fn read_again(&mut self) -> Step<Arc<Finding>> {
        match self.query_under_lock().await? {
            Ok(finding) if self.call.is_off_day => self.check_off_day(finding).await,
            step => Ok(step),
        }
    }

    /// Decides whether a due job runs on a day that its schedule does not name. This concerns schedules with `L` or
    /// `#`, such as the last Friday. A new job waits for its next scheduled day. A job that the nodes already know
    /// catches up its last scheduled time.
    async fn check_off_day(&mut self, finding: Arc<Finding>) -> Step<Arc<Finding>> {
        let (call, Run::Scheduled(time)) = (&self.call, self.call.run) else {
            return Ok(Ok(finding));
        };

        let mut snapshot = call.snapshot(call.query_timeout()).await?;
        if let Some(reason) = call.waits_for_its_day(&snapshot)? {
            // From here on, the job's times are made up like any other's.
            let registered = snapshot.runs.registration.as_ref();
            if registered.is_none_or(|it| it.scheduled.schedule != time.schedule) {
                call.register(
                    Registration {
                        after: time,
                        lost: None,
                    },
                    &mut snapshot,
                )
                .await;
            }
            events::job_waits_for_its_day(&call.store.job);
            return Ok(Err(reason));
        }

        // If the entries say that the time has started or is unknown, its record may have been dropped after all.
        if call.job.at_most_once && call.timeline(&snapshot).status(time) != Status::Due {
            self.call.skips_loss_check = false;
            return self.query_under_lock().await;
        }
        Ok(Ok(finding))
    }

    async fn query_under_lock(&self) -> Step<Arc<Finding>> {
        match self.call.query(Some(self.arrival)).await {
            Ok(finding) => Ok(self.call.act_on(&finding).await.map_or(Ok(finding), Err)),
            Err(error) => Err(self.call.refuse(error).await),
        }
    }
}

impl Call {
    /// Returns the reason to skip a call on another day than the job's own, if `snapshot` shows that the job is new.
    fn waits_for_its_day(&self, snapshot: &Snapshot) -> Result<Option<SkipReason>, Error> {
        let Run::Scheduled(time) = self.run else {
            return Ok(None);
        };
        if !self.timeline(snapshot).is_new_at(time) {
            return Ok(None);
        }
        // Without its entries, any job looks new.
        if let Some(error) = &snapshot.entries_error {
            return Err(error.clone());
        }
        let due_in = self.time_until(time.until);
        Ok(Some(SkipReason::NotItsDay { due_in }))
    }

    /// Begins to read the job's entries in the background, before this attempt replaces them.
    fn read_earlier_attempts(&self) -> EarlierAttempts {
        let (sender, receiver) = oneshot::channel();
        if let Run::Scheduled(_) = self.run {
            let call = self.clone();
            self.engine().tasks.run_uncounted(async move {
                // As long as the write that replaces them may take.
                let snapshot = call.snapshot(call.store.timeout * 3).await;
                _ = sender.send(snapshot.and_then(Snapshot::complete).ok());
            });
        }
        EarlierAttempts {
            receiver: Some(receiver),
            snapshot: None,
        }
    }
}

/// What the nodes had before an attempt, which may still be on its way.
struct EarlierAttempts {
    receiver: Option<oneshot::Receiver<Option<Snapshot>>>,
    snapshot: Option<Snapshot>,
}

impl EarlierAttempts {
    /// Returns `None` if the job has a period, or if its entries cannot be read.
    async fn get(&mut self) -> Option<&Snapshot> {
        if let Some(receiver) = &mut self.receiver {
            self.snapshot = receiver.await.ok().flatten();
            self.receiver = None;
        }
        self.snapshot.as_ref()
    }
}

/// # Step 5: record
impl JobCall {
    async fn start(
        self,
        guard: Guard,
        finding: Arc<Finding>,
        mut earlier: EarlierAttempts,
    ) -> Result<Turn, Error> {
        let waited = self.arrival.has_waited_out_doubt.then_some(Guess::Waited);
        let mut attempt = Attempt::new(self.call, finding, &guard, self.arrival.at);
        attempt.scheduled = self.time.unwrap_or(attempt.scheduled);
        attempt.guess = attempt.guess.or(waited);
        attempt.missed = attempt.missed_time(&mut earlier, &guard).await;

        let guard = if attempt.call.job.at_most_once {
            let (guard, early) = Box::pin(attempt.record_early(guard, self.probe, earlier)).await?;
            attempt.early = Some(early);
            guard
        } else {
            attempt.log_start_in_background(earlier);
            // SAFETY RULE (protocol §12): the job starts only while its caller holds the lock. Otherwise another
            // caller may have run it.
            guard.lost().check()?;
            guard
        };

        let job = &attempt.call.store.job;
        if attempt.guess.is_some() {
            events::job_in_doubt(job, true);
        }
        if let Some(missed) = attempt.missed {
            events::job_missed(job, missed);
        }
        if !attempt.has_read_orders() {
            events::job_order_denied(job);
        }
        Ok(Turn { guard, attempt })
    }
}

/// # Looking without a call
impl Call {
    /// Returns what keeps the job from being due.
    pub(super) async fn obstacle(&self) -> Result<Option<SkipReason>, Error> {
        Ok(self.query(None).await?.skip.clone())
    }

    /// As [`Once::skip_reason`].
    pub(super) async fn forecast(&self) -> Result<Option<SkipReason>, Error> {
        match self.obstacle().await? {
            Some(mut reason) => {
                self.add_status(&mut reason).await;
                Ok(Some(reason))
            }
            None if self.is_off_day => {
                self.waits_for_its_day(&self.snapshot(self.query_timeout()).await?)
            }
            None => Ok(None),
        }
    }

    /// Finds out what has become of the run in `reason`, if its record shows only that it has started. If the job's
    /// entries cannot be read, that remains all that is known.
    pub(super) async fn add_status(&self, reason: &mut SkipReason) {
        let (SkipReason::Ran(last), Run::Scheduled(time)) = (reason, self.run) else {
            return;
        };
        if last.status == RunStatus::Started
            && let Ok(status) = Box::pin(self.read_status(time)).await
        {
            last.status = RunStatus::of_early_record(status);
        }
    }

    async fn read_status(&self, time: ScheduledTime) -> Result<Status, Error> {
        let store = JobStore {
            timeout: self.engine().defaults.query_timeout,
            ..self.store.clone()
        };
        let mut snapshot = store.snapshot().await?.complete()?;
        // The crash of an earlier run is no reason to wait.
        if self.timeline(&snapshot).status(time) == Status::Failed {
            store.settle(&mut snapshot).await?;
        }
        Ok(self.timeline(&snapshot).status(time))
    }
}
