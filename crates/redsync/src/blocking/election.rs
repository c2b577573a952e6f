//! Provides an election, for programs without async.
//!
//! Redsync's thread runs the campaign. The leader's work runs on the caller's thread.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Guard, Redsync, RuntimeThread};
use crate::error::{Error, Lost};
use crate::lock::lost::LostSignal;
use crate::options::{LockOptions, option_methods};
use crate::primitives::election::{
    Election as AsyncElection, LeaderState, Leadership as AsyncLeadership,
    Observer as AsyncObserver, TermLog,
};
use crate::primitives::stop::Stop;
use crate::protocol::Fence;

/// An election by name. The blocking form of [`redsync::Election`](crate::Election), with the same
/// options.
///
/// ```
/// use redsync::blocking::Redsync;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # fn plan(_: redsync::Fence) -> std::io::Result<()> { Ok(()) }
/// let redsync = Redsync::connect(["memory:"])?;
/// redsync.election("lock:scheduler").owner("10.0.0.7:8080").lead(|leadership, lost| {
///     while lost.is_valid() {
///         plan(leadership.term())?; // one short step of the work
/// #       break;
///     }
///     Ok::<_, std::io::Error>(())
/// })??; // the lock's error, then the work's
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Election {
    election: AsyncElection,
    thread: Arc<RuntimeThread>,
}

/// # Leader election
impl Redsync {
    /// Returns the election called `name`; see
    /// [`redsync::Redsync::election`](crate::Redsync::election).
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        Election {
            election: self.redsync.election(name),
            thread: Arc::clone(&self.thread),
        }
    }
}

/// # Leading
impl Election {
    /// Calls `work` when this candidate leads, and returns its result; see
    /// [`redsync::Election::lead`](crate::Election::lead).
    ///
    /// **A closure cannot be interrupted.** `work` must check its [`LostSignal`] between short
    /// steps, and return once the leadership is lost. Its result is then dropped, and the candidate
    /// campaigns again. Until `work` returns, it overlaps with the next leader.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn lead<T>(&self, mut work: impl FnMut(&Leadership, &LostSignal) -> T) -> Result<T, Error> {
        loop {
            let election = self.election.clone();
            let won = self
                .thread
                .wait_for(async move { election.campaign_through_outages().await })?;
            if let Ok(output) = Leadership::new(won, &self.thread).serve(&mut work) {
                return Ok(output);
            }
        }
    }

    /// Leads like [`lead`](Election::lead), until `stop` completes; see
    /// [`redsync::Election::lead_until`](crate::Election::lead_until). The work can check for the
    /// stop with [`Leadership::stop_requested`].
    ///
    /// Redsync's thread polls `stop`. To stop from another thread, pass the receiver of a
    /// `tokio::sync::oneshot` channel.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn lead_until<T>(
        &self,
        stop: impl Future + Send + 'static,
        mut work: impl FnMut(&Leadership, &LostSignal) -> T,
    ) -> Result<Option<T>, Error> {
        let (stop, _relay) = self.thread.stop_after(stop);
        loop {
            let election = self.election.clone();
            let stop = stop.clone();
            let won = self
                .thread
                .wait_for(async move { election.campaign_unless_stopped(&stop).await })?;
            let Some(won) = won else { return Ok(None) };

            if let Ok(output) = Leadership::new(won, &self.thread).serve(&mut work) {
                return Ok(Some(output));
            }
        }
    }

    /// Waits until this candidate leads; see
    /// [`redsync::Election::campaign`](crate::Election::campaign).
    pub fn campaign(&self) -> Result<Leadership, Error> {
        let leadership = self.thread.wait_for(self.election.campaign())?;
        Ok(Leadership::new(leadership, &self.thread))
    }
}

/// # Learning who leads
impl Election {
    /// Returns an [`Observer`], which reports who leads.
    pub fn observe(&self) -> Observer {
        Observer {
            observer: self.election.observe(),
            thread: Arc::clone(&self.thread),
        }
    }
}

option_methods!([] Election, election.mutex.options);

/// # All options at once
impl Election {
    /// Replaces all of this election's options with `options`.
    #[must_use]
    pub fn with(self, options: LockOptions) -> Self {
        Self {
            election: self.election.with(options),
            ..self
        }
    }
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.election.fmt(f)
    }
}

/// The right to lead for one term. The blocking form of [`redsync::Leadership`](crate::Leadership).
#[derive(Debug)]
#[must_use = "a leadership that is dropped ends; bind it with `let _leadership =`, \
              because `let _ =` drops it at once"]
pub struct Leadership {
    log: TermLog,
    guard: Guard<Fence>,
    stop: Stop,
}

impl Leadership {
    fn new(won: AsyncLeadership, thread: &Arc<RuntimeThread>) -> Self {
        Self {
            log: won.log,
            guard: Guard::new(won.guard, thread),
            stop: won.stop,
        }
    }
}

/// # While leading
impl Leadership {
    /// Returns the number of this term; see [`redsync::Leadership::term`](crate::Leadership::term).
    pub const fn term(&self) -> Fence {
        self.guard.fence()
    }

    /// Waits up to `within` for the `stop` future of [`Election::lead_until`], and returns true if
    /// it has completed. The work should then finish and return.
    pub fn stop_requested(&self, within: Duration) -> bool {
        let stop = self.stop.clone();
        let requested = self
            .guard
            .wait_up_to(within, async move { stop.requested().await });
        !matches!(requested, Ok(None))
    }

    /// Does `work` for this term, and then resigns.
    fn serve<T>(self, work: impl FnOnce(&Self, &LostSignal) -> T) -> Result<T, Lost> {
        let output = self.run(|lost| work(&self, lost))?;
        self.log.end_with_work(&self.stop);

        // The work is done. If the nodes do not answer now, the next candidate leads after the
        // expiry.
        let _ = self.guard.unlock();
        Ok(output)
    }

    /// Returns the lock behind the leadership.
    pub const fn guard(&self) -> &Guard<Fence> {
        &self.guard
    }
}

/// # After `campaign`
impl Leadership {
    /// Runs `work` on this thread; see [`Guard::run`].
    ///
    /// The work runs on this thread. Threads and child processes that it leaves running outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Lost> {
        self.guard.run(work)
    }

    /// Ends the leadership; see [`redsync::Leadership::resign`](crate::Leadership::resign).
    pub fn resign(self) -> Result<(), Error> {
        self.log.resign();
        self.guard.unlock()
    }
}

/// Reports who leads. The blocking form of
/// [`redsync::inspect::Observer`](crate::inspect::Observer).
#[must_use = "an observer asks nothing until `next` is called"]
pub struct Observer {
    observer: AsyncObserver,
    thread: Arc<RuntimeThread>,
}

impl Observer {
    /// Sets the interval at which to poll the nodes: 10 ms or more. Default: 1 s.
    pub fn every(self, interval: Duration) -> Self {
        Self {
            observer: self.observer.every(interval),
            ..self
        }
    }

    /// Waits until the answer differs from the last one; see
    /// [`redsync::inspect::Observer::next`](crate::inspect::Observer::next).
    #[expect(
        clippy::should_implement_trait,
        reason = "it never ends, and its errors do not end it"
    )]
    pub fn next(&mut self) -> Result<LeaderState, Error> {
        let mut observer = self.observer.clone();
        let (observer, state) = self.thread.wait_for(async move {
            let state = observer.next().await?;
            Ok((observer, state))
        })?;
        self.observer = observer;
        Ok(state)
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.observer.fmt(f)
    }
}
