//! Lets operators retry, skip, pause and resume a job. Each of these changes the job's [order](super::orders).

use std::fmt;
use std::time::Duration;

use super::job_state::JobNotes;
use super::notes::{NoteWriter, is_job_note};
use super::orders::{Draft, time_left};
use crate::admin::inspect::LockState;
use crate::error::{Error, Operation};
use crate::events::RequestKind;
use crate::node::{Holder, Search, Succession, Uptime};
use crate::protocol::{InvalidOption, LockName, Period, ScheduledTime, Token, token_id};
use crate::redsync::Redsync;
use crate::sync::join_all;

/// What an order has done. Points in time count from 1970.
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
    /// True if the job's lock is held. No order stops a run that has started.
    pub is_running: bool,
}

/// Why an order was not given. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OrderRefusal {
    /// The nodes know no job of this name.
    UnknownJob,
    /// The job has a period, and so no scheduled time to skip.
    NoSchedule,
    /// The job's lock is held, so its run may yet succeed.
    Running,
    /// The job's last run has succeeded, and is on record.
    Succeeded,
}

impl fmt::Display for OrderRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownJob => "there is no such job",
            Self::NoSchedule => "the job has no scheduled times",
            Self::Running => "the job is running",
            Self::Succeeded => "the job's last run has succeeded",
        })
    }
}

impl std::error::Error for OrderRefusal {}

/// # Steering jobs
///
/// An *order* holds for all callers of a job on all machines, also for those that already wait for its lock. A job
/// with a period is found by a scan of the keys, once it has a run on record.
impl Redsync {
    /// Makes the failed or crashed run of the job `name` due again, even if it runs
    /// [at most once](crate::Once::at_most_once), is paused, or is in doubt after a restart. The next call runs
    /// it. `Once::repeat` makes that call within a minute.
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
    /// error is [`OrderRefusal::Running`] or [`OrderRefusal::Succeeded`].
    ///
    /// # Cancel safety
    ///
    /// If dropped midway, the order may hold or not. Give it again.
    pub async fn retry_job(
        &self,
        name: impl AsRef<str>,
    ) -> Result<Result<Ordered, OrderRefusal>, Error> {
        let name = LockName::new(name)?;
        self.outwait_start(&name).await?;

        // SAFETY RULE (protocol §12): read the records before the lock. If that is free afterwards, their runs
        // have ended.
        let mut records = self.scheduled_records(&name).await?;
        let mut job = Steered::without_scan(self, &name).await?;
        for notes in self.settled_notes(std::slice::from_ref(&name)).await? {
            job.notes = notes?;
        }
        job.notes.set_order(job.draft.stored.clone(), job.draft.now);
        job.look_for_period().await?;
        // The scan has read more records.
        if job.notes.holder.is_some()
            || !job.marks.is_empty() && self.inspect(&name).await?.holder().is_some()
        {
            return Ok(Err(OrderRefusal::Running));
        }
        if job.notes.has_succeeded_on_record() {
            return Ok(Err(OrderRefusal::Succeeded));
        }

        let now = job.draft.now.as_secs();
        records.retain(|record| record.time().is_some_and(|time| now < time.until));
        records.append(&mut job.marks);
        let time = job.notes.time_to_retry().map(|time| time.time);
        job.retry(time, &records).await.map(Ok)
    }

    /// Calls off the run of the job `name` that is due or running, or else its next one. It does not stop a run that
    /// has started, but no other machine takes over.
    ///
    /// # Errors
    ///
    /// As [`retry_job`](Self::retry_job). The inner error is [`OrderRefusal::UnknownJob`] or
    /// [`OrderRefusal::NoSchedule`].
    ///
    /// # Cancel safety
    ///
    /// As [`retry_job`](Self::retry_job).
    pub async fn skip_job(
        &self,
        name: impl AsRef<str>,
    ) -> Result<Result<Ordered, OrderRefusal>, Error> {
        let mut job = Steered::read(self, &LockName::new(name)?).await?;
        let Some(time) = job.notes.time_to_skip() else {
            return Ok(Err(match job.marks.is_empty() {
                true => OrderRefusal::UnknownJob,
                false => OrderRefusal::NoSchedule,
            }));
        };

        job.draft.stored.order.skip(job.draft.now, time);
        job.write(Some(time.time)).await.map(Ok)
    }

    /// Calls off all runs of the job `name` for `length`, from 1 s to 1,000 days, including one that is due
    /// now. None is made up later. It replaces an earlier pause.
    ///
    /// # Errors
    ///
    /// As [`retry_job`](Self::retry_job), and [`Error::InvalidOption`] for an invalid length. The inner error is
    /// [`OrderRefusal::UnknownJob`].
    ///
    /// # Cancel safety
    ///
    /// As [`retry_job`](Self::retry_job).
    pub async fn pause_job(
        &self,
        name: impl AsRef<str>,
        length: Duration,
    ) -> Result<Result<Ordered, OrderRefusal>, Error> {
        if length.as_secs() == 0 || length > LONGEST {
            let reason = "its length must be from 1 s to 1,000 days";
            return Err(InvalidOption::new("pause", reason).into());
        }

        let mut job = Steered::read(self, &LockName::new(name)?).await?;
        if !job.is_known() {
            return Ok(Err(OrderRefusal::UnknownJob));
        }

        let Draft { stored, now, .. } = &mut job.draft;
        stored.order.pause(*now, length);
        stored.paused_by = Some(self.engine.defaults.owner.as_str().to_owned());
        job.write(None).await.map(Ok)
    }

    /// Ends the pause of the job `name`, or else takes back the skip of a time that has yet to come. No time that has
    /// passed is made up. It also works if the nodes have lost the job, and only its machines remember the pause.
    ///
    /// # Errors
    ///
    /// As [`retry_job`](Self::retry_job). It is never refused.
    ///
    /// # Cancel safety
    ///
    /// As [`retry_job`](Self::retry_job).
    pub async fn resume_job(&self, name: impl AsRef<str>) -> Result<Ordered, Error> {
        let mut job = Steered::read(self, &LockName::new(name)?).await?;
        job.draft.stored.order.resume(job.draft.now);
        job.write(None).await
    }
}

impl Redsync {
    /// Orders a retry, if the lease `name` of `holder`, which was just removed, was the record of a job's last run.
    pub(crate) async fn retry_removed(
        &self,
        name: &LockName,
        holder: &Holder,
    ) -> Result<(), Error> {
        let removed = Record {
            name: name.clone(),
            holder: holder.clone(),
        };
        let job = match Period::job_of(name) {
            Some((job, _, is_mark)) => is_mark.then_some(job),
            None => removed.time().and(ScheduledTime::job_of(name)),
        };
        let Some(job) = job.filter(|_| holder.renews() != Some(true) && !is_job_note(name)) else {
            return Ok(());
        };

        let (job, time) = (LockName::new(job)?, removed.time().map(|it| it.time));
        let mut records = match time {
            Some(_) => self.scheduled_records(&job).await?,
            None => Vec::new(),
        };
        let time_of = |record: &Record| record.time().map(|it| it.time);
        if records.iter().any(|record| time_of(record) > time) {
            return Ok(());
        }

        // A node that has missed a run has this one under the other name.
        records.retain(|record| time_of(record) == time);
        records.push(removed);
        let draft = Draft::read(&self.engine, &job).await?;
        // The notes only shorten the order's life, and this user may not be allowed to read them.
        let notes = JobNotes::read(&self.engine, &job, self.engine.defaults.query_timeout).await;
        let job = Steered::new(self, draft, notes.unwrap_or_else(|_| JobNotes::empty(&job)));
        job.retry(time, &records).await.map(drop)
    }

    /// Waits until the nodes' uptime is sure to show that they started before the order. Only then does a retry
    /// end their doubt.
    async fn outwait_start(&self, name: &LockName) -> Result<(), Error> {
        let inspection = self.inspect(name).await?;
        let waits = inspection.nodes().iter().map(|node| match node.uptime {
            Uptime::AtLeast(uptime) => UPTIME_ROUNDING.saturating_sub(uptime),
            _ => Duration::ZERO,
        });
        let wait = waits.max().unwrap_or_default();
        if !wait.is_zero() && matches!(inspection.state(), LockState::Free) {
            self.engine.clock.sleep(wait).await;
        }
        Ok(())
    }

    /// Returns the records of a job with a schedule, on all nodes that answer.
    async fn scheduled_records(&self, job: &LockName) -> Result<Vec<Record>, Error> {
        let names = ScheduledTime::names(job)?;
        let inspections = join_all(names.iter().map(|name| self.inspect(name))).await;

        let mut records = Vec::new();
        for (name, inspection) in names.iter().zip(inspections) {
            let inspection = inspection?;
            let failures = inspection.failures();
            if failures.len() > self.engine.quorum.tolerated() {
                let job = Some(job.clone());
                return Err(self.engine.no_quorum(job, Operation::Inspect, failures));
            }
            let answers = inspection.nodes().iter().map(|node| &node.answer);
            records.extend(answers.flatten().flatten().map(|holder| Record {
                name: name.clone(),
                holder: holder.clone(),
            }));
        }
        Ok(records)
    }

    /// Returns the records of a job with a period. That is only in their names, so this scans the keys.
    async fn marks(&self, job: &LockName) -> Result<Vec<Record>, Error> {
        let start = job.as_str().split(['*', '?', '[', '\\']).next();
        let pattern = format!("{}*{}*", start.unwrap_or_default(), Period::INFIX);
        let listing = self.list(&Search::matching(pattern)?).await?;

        let is_mark =
            |name| matches!(Period::job_of(name), Some((it, _, true)) if it == job.as_str());
        let marks = listing.locks.iter().filter(|lock| is_mark(&lock.name));
        let records = marks.flat_map(|lock| {
            lock.holders.iter().map(|holder| Record {
                name: lock.name.clone(),
                holder: holder.clone(),
            })
        });
        Ok(records.collect())
    }
}

/// A run record on some node.
struct Record {
    name: LockName,
    holder: Holder,
}

impl Record {
    fn time(&self) -> Option<ScheduledTime> {
        ScheduledTime::in_payload(self.holder.payload()?)
    }

    /// Returns how long the record keeps a job with a period from being due.
    fn wait(&self) -> Option<Duration> {
        let (_, period, _) = Period::job_of(&self.name)?;
        Some(period.wait(period.began(time_left(&self.holder))?, true))
    }
}

/// A job that is about to get an order.
struct Steered<'a> {
    redsync: &'a Redsync,
    draft: Draft,
    notes: JobNotes,
    /// Its records, if it has a period.
    marks: Vec<Record>,
}

impl<'a> Steered<'a> {
    async fn without_scan(redsync: &'a Redsync, name: &LockName) -> Result<Self, Error> {
        let engine = &redsync.engine;
        engine.defaults.check_name(name)?;
        let draft = Draft::read(engine, name).await?;
        let notes = JobNotes::read(engine, name, engine.defaults.query_timeout).await?;
        Ok(Self::new(redsync, draft, notes))
    }

    async fn read(redsync: &'a Redsync, name: &LockName) -> Result<Self, Error> {
        let mut job = Self::without_scan(redsync, name).await?;
        job.look_for_period().await?;
        Ok(job)
    }

    /// A job may have moved to a period, while its notes last.
    async fn look_for_period(&mut self) -> Result<(), Error> {
        if let Some(since) = self.notes.abandoned_since() {
            self.marks = self.redsync.marks(&self.notes.name).await?;
            self.marks
                .retain(|mark| mark.holder.since().is_none_or(|it| it > since));
        }
        if !self.marks.is_empty() {
            self.notes.drop_schedule();
        }
        Ok(())
    }

    fn new(redsync: &'a Redsync, draft: Draft, mut notes: JobNotes) -> Self {
        notes.set_order(draft.stored.clone(), draft.now);

        Self {
            redsync,
            draft,
            notes,
            marks: Vec::new(),
        }
    }

    /// A long pause outlasts the records of a job with a period.
    fn is_known(&self) -> bool {
        let was_paused = self.draft.stored.order.pause.is_some();
        was_paused || !self.marks.is_empty() || self.notes.to_job().is_some()
    }

    /// Makes the run of `records` due again.
    async fn retry(mut self, time: Option<u64>, records: &[Record]) -> Result<Ordered, Error> {
        let Draft { stored, now, .. } = &mut self.draft;
        for Record { holder, .. } in records {
            stored.order.remove(*now, token_id(holder.token()));
            stored.time_left = stored.time_left.max(time_left(holder));
        }
        stored.order.retry(*now, time);

        let (engine, now) = (&self.redsync.engine, *now);
        let mut ordered = self.write(time).await?;
        if ordered.next.is_none() && !records.is_empty() {
            ordered.next = Some(ordered.paused_until.unwrap_or(now));
            ordered.is_due = ordered.paused_until.is_none();
        }

        // The order has voided the records, but not for 0.3.0.
        let lease =
            |it: &Record| Some((it.name.clone(), Token::from_text(it.holder.token()).ok()?));
        let leases: Vec<_> = records.iter().filter_map(lease).collect();
        let removing = engine.ask_all(
            RequestKind::Release,
            engine.defaults.query_timeout,
            |node| {
                let leases = leases.clone();
                async move {
                    let release = |(name, token)| node.release(name, token, Succession::HandOver);
                    let releases = leases.iter().map(|(name, token)| release((name, token)));
                    join_all(releases)
                        .await
                        .into_iter()
                        .try_for_each(|it| it.map(drop))
                }
            },
        );
        removing.finish().await;
        Ok(ordered)
    }

    /// Stores the order, which is about the `scheduled` time.
    async fn write(&mut self, scheduled: Option<u64>) -> Result<Ordered, Error> {
        let (order, now) = (self.draft.stored.order, self.draft.now);
        let periods = self.marks.iter().filter_map(|it| Period::job_of(&it.name));
        let period = periods.map(|(_, period, _)| period.length()).max();
        // Calls count for a time until the next one, and the gaps of a schedule differ.
        let gap = period.or(self.notes.gap().map(|gap| gap * 2));
        // After a flush, the order must last until each machine with a copy has called.
        let gap = gap.unwrap_or(LONGEST);
        self.draft.write(gap).await?;

        self.notes.set_order(self.draft.stored.clone(), now);
        self.prolong_plan(order.end() + gap.as_secs()).await;

        let paused_until = order.paused_until(now);
        let next = self.notes.next_run().or_else(|| {
            let wait = self.marks.iter().filter_map(Record::wait).max();
            let due = now + wait.unwrap_or_default();
            (self.is_known()).then(|| due.max(paused_until.unwrap_or_default()))
        });
        Ok(Ordered {
            scheduled: scheduled.map(Duration::from_secs),
            paused_until,
            next,
            is_due: next.is_some_and(|next| next <= now),
            is_running: self.notes.holder.is_some(),
        })
    }

    /// Keeps the job on the list `until` then. Its notes would expire 30 days after the first time that is called off.
    async fn prolong_plan(&self, until: u64) {
        let (engine, notes) = (&self.redsync.engine, &self.notes);
        let (Some(plan), Some(schedule)) = (notes.current_plan(), notes.schedule()) else {
            return;
        };
        if notes.order.order.end() > plan.scheduled.until {
            let timeout = engine.defaults.query_timeout;
            let writer = NoteWriter::new(engine, &notes.name, plan.scheduled, timeout);
            // This may fail, like any note.
            let _ = writer.lasting_until(until).planned(schedule).await;
        }
    }
}

/// The longest pause, which is also the longest period.
const LONGEST: Duration = Duration::from_hours(1000 * 24);

/// A server's uptime is in whole seconds, the client takes one more off, and the order takes a moment.
const UPTIME_ROUNDING: Duration = Duration::from_secs(3);
