//! Implements a job that runs once at each time of a schedule, or in each period, across all
//! machines.
//!
//! The job runs under the exclusive lock of its name. A `call` reads the job's run records, takes
//! the lock if the job is due, and reads them again under the lock. `run_records` reads the records on the
//! nodes, and `recording` writes them. A job that runs at most once first makes a `probe` of the replicas, and
//! has an `early_record`. A job with a schedule also leaves `notes` about each attempt, which only
//! operators read: `jobs` fetches them, and `job_state` interprets them.
//!
//! Operators do their `steering` through `orders`. A `query` weighs the order with the records, and with the
//! copy in the machine's `memory`.

#[cfg(feature = "schedule")]
mod cron;
#[cfg(feature = "schedule")]
mod due_gauge;
mod early_record;
pub(crate) mod job_state;
mod job_times;
mod memory;
pub(crate) mod notes;
mod orders;
mod period_records;
mod probe;
mod query;
mod recording;
#[cfg(feature = "schedule")]
pub(crate) mod repeat;
mod run_records;
#[cfg(feature = "schedule")]
mod schedule;
mod schedule_records;
mod turn;

// Last, because the reference lists methods in the order of the modules.
mod call;

mod list;
mod steering;

use std::sync::Arc;
use std::time::Duration;

pub use self::call::JobCall;
pub use self::memory::JobMemory;
pub use self::run_records::{Guess, LastRun, SkipReason};
use self::run_records::{JobStatus, Rule, RunRecords};
pub use self::steering::{OrderRefusal, Ordered};
pub(crate) use self::turn::PendingRecord;
pub use self::turn::Turn;
use crate::error::Error;
use crate::lock::lost::LostSignal;
use crate::lock::mutex::Mutex;
use crate::lock::pinned_work::pinned;
use crate::options::{LockOptions, option_methods};
use crate::protocol::{InvalidOption, Period, ScheduledTime};
use crate::redsync::Redsync;

/// A job that runs once at each time of a schedule, or once in each period, across all machines.
/// `Redsync::once_at` (feature `schedule`) and [`Redsync::once`](crate::Redsync::once) return it.
/// Prefer a schedule.
///
/// All machines call [`run`](Once::run) at about the same time, for example from cron. One of them
/// does the work. The others wait until it is done, and then get `None`. If it crashes or fails,
/// the next one does it. A service needs no cron: for a job with a schedule, `Once::repeat` is a
/// loop that calls it at each time.
///
/// ```
/// # #[cfg(feature = "schedule")]
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # async fn send_report() -> std::io::Result<()> { Ok(()) }
/// let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// let report = redsync.once_at("lock:report", "30 2 * * *");
/// // The first `?` is for the lock, the second for the work.
/// report.run(async { send_report().await }).await?.transpose()?;
/// # Ok(())
/// # }
/// # #[cfg(not(feature = "schedule"))]
/// # fn main() {}
/// ```
///
/// **How long the others wait.** With a schedule, until its next time. With a period, for as long
/// as the work takes. Setting a duration as the [`wait`](Once::wait), on the job or on its client,
/// overrides that. If you spawn a caller in each period, limit its wait to the period, so that
/// callers do not pile up while the job fails.
///
/// **When a job with a period is due.** It is due one period after the caller of its last run
/// arrived. This does not depend on any clock being correct. All callers must use the same period:
/// the shortest gap between two planned runs.
///
/// A scheduler may call a little early: after a random delay, or on the day when clocks go forward.
/// So that such a call is not skipped, a job that is called rarely is due sooner. For a daily job:
///
/// | it is called | it is due again after |
/// | --- | --- |
/// | rarely, such as once a day | 16 hours, or two thirds of the period |
/// | often, such as every hour | 24 hours |
///
/// "Often" means that another call was skipped in the last 7 hours (precisely, 2/7 of the period).
/// Calls in the first third of a period do not count. So a daily job that is called once a day runs
/// every day, if random delays stay below eight hours.
///
/// **At least once.** If a caller does the job and cannot record it, the next caller does it again.
/// The job must allow that. With [`at_most_once`](Once::at_most_once), the job is recorded before
/// it begins, and may not be done at all.
///
/// **In doubt.** Nodes that are new or have restarted may be unable to say whether the job has run.
/// [`run_if_unknown`](Once::run_if_unknown) decides what happens then.
///
/// **Orders.** An operator can [retry](Redsync::retry_job), [skip](Redsync::skip_job) and
/// [pause](Redsync::pause_job) a job. A call that is called off gets `None`, as if the job had run.
#[derive(Clone, Debug)]
#[must_use = "a job does nothing until it begins"]
pub struct Once {
    pub(crate) mutex: Mutex,
    cadence: Cadence,
    at_most_once: bool,
    runs_if_unknown: Option<bool>,
    /// True if the job is pinned to a time with `L` or `#`, and the call came on a later day.
    is_off_day: bool,
    /// The schedule as it appears in the notes. Empty for a job with a period.
    schedule_text: Arc<str>,
    memory: Option<Arc<dyn JobMemory>>,
}

/// When a job runs.
#[derive(Clone, Debug)]
enum Cadence {
    Period(Duration),
    #[cfg(feature = "schedule")]
    Schedule(Result<Arc<schedule::Schedule>, InvalidOption>),
    /// One fixed time of a schedule: the time that a particular call belongs to.
    Time(ScheduledTime),
}

/// # Jobs with a period
impl Redsync {
    /// Returns the job called `name`, which runs once in each `period`: whole seconds, from 1 s to
    /// 1,000 days.
    ///
    /// The job runs under the lock of the same name. An invalid name or period is an error when the
    /// job first begins.
    pub fn once(&self, name: impl AsRef<str>, period: Duration) -> Once {
        Once::new(self.mutex(name), Cadence::Period(period))
    }
}

/// # Running the job
impl Once {
    /// Runs `work` if the caller gets the [turn](Once::begin), and records the job if the work
    /// returns `Ok`. Returns `None` if the job has run.
    ///
    /// **The work's error is inside the `Option`**, so `run(work).await?;` alone drops it. Only the
    /// event `job failed` then reports it. To keep the error:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn send_report() -> std::io::Result<()> { Ok(()) }
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let report = redsync.once("lock:report", std::time::Duration::from_secs(15 * 60));
    /// // The first `?` is for the lock, the second for the work.
    /// report.run(async { send_report().await }).await?.transpose()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The lock is released after failed work, too, so the next caller gets the turn at once.
    ///
    /// Returns the work's result even if the record or the release fails, as [`Mutex::run`] does.
    /// The next caller may then do the job again.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let job = redsync.once(name, period);` and `job.run(work)`.
    ///
    /// **Pass an `async` block.** The work is first polled under the lock, but Rust evaluates the
    /// argument before this call. Tasks, threads and child processes that it starts can outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`begin`](Once::begin), and [`Error::Lost`] if the lock is lost before the work
    /// completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`, and leaves the job to the next caller.
    pub async fn run<T, E>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<Result<T, E>>, Error> {
        let work = pinned!(work);
        let Some(turn) = self.begin().await? else {
            return Ok(None);
        };

        let unstarted = turn.record.unstarted();
        let working = async {
            unstarted.begin();
            work.await
        };
        let output = turn.run(working).await?;
        turn.end(output.is_ok()).await;
        Ok(Some(output))
    }

    /// As [`run`](Once::run), for work that blocks; see [`Mutex::run_blocking`].
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let job = redsync.once(name, period);` and `job.run_blocking(work)`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`begin`](Once::begin), and [`Error::Lost`] if the lock is lost before the work
    /// returns.
    ///
    /// # Cancel safety
    ///
    /// Once the caller has the turn, dropping the future does not stop `work`. The lock is released
    /// when it returns. The job is then not recorded, so the next caller does it again.
    pub async fn run_blocking<T: Send + 'static, E: Send + 'static>(
        &self,
        work: impl FnOnce(&LostSignal) -> Result<T, E> + Send + 'static,
    ) -> Result<Option<Result<T, E>>, Error> {
        let work = Box::new(work);
        let Some(Turn { guard, record }) = self.begin().await? else {
            return Ok(None);
        };

        let unstarted = record.unstarted();
        let working = move |lost: &LostSignal| {
            unstarted.begin();
            work(lost)
        };
        let (guard, output) = guard.run_on_thread(working).await?;
        Turn { guard, record }.end(output.is_ok()).await;
        Ok(Some(output))
    }

    /// Waits for the caller's turn. Returns `None` if the job has run, and was not due again when
    /// the caller arrived.
    ///
    /// A caller that has got the lock reads the job's records again. If the nodes fail just then, it
    /// retries that for up to one expiry. Only a [limit](crate::Wait::up_to) of 50 ms or more ends that earlier.
    /// Each reading takes several requests, and may last for five request timeouts.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn send_report() -> std::io::Result<()> { Ok(()) }
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let report = redsync.once("lock:report", std::time::Duration::from_secs(15 * 60));
    /// if let Some(turn) = report.begin().await? {
    ///     turn.run(async { send_report().await }).await??; // after a failure, the job stays due
    ///     turn.finish().await?; // from here on, the job is done in this period
    /// }
    /// assert!(report.is_done().await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// * As [`Mutex::lock`]. [`Error::Taken`] means that another caller was still at work when the
    ///   wait ended.
    /// * [`Error::NoQuorum`] if too few nodes can say whether the job has run: they failed, or lost
    ///   their data.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The job then stays due.
    pub fn begin(&self) -> impl Future<Output = Result<Option<Turn>, Error>> + use<> {
        let job = self.clone();
        async move {
            match job.call_and_lock().await? {
                Some((call, guard, limit)) => call.turn_under_own_lock(guard, limit).await,
                None => Ok(None),
            }
        }
    }
}

/// # Checking whether it has run
impl Once {
    /// Returns true if the job has run and is not due again, or is called off. It takes no lock, and changes nothing.
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] as [`begin`](Once::begin), and [`Error::InvalidOption`].
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn is_done(&self) -> Result<bool, Error> {
        let status = self.records()?.query(None).await?;
        Ok(matches!(status, JobStatus::Done(_)))
    }

    /// Returns the last run, if it keeps the job from being due. It takes no lock, and changes
    /// nothing.
    ///
    /// # Errors
    ///
    /// As [`is_done`](Once::is_done).
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn last_run(&self) -> Result<Option<LastRun>, Error> {
        match self.skip_reason().await? {
            Some(SkipReason::Ran(last)) => Ok(Some(last)),
            _ => Ok(None),
        }
    }

    /// Returns why a call would skip the job, or `None` if it is due. It takes no lock, and changes
    /// nothing.
    ///
    /// # Errors
    ///
    /// As [`is_done`](Once::is_done).
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn skip_reason(&self) -> Result<Option<SkipReason>, Error> {
        match self.records()?.query(None).await? {
            JobStatus::Due(_) => Ok(None),
            JobStatus::Done(done) => Ok(Some(done.reason)),
        }
    }
}

/// # Job options
impl Once {
    /// Records the job before it begins. So it is not repeated, and after a crash it does not run
    /// at all. Default: it is recorded after the work, and runs at least once.
    ///
    /// The job begins only when the server's connected replicas have the record. If they do not keep up within the
    /// [`wait`](Once::wait), or without a limit in one expiry, the call fails with [`Error::NoQuorum`]. Even the
    /// shortest wait leaves them half a second. A client on a connection of your own does not wait for them.
    ///
    /// A call that fails or is cancelled before the work begins leaves the job due.
    pub fn at_most_once(self) -> Self {
        Self {
            at_most_once: true,
            ..self
        }
    }

    /// Sets what to do if no majority of nodes can say whether the job has run, because they lost
    /// their data: run it, or skip it.
    ///
    /// A job with a schedule is in doubt if the nodes started after its time, or less than five
    /// minutes before it. By default it then runs, or with [`at_most_once`](Once::at_most_once)
    /// fails.
    ///
    /// With `true`, a new job with `L` or `#` in its schedule also runs on another day than its own.
    ///
    /// With a period, the default is an error, for up to two thirds of a period. The doubt ends
    /// earlier if a new period begins by the nodes' clocks. The job may then run again early. With
    /// [`at_most_once`](Once::at_most_once), it does not end earlier.
    ///
    /// A node that restarted and still has the record of an earlier run counts as having kept its
    /// data. That is not enough for [`at_most_once`](Once::at_most_once), because its last writes
    /// may be missing.
    pub fn run_if_unknown(self, runs: bool) -> Self {
        Self {
            runs_if_unknown: Some(runs),
            ..self
        }
    }

    /// Keeps a copy of the job's last run, and of its pause or skip, in `memory`. If the nodes lose their data,
    /// the copy keeps this machine from repeating the run. Default: no copy.
    ///
    /// A record that is missing counts as lost, unless a [retry](Redsync::retry_job) was ordered since. The copy of a run
    /// does not count with [`run_if_unknown(true)`](Once::run_if_unknown). Without
    /// [`at_most_once`](Once::at_most_once), no copy counts on a server on loopback, or with the restart guard off,
    /// because tests empty their server.
    pub fn memory(self, memory: impl JobMemory) -> Self {
        Self {
            memory: Some(Arc::new(memory)),
            ..self
        }
    }

    /// Replaces all options of the job's lock with `options`.
    ///
    /// [`hold_at_least`](LockOptions::hold_at_least) does nothing here, because each caller that
    /// skips the job would hold the lock.
    pub fn with(mut self, options: LockOptions) -> Self {
        self.mutex = self.mutex.with(options);
        self
    }
}

option_methods!([] Once, mutex.options);

impl Once {
    fn new(mutex: Mutex, cadence: Cadence) -> Self {
        Self {
            mutex,
            cadence,
            at_most_once: false,
            runs_if_unknown: None,
            is_off_day: false,
            schedule_text: Arc::default(),
            memory: None,
        }
    }

    fn records(&self) -> Result<RunRecords, Error> {
        RunRecords::new(self, self.rule_at(self.wall_clock())?)
    }

    /// Returns a copy of the job that is pinned to the scheduled time that a call belongs to now.
    /// The `redsync` command uses this.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOption`] for an invalid schedule or period.
    #[doc(hidden)]
    pub fn for_this_call(&self) -> Result<Self, Error> {
        let now = self.wall_clock();
        let Rule::Time(time) = self.rule_at(now)? else {
            return Ok(self.clone());
        };
        let is_off_day = match &self.cadence {
            #[cfg(feature = "schedule")]
            Cadence::Schedule(Ok(schedule)) => schedule.is_off_day(time, now),
            _ => self.is_off_day,
        };

        Ok(Self {
            cadence: Cadence::Time(time),
            is_off_day,
            ..self.clone()
        })
    }

    /// Returns true if this call is skipped unless the job has left a trace, if this job came from
    /// [`for_this_call`](Self::for_this_call).
    #[doc(hidden)]
    pub fn needs_trace(&self) -> bool {
        self.is_off_day && self.runs_if_unknown != Some(true)
    }

    /// Returns how long until the next scheduled time, if this job came from
    /// [`for_this_call`](Self::for_this_call).
    #[doc(hidden)]
    pub fn time_until_next(&self) -> Option<Duration> {
        let Cadence::Time(time) = self.cadence else {
            return None;
        };
        Some(Duration::from_secs(time.until).saturating_sub(self.wall_clock()))
    }

    /// Returns the scheduled time, if this job came from [`for_this_call`](Self::for_this_call).
    #[doc(hidden)]
    pub const fn time_of_call(&self) -> Option<Duration> {
        let Cadence::Time(time) = &self.cadence else {
            return None;
        };
        Some(Duration::from_secs(time.time))
    }

    #[cfg_attr(
        not(feature = "schedule"),
        expect(unused_variables, reason = "only a schedule needs the time")
    )]
    fn rule_at(&self, now: Duration) -> Result<Rule, InvalidOption> {
        Ok(match &self.cadence {
            Cadence::Period(period) => Rule::Period(Period::new(*period)?),
            #[cfg(feature = "schedule")]
            Cadence::Schedule(schedule) => Rule::Time(schedule.clone()?.time_of_call(now)?),
            Cadence::Time(time) => Rule::Time(*time),
        })
    }

    fn wall_clock(&self) -> Duration {
        Duration::from_micros(self.mutex.redsync.engine.clock.wall_micros())
    }
}
