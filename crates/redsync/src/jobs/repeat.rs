//! Implements a job with a schedule, and the loop that calls it at each time.
//!
//! The loop sleeps until the next time, and then calls the job as any other caller would. It logs
//! failures and goes on. Only the stop signal, a shutdown or an invalid option ends it.

use std::fmt::Display;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use super::due_gauge::DueGauge;
use super::notes::NoteWriter;
use super::orders::Draft;
use super::run_records::{JobStatus, RunRecords};
use super::schedule::Schedule;
use super::turn::loss_note;
use super::{Cadence, Once, Turn};
use crate::clock::{Clock, SystemClock, timeout_at};
use crate::error::{Error, ErrorKind, Lost};
use crate::events::{self, JobLabels};
use crate::jobs::job_state::Job;
use crate::lock::pinned_work::pinned;
use crate::primitives::stop::Stop;
use crate::protocol::{InvalidOption, LockName, ScheduledTime};
use crate::redsync::Redsync;

/// # Jobs with a schedule
impl Redsync {
    /// Returns the job called `name`, which runs once at each time of `schedule`.
    /// [`repeat`](Once::repeat) calls it at these times. With another scheduler, call
    /// [`run`](Once::run).
    ///
    /// The schedule uses crontab syntax: `30 2 * * *` or `@daily`, optionally with seconds in
    /// front. Its time zone comes from a prefix such as `TZ=Europe/Berlin `, or else from the
    /// variable `TZ`, or else from the system. `L` is the last day of the month, `mon#1` its first
    /// Monday, and `friL` its last Friday. Sunday is 0 or 7. With a `?` or a year, as in Quartz,
    /// write weekdays as names: numbers that mean other days there are an error.
    ///
    /// A call normally counts for the most recent scheduled time. If it comes just before the next
    /// scheduled time, it counts for that one instead. The margin is 30 s or a tenth of the gap
    /// between the two times, whichever is shorter.
    ///
    /// A new job with `L` or `#` does not make up a time that is over 23 hours older than its first
    /// call. It returns `None` until its next time, unless you set
    /// [`run_if_unknown(true)`](Once::run_if_unknown). Later times are made up on any day.
    ///
    /// The job runs under the lock `name`. An invalid name or schedule is an error when the job
    /// first begins, and also from [`is_done`](Once::is_done), which checks it at startup. Each attempt leaves its outcome on the nodes, where [`job`](Redsync::job)
    /// reads it.
    #[doc(alias = "cron")]
    pub fn once_at(&self, name: impl AsRef<str>, schedule: impl AsRef<str>) -> Once {
        let mut mutex = self.mutex(name);
        mutex.options.wait.is_client_default = true;

        let schedule = Schedule::parse(schedule.as_ref()).map(Arc::new);
        let schedule_text = schedule
            .as_ref()
            .map_or_default(|schedule| schedule.text.clone());

        Once {
            schedule_text,
            ..Once::new(mutex, Cadence::Schedule(schedule))
        }
    }
}

/// Returns the first `count` times of `schedule` after `now`, each also formatted in the schedule's
/// time zone. The `redsync` command uses this.
///
/// # Errors
///
/// [`Error::InvalidOption`] for an invalid schedule.
#[doc(hidden)]
pub fn next_times(
    schedule: &str,
    now: Duration,
    count: usize,
) -> Result<Vec<(Duration, String)>, Error> {
    let schedule = Schedule::parse(schedule)?;
    let times = std::iter::successors(Some(schedule.latest(now)?), |time| {
        schedule.after(*time).ok()
    });
    let with_local_time = |time: ScheduledTime| {
        (
            Duration::from_secs(time.until),
            schedule.local_time(time.until),
        )
    };

    Ok(times.take(count).map(with_local_time).collect())
}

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
    /// * Until a time has succeeded, the loop looks for a [retry](Redsync::retry_job) at least once a minute.
    /// * While another machine runs the job, this one stands by until the next time. A
    ///   [`wait`](Once::wait) on the job limits that. The default `wait` of the client does not.
    /// * After `stop`, work that is already running still finishes.
    /// * If the latest scheduled time has not run, the loop runs it at its start, so a deployment
    ///   loses no run. A job that has never run with this schedule waits for its next time.
    /// * Runs never overlap. Of the times that pass during a run, only the latest runs afterwards.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let job = redsync.once_at(name, schedule);` and `job.repeat(stop, work)`.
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
                let unstarted = turn.record.unstarted();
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
    job: Once,
    schedule: Arc<Schedule>,
    stop: Stop,
    labels: Arc<JobLabels>,
    /// The time that the loop has last called the job for.
    last: Option<ScheduledTime>,
    /// The metric with the time of the run that is due. Operators alert if it lies in the past.
    gauge: DueGauge,
    /// The number of the last retry that the loop has acted on.
    retried: u64,
}

/// The scheduled time that the loop calls the job for.
#[derive(Clone, Copy)]
struct Round {
    time: ScheduledTime,
    /// True if the loop starts, so that this time is past, and may have been missed.
    is_first: bool,
    /// The number of the retry that it is for, or 0.
    retried: u64,
}

impl RepeatLoop {
    pub(crate) fn new(job: &Once, stop: Stop) -> Result<Self, Error> {
        let Cadence::Schedule(schedule) = &job.cadence else {
            return Err(InvalidOption::new("schedule", "the job has no schedule")
                .with_fix("create it with once_at")
                .into());
        };
        let schedule = schedule.clone()?;

        let records = job.records()?;
        let prefix = records.engine.defaults.prefix.as_ref();
        let labels = Arc::new(JobLabels::new(
            &records.job,
            prefix.map(|prefix| prefix.as_str()),
        ));

        let mut job = job.clone();
        job.mutex.options.wait = job.mutex.options.wait.for_standby();
        let gauge = DueGauge::new(job.clone(), Arc::clone(&labels));
        Ok(Self {
            job,
            schedule,
            stop,
            labels,
            last: None,
            gauge,
            retried: 0,
        })
    }

    /// Waits for this machine's next turn. Returns `None` after the stop.
    pub(crate) async fn next_turn(&mut self) -> Result<Option<Turn>, Error> {
        match self.wait_for_turn().await {
            Err(Error::ShutDown) => {
                // The system clock also ends the wait, because a test's clock may stand still.
                let engine = &self.job.mutex.redsync.engine;
                let stop = engine.timeout(STOP_GRACE, self.stop.requested());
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
            let next_time = async {
                tokio::select! {
                    biased;
                    next = self.next_time() => next,
                    retry = Box::pin(self.next_retry()) => Ok(retry),
                    never = self.gauge.follow_outcome() => never,
                }
            };
            let Some(round) = self.unless_stopped(next_time).await? else {
                return Ok(None);
            };
            let time = round.time;
            (self.last, self.retried) = (Some(time), round.retried);

            if let Some(turn) = self.call_with_retries(round).await? {
                self.retried = self.retried.max(turn.record.records.order().retried());
                events::job_started(&self.labels, time.time);
                return Ok(Some(turn));
            }
        }
    }

    /// Ends `turn`. A `failure` is logged, because the loop goes on.
    pub(crate) async fn end_turn(&self, turn: Turn, failure: Option<RunFailure>) {
        let Some(failure) = failure else {
            if let Some(log) = &turn.record.log {
                events::job_succeeded(&self.labels, log.time(), log.took());
                self.gauge.set(log.time().until);
            }
            return events::released_after_work(turn.finish().await);
        };

        let (error, reason) = match failure {
            RunFailure::Error(error) => (error, Turn::ERROR.to_owned()),
            RunFailure::Panic => ("it panicked".to_owned(), "it panicked".to_owned()),
            RunFailure::Lost(lost) => (lost.to_string(), loss_note(&lost)),
        };
        events::scheduled_run_failed(&self.labels, turn.scheduled(), &error);

        // This waits for the note, because the program may end with the loop. If the release
        // fails, the lock expires.
        let _ = turn.fail(&reason).await;
    }

    /// Sleeps until the scheduled time that follows `self.last`, then returns the most recent
    /// scheduled time. Returns at once if the loop is starting, or starting over because the clock was
    /// set back.
    async fn next_time(&self) -> Result<Round, Error> {
        let clock = &self.job.mutex.redsync.engine.clock;
        let Some(mut last) = self.last else {
            return self.first_round(self.job.wall_clock());
        };

        loop {
            let now = self.job.wall_clock();
            if now + ScheduledTime::TOLERANCE < Duration::from_secs(last.time) {
                // The clock was far ahead, and has been corrected. The loop starts over, and so
                // catches up on the latest time.
                return self.first_round(now);
            }
            if now.as_secs() < last.time {
                last = self.schedule.latest(now)?;
            }

            if now.as_secs() >= last.until {
                let next = self.schedule.after(last)?;
                let latest = if now.as_secs() < next.until {
                    next
                } else {
                    self.schedule.latest(now)?
                };
                return Ok(Round {
                    time: latest,
                    is_first: false,
                    retried: 0,
                });
            }

            let left = Duration::from_secs(last.until) - now;
            let sleep = if clock.may_be_set() {
                left.min(MAX_SLEEP)
            } else {
                left
            };
            clock.sleep(sleep).await;
        }
    }

    fn first_round(&self, now: Duration) -> Result<Round, Error> {
        Ok(Round {
            time: self.schedule.latest(now)?,
            is_first: true,
            retried: 0,
        })
    }

    /// Completes when an operator has ordered a retry of the last time. Polls with backoff, but only
    /// while that time has not succeeded.
    async fn next_retry(&self) -> Round {
        let (mutex, mut backoff) = (&self.job.mutex, MIN_BACKOFF);
        let engine = &mutex.redsync.engine;

        while let Some(time) = self.last.filter(|time| self.gauge.is_behind(*time)) {
            engine.clock.sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_SLEEP);

            if let Ok(job) = LockName::new(mutex.name())
                && let Ok(draft) = Draft::read(engine, &job).await
                && let order = draft.stored.order
                && order.retries(time)
                && order.retried() > self.retried
            {
                return Round {
                    time,
                    is_first: false,
                    retried: order.retried(),
                };
            }
        }
        pending().await
    }

    /// Calls the job for one round. While the nodes fail, retries with backoff until the next time.
    async fn call_with_retries(&self, round: Round) -> Result<Option<Turn>, Error> {
        let time = round.time;
        let job = Once {
            cadence: Cadence::Time(time),
            ..self.job.clone()
        };
        let clock = &job.mutex.redsync.engine.clock;

        let mut backoff = MIN_BACKOFF;
        loop {
            let error = match self.call(&job, round).await {
                Ok(turn) => return Ok(turn),
                Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::ShutDown) => {
                    return Err(error);
                }
                Err(error) => error,
            };

            events::scheduled_run_not_started(
                job.mutex.name(),
                Duration::from_secs(time.time),
                &error,
            );

            let is_final = matches!(
                error,
                Error::Taken { .. }
                    | Error::NoQuorum {
                        is_job_in_doubt: true,
                        ..
                    }
            );
            if is_final || job.time_until_next().unwrap_or_default() <= backoff {
                return Ok(None);
            }

            let sleeping = async {
                clock.sleep(backoff).await;
                Ok(())
            };
            let is_stopped = self.unless_stopped(sleeping).await?.is_none();
            let is_clock_set_back = job.wall_clock().as_secs() < time.time;
            if is_stopped || is_clock_set_back {
                return Ok(None);
            }
            backoff = (backoff * 2).min(MAX_SLEEP);
        }
    }

    /// As [`Once::begin`]. Also returns `None` after the stop.
    async fn call(&self, job: &Once, round: Round) -> Result<Option<Turn>, Error> {
        let Round { time, is_first, .. } = round;
        if is_first {
            let must_catch_up = self.unless_stopped(self.start(job, time)).await?;
            if !must_catch_up.unwrap_or(false) {
                return Ok(None);
            }
        }
        let Some(locked) = self.unless_stopped(job.call_and_lock()).await? else {
            return Ok(None);
        };

        // The stop does not cut this short: the run may be recorded before it starts.
        let turn = match locked {
            Some((call, guard, limit)) => call.turn_under_own_lock(guard, limit).await?,
            None => None,
        };
        if turn.is_none() {
            let reporting = async {
                self.gauge.report_skip(time).await;
                Ok(())
            };
            self.unless_stopped(reporting).await?;
        }
        Ok(turn)
    }

    /// As [`plan_first_round`](Self::plan_first_round). If the nodes fail or hang, reports `time`
    /// as due, because it may have been missed. Reporting it without asking them would clear the alert
    /// for an older time at each restart.
    async fn start(&self, job: &Once, time: ScheduledTime) -> Result<bool, Error> {
        let engine = &job.mutex.redsync.engine;
        let mut asking = Box::pin(self.plan_first_round(job, time));
        let answer = engine.timeout(Redsync::QUERY_TIMEOUT, &mut asking).await;
        if !matches!(answer, Some(Ok(_))) {
            self.gauge.set(time.time);
        }
        match answer {
            Some(answer) => answer,
            None => asking.await,
        }
    }

    /// Reports a missed run, or else announces the schedule. Returns true if a run was missed, so
    /// that the loop must catch up by running the job for `time`.
    async fn plan_first_round(&self, job: &Once, time: ScheduledTime) -> Result<bool, Error> {
        let records = job.clone().run_if_unknown(true).records()?;
        // A new job or schedule has missed no time.
        let missed = match records.query(None).await? {
            JobStatus::Due(due) => due.missed_since,
            JobStatus::Done(_) => None,
        };
        if let Some(missed) = missed {
            self.gauge.report_missed(missed).await;
        } else {
            let known = self.announce_schedule(&records, time).await;
            self.gauge.report_due(known, time);
        }
        Ok(missed.is_some())
    }

    /// Lets operators see a new schedule before its first run. Returns what the nodes knew of the
    /// job, if that still says when it is due.
    async fn announce_schedule(&self, records: &RunRecords, time: ScheduledTime) -> Option<Job> {
        let job = &self.job;
        let known = job.read_job().await;
        let has_schedule = |known: &Job| known.schedule.as_deref() == Some(&*job.schedule_text);
        if known.as_ref().is_some_and(has_schedule) {
            // Another note would hide any run that has been missed since the previous one.
            return known;
        }

        // This may fail, like any note.
        let writer = NoteWriter::for_job(records, time);
        let _ = writer.planned(&job.schedule_text).await;

        // A run that is overdue stays so under the new schedule.
        known.filter(|known| known.due < known.next)
    }

    /// Runs `step`. Returns `None` if the stop comes first, and fails if a shutdown does.
    async fn unless_stopped<T>(
        &self,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<Option<T>, Error> {
        tokio::select! {
            biased;
            () = self.stop.requested() => Ok(None),
            () = self.job.mutex.redsync.engine.wait_for_shutdown() => Err(Error::ShutDown),
            output = step => output.map(Some),
        }
    }
}

/// How long after a shutdown a stop still ends the loop without an error.
const STOP_GRACE: Duration = Duration::from_millis(500);

pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(250);

/// The loop reads the wall clock at least this often, because someone may set it.
pub(super) const MAX_SLEEP: Duration = Duration::from_mins(1);
