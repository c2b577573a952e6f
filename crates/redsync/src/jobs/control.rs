//! Lets operators retry, skip, pause and resume a job (protocol §12).
//!
//! Each action reads the job, changes its order, and writes that back. The job's [`Timeline`] says which time the
//! action is about, and afterwards what runs next. A job with a period is found by a scan, and has a
//! [`Cycle`](crate::protocol::Cycle) instead.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::list::{literal_start, scheduled_job_of};
use super::local_record::{self, JobMemory, LocalStore};
use super::store::entries::ScheduleLabel;
use super::store::periodic::ListedRuns;
use super::store::snapshot::Snapshot;
use super::store::{JobStore, scheduled};
use crate::admin::inspect::LockState;
use crate::error::{Error, NodeError, Operation, OrderRefusal};
use crate::node::{Holder, Search, Uptime};
use crate::protocol::{
    Action, Entry, EntryKind, InvalidOption, LocalRecord, LockName, Pattern, Period, Registration,
    ScheduledTime, StoredRuns, Timeline,
};
use crate::redsync::Redsync;

/// The result of a retry, a skip, a pause or a resumption. Its times are measured from the Unix
/// epoch.
///
/// It displays as one line for a log, whose wording can change:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), redsync::Error> {
/// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// # let day = std::time::Duration::from_secs(86_400);
/// # redsync.once("lock:pay", day).run(async { Ok::<_, ()>(()) }).await?;
/// let ordered = redsync.retry_job("lock:pay").await??;
/// assert_eq!(ordered.to_string(), "the job is due");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ordered {
    /// The scheduled time that was skipped or retried, if it is known.
    pub scheduled: Option<Duration>,
    /// The end of the job's pause, if it is paused.
    pub paused_until: Option<Duration>,
    /// When the job runs next. `None` if the nodes do not know the job, as after a flush.
    pub next: Option<Duration>,
    /// True if that time has come, so that the next call runs the job.
    pub is_due: bool,
    /// True if the job's lock is held. A skip or a pause does not stop a run that has started.
    pub is_running: bool,
    /// If a resumption has ended a pause, the time at which that pause would have ended.
    pub ended_pause: Option<Duration>,
    /// If a resumption has cancelled a skip, the scheduled time that now runs after all.
    pub ended_skip: Option<Duration>,
}

impl fmt::Display for Ordered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.next {
            None => f.write_str("the change is stored, but the nodes do not know the job")?,
            Some(_) if self.is_due => f.write_str("the job is due")?,
            Some(next) => write!(f, "the job runs next at Unix time {}", next.as_secs())?,
        }
        if self.is_running {
            f.write_str("; it is running now")?;
        }

        for (words, time) in [
            ("the change concerns its run for", self.scheduled),
            ("it is paused until", self.paused_until),
            ("it is no longer paused until", self.ended_pause),
            ("it no longer skips its run for", self.ended_skip),
        ] {
            if let Some(time) = time {
                write!(f, "; {words} Unix time {}", time.as_secs())?;
            }
        }
        Ok(())
    }
}

/// # Controlling jobs
///
/// A retry, a skip or a pause applies to all callers of a job on all machines, including those that
/// are already waiting for its lock. To find a job with a period, redsync scans the keys for its
/// run record.
impl Redsync {
    /// Makes the latest scheduled run of the job `name` due again.
    ///
    /// This works even if the run has failed with [`at_most_once`](crate::Once::at_most_once), was
    /// skipped or paused, or is in doubt. The job's next call runs it. `Once::repeat` makes that
    /// call within a minute.
    ///
    /// It also works if the nodes have lost the job. A job with a period stores no outcome, so its last run is
    /// repeated even if it has succeeded, but not during a pause.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let day = std::time::Duration::from_secs(86_400);
    /// let payment = redsync.once("lock:pay", day).at_most_once();
    /// payment.run(async { Err::<(), _>("the bank is down") }).await?;
    /// assert!(payment.is_done().await?);
    ///
    /// // The first `?` is for the nodes, the second for a refusal.
    /// redsync.retry_job("lock:pay").await??;
    /// assert!(!payment.is_done().await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] if too few nodes answer, and [`Error::InvalidOption`] for an invalid name. The inner
    /// error is [`OrderRefusal::Running`], [`OrderRefusal::Succeeded`] or [`OrderRefusal::CannotScan`], or
    /// [`OrderRefusal::UnknownJob`] if `name` is a pattern and names no job.
    ///
    /// # Cancel safety
    ///
    /// If dropped midway, the change may or may not be stored. Repeat the call.
    pub async fn retry_job(
        &self,
        name: impl AsRef<str>,
    ) -> Result<Result<Ordered, OrderRefusal>, Error> {
        self.control_job(name.as_ref(), Action::Retry, None, true)
            .await
    }

    /// Skips the run of the job `name` that is due or in progress, or else its next run.
    ///
    /// It does not stop a run that has started, but no other machine takes that run over.
    ///
    /// # Errors
    ///
    /// As [`retry_job`](Self::retry_job). The inner error is [`OrderRefusal::UnknownJob`],
    /// [`OrderRefusal::NoSchedule`] or [`OrderRefusal::CannotScan`].
    ///
    /// # Cancel safety
    ///
    /// As [`retry_job`](Self::retry_job).
    pub async fn skip_job(
        &self,
        name: impl AsRef<str>,
    ) -> Result<Result<Ordered, OrderRefusal>, Error> {
        self.control_job(name.as_ref(), Action::Skip, None, true)
            .await
    }

    /// Pauses the job `name` for `length`, which must be from 1 s to 1,000 days.
    ///
    /// All runs during the pause are skipped, including one that is due now, and they are not
    /// caught up later. The pause replaces an earlier one, and silences the job's earlier failures.
    ///
    /// # Errors
    ///
    /// As [`retry_job`](Self::retry_job), and [`Error::InvalidOption`] for an invalid length. The inner error is
    /// [`OrderRefusal::UnknownJob`] or [`OrderRefusal::CannotScan`].
    ///
    /// # Cancel safety
    ///
    /// As [`retry_job`](Self::retry_job).
    pub async fn pause_job(
        &self,
        name: impl AsRef<str>,
        length: Duration,
    ) -> Result<Result<Ordered, OrderRefusal>, Error> {
        self.control_job(name.as_ref(), Action::Pause(length), None, true)
            .await
    }

    /// Ends the pause of the job `name`. If there is no pause, it cancels the skip of a future run.
    ///
    /// Runs that fell into the pause are not caught up. This also works if the nodes have lost the
    /// job, and the pause remains only in its machines' local records.
    ///
    /// # Errors
    ///
    /// As [`retry_job`](Self::retry_job). A `name` that is a pattern and names no job is invalid.
    ///
    /// # Cancel safety
    ///
    /// As [`retry_job`](Self::retry_job).
    pub async fn resume_job(&self, name: impl AsRef<str>) -> Result<Ordered, Error> {
        let resuming = self.control_job(name.as_ref(), Action::Resume, None, true);
        let invalid = InvalidOption::new("name", "it is a pattern, and names no job");
        resuming.await?.map_err(|_| invalid.into())
    }

    /// Performs `action` for the `redsync` command. `memory` has this machine's local record of the job. If the
    /// nodes `may_lose_jobs`, they also take a retry or a resumption for a job that they do not know.
    #[doc(hidden)]
    pub async fn control_job(
        &self,
        name: &str,
        action: Action,
        memory: Option<Arc<dyn JobMemory>>,
        may_lose_jobs: bool,
    ) -> Result<Result<Ordered, OrderRefusal>, Error> {
        if let Action::Pause(length) = action
            && (length.as_secs() == 0 || length > LONGEST)
        {
            let reason = "its length must be from 1 s to 1,000 days";
            return Err(InvalidOption::new("pause", reason).into());
        }
        let store = JobStore::for_operator(&self.engine, name)?;

        // SAFETY RULE (protocol §12): a retry reads the records before the lock. If that is free afterwards, their
        // runs have ended.
        let mut records = Vec::new();
        if action == Action::Retry {
            self.wait_until_start_is_past(&store.job).await?;
            records = self.scheduled_records(&store).await?;
        }
        let mut snapshot = store.snapshot().await?.complete()?;
        if action == Action::Retry {
            store.settle(&mut snapshot).await?;
        }

        let mut job = Controlled::new(self, store, snapshot);
        job.scan_for_period().await?;
        job.add_local_record(LocalStore(memory));
        if !may_lose_jobs && job.next_run().is_none() {
            return Ok(Err(job.unknown()));
        }
        match action {
            Action::Retry => job.retry(&records).await,
            Action::Skip => job.skip().await,
            Action::Pause(length) => job.pause(length).await,
            Action::Resume => job.resume().await,
        }
    }
}

impl Redsync {
    /// Orders a retry, if the lease `name` of `holder`, which was just removed by force, was the record of a job's
    /// last run.
    pub(crate) async fn retry_removed(
        &self,
        name: &LockName,
        holder: &Holder,
    ) -> Result<(), Error> {
        let removed = Entry::parse(holder.clone()).map(|record| record.scheduled);
        let is_lock_or_entry = holder.renews() == Some(true) || EntryKind::job_of(name).is_some();
        let job = match Period::job_of(name) {
            Some((job, _, is_run_record)) => is_run_record.then_some(job),
            None => removed.and(ScheduledTime::job_of(name)),
        };
        let (Some(job), false) = (job, is_lock_or_entry) else {
            return Ok(());
        };
        let store = JobStore::for_operator(&self.engine, job)?;
        let mut records = match removed {
            Some(_) => self.scheduled_records(&store).await?,
            None => Vec::new(),
        };
        // An incomplete snapshot will do, because this user may not be allowed to read the job's entries. Without
        // them, the order is merely stored for longer.
        let snapshot = store.snapshot().await?;
        let mut job = Controlled::new(self, store, snapshot);

        let time = removed.map(|removed| removed.time);
        records.retain(|record| !job.snapshot.stored.order.voids(record.id()));
        if records
            .iter()
            .any(|record| Some(record.scheduled.time) > time)
        {
            return Ok(());
        }
        // Run records alternate between two names, so a node that has missed a run has this record under the other
        // name. Void that one too.
        let same = records
            .iter()
            .filter(|record| Some(record.scheduled.time) == time);
        for holder in same.map(|record| &record.holder).chain([holder]) {
            job.snapshot.stored.void(job.snapshot.clock, holder);
        }

        // A retry also frees the current time from a pause or a skip, and this record may be of another time.
        let timeline = job.timeline();
        let is_other_called_off = (timeline.current().zip(removed)).is_some_and(|(current, it)| {
            current.time != it.time && timeline.order().calls_off(current)
        });
        if !is_other_called_off {
            job.snapshot.stored.order.retry(job.snapshot.clock, time);
        }
        job.write(None).await.map(drop)
    }

    /// Waits until the nodes' uptime is sure to show that they started before a retry. Only then does that end their
    /// doubt. In a cluster, the job's records may be on other servers than its lock.
    async fn wait_until_start_is_past(&self, job: &LockName) -> Result<(), Error> {
        let [one, other] = ScheduledTime::names(job)?;
        let (lock, one, other) =
            tokio::try_join!(self.inspect(job), self.inspect(&one), self.inspect(&other))?;
        let nodes = [&lock, &one, &other].into_iter().flat_map(|it| it.nodes());
        let waits = nodes.map(|node| match node.uptime {
            Uptime::AtLeast(uptime) => UPTIME_ROUNDING.saturating_sub(uptime),
            Uptime::Contested(left) => left + UPTIME_ROUNDING,
            Uptime::Unbroken | Uptime::Unknown => Duration::ZERO,
        });

        let wait = waits.max().unwrap_or_default();
        if !wait.is_zero() && !matches!(lock.state(), LockState::Held(_)) {
            self.engine.clock.sleep(wait).await;
        }
        Ok(())
    }

    /// Returns the records of a job with a schedule, on all nodes that answer.
    async fn scheduled_records(&self, store: &JobStore) -> Result<Vec<Entry>, Error> {
        let [one, other] = ScheduledTime::names(&store.job)?;
        let (one, other) = tokio::try_join!(self.inspect(&one), self.inspect(&other))?;
        scheduled::records_in(store, &[one, other])
    }
}

/// A job that is about to get an order.
struct Controlled<'a> {
    redsync: &'a Redsync,
    store: JobStore,
    /// The actions change its order.
    snapshot: Snapshot,
    /// Its records, if it has a period.
    periodic: ListedRuns,
    scan: Scan,
    local: LocalStore,
    /// The part of the local record that counts.
    remembered: LocalRecord,
    /// True if the job is off the list. It keeps its schedule, because its records and its order still count.
    is_forgotten: bool,
}

/// What the scan for a job with a period has shown, besides its records.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    Nothing,
    Refused,
    /// Read as a pattern, the job's name matches other jobs.
    OtherJobs,
}

/// # Reading the job
impl<'a> Controlled<'a> {
    fn new(redsync: &'a Redsync, store: JobStore, mut snapshot: Snapshot) -> Self {
        // Orders go by the nodes' clock.
        snapshot.runs.now = snapshot.clock;
        Self {
            is_forgotten: snapshot.runs.recall(),
            redsync,
            store,
            snapshot,
            periodic: ListedRuns::default(),
            scan: Scan::Nothing,
            local: LocalStore::default(),
            remembered: LocalRecord::default(),
        }
    }

    /// Looks for records with a period, unless the job keeps to a schedule. It may have moved from a schedule to a
    /// period, while its entries last.
    async fn scan_for_period(&mut self) -> Result<(), Error> {
        let (runs, name) = (&mut self.snapshot.runs, &self.store.job);
        let since = match runs.baseline() {
            Some(last) if !self.is_forgotten && runs.now.as_secs() < last.scheduled.until => {
                return Ok(());
            }
            Some(last) => last.holder.since().unwrap_or(0),
            None => 0,
        };

        let keys = format!("{}*{}*", literal_start(name.as_str()), Period::INFIX);
        let listing = self.redsync.list(&Search::matching(keys)?).await?;
        if listing.failures.len() > self.store.engine.quorum.tolerated() {
            if !listing
                .failures
                .iter()
                .any(|it| matches!(it, NodeError::Failed { .. }))
            {
                return Err(self.store.no_quorum(Operation::Inspect, listing.failures));
            }
            self.scan = Scan::Refused;
        }

        let names = listing.locks.iter().map(|lock| &lock.name);
        let mut jobs =
            names.filter_map(|it| scheduled_job_of(it).or(Period::job_of(it).map(|it| it.0)));
        if let Ok(pattern) = Pattern::new(name.as_str())
            && jobs.any(|job| job != name.as_str() && pattern.matches(job))
        {
            self.scan = Scan::OtherJobs;
        }

        self.periodic = ListedRuns::in_listing(&listing, name, since);
        self.periodic.read_calls(self.redsync, name).await?;
        if !self.periodic.records.is_empty() {
            *runs = StoredRuns {
                now: runs.now,
                holder: runs.holder.take(),
                ..StoredRuns::default()
            };
        }
        Ok(())
    }

    /// Lets the answer allow for what only this machine remembers. That is never written to the nodes, because the
    /// machine may have missed a resumption.
    fn add_local_record(&mut self, local: LocalStore) {
        let (timeline, remembered) = (self.timeline(), local.load());
        if !timeline.outdates(&remembered) {
            let (at_most_once, current) = (timeline.seems_at_most_once(), timeline.current());
            self.remembered = local_record::part_that_counts(
                remembered,
                &self.store.engine,
                at_most_once,
                current,
            );
        }
        self.local = local;
    }

    fn timeline(&self) -> Timeline {
        self.snapshot.timeline(self.remembered)
    }

    /// A long pause outlasts the records of a job with a period, so the order counts too.
    fn is_known(&self) -> bool {
        self.snapshot.runs.baseline().is_some() && !self.is_forgotten
            || !self.periodic.records.is_empty()
            || self.snapshot.stored.order.proves_job()
    }

    /// Returns true if the operator has passed a pattern, as to the job list. A job that the nodes have lost may
    /// have `?` or `[` in its own name.
    fn is_pattern(&self) -> bool {
        let name = self.store.job.as_str();
        let may_be_pattern = name.contains(['?', '[']) && self.scan != Scan::Nothing;
        !self.is_known() && (name.contains('*') || may_be_pattern)
    }

    fn unknown(&self) -> OrderRefusal {
        match self.scan {
            Scan::Refused => OrderRefusal::CannotScan,
            Scan::Nothing | Scan::OtherJobs => OrderRefusal::UnknownJob,
        }
    }
}

type Answer = Result<Result<Ordered, OrderRefusal>, Error>;

/// # The actions
impl Controlled<'_> {
    /// `records` are those that the nodes had before the job's lock was read.
    async fn retry(mut self, records: &[Entry]) -> Answer {
        let (timeline, now) = (self.timeline(), self.snapshot.clock);
        let current = timeline.current();
        if self.is_pattern() {
            return Ok(Err(OrderRefusal::UnknownJob));
        }
        if self.scan == Scan::Refused
            && self.snapshot.runs.last_attempt().is_none()
            && current.is_none()
        {
            return Ok(Err(OrderRefusal::CannotScan));
        }
        if self.is_running().await? {
            return Ok(Err(OrderRefusal::Running));
        }
        if timeline.has_succeeded() {
            return Ok(Err(OrderRefusal::Succeeded));
        }

        let is_in_the_way = |record: &&Entry| match current {
            Some(current) => record.scheduled.covers(current),
            None => now.as_secs() < record.scheduled.until,
        };
        let scheduled = records.iter().filter(is_in_the_way).map(|it| &it.holder);
        for holder in scheduled.chain(self.periodic.records.iter().map(|(_, holder)| holder)) {
            self.snapshot.stored.void(now, holder);
        }
        let time = current.map(|current| current.time);
        self.snapshot.stored.order.retry(now, time);

        // Only a run that has started since `records` were read can still be in the way.
        if current.is_some_and(|current| !self.timeline().is_open(current)) {
            return Ok(Err(OrderRefusal::Running));
        }
        self.write(time).await.map(Ok)
    }

    async fn is_running(&self) -> Result<bool, Error> {
        if self.snapshot.runs.holder.is_some() || self.periodic.records.is_empty() {
            return Ok(self.snapshot.runs.holder.is_some());
        }
        // The scan has read records after the lock.
        let inspection = self.redsync.inspect(&self.store.job).await?;
        Ok(inspection.holder().is_some())
    }

    async fn skip(mut self) -> Answer {
        let timeline = self.timeline();
        let time = match timeline.time_to_skip() {
            Some(time) if self.is_known() => time,
            _ if self.periodic.records.is_empty() => return Ok(Err(self.unknown())),
            _ => return Ok(Err(OrderRefusal::NoSchedule)),
        };

        let order = &mut self.snapshot.stored.order;
        // The skip of a later time stays, also if an edit of the schedule has moved it.
        order.skip = timeline.order().skip;
        order.skip(self.snapshot.clock, time);
        self.write(Some(time.time)).await.map(Ok)
    }

    async fn pause(mut self, length: Duration) -> Answer {
        if !self.is_known() {
            return Ok(Err(self.unknown()));
        }
        let Snapshot {
            runs,
            stored,
            clock,
            ..
        } = &mut self.snapshot;
        // The pause silences only an earlier failure, and a crash has no date yet.
        if let Some(start) = runs.crashed_start() {
            self.store.store_crash(start, *clock, None).await;
        }

        stored.order.pause(*clock, length);
        stored.paused_by = Some(self.store.owner.as_str().to_owned());
        self.write(None).await.map(Ok)
    }

    async fn resume(mut self) -> Answer {
        // This machine may remember a job that the nodes have lost.
        if self.is_pattern() && self.local.load() == LocalRecord::default() {
            return Ok(Err(OrderRefusal::UnknownJob));
        }
        let now = self.snapshot.clock;
        let coming_skip = |job: &Self| {
            let skipped = Duration::from_secs(job.timeline().order().skip?.value.time);
            (skipped > now).then_some(skipped)
        };
        let skipped = coming_skip(&self);
        let ended_pause = self.timeline().order().paused_until(now);

        (self.snapshot.stored.order).resume(now, skipped.map(|time| time.as_secs()));
        let ended_skip = if coming_skip(&self).is_none() {
            skipped
        } else {
            None
        };
        Ok(Ok(Ordered {
            ended_pause,
            ended_skip,
            ..self.write(None).await?
        }))
    }

    /// Stores the order, which is about the `scheduled` time, and returns what follows from it.
    async fn write(&self, scheduled: Option<u64>) -> Result<Ordered, Error> {
        let (order, now) = (self.snapshot.stored.order, self.snapshot.clock);
        let (timeline, end) = (self.timeline(), order.end().unwrap_or_default());

        // The order must outlast its end, because a late call can still run a scheduled time until the next time
        // comes. If the nodes have lost the job, it must last until each machine that remembers the job has called.
        let until_next = timeline.current().map(|current| {
            let next = timeline.first_to_run_after(current);
            let after_order = next.saturating_sub(end.max(now.as_secs()));
            Duration::from_secs(after_order).max(current.gap() * 2)
        });
        let gap = self
            .periodic
            .period()
            .map(Period::length)
            .or(until_next)
            .unwrap_or(LONGEST);
        (self
            .store
            .write_order(self.snapshot.stored.clone(), now, gap))
        .await?;

        self.local.change(|local| {
            local.order = local.reconcile(&order, now, ScheduledTime::TOLERANCE).order;
        });
        self.keep_listed(end + gap.as_secs()).await;

        let paused_until = timeline.order().paused_until(now);
        let next = self.next_run();
        Ok(Ordered {
            scheduled: scheduled.map(Duration::from_secs),
            paused_until,
            next,
            is_due: next.is_some_and(|next| next <= now),
            is_running: self.snapshot.runs.holder.is_some(),
            ended_pause: None,
            ended_skip: None,
        })
    }

    /// Returns when the job runs next. `None` if the nodes know neither its schedule nor its period.
    fn next_run(&self) -> Option<Duration> {
        if let Some(next) = self.timeline().next_run() {
            return Some(Duration::from_secs(next));
        }
        // Only a job with a schedule can be taken off the list.
        let has_lost_schedule = self.is_forgotten && self.periodic.records.is_empty();
        if has_lost_schedule || !self.is_known() {
            return None;
        }
        let (order, clock) = (self.snapshot.stored.order, self.snapshot.clock);
        Some(
            self.periodic
                .cycle(order, self.remembered, clock)
                .next_run(),
        )
    }

    /// Keeps the job on the list `until` then. Its entries would expire 30 days after the first time that is called
    /// off.
    async fn keep_listed(&self, until: u64) {
        let runs = &self.snapshot.runs;
        let (Some(baseline), Some((text, zone))) = (runs.baseline(), runs.schedule()) else {
            return;
        };
        let after = baseline.scheduled;
        if self.snapshot.stored.order.end() <= Some(after.until) || self.is_forgotten {
            return;
        }

        let registration = match runs.registration.as_ref().map(Registration::in_entry) {
            Some(registration) if registration.after == after => registration,
            _ => Registration { after, lost: None },
        };
        let text = text.to_owned();
        (self
            .store
            .register(registration, &ScheduleLabel { text, zone }, until))
        .await;
    }
}

/// The longest pause.
const LONGEST: Duration = Period::LONGEST.length();

/// A server's uptime is in whole seconds, the client takes one more off, and the order takes a moment.
const UPTIME_ROUNDING: Duration = Duration::from_secs(3);
