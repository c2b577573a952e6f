//! Reads what the nodes store about scheduled jobs: for each job its lock, its two run records and
//! its four notes. [`job_state`](super::job_state) derives the job's state from them.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::admin::inspect::LockState;
use crate::admin::job_state::{Job, JobNotes, is_in_future};
use crate::admin::list::Listing;
use crate::error::{Error, Operation};
use crate::node::{Holder, Search};
use crate::primitives::once::notes::{Note, NoteKind, NoteWriter};
use crate::protocol::{InvalidOption, LockName, ScheduledTime};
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
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// use std::time::Duration;
    /// use redsync::inspect::JobState;
    ///
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let state = redsync.job("lock:report").await?.map(|job| job.state(Duration::from_secs(300)));
    /// if !matches!(state, Some(JobState::Ok | JobState::Running)) {
    ///     println!("the report needs attention");
    /// }
    /// # Ok::<(), redsync::Error>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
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
        let name = LockName::new(name)?;
        self.engine.defaults.check_name(&name)?;
        Ok(self.read_jobs(&[name]).await?.pop())
    }

    /// Returns the [jobs](Self::job) whose names match `search`, sorted by name.
    ///
    /// A pattern with wildcards scans the nodes' keys, as [`list`](Self::list) does. A plain name
    /// does not, so it also works behind a proxy.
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
        let pattern = search.pattern.as_str();
        if !pattern.contains(['*', '?', '[', '\\']) {
            return Ok(Vec::from_iter(self.job(pattern).await?));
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
            return Err(self
                .engine
                .no_quorum(None, Operation::Inspect, listing.failures));
        }
        if listing.is_cut {
            let reason = format!(
                "the matching jobs have more than {} keys; use a narrower pattern",
                Listing::MOST
            );
            return Err(InvalidOption::new("pattern", reason).into());
        }

        let names = listing
            .locks
            .iter()
            .filter_map(|lock| NoteKind::job_of(&lock.name));
        let names: BTreeSet<&str> = names.filter(|name| search.pattern.matches(name)).collect();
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

        let notes = self.read_notes(&name).await?;
        let Some((time, words)) = notes.to_job().and(notes.tombstone()) else {
            return Ok(false);
        };

        let writer = NoteWriter::new(&self.engine, &name, time, Self::QUERY_TIMEOUT);
        writer.write(NoteKind::Planned, &words).await?;
        Ok(true)
    }
}

impl Redsync {
    async fn read_jobs(&self, names: &[LockName]) -> Result<Vec<Job>, Error> {
        let mut all = self.read_notes_in_batches(names).await?;

        // An outcome is written concurrently with the lock's release, so a missing one may be on
        // its way.
        let mut suspects: Vec<_> = all
            .iter_mut()
            .filter(|notes| notes.crashed_start().is_some())
            .collect();
        if !suspects.is_empty() {
            let clock = &self.engine.clock;
            clock.sleep_until(clock.now() + OUTCOME_DELAY).await;

            let names: Vec<LockName> = suspects.iter().map(|notes| notes.name.clone()).collect();
            for (first, mut second) in suspects
                .iter_mut()
                .zip(self.read_notes_in_batches(&names).await?)
            {
                if second.crashed_start().is_some() {
                    // A frequent job may be at the end of yet another attempt. Only the first one
                    // has had time to leave its outcome.
                    second.started = first.started.take();
                }
                **first = second;
            }
        }

        Ok(all.iter().filter_map(JobNotes::to_job).collect())
    }

    async fn read_notes_in_batches(&self, names: &[LockName]) -> Result<Vec<JobNotes>, Error> {
        let mut all = Vec::with_capacity(names.len());
        for batch in names.chunks(BATCH_SIZE) {
            for notes in join_all(batch.iter().map(|name| self.read_notes(name))).await {
                all.push(notes?);
            }
        }
        Ok(all)
    }

    async fn read_notes(&self, job: &LockName) -> Result<JobNotes, Error> {
        self.engine.begin_call()?;
        let now = Duration::from_micros(self.engine.clock.wall_micros());

        let record = async |index: usize| {
            let name = ScheduledTime::names(job).map(|names| names[index].clone());
            self.read_note(job, name).await
        };

        // Notes for future times would hide all later ones. A record for such a time counts,
        // because it keeps the job from running.
        let note = async |kind: NoteKind| {
            let note = self.read_note(job, kind.name(job)).await?;
            Ok(note.filter(|note| !is_in_future(note, now)))
        };

        let (holders, first_record, second_record, planned, started, succeeded, failed) = tokio::try_join!(
            self.read_holders(job, job),
            record(0),
            record(1),
            note(NoteKind::Planned),
            note(NoteKind::Started),
            note(NoteKind::Succeeded),
            note(NoteKind::Failed),
        )?;

        let answers: Vec<_> = holders.iter().map(Option::as_ref).collect();
        let holder = match LockState::from_answers(self.engine.quorum, &answers) {
            LockState::Held(holder) => Some(holder),
            LockState::Free => None,
            // A node that has the lease may be down or slow.
            LockState::Contended | LockState::Unknown => holders.into_iter().flatten().next(),
        };

        let record = first_record
            .into_iter()
            .chain(second_record)
            .max_by_key(|record| record.scheduled.time);

        Ok(JobNotes {
            name: job.clone(),
            now,
            holder,
            record,
            planned,
            started,
            succeeded,
            failed,
        })
    }

    /// Returns the latest note of this name on a majority of the nodes.
    async fn read_note(
        &self,
        job: &LockName,
        name: Result<LockName, InvalidOption>,
    ) -> Result<Option<Note>, Error> {
        // A job whose name leaves no room for a note has none.
        let Some(name) = name
            .ok()
            .filter(|name| self.engine.defaults.check_name(name).is_ok())
        else {
            return Ok(None);
        };

        let holders = self.read_holders(job, &name).await?;
        let notes = holders.into_iter().flatten().filter_map(Note::parse);
        Ok(notes.max_by_key(|note| (note.scheduled.time, note.holder.since())))
    }

    /// Returns what the first majority of nodes to reply stores under `name`. A slow minority
    /// delays nothing.
    async fn read_holders(
        &self,
        job: &LockName,
        name: &LockName,
    ) -> Result<Vec<Option<Holder>>, Error> {
        let engine = &self.engine;
        engine.connect(Some(name)).await;

        let mut replies = engine.inspect(name, engine.all_nodes(), Self::QUERY_TIMEOUT);
        let mut holders = Vec::new();
        let mut errors = Vec::new();
        while holders.len() < engine.quorum.majority() {
            match replies.next().await {
                Some((_, Ok(snapshot))) => holders.push(snapshot.holder),
                Some((_, Err(error))) => errors.push(error),
                None => {
                    return Err(engine.no_quorum(Some(job.clone()), Operation::Inspect, errors));
                }
            }
        }

        engine.finish_in_background(false, replies.finish());
        Ok(holders)
    }
}

/// How many jobs are read concurrently. With more, their requests would queue up and time out.
const BATCH_SIZE: usize = 32;

/// How long the outcome of an attempt may take to arrive after its lock is free.
const OUTCOME_DELAY: Duration = Duration::from_secs(1);
