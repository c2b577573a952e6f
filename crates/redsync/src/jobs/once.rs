//! Defines [`Once`], the public type of a job. Its methods start a [`Call`].

use std::sync::Arc;
use std::time::Duration;

use super::local_record::{JobMemory, LocalStore};
use super::run::call::Call;
use super::run::turn::Turn;
use super::run::verdict::{LastRun, SkipReason};
#[cfg(feature = "schedule")]
use super::schedule::Schedule;
use super::store::entries::ScheduleLabel;
use crate::error::Error;
use crate::lock::lost::LostSignal;
use crate::lock::mutex::Mutex;
use crate::lock::pinned_work::pinned;
use crate::options::{LockOptions, option_methods};
use crate::protocol::{Calendar, InvalidOption, Period, Run};
use crate::redsync::Redsync;

/// A job that runs once at each time of a schedule, or once in each period, across all machines.
///
/// Create it with `Redsync::once_at` (feature `schedule`), or with
/// [`Redsync::once`](crate::Redsync::once) for a period. Prefer a schedule.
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
/// **How long the others wait.** With a schedule, they wait until its next time. With a period,
/// they wait for as long as the work takes. To override that, set a duration as the
/// [`wait`](Once::wait), on the job or on its client. If you spawn a caller in each period, limit
/// its wait to the period, so that callers do not pile up while the job fails.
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
/// **In doubt.** Nodes that are new or have restarted may not know whether the job has run.
/// [`run_if_unknown`](Once::run_if_unknown) decides what happens then.
///
/// **Retry, skip or pause.** An operator can [retry](Redsync::retry_job), [skip](Redsync::skip_job)
/// or [pause](Redsync::pause_job) a job. A call for a skipped or paused run returns `None`, as if
/// the job had run.
#[derive(Clone, Debug)]
#[must_use = "a job does nothing until it begins"]
pub struct Once {
    pub(crate) mutex: Mutex,
    pub(super) cadence: Cadence,
    pub(super) at_most_once: bool,
    pub(super) runs_if_unknown: Option<bool>,
    /// Empty for a job with a period.
    pub(super) schedule: Arc<ScheduleLabel>,
    pub(super) local: LocalStore,
}

/// When a job runs.
#[derive(Clone, Debug)]
pub(super) enum Cadence {
    Period(Duration),
    #[cfg(feature = "schedule")]
    Schedule(Result<Arc<Schedule>, InvalidOption>),
}

/// # Jobs with a period
impl Redsync {
    /// Returns the job called `name`, which runs once in each `period`. The period must be a whole
    /// number of seconds, from 1 s to 1,000 days.
    ///
    /// The job runs under the lock of the same name. An invalid name or period is an error when the
    /// job first begins.
    pub fn once(&self, name: impl AsRef<str>, period: Duration) -> Once {
        Once::new(self.mutex(name), Cadence::Period(period))
    }
}

/// # Jobs with a schedule
#[cfg(feature = "schedule")]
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
    /// A new job with `L` or `#` does not catch up a time that is over 23 hours older than its
    /// first call. It returns `None` until its next time, unless you set
    /// [`run_if_unknown(true)`](Once::run_if_unknown). After that, a failed or missed run is caught
    /// up on any day.
    ///
    /// The job runs under the lock `name`. Each attempt stores its outcome on the nodes, where
    /// [`job`](Redsync::job) reads it.
    ///
    /// An invalid name or schedule causes an error only when the job first begins. To find it at
    /// startup, call [`is_done`](Once::is_done):
    ///
    /// ```
    /// async fn check(job: &redsync::Once) -> Result<(), redsync::Error> {
    ///     match job.is_done().await {
    ///         Err(error) if error.kind() == redsync::ErrorKind::Invalid => Err(error),
    ///         _ => Ok(()), // The servers may be down now.
    ///     }
    /// }
    /// ```
    #[doc(alias = "cron")]
    pub fn once_at(&self, name: impl AsRef<str>, schedule: impl AsRef<str>) -> Once {
        let mut mutex = self.mutex(name);
        mutex.options.wait.is_client_default = true;

        let schedule = Schedule::parse(schedule.as_ref()).map(Arc::new);
        Once {
            schedule: Arc::new(schedule.as_ref().map_or_default(|it| it.label())),
            ..Once::new(mutex, Cadence::Schedule(schedule))
        }
    }
}

/// # Running the job
impl Once {
    /// Runs `work` if the caller gets the [turn](Once::begin), and records the job if the work
    /// returns `Ok`. Returns `None` if the job has already run, or is skipped or paused.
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

        let unstarted = turn.attempt.unstarted();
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
        let Some(Turn { guard, attempt }) = self.begin().await? else {
            return Ok(None);
        };

        let unstarted = attempt.unstarted();
        let working = move |lost: &LostSignal| {
            unstarted.begin();
            work(lost)
        };
        let (guard, output) = guard.run_on_thread(working).await?;
        Turn { guard, attempt }.end(output.is_ok()).await;
        Ok(Some(output))
    }

    /// Waits for the caller's turn. Returns `None` if the job has run, and was not due again when
    /// the caller arrived.
    ///
    /// A caller that has got the lock reads the job's records again. If the nodes fail just then, it
    /// retries that for up to one expiry. Only a [limit](crate::Wait::up_to) of 50 ms or more ends that earlier.
    /// Each read takes several requests, and may last for five request timeouts.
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
            match Call::new(&job)?.arrive_and_lock().await? {
                Ok(locked) => Ok(locked.begin().await?.ok()),
                Err(_) => Ok(None),
            }
        }
    }
}

/// # Checking whether it has run
impl Once {
    /// Returns true if the job has run and is not due again, or is skipped or paused. It takes no
    /// lock, and changes nothing.
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] as [`begin`](Once::begin), and [`Error::InvalidOption`].
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn is_done(&self) -> Result<bool, Error> {
        Ok(Call::new(self)?.obstacle().await?.is_some())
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
        let call = Call::new(self)?;
        let mut obstacle = call.obstacle().await?;
        if let Some(reason) = &mut obstacle {
            call.add_status(reason).await;
        }
        match obstacle {
            Some(SkipReason::Ran(last)) => Ok(Some(last)),
            _ => Ok(None),
        }
    }

    /// Returns why a call would skip the job, or `None` if it is due. It takes no lock, and changes
    /// nothing.
    ///
    /// If a run that is not to be repeated seems to have crashed, the call checks again after a second, as
    /// [`Redsync::job`] does.
    ///
    /// # Errors
    ///
    /// As [`is_done`](Once::is_done).
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point.
    pub async fn skip_reason(&self) -> Result<Option<SkipReason>, Error> {
        Call::new(self)?.forecast().await
    }
}

/// # Job options
impl Once {
    /// Records the run before the work begins, so that it is not repeated after a failure or a
    /// crash.
    ///
    /// By default, the run is recorded after the work has succeeded, so the job runs at least once.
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

    /// Sets whether the job runs or is skipped if it is *in doubt*, which means that it may have run
    /// although the nodes have no record of this run.
    ///
    /// Without this option, the result depends on the job:
    ///
    /// | the job has | by default | with [`at_most_once`](Once::at_most_once) |
    /// | --- | --- | --- |
    /// | a schedule | it runs | the call fails |
    /// | a period, on a single server | it runs | the call fails |
    /// | a period, with the restart guard | the call fails | the call fails |
    ///
    /// If the job runs although it is in doubt, [`Turn::guess`] says why. A call that fails returns
    /// [`Error::NoQuorum`].
    ///
    /// To end the doubt about one run, prefer [`retry_job`](Redsync::retry_job). A `true` that
    /// stays in your code repeats each later run that is in doubt. With `true`, a new job with `L`
    /// or `#` in its schedule also runs on its first call, whatever the day.
    ///
    /// # With a schedule
    ///
    /// The job is in doubt if the nodes started after its scheduled time, or less than five minutes
    /// before it.
    ///
    /// A job that runs at most once is also in doubt if a flush or an eviction may have erased its
    /// record. redsync checks that only if the call is over five minutes late, or has waited for
    /// the lock. It does not check on loopback, with the restart guard off, or on a connection of
    /// your own.
    ///
    /// Such a job is in doubt too if it has started under another schedule, less than half an interval before this
    /// time. An edit may then have moved that run, as from 02:30 to 03:30.
    ///
    /// # With a period
    ///
    /// The job is in doubt for up to two thirds of a period after the nodes have started. The doubt
    /// ends earlier if a new period begins by the nodes' clocks, so the job may then run again
    /// early. A node that has restarted and still has the record of an earlier run counts as having
    /// kept its data.
    ///
    /// Neither exception applies to a job that runs at most once, because the node's last writes
    /// may be missing. On a single server, though, the doubt never stops the job if the server
    /// still has a record of it, has loaded an append-only file, or is a new local server without a
    /// quarantine.
    pub fn run_if_unknown(self, runs: bool) -> Self {
        Self {
            runs_if_unknown: Some(runs),
            ..self
        }
    }

    /// Keeps a *local record* of the job's last run, pause and skip in `memory`, such as a
    /// [`JobFile`](crate::JobFile).
    ///
    /// If the nodes lose their data, the local record keeps this machine from repeating the run. By
    /// default, `Once::repeat` keeps one in the process, and other callers have none.
    ///
    /// A [retry](Redsync::retry_job) overrides a remembered run, and so does
    /// [`run_if_unknown(true)`](Once::run_if_unknown). Tests empty their server, and expect the
    /// job to run again. So without [`at_most_once`](Once::at_most_once), only a pause or a skip that is in force
    /// counts if the server is on loopback, and nothing does if the restart guard is off.
    pub fn memory(self, memory: impl JobMemory) -> Self {
        Self {
            local: LocalStore(Some(Arc::new(memory))),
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
            schedule: Arc::default(),
            local: LocalStore::default(),
        }
    }

    /// Returns the run that a call at `now` is for, and true if that is [another day](Call::is_off_day) than its own.
    #[cfg_attr(
        not(feature = "schedule"),
        expect(unused_variables, reason = "only a schedule needs the time")
    )]
    pub(super) fn run_at(&self, now: Duration) -> Result<(Run, bool), InvalidOption> {
        match &self.cadence {
            Cadence::Period(period) => Ok((Run::Periodic(Period::new(*period)?), false)),
            #[cfg(feature = "schedule")]
            Cadence::Schedule(schedule) => {
                let schedule = schedule.clone()?;
                let time = schedule.time_of_call(now)?;
                Ok((Run::Scheduled(time), schedule.is_off_day(time, now)))
            }
        }
    }

    pub(super) fn calendar(&self) -> Option<Arc<dyn Calendar>> {
        match &self.cadence {
            Cadence::Period(_) => None,
            #[cfg(feature = "schedule")]
            Cadence::Schedule(schedule) => Some(schedule.clone().ok()?),
        }
    }

    /// Returns the job's lock, without `hold_at_least`.
    pub(super) fn lock(&self) -> Mutex {
        let mut mutex = self.mutex.clone();
        mutex.options.hold_at_least = None;
        mutex
    }

    pub(super) fn wall_clock(&self) -> Duration {
        Duration::from_micros(self.mutex.redsync.engine.clock.wall_micros())
    }
}
