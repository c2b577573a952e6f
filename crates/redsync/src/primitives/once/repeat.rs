//! A job with a schedule, and the loop that calls it at each time.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use super::run_records::JobStatus;
use super::schedule::Schedule;
use super::{Cadence, Once, Turn};
use crate::error::{Error, ErrorKind};
use crate::events;
use crate::primitives::stop::Stop;
use crate::protocol::{InvalidOption, ScheduledTime};
use crate::redsync::Redsync;

/// # Jobs with a schedule
impl Redsync {
    /// The job called `name`, which runs once at each time of `schedule`. [`repeat`](Once::repeat) calls it
    /// at these times. With another scheduler, call [`run`](Once::run).
    ///
    /// The schedule is a crontab's: `30 2 * * *` or `@daily`, optionally with seconds in front. Its time zone
    /// is that of a prefix such as `TZ=Europe/Berlin `, else the variable `TZ`, else the system's.
    ///
    /// A call belongs to the latest scheduled time. It belongs to the next one if it is early by at most
    /// 30 s, or by a tenth of the gap between the two if that is less.
    ///
    /// The job runs under the lock `name`. A wrong name or schedule is an error when the job first
    /// begins.
    pub fn once_at(&self, name: impl AsRef<str>, schedule: impl AsRef<str>) -> Once {
        Once::new(self.mutex(name), Cadence::Schedule(Schedule::parse(schedule.as_ref()).map(Arc::new)))
    }
}

/// # Running the job at each scheduled time
impl Once {
    /// Runs `work` at each time of the [schedule](Redsync::once_at), on one of the machines that call this,
    /// until `stop` completes. The work gets its [scheduled time](Turn::scheduled).
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?.block_on(async {
    /// # async fn send_report(_: std::time::Duration) -> std::io::Result<()> { Ok(()) }
    /// # let stop = tokio::time::sleep(std::time::Duration::from_secs(3 * 86_400));
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// redsync.once_at("lock:report", "30 2 * * *").repeat(stop, send_report).await?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// * Failures are logged. If the work fails, each other machine tries it once. If the nodes fail, this
    ///   retries until the next time.
    /// * After `stop`, the work that runs still finishes.
    /// * `work` gets the scheduled time, as a duration since 1970.
    /// * If the latest scheduled time has not run, this runs it at its start, so a deployment loses no run.
    ///   A job that has never run with this schedule waits for its next time.
    /// * Runs never overlap. Of the times that pass during a run, only the latest runs afterwards.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOption`] at once, also for a job without a schedule, and [`Error::ShutDown`].
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Once::run).
    pub async fn repeat<T, E: Display, W: Future<Output = Result<T, E>>>(
        &self,
        stop: impl Future,
        mut work: impl FnMut(Duration) -> W,
    ) -> Result<(), Error> {
        let (stop, relay) = Stop::after(stop);
        let mut timetable = Timetable::of(self, stop)?;
        let repeating = async {
            while let Some(turn) = timetable.next_turn().await? {
                let failure = failure_of(turn.run(work(turn.scheduled())).await);
                turn.end_repeated(failure).await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            never = relay => match never {},
            ended = repeating => ended,
        }
    }
}

/// Why a run has not succeeded: its error, or the loss of its lock.
pub(crate) fn failure_of<T>(run: Result<Result<T, impl Display>, impl Display>) -> Option<String> {
    run.map_or_else(|lost| Some(lost.to_string()), |output| output.err().map(|error| error.to_string()))
}

impl Turn {
    /// Ends a turn of the loop. A `failure` is logged, because the loop goes on.
    pub(crate) async fn end_repeated(self, failure: Option<String>) {
        let Some(failure) = failure else { return self.end(true).await };
        events::scheduled_run_failed(self.guard.name(), self.scheduled(), &failure);
        // If the release fails, the lock expires.
        let _ = self.guard.unlock().await;
    }
}

/// Which time the loop has called the job for.
pub(crate) struct Timetable {
    job: Once,
    schedule: Arc<Schedule>,
    stop: Stop,
    last: Option<ScheduledTime>,
}

impl Timetable {
    pub(crate) fn of(job: &Once, stop: Stop) -> Result<Self, Error> {
        let Cadence::Schedule(schedule) = &job.cadence else {
            return Err(InvalidOption::new("schedule", "the job has none; make it with once_at").into());
        };
        job.records()?;
        Ok(Self { job: job.clone(), schedule: schedule.clone()?, stop, last: None })
    }

    /// Waits for the next turn of this machine. `None` after the stop.
    pub(crate) async fn next_turn(&mut self) -> Result<Option<Turn>, Error> {
        let (stop, clock) = (self.stop.clone(), Arc::clone(&self.job.mutex.redsync.engine.clock));
        loop {
            let is_start = self.last.is_none();
            let Some(time) = stop.unless_requested(self.next_time()).await.transpose()? else {
                return Ok(None);
            };
            let job = Once { cadence: Cadence::Time(time), ..self.job.clone() };
            let mut pause = SHORTEST_PAUSE;
            loop {
                let error = match turn_of(&job, is_start, &stop).await {
                    Ok(Some(turn)) => return Ok(Some(turn)),
                    Ok(None) => break,
                    Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::ShutDown) => {
                        return Err(error);
                    }
                    Err(error) => error,
                };
                events::scheduled_run_not_started(job.mutex.name(), Duration::from_secs(time.time), &error);
                let is_final =
                    matches!(error, Error::Taken { .. } | Error::NoQuorum { is_job_in_doubt: true, .. });
                let left = job.time_until_next().unwrap_or_default();
                if is_final
                    || left <= pause
                    || stop.unless_requested(clock.sleep_until(clock.now() + pause)).await.is_none()
                {
                    break;
                }
                pause = (pause * 2).min(LONGEST_SLEEP);
            }
        }
    }

    /// Sleeps until the time after the last one, and returns the latest time.
    async fn next_time(&mut self) -> Result<ScheduledTime, InvalidOption> {
        let clock = &self.job.mutex.redsync.engine.clock;
        loop {
            let now = Duration::from_micros(clock.wall_micros());
            let next = match self.last {
                Some(last) if now.as_secs() < last.time => {
                    // The clock was set back.
                    self.last = Some(self.schedule.latest(now)?);
                    continue;
                }
                Some(last) if now.as_secs() < last.until => {
                    let left = Duration::from_secs(last.until) - now;
                    let sleep = if clock.may_be_set() { left.min(LONGEST_SLEEP) } else { left };
                    clock.sleep_until(clock.now() + sleep).await;
                    continue;
                }
                Some(last) => Some(self.schedule.after(last)?).filter(|next| now.as_secs() < next.until),
                None => None,
            };
            return Ok(*self.last.insert(next.map_or_else(|| self.schedule.latest(now), Ok)?));
        }
    }
}

/// As [`Once::begin`]. `None` also after the stop, and if the loop `is_starting` for a job that is new.
async fn turn_of(job: &Once, is_starting: bool, stop: &Stop) -> Result<Option<Turn>, Error> {
    let locking = async {
        if is_starting {
            let status = job.clone().run_if_unknown(true).records()?.query(None).await?;
            if !matches!(status, JobStatus::Due(due) if due.has_run_before) {
                return Ok(None);
            }
        }
        job.call_and_lock().await
    };
    match stop.unless_requested(locking).await.transpose()?.flatten() {
        // The stop does not cut this short: the run may be recorded before it starts.
        Some((call, guard, limit)) => call.turn(guard, limit).await,
        None => Ok(None),
    }
}

const SHORTEST_PAUSE: Duration = Duration::from_millis(250);

/// The loop reads the wall clock this often, because it may be set.
const LONGEST_SLEEP: Duration = Duration::from_secs(60);
