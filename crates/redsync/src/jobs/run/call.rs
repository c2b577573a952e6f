//! Defines what the steps of one call share: the job, the run that the call is for, and the time limits.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::Engine;
use crate::engine::patience::Patience;
use crate::engine::settings::AttemptConfig;
use crate::error::Error;
use crate::events;
use crate::jobs::store::JobStore;
use crate::jobs::store::snapshot::Snapshot;
use crate::jobs::{Once, local_record};
use crate::protocol::{
    LocalRecord, LostRuns, OwnerLabel, Registration, RequestTimeout, Run, ScheduledTime, Timeline,
};
use crate::wait::TryLimit;

/// One call of a job.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) job: Arc<Once>,
    pub(crate) run: Run,
    pub(crate) store: JobStore,
    /// The job's settings, with a token that was drawn for this value.
    pub(super) config: Arc<AttemptConfig>,
    /// The limit for queries. It never cuts the write of a run record short.
    pub(super) limit: TryLimit,
    /// True if the schedule has `L` or `#`, and the call came on a later day than its time. A new job then waits
    /// for its next time.
    pub(super) is_off_day: bool,
    /// True if a flush or an eviction raises no doubt, because it is another day, and the job may be new.
    pub(super) skips_loss_check: bool,
}

impl Call {
    /// Creates a call that arrives now.
    pub(crate) fn new(job: &Once) -> Result<Self, Error> {
        let (run, is_off_day) = job.run_at(job.wall_clock())?;
        let is_off_day = is_off_day && job.runs_if_unknown != Some(true);
        Ok(Self {
            is_off_day,
            skips_loss_check: is_off_day,
            ..Self::for_run(Arc::new(job.clone()), run)?
        })
    }

    pub(crate) fn for_run(job: Arc<Once>, run: Run) -> Result<Self, Error> {
        let engine = Arc::clone(&job.mutex.redsync.engine);
        let settings = job.lock().renew(false).settings()?;
        // A record has no fence, so the ticket is not used.
        let config = settings.config(engine.clock.wall_micros(), || {
            engine.node_clocks.time(&engine.clock, engine.clock.now())
        })?;

        // Fails if the job's name is too long to derive the names of its records.
        match run {
            Run::Periodic(period) => _ = period.record_of(&settings.name, u64::MAX)?,
            Run::Scheduled(_) => _ = ScheduledTime::names(&settings.name)?,
        }

        let owner = config
            .claim
            .token
            .owner()
            .and_then(|it| OwnerLabel::new(it).ok());
        Ok(Self {
            job,
            run,
            limit: settings.options.wait.first_try(engine.clock.now()),
            store: JobStore {
                job: settings.name.clone(),
                owner: owner.unwrap_or_else(|| engine.defaults.owner.clone()),
                timeout: config.timing.timeout,
                engine,
            },
            config: Arc::new(config),
            is_off_day: false,
            skips_loss_check: false,
        })
    }

    /// Returns the same call with a new token, and with a limit that counts from now.
    pub(super) fn renewed(&self) -> Result<Self, Error> {
        Ok(Self {
            is_off_day: self.is_off_day,
            skips_loss_check: self.skips_loss_check,
            ..Self::for_run(Arc::clone(&self.job), self.run)?
        })
    }

    pub(super) const fn engine(&self) -> &Arc<Engine> {
        &self.store.engine
    }

    /// Returns how long until this machine's wall clock shows `time`.
    pub(crate) fn time_until(&self, time: u64) -> Duration {
        Duration::from_secs(time).saturating_sub(self.job.wall_clock())
    }
}

/// # The whole job
impl Call {
    /// Reads the job with its entries, for which a call does not usually wait.
    pub(crate) async fn snapshot(&self, timeout: Duration) -> Result<Snapshot, Error> {
        let store = JobStore {
            timeout,
            ..self.store.clone()
        };
        let mut snapshot = Box::pin(store.snapshot()).await?;
        // A call may come slightly before its time.
        if let Run::Scheduled(time) = self.run {
            snapshot.runs.now = snapshot.runs.now.max(Duration::from_secs(time.time));
        }
        Ok(snapshot)
    }

    /// Returns the job's timeline under this caller's schedule, with its local record.
    pub(crate) fn timeline(&self, snapshot: &Snapshot) -> Timeline {
        let local = self.part_that_counts(self.job.local.load());
        snapshot.timeline_under(self.job.calendar(), local)
    }

    /// Stores `registration` on the nodes, and puts it into `snapshot`.
    pub(crate) async fn register(&self, registration: Registration, snapshot: &mut Snapshot) {
        if let Some(LostRuns::Unknown { .. }) = registration.lost {
            events::job_is_unknown(&self.store.job);
        }
        let registering = self.store.register(registration, &self.job.schedule, 0);
        snapshot.runs.registration = Box::pin(registering).await;
    }

    pub(super) fn part_that_counts(&self, local: LocalRecord) -> LocalRecord {
        let time = match self.run {
            Run::Scheduled(time) => Some(time),
            Run::Periodic(_) => None,
        };
        let mut local =
            local_record::part_that_counts(local, self.engine(), self.job.at_most_once, time);
        if self.job.runs_if_unknown == Some(true) {
            local.run = None;
        }
        local
    }
}

/// # Time limits
impl Call {
    /// Runs `step`, unless the limit comes first.
    pub(super) async fn within_limit<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        if self.limit.end().is_none() {
            return Some(step.await);
        }
        let deadline = self.engine().clock.now() + self.query_timeout();
        self.engine().reply_by(deadline, step).await
    }

    pub(super) fn expiry(&self) -> Duration {
        self.config.timing.expiry.as_duration()
    }

    /// Returns the timeout for all the requests of a query or a write to one node.
    pub(super) fn timeout(&self) -> Duration {
        self.config.timing.timeout * SEQUENTIAL_REQUESTS
    }

    pub(super) fn patience(&self) -> Option<Patience> {
        let patience = self.config.settings.patience(self.limit)?;
        Some(patience.for_round_trips(SEQUENTIAL_REQUESTS))
    }

    /// Returns the timeout for a query, which takes two round trips. It gets some time even at the limit, because
    /// the caller may already hold the lock.
    pub(super) fn query_timeout(&self) -> Duration {
        let round_trip = self
            .engine()
            .reply_timeout(&self.config.settings, self.limit);
        let min_timeout = (round_trip * 2).max(RequestTimeout::LEAST);
        let time_left = self.engine().time_until(self.limit.end());
        self.timeout().min(time_left.max(min_timeout))
    }
}

/// How many requests a query or a write sends to a node in sequence.
const SEQUENTIAL_REQUESTS: u32 = 6;
