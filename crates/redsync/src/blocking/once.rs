//! A job that runs once in each period, for programs without async.

use std::sync::Arc;
use std::time::Duration;

use super::{Guard, Redsync, RuntimeThread};
use crate::error::{Error, Lost};
use crate::lock::lost::LostSignal;
use crate::options::LockOptions;
use crate::several::once::{Guess, LastRun, Once as AsyncOnce, Record};

/// A job that runs once in each period, over all machines. The blocking form of [`redsync::Once`](crate::Once).
///
/// ```
/// use std::time::Duration;
/// use redsync::blocking::Redsync;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let redsync = Redsync::connect(["memory:"])?;
/// if let Some(turn) = redsync.once("report", Duration::from_secs(15 * 60)).begin()? {
///     turn.run(|_lost| { /* … make the report … */ })?;
///     turn.finish()?;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a job does nothing until it begins"]
pub struct Once {
    once: AsyncOnce,
    thread: Arc<RuntimeThread>,
}

impl Redsync {
    /// The job called `name`, which runs once in each `period`; see [`redsync::Redsync::once`](crate::Redsync::once).
    pub fn once(&self, name: impl AsRef<str>, period: Duration) -> Once {
        Once { once: self.redsync.once(name, period), thread: Arc::clone(&self.thread) }
    }
}

impl Once {
    /// The same job with `options` for its lock; see [`redsync::Once::with`](crate::Once::with).
    pub fn with(self, options: LockOptions) -> Self {
        Self { once: self.once.with(options), ..self }
    }

    /// Records the job before it begins; see [`redsync::Once::at_most_once`](crate::Once::at_most_once).
    pub fn at_most_once(self) -> Self {
        Self { once: self.once.at_most_once(), ..self }
    }

    /// What to do if nobody knows whether the job has run; see [`redsync::Once::run_if_unknown`](crate::Once::run_if_unknown).
    pub fn run_if_unknown(self, runs: bool) -> Self {
        Self { once: self.once.run_if_unknown(runs), ..self }
    }

    /// Waits for the caller's turn; see [`redsync::Once::begin`](crate::Once::begin).
    pub fn begin(&self) -> Result<Option<Turn>, Error> {
        let once = self.once.clone();
        let turn = self.thread.wait_for(async move { once.begin().await })?;
        Ok(turn.map(|turn| {
            let (guard, record) = turn.into_parts();
            Turn { guard: Guard { guard, thread: Arc::clone(&self.thread) }, record }
        }))
    }

    /// True if the job has run, and is not due again; see [`redsync::Once::is_done`](crate::Once::is_done).
    pub fn is_done(&self) -> Result<bool, Error> {
        let once = self.once.clone();
        self.thread.wait_for(async move { once.is_done().await })
    }

    /// Returns the run because of which the job is not due now; see [`redsync::Once::last_run`](crate::Once::last_run).
    pub fn last_run(&self) -> Result<Option<LastRun>, Error> {
        let once = self.once.clone();
        self.thread.wait_for(async move { once.last_run().await })
    }
}

/// The right to do a job in one period. The blocking form of [`redsync::Turn`](crate::Turn).
#[derive(Debug)]
#[must_use = "a turn that is dropped leaves the job to the next caller"]
pub struct Turn {
    guard: Guard,
    record: Record,
}

impl Turn {
    /// The lock that the job runs under.
    pub const fn guard(&self) -> &Guard {
        &self.guard
    }

    /// The time that the caller came for; see [`redsync::Turn::scheduled`](crate::Turn::scheduled).
    pub fn scheduled(&self) -> Duration {
        self.record.scheduled
    }

    /// Why the caller has the turn although the job may have run; see [`redsync::Turn::guess`](crate::Turn::guess).
    pub const fn guess(&self) -> Option<Guess> {
        self.record.guess
    }

    /// Runs `work` on this thread; see [`Guard::run`].
    pub fn run<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Lost> {
        self.guard.run(work)
    }

    /// Records that the job has run, and releases the lock; see [`redsync::Turn::finish`](crate::Turn::finish).
    pub fn finish(self) -> Result<(), Error> {
        let Self { guard, record } = self;
        guard.thread.wait_for(async move { record.write().await })?;
        guard.unlock()
    }
}
