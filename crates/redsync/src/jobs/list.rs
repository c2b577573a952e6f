//! Lists the scheduled jobs. A scan finds their names, and then each job is read as one snapshot.

use std::collections::BTreeSet;

use super::job::Job;
use super::store::JobStore;
use super::store::snapshot::OUTCOME_DELAY;
use crate::admin::list::Listing;
use crate::error::{Error, NodeError, Operation};
use crate::node::Search;
use crate::protocol::{EntryKind, InvalidOption, LockName, ScheduledTime};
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
        self.read_jobs([name.as_ref()]).await?.pop().transpose()
    }

    /// Returns the [jobs](Self::job) whose names match `search`, sorted by name.
    ///
    /// A pattern with wildcards scans the nodes' keys, as [`list`](Self::list) does. An exact name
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
        if literal_start(pattern) == pattern {
            return self.read_jobs([pattern]).await;
        }

        let keys = Search::matching(format!("{}*:done:at:[01]", literal_start(pattern)))?;
        let listing = self.list(&keys).await?;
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
            .filter_map(|lock| scheduled_job_of(&lock.name));
        let names: BTreeSet<&str> = names
            .filter(|name| *name == pattern || search.pattern.matches(name))
            .filter(|name| LockName::new(name).is_ok())
            .collect();
        self.read_jobs(names).await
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
        let store = JobStore::for_operator(&self.engine, name.as_ref())?;
        let runs = store.snapshot().await?.complete()?.runs;
        let (Some(_), Some((time, attempt))) = (runs.baseline(), runs.tombstone()) else {
            return Ok(false);
        };
        store.forget(time, attempt).await?;
        Ok(true)
    }
}

impl Redsync {
    /// Reads the jobs with these `names`, and leaves out those that are not listed.
    async fn read_jobs(
        &self,
        names: impl IntoIterator<Item = &str>,
    ) -> Result<Vec<Result<Job, Error>>, Error> {
        let stores = names
            .into_iter()
            .map(|name| JobStore::for_operator(&self.engine, name));
        let stores = stores.collect::<Result<Vec<_>, _>>()?;

        let mut snapshots = Vec::with_capacity(stores.len());
        for batch in stores.chunks(BATCH_SIZE) {
            for snapshot in join_all(batch.iter().map(JobStore::snapshot)).await {
                match snapshot.and_then(|snapshot| snapshot.complete()) {
                    Err(error) if !is_about_other_data(&error) => return Err(error),
                    snapshot => snapshots.push(snapshot),
                }
            }
        }

        let mut suspects = Vec::new();
        for (store, snapshot) in stores.iter().zip(&mut snapshots) {
            match snapshot {
                Ok(snapshot) if snapshot.runs.lacks_outcome() => {
                    suspects.push((store, snapshot));
                }
                _ => {}
            }
        }
        if !suspects.is_empty() {
            self.engine.clock.sleep(OUTCOME_DELAY).await;
        }
        for batch in suspects.chunks_mut(BATCH_SIZE) {
            let mut reads = Vec::new();
            for (store, snapshot) in batch {
                reads.push(store.confirm_crash(snapshot));
            }
            join_all(reads)
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
        }

        let jobs = stores.into_iter().zip(snapshots);
        let jobs = jobs.map(|(store, snapshot)| Ok(Job::new(store.job, &snapshot?)));
        Ok(jobs.filter_map(Result::transpose).collect())
    }
}

/// Returns the part of `pattern` before its first special character. It narrows a scan.
pub(super) fn literal_start(pattern: &str) -> &str {
    pattern
        .split(['*', '?', '[', '\\'])
        .next()
        .unwrap_or_default()
}

/// Returns the job, if `name` is that of an entry, or of the run record of a scheduled time.
pub(super) fn scheduled_job_of(name: &LockName) -> Option<&str> {
    EntryKind::job_of(name).or(ScheduledTime::job_of(name))
}

/// Returns true if a key holds another type of data, which affects no other job.
fn is_about_other_data(error: &Error) -> bool {
    error.nodes().iter().any(|node| node.has_code("WRONGTYPE"))
}

/// How many jobs are read concurrently. With more, their requests would queue up and time out.
const BATCH_SIZE: usize = 32;
