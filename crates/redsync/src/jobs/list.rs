//! Reads what the nodes store about scheduled jobs: for each job its lock, its two run records, its
//! four notes and its order. [`job_state`](super::job_state) derives the job's state from them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::admin::inspect::LockState;
use crate::admin::list::Listing;
use crate::engine::Engine;
use crate::error::{Error, NodeError, Operation};
use crate::jobs::job_state::{Job, JobNotes, is_in_future};
use crate::jobs::notes::{Note, NoteKind, NoteWriter, is_job_note};
use crate::jobs::orders::StoredOrder;
use crate::node::{Look, Remedy, Search};
use crate::protocol::{InvalidOption, LockName, Order, ScheduledTime, token_id};
use crate::redsync::Redsync;
use crate::sync::join_all;

/// # Watching scheduled jobs
impl Redsync {
    /// Returns the scheduled job called `name`: its next time, and how its last
    /// attempts ended. Returns `None` if the nodes know no such job.
    ///
    /// The nodes forget a job when they lose their data, and 30 days after its next time. So a
    /// monitor must treat `None` as trouble.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), redsync::Error> {
    /// use std::time::Duration;
    /// use redsync::inspect::JobState;
    ///
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let state = redsync.job("lock:report").await?.map(|job| job.state(Duration::from_secs(300)));
    /// if !matches!(state, Some(JobState::Ok | JobState::Running)) {
    ///     println!("the report needs attention");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If the last attempt seems to have crashed, the call checks again after a second, because the
    /// outcome may still be on its way.
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] if too few nodes answer. [`Error::InvalidOption`] for an invalid name.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn job(&self, name: impl AsRef<str>) -> Result<Option<Job>, Error> {
        self.read_named_job(name.as_ref()).await?.pop().transpose()
    }

    /// Returns the [jobs](Self::job) whose names match `search`, sorted by name.
    ///
    /// A pattern with wildcards scans the nodes' keys, as [`list`](Self::list) does. A plain name
    /// does not, so it also works behind a proxy. A job whose name is the pattern's own text, such
    /// as `send[eu]`, matches too. If the nodes refuse the scan, that job is the only result.
    ///
    /// # Errors
    ///
    /// [`Error::NoQuorum`] if too few nodes answer. [`Error::InvalidOption`] if the jobs have more
    /// keys than a [`Listing`] holds; each has up to six.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn jobs(&self, search: &Search) -> Result<Vec<Job>, Error> {
        self.each_job(search).await?.into_iter().collect()
    }

    /// Returns the same jobs as [`jobs`](Self::jobs), with a separate error for each job whose keys
    /// hold other data. One such job then does not hide the others from a monitor.
    ///
    /// # Errors
    ///
    /// As for [`jobs`](Self::jobs).
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn each_job(&self, search: &Search) -> Result<Vec<Result<Job, Error>>, Error> {
        self.find_jobs(search, &mut Vec::new()).await
    }

    /// Does what [`each_job`](Self::each_job) does, and sets `omissions` to
    /// [those](Listing::omissions) of its scan. Only the `redsync` command uses this.
    #[doc(hidden)]
    pub async fn find_jobs(
        &self,
        search: &Search,
        omissions: &mut Vec<String>,
    ) -> Result<Vec<Result<Job, Error>>, Error> {
        let pattern = search.pattern.as_str();
        if !pattern.contains(['*', '?', '[', '\\']) {
            return self.read_named_job(pattern).await;
        }

        // The pattern's literal prefix narrows the scan.
        let start = pattern
            .split(['*', '?', '[', '\\'])
            .next()
            .unwrap_or_default();
        let listing = self
            .list(&Search::matching(format!("{start}*:done:at:[01]"))?)
            .await?;

        if listing.failures.len() > self.engine.quorum.tolerated() {
            // A proxy cannot scan, but the pattern may be a job's name.
            let is_refusal = |error: &NodeError| matches!(error, NodeError::Failed { .. });
            if listing.failures.iter().any(is_refusal)
                && let Ok(Some(job)) = self.job(pattern).await
            {
                return Ok(vec![Ok(job)]);
            }

            return Err(self
                .engine
                .no_quorum(None, Operation::Inspect, listing.failures));
        }
        if listing.is_cut {
            let reason = format!("the matching jobs have more than {} keys", Listing::MOST);
            return Err(InvalidOption::new("pattern", reason)
                .with_fix("use a narrower pattern")
                .into());
        }

        omissions.clone_from(&listing.omissions);
        let names = listing
            .locks
            .iter()
            .filter_map(|lock| NoteKind::job_of(&lock.name));
        let names: BTreeSet<&str> = names
            .filter(|name| *name == pattern || search.pattern.matches(name))
            .collect();
        let names: Vec<LockName> = names
            .into_iter()
            .filter_map(|name| LockName::new(name).ok())
            .collect();
        self.read_jobs(&names).await
    }

    /// Takes a retired job off the [list](Self::jobs) until it next starts. Its run record stays,
    /// so no time becomes due again. Returns false if the job was not on the list.
    ///
    /// # Errors
    ///
    /// As [`job`](Self::job).
    ///
    /// # Cancel safety
    ///
    /// If dropped midway, the job may be on the list or not.
    pub async fn forget_job(&self, name: impl AsRef<str>) -> Result<bool, Error> {
        let name = LockName::new(name)?;
        self.engine.defaults.check_name(&name)?;

        let timeout = self.engine.defaults.query_timeout;
        let notes = JobNotes::read(&self.engine, &name, timeout).await?;
        let Some((time, words)) = notes.to_job().and(notes.tombstone()) else {
            return Ok(false);
        };

        let writer = NoteWriter::new(&self.engine, &name, time, timeout);
        writer.write(NoteKind::Planned, &words).await?;
        Ok(true)
    }
}

impl Redsync {
    async fn read_named_job(&self, name: &str) -> Result<Vec<Result<Job, Error>>, Error> {
        let name = LockName::new(name)?;
        self.engine.defaults.check_name(&name)?;
        self.read_jobs(&[name]).await
    }

    async fn read_jobs(&self, names: &[LockName]) -> Result<Vec<Result<Job, Error>>, Error> {
        let all = self.settled_notes(names).await?.into_iter();
        let jobs = all.map(|notes| notes.map(|notes| notes.to_job()));
        Ok(jobs.filter_map(Result::transpose).collect())
    }

    /// Reads the notes of each job, and again if an outcome may be on its way.
    pub(super) async fn settled_notes(
        &self,
        names: &[LockName],
    ) -> Result<Vec<Result<JobNotes, Error>>, Error> {
        let mut all = self.read_notes_in_batches(names).await?;

        // An outcome is written concurrently with the lock's release, so a missing one may be on
        // its way.
        let mut suspects: Vec<_> = all
            .iter_mut()
            .flatten()
            .filter(|notes| notes.lacks_outcome())
            .collect();
        if !suspects.is_empty() {
            let clock = &self.engine.clock;
            clock.sleep(OUTCOME_DELAY).await;

            let names: Vec<LockName> = suspects.iter().map(|notes| notes.name.clone()).collect();
            for (first, second) in suspects
                .iter_mut()
                .zip(self.read_notes_in_batches(&names).await?)
            {
                let mut second = second?;
                if second.crashed_start().is_some() {
                    // A frequent job may be at the end of yet another attempt. Only the first one
                    // has had time to leave its outcome.
                    second.started = first.started.take();
                }
                **first = second;
            }
        }

        Ok(all)
    }

    async fn read_notes_in_batches(
        &self,
        names: &[LockName],
    ) -> Result<Vec<Result<JobNotes, Error>>, Error> {
        let mut all = Vec::with_capacity(names.len());
        for batch in names.chunks(BATCH_SIZE) {
            for notes in
                join_all(batch.iter().map(|name| {
                    JobNotes::read(&self.engine, name, self.engine.defaults.query_timeout)
                }))
                .await
            {
                match notes {
                    Err(error) if !is_about_other_data(&error) => return Err(error),
                    notes => all.push(notes),
                }
            }
        }
        Ok(all)
    }
}

/// Returns true if a key holds another type of data, which affects no other job.
fn is_about_other_data(error: &Error) -> bool {
    let is_wrong_type = |error: &NodeError| error.has_code("WRONGTYPE");
    matches!(error, Error::NoQuorum { nodes, .. } if nodes.iter().any(is_wrong_type))
}

fn is_denial(error: &Error) -> bool {
    let mut nodes = error.nodes().iter();
    nodes.any(|node| node.remedy() == Some(Remedy::Access))
}

impl JobNotes {
    /// Reads all keys of `job` in one round trip.
    pub(crate) async fn read(
        engine: &Arc<Engine>,
        job: &LockName,
        timeout: Duration,
    ) -> Result<Self, Error> {
        engine.enter_runtime()?;
        let now = Duration::from_micros(engine.clock.wall_micros());

        let record = async |index: usize| {
            let name = ScheduledTime::names(job).map(|names| names[index].clone());
            let snapshots = read_key(engine, job, name, timeout).await?;
            Ok::<_, Error>(latest_note(snapshots, |_| true))
        };

        // Notes for future times would hide all later ones. A record for such a time counts,
        // because it keeps the job from running.
        let note = async |kind: NoteKind| {
            let snapshots = read_key(engine, job, kind.name(job), timeout).await?;

            // This machine's clock may be the wrong one.
            let clocks = snapshots.iter().filter_map(|snapshot| snapshot.micros);
            let now = clocks.map(Duration::from_micros).fold(now, Duration::max);
            Ok::<_, Error>(latest_note(snapshots, |note| !is_in_future(note, now)))
        };

        // As for a call of the job, a key that cannot be read has no order.
        let order = async |index: usize| {
            let name = Order::names(job).map(|names| names[index].clone());
            let snapshots = match read_key(engine, job, name, timeout).await {
                Err(error) if is_about_other_data(&error) || is_denial(&error) => Vec::new(),
                snapshots => snapshots?,
            };
            let stored = |snapshot: &Look| StoredOrder::in_lease(snapshot.holder.as_ref());
            Ok::<_, Error>(StoredOrder::merged(snapshots.iter().map(stored)))
        };

        // An error must not drop the other requests, which would count as unanswered.
        let (lock, first_record, second_record, planned, started, succeeded, failed, orders) = tokio::join!(
            read_key(engine, job, Ok(job.clone()), timeout),
            record(0),
            record(1),
            note(NoteKind::Planned),
            note(NoteKind::Started),
            note(NoteKind::Succeeded),
            note(NoteKind::Failed),
            join_all([0, 1].map(order)),
        );

        let holders: Vec<_> = lock?.into_iter().map(|snapshot| snapshot.holder).collect();
        let answers: Vec<_> = holders.iter().map(Option::as_ref).collect();
        let holder = match LockState::from_answers(engine.quorum, &answers) {
            LockState::Held(holder) => Some(holder),
            LockState::Free => None,
            // A node that has the lease may be down or slow.
            LockState::Contended | LockState::Unknown => holders.into_iter().flatten().next(),
        };

        let order = StoredOrder::merged(orders.into_iter().collect::<Result<Vec<_>, _>>()?);
        let is_valid = |record: &Note| !order.order.voids(token_id(record.holder.token()));
        let records = [first_record?, second_record?].map(|record| record.filter(is_valid));
        Ok(Self {
            name: job.clone(),
            now,
            holder,
            has_earlier_record: records.iter().all(Option::is_some),
            record: records
                .into_iter()
                .flatten()
                .max_by_key(|record| record.scheduled.time),
            planned: planned?,
            started: started?,
            succeeded: succeeded?,
            failed: failed?,
            order,
        })
    }
}

/// Returns the latest of the nodes' notes that `counts`. An attempt's own outcome beats its crash.
fn latest_note(snapshots: Vec<Look>, counts: impl Fn(&Note) -> bool) -> Option<Note> {
    snapshots
        .into_iter()
        .filter_map(|snapshot| Note::parse(snapshot.holder?))
        .filter(counts)
        .max_by_key(|note| (note.scheduled.time, note.holder.since(), !note.is_crash()))
}

/// Returns what the first majority of nodes to reply stores under `name`. A slow minority delays
/// nothing.
async fn read_key(
    engine: &Arc<Engine>,
    job: &LockName,
    name: Result<LockName, InvalidOption>,
    timeout: Duration,
) -> Result<Vec<Look>, Error> {
    // A job whose name leaves no room for a note has none.
    let Some(name) = name
        .ok()
        .filter(|name| engine.defaults.check_name(name).is_ok())
    else {
        return Ok(Vec::new());
    };
    engine.connect(Some(&name)).await;

    let mut replies = engine.inspect(&name, engine.all_nodes(), timeout);
    if is_job_note(&name) || Order::job_of(&name).is_some() {
        replies = replies.may_be_denied();
    }

    let mut snapshots = Vec::new();
    let mut errors = Vec::new();
    while snapshots.len() < engine.quorum.majority() {
        match replies.next().await {
            Some((_, Ok(snapshot))) => snapshots.push(snapshot),
            Some((_, Err(error))) => errors.push(error),
            None => return Err(engine.no_quorum(Some(job.clone()), Operation::Inspect, errors)),
        }
    }

    engine.finish_soon(replies.finish());
    Ok(snapshots)
}

/// How many jobs are read concurrently. With more, their requests would queue up and time out.
const BATCH_SIZE: usize = 32;

/// How long the outcome of an attempt may take to arrive after its lock is free.
const OUTCOME_DELAY: Duration = Duration::from_secs(1);
