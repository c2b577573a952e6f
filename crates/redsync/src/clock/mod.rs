//! Provides monotonic time that counts suspended time, and two clocks for tests: one that a test
//! advances by hand, and one that follows tokio's.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), redsync::Error> {
//! use std::time::Duration;
//! use redsync::Redsync;
//! use redsync::clock::DrivenClock;
//!
//! let clock = DrivenClock::new();
//! let redsync = Redsync::builder().urls(["memory:"]).clock(clock.clone()).build()?;
//! let guard = redsync.mutex("report").renew(false).lock().await?;
//! clock.advance(Duration::from_secs(8));
//! assert!(!guard.is_valid());
//! # Ok(())
//! # }
//! ```

mod driven;
pub(crate) mod node;
mod runtime;
#[cfg(feature = "_simulated-network")]
pub(crate) mod simulated;
mod system;

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, pending};
use std::pin::Pin;
use std::task::Waker;
use std::time::Duration;

pub use self::driven::DrivenClock;
pub use self::runtime::TokioClock;
pub use self::system::SystemClock;
pub use crate::protocol::Instant;

/// A sleep on a [`Clock`]. It borrows nothing, so it can move into a task.
pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The clock that redsync reads and sleeps on. It alone decides whether a lock is valid.
///
/// SAFETY RULE (protocol §2): [`now`](Clock::now) is monotonic, counts the time that the machine is
/// suspended, and is not the wall clock. Use [`SystemClock`]. Other clocks are for tests and
/// simulations.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Instant;

    /// Returns the wall-clock time, in microseconds since 1970. It orders waiters by their arrival.
    /// It never decides whether a lock is valid.
    fn wall_micros(&self) -> u64;

    /// Completes when [`now`](Clock::now) is at or past `deadline`, and never before. If the
    /// deadline passes while the machine is suspended, the sleep completes as soon as the machine
    /// resumes.
    fn sleep_until(&self, deadline: Instant) -> Sleep;

    /// Returns false if the wall clock never jumps, so that a long sleep need not read it
    /// repeatedly.
    #[doc(hidden)]
    fn may_be_set(&self) -> bool {
        true
    }

    /// Returns false if every sleep on this clock ends by itself.
    #[doc(hidden)]
    fn may_stand_still(&self) -> bool {
        true
    }
}

impl dyn Clock {
    pub(crate) fn sleep(&self, pause: Duration) -> Sleep {
        self.sleep_until(self.now() + pause)
    }

    /// Sleeps until `end`. If this clock is a test's and stands still, wakes after `limit` of real time.
    pub(crate) fn sleep_at_most(
        &self,
        end: Instant,
        limit: Duration,
    ) -> impl Future<Output = ()> + use<> {
        let (pause, deadline) = (self.sleep_until(end), self.system_deadline(limit));
        async move { _ = timeout_at(&SystemClock, deadline, pause).await }
    }

    /// Returns when a wait of `limit` must end by the [`SystemClock`], in case this clock is a test's
    /// and stands still.
    pub(crate) fn system_deadline(&self, limit: Duration) -> Option<Instant> {
        self.may_stand_still().then(|| SystemClock.now() + limit)
    }
}

/// Runs `work` until `end`, if there is one. Returns `None` if `end` is reached first.
pub(crate) async fn timeout_at<W: Future>(
    clock: &dyn Clock,
    end: Option<Instant>,
    work: W,
) -> Option<W::Output> {
    let timeout = async {
        match end {
            Some(end) => clock.sleep_until(end).await,
            None => pending().await,
        }
    };

    tokio::select! {
        biased;
        output = work => Some(output),
        () = timeout => None,
    }
}

/// The tasks that sleep on a clock, in the order of their deadlines.
///
/// Every method returns the wakers that it removes. The caller wakes or drops them after it has
/// released its lock, because dropping a waker may drop a task with other sleeps.
#[derive(Debug, Default)]
struct Sleepers {
    next: u64,
    wakers: BTreeMap<Sleeper, Waker>,
}

/// One sleep that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sleeper {
    deadline: Instant,
    number: u64,
}

impl Sleepers {
    /// Makes `waker` the one that `sleeper` wakes at `deadline`. Adds the sleeper if it is new or
    /// was removed.
    fn set(
        &mut self,
        sleeper: &mut Option<Sleeper>,
        deadline: Instant,
        waker: &Waker,
    ) -> Option<Waker> {
        let Some(sleeper) = *sleeper else {
            self.next += 1;
            let number = self.next;
            let new = sleeper.insert(Sleeper { deadline, number });
            return self.wakers.insert(*new, waker.clone());
        };

        match self.wakers.get_mut(&sleeper) {
            Some(stored) if stored.will_wake(waker) => None,
            Some(stored) => Some(std::mem::replace(stored, waker.clone())),
            None => self.wakers.insert(sleeper, waker.clone()),
        }
    }

    fn remove(&mut self, sleeper: Sleeper) -> Option<Waker> {
        self.wakers.remove(&sleeper)
    }

    /// Removes the sleepers whose deadline is not after `now`.
    fn remove_due(&mut self, now: Instant) -> Vec<Waker> {
        let mut due = Vec::new();
        while let Some(first) = self.wakers.first_entry()
            && first.key().deadline <= now
        {
            due.push(first.remove());
        }
        due
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.wakers.keys().next().map(|sleeper| sleeper.deadline)
    }
}
