//! Several locks at once, for programs without async.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use super::{Guard, Redsync, RuntimeThread};
use crate::error::{Error, Lost};
use crate::lock::caller::Caller;
use crate::lock::fenced::MaybeFence;
use crate::lock::lease::Lease;
use crate::options::{LockOptions, option_methods};
use crate::protocol::{Fence, Instant};
use crate::several::guards::{Guards as AsyncGuards, LostSignals, any, guards_methods, together};
use crate::several::lock_all::LockAll as AsyncLockAll;

impl Redsync {
    /// The locks called `names`, to hold all of them at once; see [`redsync::Redsync::lock_all`](crate::Redsync::lock_all).
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let redsync = redsync::blocking::Redsync::connect(["memory:"])?;
    /// let guards = redsync.lock_all(["account:7", "account:3"]).lock()?;
    /// guards.run(|lost| {
    ///     // … prepare the transfer …
    ///     lost.check() // before the step that must not happen twice
    /// })??;
    /// guards.unlock()?;
    /// # Ok(()) }
    /// ```
    pub fn lock_all(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> LockAll {
        LockAll { locks: self.redsync.lock_all(names), thread: Arc::clone(&self.thread) }
    }
}

/// Several locks by name, to acquire all or none. The blocking form of [`redsync::LockAll`](crate::LockAll), with the same options.
#[derive(Clone)]
pub struct LockAll<F = ()> {
    locks: AsyncLockAll<F>,
    thread: Arc<RuntimeThread>,
}

option_methods!([F] LockAll<F>, locks.options);

impl LockAll {
    /// The same locks, with a [`Fence`] for each; see [`redsync::LockAll::fenced`](crate::LockAll::fenced).
    pub fn fenced(self) -> LockAll<Fence> {
        LockAll { locks: self.locks.fenced(), thread: self.thread }
    }
}

impl<F: MaybeFence> LockAll<F> {
    /// The same locks with `options` in place of all their options.
    #[must_use]
    pub fn with(mut self, options: LockOptions) -> Self {
        self.locks = self.locks.with(options);
        self
    }

    /// Acquires all locks, and waits for them as the options say; see [`redsync::LockAll::lock`](crate::LockAll::lock).
    pub fn lock(&self) -> Result<Guards<F>, Error> {
        let locks = self.locks.clone().for_caller(Caller::this_thread());
        let guards = self.thread.wait_for(async move { locks.lock().await })?;
        Ok(Guards::of(guards, &self.thread))
    }

    /// Acquires all locks if they are free; see [`redsync::LockAll::try_lock`](crate::LockAll::try_lock).
    pub fn try_lock(&self) -> Result<Option<Guards<F>>, Error> {
        let locks = self.locks.clone().for_caller(Caller::this_thread());
        let guards = self.thread.wait_for(async move { locks.try_lock().await })?;
        Ok(guards.map(|guards| Guards::of(guards, &self.thread)))
    }
}

impl<F: fmt::Debug> fmt::Debug for LockAll<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.locks.fmt(f)
    }
}

/// Several held locks. The blocking form of [`redsync::Guards`](crate::Guards). Dropped guards release in the background.
#[must_use = "guards that are dropped release their locks"]
pub struct Guards<F = ()> {
    /// In the order of their names.
    guards: Vec<Guard<F>>,
}

impl<F> Guards<F> {
    /// The same guards for callers without async, on redsync's `thread`.
    pub(super) fn of(guards: AsyncGuards<F>, thread: &Arc<RuntimeThread>) -> Self {
        let held = |guard| Guard { guard, thread: Arc::clone(thread) };
        Self { guards: guards.into_vec().into_iter().map(held).collect() }
    }

    /// Runs `work` on this thread if all locks are exclusive, and checks again when `work` returns. A closure cannot be interrupted:
    /// see [`Guard::run`].
    ///
    /// # Errors
    ///
    /// [`Lost`] if a lock is lost before `work` starts or before it returns. In the second case, the result of `work` is dropped.
    pub fn run<T>(&self, work: impl FnOnce(&LostSignals) -> T) -> Result<T, Lost> {
        let lost = self.lost();
        lost.check()?;
        let output = work(&lost);
        lost.check().map(|()| output)
    }

    /// Extends all locks at once by their expiry; see [`redsync::Guards::extend`](crate::Guards::extend).
    pub fn extend(&self) -> Result<(), Error> {
        self.lost().check()?;
        let Some(Guard { thread, .. }) = self.guards.first() else { return Ok(()) };
        let leases: Vec<_> = self.iter().map(|guard| guard.guard.leases()).collect();
        thread.wait_for(async move {
            let extending = leases.iter().map(|leases| leases.extend(leases.config.timing.expiry));
            together(extending).await.into_iter().collect()
        })
    }

    /// Releases all locks at once; see [`redsync::Guards::unlock`](crate::Guards::unlock).
    pub fn unlock(self) -> Result<(), Error> {
        let Some(thread) = self.guards.first().map(|guard| Arc::clone(&guard.thread)) else { return Ok(()) };
        let guards = self.into_vec().into_iter().map(|guard| guard.guard.with_fence(()));
        thread.wait_for(AsyncGuards::of(guards.collect()).unlock())
    }
}

guards_methods!();
