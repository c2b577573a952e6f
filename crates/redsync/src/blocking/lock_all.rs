//! Acquires several locks at once, for programs without async.
//!
//! Each call runs the async `LockAll`'s method on redsync's thread, and wraps the resulting guards
//! in blocking ones.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Guard, Redsync, RuntimeThread, reconnect_and_extend};
use crate::error::{Error, Lost};
use crate::lock::fenced::{MaybeFence, Sealed};
use crate::lock::lease::Lease;
use crate::lock::release_request::{ReleaseRequest, release_requested};
use crate::options::{LockOptions, option_methods};
use crate::primitives::guards::{
    Guards as AsyncGuards, LostSignals, any, guards_methods, join_all,
};
use crate::primitives::lock_all::LockAll as AsyncLockAll;
use crate::protocol::{Fence, Instant};

/// # Several locks at once
impl Redsync {
    /// Returns the locks called `names`, to hold all of them at once; see
    /// [`redsync::Redsync::lock_all`](crate::Redsync::lock_all).
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let redsync = redsync::blocking::Redsync::connect(["memory:"])?;
    /// redsync.lock_all(["lock:account:7", "lock:account:3"]).run(|lost| {
    ///     // … prepare the transfer …
    ///     lost.check() // before the step that must not happen twice
    /// })??;
    /// # Ok(()) }
    /// ```
    pub fn lock_all(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> LockAll {
        LockAll {
            locks: self.redsync.lock_all(names),
            thread: Arc::clone(&self.thread),
        }
    }
}

/// Several locks by name, to acquire all or none. The blocking form of
/// [`redsync::LockAll`](crate::LockAll), with the same options.
#[derive(Clone)]
pub struct LockAll<F = ()> {
    locks: AsyncLockAll<F>,
    thread: Arc<RuntimeThread>,
}

/// # Running work under the locks
impl LockAll {
    /// Acquires all locks, calls `work`, and releases them; see
    /// [`redsync::LockAll::run`](crate::LockAll::run) and [`Guard::run`].
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(&self, work: impl FnOnce(&LostSignals) -> T) -> Result<T, Error> {
        self.lock()?.run_and_release(work)
    }

    /// Calls `work` like `run`, but returns `None` instead of waiting; see
    /// [`redsync::LockAll::try_run`](crate::LockAll::try_run).
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn try_run<T>(&self, work: impl FnOnce(&LostSignals) -> T) -> Result<Option<T>, Error> {
        self.try_lock()?
            .map(|held| held.run_and_release(work))
            .transpose()
    }
}

/// # Running work with fencing tokens
impl LockAll<Fence> {
    /// Acquires all locks, calls `work` with the fencing token of each name, and releases them; see
    /// [`redsync::LockAll::run`](crate::LockAll::run) and [`Guard::run`].
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(
        &self,
        work: impl FnOnce(BTreeMap<String, Fence>, &LostSignals) -> T,
    ) -> Result<T, Error> {
        self.lock()?.run_with_fences(work)
    }

    /// Calls `work` like `run`, but returns `None` instead of waiting; see
    /// [`redsync::LockAll::try_run`](crate::LockAll::try_run).
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn try_run<T>(
        &self,
        work: impl FnOnce(BTreeMap<String, Fence>, &LostSignals) -> T,
    ) -> Result<Option<T>, Error> {
        self.try_lock()?
            .map(|held| held.run_with_fences(work))
            .transpose()
    }
}

/// # Getting guards
impl<F: MaybeFence> LockAll<F> {
    /// Acquires all locks, and waits for them as the options say; see
    /// [`redsync::LockAll::lock`](crate::LockAll::lock).
    pub fn lock(&self) -> Result<Guards<F>, Error> {
        let guards = self.thread.wait_for(self.locks.for_this_thread().lock())?;
        Ok(Guards::new(guards, &self.thread))
    }

    /// Acquires all locks if they are free, and fails if one is taken; see
    /// [`redsync::LockAll::lock_now`](crate::LockAll::lock_now).
    pub fn lock_now(&self) -> Result<Guards<F>, Error> {
        let guards = self
            .thread
            .wait_for(self.locks.for_this_thread().lock_now())?;
        Ok(Guards::new(guards, &self.thread))
    }

    /// Acquires all locks if they are free; see
    /// [`redsync::LockAll::try_lock`](crate::LockAll::try_lock).
    pub fn try_lock(&self) -> Result<Option<Guards<F>>, Error> {
        let guards = self
            .thread
            .wait_for(self.locks.for_this_thread().try_lock())?;
        Ok(guards.map(|guards| Guards::new(guards, &self.thread)))
    }
}

/// # Fencing
impl LockAll {
    /// Gives each lock a [`Fence`]; see [`redsync::LockAll::fenced`](crate::LockAll::fenced).
    pub fn fenced(self) -> LockAll<Fence> {
        LockAll {
            locks: self.locks.fenced(),
            thread: self.thread,
        }
    }
}

option_methods!([F] LockAll<F>, locks.options);

/// # All options at once
impl<F: MaybeFence> LockAll<F> {
    /// Replaces all options of these locks with `options`.
    #[must_use]
    pub fn with(mut self, options: LockOptions) -> Self {
        self.locks = self.locks.with(options);
        self
    }
}

impl<F: fmt::Debug> fmt::Debug for LockAll<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.locks.fmt(f)
    }
}

/// Several held locks. The blocking form of [`redsync::Guards`](crate::Guards). Dropped guards
/// release in the background.
#[must_use = "guards that are dropped release their locks; bind them with `let _guards =`, \
              because `let _ =` drops them at once"]
pub struct Guards<F = ()> {
    /// In the order of their names.
    guards: Vec<Guard<F>>,
}

impl<F> Guards<F> {
    /// Wraps async guards in blocking ones that use `thread`.
    pub(super) fn new(guards: AsyncGuards<F>, thread: &Arc<RuntimeThread>) -> Self {
        let wrap = |guard| Guard::new(guard, thread);
        Self {
            guards: guards.into_vec().into_iter().map(wrap).collect(),
        }
    }

    /// Runs `work` on this thread if all locks are exclusive, and checks again when `work` returns.
    /// A closure cannot be interrupted: see [`Guard::run`].
    ///
    /// The work runs on this thread. Threads and child processes that it leaves running outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// [`Lost`] if a lock is lost before `work` starts or before it returns. In the second case,
    /// the result of `work` is dropped.
    pub fn run<T>(&self, work: impl FnOnce(&LostSignals) -> T) -> Result<T, Lost> {
        self.lost().run(work)
    }

    pub(super) fn run_and_release<T>(
        self,
        work: impl FnOnce(&LostSignals) -> T,
    ) -> Result<T, Error> {
        let output = self.run(work)?;
        crate::events::released_after_work(self.unlock());
        Ok(output)
    }

    /// Waits up to `within` for a request to release one of the locks; see
    /// [`Guard::release_requested`].
    pub fn release_requested(&self, within: Duration) -> Result<Option<ReleaseRequest>, Error> {
        let Some(first) = self.guards.first() else {
            return Ok(None);
        };

        let requests = self
            .iter()
            .map(|guard| release_requested(guard.guard.state()))
            .collect();
        first.wait_up_to(within, any(requests))
    }

    /// Extends all locks at once by their expiry; see
    /// [`redsync::Guards::extend`](crate::Guards::extend).
    pub fn extend(&self) -> Result<(), Error> {
        self.lost().check()?;
        let Some(Guard { thread, .. }) = self.guards.first() else {
            return Ok(());
        };

        let states: Vec<_> = self.iter().map(|guard| guard.guard.state()).collect();
        thread.wait_for(async move {
            let extending = states.into_iter().map(|state| {
                let expiry = state.config.timing.expiry;
                reconnect_and_extend(state, expiry)
            });
            join_all(extending).await.into_iter().collect()
        })
    }

    /// Releases all locks at once; see [`redsync::Guards::unlock`](crate::Guards::unlock).
    pub fn unlock(self) -> Result<(), Error> {
        let Some(thread) = self.guards.first().map(|guard| Arc::clone(&guard.thread)) else {
            return Ok(());
        };

        let guards = self
            .into_vec()
            .into_iter()
            .map(|guard| guard.guard.with_fence(()));
        thread.wait_for(AsyncGuards::new(guards.collect()).unlock())
    }
}

impl Guards<Fence> {
    fn run_with_fences<T>(
        self,
        work: impl FnOnce(BTreeMap<String, Fence>, &LostSignals) -> T,
    ) -> Result<T, Error> {
        let fences = self.fences();
        self.run_and_release(|lost| work(fences, lost))
    }
}

guards_methods!();
