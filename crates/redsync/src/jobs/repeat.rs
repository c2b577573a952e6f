//! Implements the loop that calls a job at each scheduled time.
//!
//! The loop sleeps until the next time, and then calls the job as any other caller would. In between, it reads the
//! job once a minute. That keeps its gauge and its local record up to date, lists the job again if the nodes have
//! lost it, and shows whether the time has become due again. It logs failures and goes on. Only the stop signal, a
//! shutdown or an invalid option ends it.

use std::fmt::Display;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use super::local_record::InProcess;
use super::once::Cadence;
use super::run::attempt::loss_reason;
use super::run::call::Call;
use super::schedule::Schedule;
use super::store::snapshot::Snapshot;
use super::{Once, SkipReason, Turn};
use crate::clock::{Clock, SystemClock, timeout_at};
use crate::engine::Engine;
use crate::error::{Error, ErrorKind, Lost};
use crate::events::{self, JobLabels};
use crate::lock::pinned_work::pinned;
use crate::primitives::stop::Stop;
use crate::protocol::{
    InvalidOption, Obstacle, Registration, Run, ScheduledTime, Status, Timeline, Timestamp,
    token_id,
};
use crate::redsync::Redsync;

/// # Running the job at each scheduled time
impl Once {
    /// Runs `work` at each time of the [schedule](Redsync::once_at), on one of the machines that
    /// call this, until `stop` completes. The work gets its [scheduled time](Turn::scheduled), as a
    /// duration since 1970.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn send_report(_: String, _: std::time::Duration) -> std::io::Result<()> { Ok(()) }
    /// # let stop = tokio::time::sleep(std::time::Duration::from_secs(3 * 86_400));
    /// # let database = String::new();
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let report = redsync.once_at("lock:report", "30 2 * * *");
    /// report.repeat(stop, move |scheduled| {
    ///     // Each run needs its own handle.
    ///     let database = database.clone();
    ///     async move { send_report(database, scheduled).await }
    /// }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// * If the work fails or panics, the loop logs that and goes on, and each other machine tries
    ///   that time once. If the nodes fail, the loop retries until the next time.
    /// * The loop reads the job at least once a minute. So it obeys a [retry](Redsync::retry_job) within that
    ///   time, and lists the job again if the nodes have lost it.
    /// * While another machine runs the job, this one stands by until the next time. A
    ///   [`wait`](Once::wait) on the job limits that. The default `wait` of the client does not.
    /// * After `stop`, work that is already running still finishes.
    /// * When the loop starts, it catches up the latest scheduled time if that has not run, so a
    ///   deployment loses no run. It does so even days later, and even if that is the job's first run.
    ///   Only a job that the nodes do not know with this schedule waits for its next time.
    /// * If the loop starts after the nodes have lost their data, and has no
    ///   [`memory`](Once::memory), it treats the job as new. It waits for the next time, and lists
    ///   the job as `ok` even if its last run has failed. A loop that remembers a job which runs at
    ///   most once also waits, and lists it as [unknown](crate::inspect::JobState::Unknown).
    /// * Runs never overlap. If several times pass during a run, only the latest is caught up.
    /// * If the client's lock options include `max_hold`, that limit also applies to each run.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let job = redsync.once_at(name, schedule);` and `job.repeat(stop, work)`.
    /// To spawn it, wrap it in an `async move` block. The work cannot be an `async move` closure that owns a
    /// handle, but an `async` closure can borrow one from that block:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// # async fn send_report(_: &str, _: std::time::Duration) -> std::io::Result<()> { Ok(()) }
    /// # let stop = tokio::time::sleep(std::time::Duration::from_secs(3 * 86_400));
    /// # let database = String::new();
    /// let job = redsync.once_at("lock:report", "30 2 * * *");
    /// let task = tokio::spawn(async move {
    ///     job.repeat(stop, async |time| send_report(&database, time).await).await
    /// });
    /// # task.await??;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The work is called only once the lock is held. Tasks, threads and child processes that it
    /// starts can outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOption`] at once, also for a job without a schedule, and
    /// [`Error::ShutDown`] after a shutdown, unless `stop` completes within half a second.
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Once::run).
    pub async fn repeat<T, E: Display, W: Future<Output = Result<T, E>>>(
        &self,
        stop: impl Future,
        mut work: impl FnMut(Duration) -> W,
    ) -> Result<(), Error> {
        let signal = pinned!(stop);
        let (stop, relay) = Stop::after(signal);
        let mut repeat_loop = RepeatLoop::new(self, stop)?;

        let repeating = async {
            while let Some(turn) = repeat_loop.next_turn().await? {
                let unstarted = turn.attempt.unstarted();
                let working = async {
                    unstarted.begin();
                    work(turn.scheduled()).await
                };
                let failure =
                    RunFailure::from_result(turn.guard.run(catch_panic(pinned!(working))).await);
                repeat_loop.end_turn(turn, failure).await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            never = relay => never,
            ended = repeating => ended,
        }
    }
}

/// Runs `work`, and returns its panic as an error.
async fn catch_panic<W: Future>(work: W) -> thread::Result<W::Output> {
    let mut work = pin!(work);
    poll_fn(
        |context| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        },
    )
    .await
}

/// Why a run has not succeeded.
pub(crate) enum RunFailure {
    Error(String),
    Panic,
    Lost(Lost),
}

impl RunFailure {
    pub(crate) fn from_result<T>(
        result: Result<thread::Result<Result<T, impl Display>>, Lost>,
    ) -> Option<Self> {
        match result {
            Ok(Ok(Ok(_))) => None,
            // With anyhow and eyre, the alternate form includes the chain of causes.
            Ok(Ok(Err(error))) => Some(Self::Error(format!("{error:#}"))),
            Ok(Err(_)) => Some(Self::Panic),
            Err(lost) => Some(Self::Lost(lost)),
        }
    }
}

/// The state of [`Once::repeat`], which its blocking form shares.
pub(crate) struct RepeatLoop {
    job: Arc<Once>,
    schedule: Arc<Schedule>,
    stop: Stop,
    labels: JobLabels,
    /// `None` until the loop has started.
    round: Option<Round>,
    /// The value of the gauge: the first scheduled time since the last success. Operators alert if it is long past.
    due: Option<u64>,
}

/// What the loop knows about the latest scheduled time.
#[derive(Clone, Copy)]
struct Round {
    time: ScheduledTime,
    /// The status that the loop has last seen.
    seen: Option<Status>,
    /// True once the loop has tried the time, or seen it succeed.
    is_closed: bool,
    /// The last retry before that.
    handled_retry: Option<Timestamp>,
    /// True until the first read, if the time had come before the loop started.
    is_start: bool,
}

impl Round {
    const fn new(time: ScheduledTime, is_start: bool) -> Self {
        Self {
            time,
            seen: None,
            is_closed: false,
            handled_retry: None,
            is_start,
        }
    }

    /// Makes the loop leave the time alone, until an operator orders a later retry than `retry`.
    fn close(&mut self, retry: Option<Timestamp>) {
        self.is_closed = true;
        self.handled_retry = self.handled_retry.max(retry);
    }

    fn is_closed_for(&self, retry: Option<Timestamp>) -> bool {
        self.is_closed && retry <= self.handled_retry
    }
}

/// # Waiting for a turn
impl RepeatLoop {
    pub(crate) fn new(job: &Once, stop: Stop) -> Result<Self, Error> {
        let Cadence::Schedule(schedule) = &job.cadence else {
            return Err(InvalidOption::new("schedule", "the job has no schedule")
                .with_fix("create it with once_at")
                .into());
        };
        let store = Call::new(job)?.store;
        let prefix = store.engine.defaults.prefix.as_ref();

        let mut job = job.clone();
        job.mutex.options.wait = job.mutex.options.wait.for_standby();
        job.local
            .0
            .get_or_insert_with(|| Arc::new(InProcess::default()));
        Ok(Self {
            job: Arc::new(job),
            schedule: schedule.clone()?,
            stop,
            labels: JobLabels::new(&store.job, prefix.map(|prefix| prefix.as_str())),
            round: None,
            due: None,
        })
    }

    /// Waits for this machine's next turn. Returns `None` after the stop.
    pub(crate) async fn next_turn(&mut self) -> Result<Option<Turn>, Error> {
        match self.wait_for_turn().await {
            Err(Error::ShutDown) => {
                // The system clock also ends the wait, because a test's clock may stand still.
                let stop = self.engine().timeout(STOP_GRACE, self.stop.requested());
                match timeout_at(&SystemClock, Some(SystemClock.now() + STOP_GRACE), stop).await {
                    Some(Some(())) => Ok(None),
                    _ => Err(Error::ShutDown),
                }
            }
            turn => turn,
        }
    }

    async fn wait_for_turn(&mut self) -> Result<Option<Turn>, Error> {
        loop {
            let (job, schedule) = (Arc::clone(&self.job), Arc::clone(&self.schedule));
            let last = self.round.map(|round| round.time);
            let stopped = self.stopped();
            let waiting = async {
                tokio::select! {
                    biased;
                    round = next_round(&job, &schedule, last) => round,
                    round = Box::pin(self.watch()) => Ok(round),
                }
            };
            let Some(mut round) = unless(stopped, waiting).await? else {
                return Ok(None);
            };

            let turn = Box::pin(self.call_with_retries(&mut round)).await?;
            self.round = Some(round);
            if turn.is_some() {
                events::job_started(&self.labels, round.time.time);
                return Ok(turn);
            }
        }
    }

    /// Reads the job again and again, until its time must be called once more.
    async fn watch(&mut self) -> Round {
        let Some(mut round) = self.round else {
            return std::future::pending().await;
        };
        // Each job has its own second of the minute, so that many loops do not read at once.
        let phase = Duration::from_millis(token_id(self.job.mutex.name()).into());
        let mut backoff = MIN_BACKOFF;
        loop {
            let clock = &self.engine().clock;
            let into_minute = (Duration::from_nanos(clock.now().as_nanos()) + phase).as_millis()
                % READ_INTERVAL.as_millis();
            let mut sleep = READ_INTERVAL - Duration::from_millis(into_minute as u64);
            // While the gauge is behind, an outcome may come at any moment.
            if self.due.is_some_and(|due| due <= round.time.time) {
                sleep = sleep.min(backoff);
                backoff = (backoff * 2).min(READ_INTERVAL);
            }
            clock.sleep(sleep).await;

            if self.read(&mut round).await.unwrap_or(false) {
                return round;
            }
        }
    }

    /// Reads the job, and acts on what it shows. Returns true if the loop must call the job.
    async fn read(&mut self, round: &mut Round) -> Result<bool, Error> {
        let time = round.time;
        let call = Call::for_run(Arc::clone(&self.job), Run::Scheduled(time))?;
        let mut snapshot = call.snapshot(self.engine().defaults.query_timeout).await?;
        // This machine's clock is wrong. A call fails and says so, and the loop must not report the job as healthy.
        if time.is_far_ahead_of(snapshot.clock) {
            self.set_gauge(self.due.unwrap_or(time.time));
            return Ok(round.is_start);
        }
        let timeline = self.register_if_needed(&call, *round, &mut snapshot).await;
        (self.job.local).change(|local| local.order = timeline.local_record(time).order);

        // While the job is behind, the gauge does not advance. The nodes may have lost for how long it has been so.
        let listed = timeline.summary().map_or(time.until, |summary| summary.due);
        match self.due {
            Some(known) if listed <= time.time => self.set_gauge(listed.min(known)),
            _ => self.set_gauge(listed),
        }

        let (status, order) = (timeline.status(time), timeline.order());
        let retry = if order.retries(time) {
            order.retried()
        } else {
            None
        };
        let must_call = timeline.is_open(time) && !round.is_closed_for(retry);
        let has_run = match status {
            Status::Succeeded | Status::Recorded => true,
            Status::Failed => timeline.obstacle(time) == Some(Obstacle::Record),
            _ => false,
        };
        if must_call || has_run {
            // This uses the stored retry. The timeline drops a retry once its run is recorded, but that retry would
            // reappear if the record were lost, and the loop would run the time again.
            round.close(snapshot.stored.order.retried());
        }
        // A lost pause makes even a success unknown to the nodes. After the next order, the loop reports it again.
        if status != Status::Unknown || !round.seen.is_some_and(Status::is_success) {
            round.seen = Some(status);
        }
        round.is_start = false;
        Ok(must_call)
    }

    /// Lists the job, if the nodes lack it or know less than this loop. Returns its timeline after that.
    async fn register_if_needed(
        &self,
        call: &Call,
        round: Round,
        snapshot: &mut Snapshot,
    ) -> Timeline {
        let (time, timeline) = (round.time, call.timeline(snapshot));
        let due = self.due.unwrap_or(time.time);
        let registration = match timeline.lost_runs(time, self.job.at_most_once, round.seen, due) {
            Some(registration) => registration,
            None if timeline.lacks_schedule(time, round.is_start) => Registration {
                after: time,
                lost: None,
            },
            None => return timeline,
        };
        call.register(registration, snapshot).await;
        call.timeline(snapshot)
    }

    fn set_gauge(&mut self, due: u64) {
        self.due = Some(due);
        events::job_due(&self.labels, due);
    }

    /// Completes with `Ok` at the stop, and with an error at a shutdown.
    fn stopped(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let (stop, engine) = (self.stop.clone(), Arc::clone(self.engine()));
        async move {
            tokio::select! {
                biased;
                () = stop.requested() => Ok(()),
                () = engine.wait_for_shutdown() => Err(Error::ShutDown),
            }
        }
    }

    fn engine(&self) -> &Arc<Engine> {
        &self.job.mutex.redsync.engine
    }
}

/// # Calling the job
impl RepeatLoop {
    /// Calls the job for one round. While the nodes fail, retries with backoff until the next time.
    async fn call_with_retries(&mut self, round: &mut Round) -> Result<Option<Turn>, Error> {
        let time = Duration::from_secs(round.time.time);
        let mut backoff = MIN_BACKOFF;
        loop {
            let error = match self.call(round).await {
                Err(error) if !matches!(error.kind(), ErrorKind::Invalid | ErrorKind::ShutDown) => {
                    error
                }
                ended => return ended,
            };
            events::scheduled_run_not_started(self.job.mutex.name(), time, &error);

            if error.kind() == ErrorKind::Taken || error.is_in_doubt() {
                round.close(None);
                return Ok(None);
            }
            if self.job.wall_clock() + backoff >= Duration::from_secs(round.time.until) {
                return Ok(None);
            }

            let sleep = self.engine().clock.sleep(backoff);
            let sleeping = async {
                sleep.await;
                Ok(())
            };
            let is_stopped = unless(self.stopped(), sleeping).await?.is_none();
            let is_clock_set_back = self.job.wall_clock() < time;
            if is_stopped || is_clock_set_back {
                return Ok(None);
            }
            backoff = (backoff * 2).min(READ_INTERVAL);
        }
    }

    /// As [`Once::begin`]. Also returns `None` after the stop.
    async fn call(&mut self, round: &mut Round) -> Result<Option<Turn>, Error> {
        if round.is_start && unless(self.stopped(), self.read_at_start(round)).await? != Some(true)
        {
            return Ok(None);
        }

        let call = Call::for_run(Arc::clone(&self.job), Run::Scheduled(round.time))?;
        let step = match unless(self.stopped(), call.arrive_and_lock()).await? {
            // The stop does not cut this short: the run may be recorded before it starts.
            Some(Ok(locked)) => locked.begin().await?,
            Some(Err(reason)) => Err(reason),
            None => return Ok(None),
        };

        match step {
            Ok(turn) => {
                round.close(turn.attempt.retried());
                return Ok(Some(turn));
            }
            // A record proves a success, unless it precedes the work.
            Err(SkipReason::Ran(_)) if !self.job.at_most_once => {
                round.close(None);
                round.seen = Some(Status::Succeeded);
                self.set_gauge(round.time.until);
            }
            Err(reason) => {
                if let SkipReason::InDoubt = reason {
                    round.close(None);
                }
                // Only for the gauge. If the time is due again already, the next read finds that.
                let mut copy = *round;
                match unless(self.stopped(), self.read(&mut copy)).await {
                    Ok(Some(false)) => *round = copy,
                    Err(Error::ShutDown) => return Err(Error::ShutDown),
                    _ => {}
                }
            }
        }
        Ok(None)
    }

    /// As [`read`](Self::read). If the nodes fail or hang, reports the time as due, because it may have been missed.
    /// To report it without asking them would clear the alert for an older time at each restart.
    async fn read_at_start(&mut self, round: &mut Round) -> Result<bool, Error> {
        let (engine, time) = (Arc::clone(self.engine()), round.time.time);
        let labels = self.labels.clone();
        let mut reading = pin!(self.read(round));
        let answer = engine.timeout(Redsync::QUERY_TIMEOUT, &mut reading).await;
        if !matches!(answer, Some(Ok(_))) {
            events::job_due(&labels, time);
        }
        match answer {
            Some(answer) => answer,
            None => reading.await,
        }
    }

    /// Ends `turn`. A `failure` is logged, because the loop goes on.
    pub(crate) async fn end_turn(&mut self, turn: Turn, failure: Option<RunFailure>) {
        if let Some(round) = &mut self.round {
            round.seen = Some(if failure.is_some() {
                Status::Failed
            } else {
                Status::Succeeded
            });
        }
        let Some(failure) = failure else {
            if let (Some(round), Some(log)) = (self.round, &turn.attempt.log) {
                events::job_succeeded(&self.labels, round.time, log.took());
                self.set_gauge(round.time.until);
            }
            return events::released_after_work(turn.finish().await);
        };

        let (error, reason) = match failure {
            RunFailure::Error(error) => (error, Turn::ERROR.to_owned()),
            RunFailure::Panic => ("it panicked".to_owned(), "it panicked".to_owned()),
            RunFailure::Lost(lost) => (lost.to_string(), loss_reason(&lost)),
        };
        events::scheduled_run_failed(&self.labels, turn.scheduled(), &error);

        // This waits until the failure is stored, because the program may end with the loop. If the release fails,
        // the lock expires.
        _ = turn.fail(&reason).await;
    }
}

/// Sleeps until the scheduled time that follows `last`, and returns the round of the most recent one. Returns at
/// once if the loop is starting, or starting over because the clock was set back.
async fn next_round(
    job: &Once,
    schedule: &Schedule,
    last: Option<ScheduledTime>,
) -> Result<Round, Error> {
    let clock = &job.mutex.redsync.engine.clock;
    let Some(mut last) = last else {
        return Ok(Round::new(schedule.latest(job.wall_clock())?, true));
    };

    loop {
        let now = job.wall_clock();
        if last.is_far_ahead_of(now) {
            return Ok(Round::new(schedule.latest(now)?, true));
        }
        if now.as_secs() < last.time {
            last = schedule.latest(now)?;
        }
        if now.as_secs() >= last.until {
            return Ok(Round::new(schedule.latest(now)?, false));
        }

        // Someone may set the wall clock meanwhile.
        let left = Duration::from_secs(last.until) - now;
        clock.sleep(left.min(READ_INTERVAL)).await;
    }
}

/// Runs `step`. Returns `None` if the loop is [`stopped`](RepeatLoop::stopped) first.
async fn unless<T>(
    stopped: impl Future<Output = Result<(), Error>>,
    step: impl Future<Output = Result<T, Error>>,
) -> Result<Option<T>, Error> {
    tokio::select! {
        biased;
        stopped = stopped => stopped.map(|()| None),
        output = step => output.map(Some),
    }
}

/// How long after a shutdown a stop still ends the loop without an error.
const STOP_GRACE: Duration = Duration::from_millis(500);

const MIN_BACKOFF: Duration = Duration::from_millis(250);

/// The loop reads the job, and the wall clock, at least this often.
const READ_INTERVAL: Duration = Duration::from_mins(1);
