//! Implements the `run` methods of `LockAll` and `Semaphore`, which acquire, work and release in
//! one call.
//!
//! Each one acquires `Guards` and lets them run the work. The fenced forms also pass the fences to
//! the work.

use std::collections::BTreeMap;

use crate::error::Error;
use crate::lock::pinned_work::pinned;
use crate::primitives::guards::{Guards, LostSignals};
use crate::primitives::lock_all::LockAll;
use crate::primitives::semaphore::{Permit, Semaphore};
use crate::protocol::Fence;

/// # Running work under the locks
impl LockAll {
    /// Acquires all locks as [`lock`](LockAll::lock) does, [runs](Guards::run) `work` under them,
    /// and releases them. Returns the work's result even if the release fails, as
    /// [`Mutex::run`](crate::Mutex::run) does.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn transfer() -> std::io::Result<()> { Ok(()) }
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// redsync.lock_all(["lock:account:7", "lock:account:3"]).run(async { transfer().await }).await??;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// **Pass an `async` block.** The work is first polled under the lock, but Rust evaluates the
    /// argument before this call. Tasks, threads and child processes that it starts can outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`lock`](LockAll::lock), and [`Error::Lost`] if a lock is lost before the work
    /// completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`, and releases the locks.
    pub fn run<W: Future>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<W::Output, Error>> + use<W> {
        let acquiring = self.lock();
        async move { acquiring.await?.run_and_release(pinned!(work)).await }
    }

    /// As [`run`](LockAll::run) if all locks are free. If one is taken, returns `None` at once, and
    /// `work` is not polled.
    ///
    /// **Pass an `async` block.** The work is first polled under the lock, but Rust evaluates the
    /// argument before this call. Tasks, threads and child processes that it starts can outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](LockAll::try_lock), and [`Error::Lost`] if a lock is lost before the
    /// work completes.
    ///
    /// # Cancel safety
    ///
    /// As [`run`](LockAll::run).
    pub fn try_run<W: Future>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<Option<W::Output>, Error>> + use<W> {
        let trying = self.try_lock();
        async move {
            let Some(guards) = trying.await? else {
                return Ok(None);
            };
            guards.run_and_release(pinned!(work)).await.map(Some)
        }
    }

    /// As [`run`](LockAll::run), for work that blocks; see
    /// [`Mutex::run_blocking`](crate::Mutex::run_blocking).
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let all = redsync.lock_all(names);` and `all.run_blocking(work)`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`lock`](LockAll::lock), and [`Error::Lost`] if a lock is lost before the work
    /// returns.
    ///
    /// # Cancel safety
    ///
    /// Once the locks are acquired, dropping the future does not stop `work`. The locks are
    /// released when it returns.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LostSignals) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let work = Box::new(work);
        self.lock().await?.run_on_thread_and_release(work).await
    }
}

/// # Running work with fencing tokens
impl LockAll<Fence> {
    /// Works like the unfenced `run`, but passes each lock's fencing token to the work, keyed by
    /// the lock's name.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let update = |_account: u32, _fence: redsync::Fence| Ok::<_, std::io::Error>(());
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let accounts = redsync.lock_all(["lock:account:7", "lock:account:3"]).fenced();
    /// accounts.run(|fences| async move {
    ///     update(7, fences["lock:account:7"])?;
    ///     update(3, fences["lock:account:3"])
    /// }).await??;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let all = redsync.lock_all(names).fenced();` and `all.run(work)`.
    ///
    /// The work is called only once the lock is held. Tasks, threads and child processes that it
    /// starts can outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`lock`](LockAll::lock), and [`Error::Lost`] if a lock is lost before the work
    /// completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, and releases the locks.
    pub async fn run<W: Future>(
        &self,
        work: impl FnOnce(BTreeMap<String, Fence>) -> W,
    ) -> Result<W::Output, Error> {
        let guards = self.lock().await?;
        let fences = guards.fences();
        guards.lost().check()?;
        guards.run_and_release(pinned!(work(fences))).await
    }

    /// Works like the unfenced `try_run`, but passes each lock's fencing token to the work, keyed
    /// by the lock's name.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let all = redsync.lock_all(names).fenced();` and `all.try_run(work)`.
    ///
    /// The work is called only once the lock is held. Tasks, threads and child processes that it
    /// starts can outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](LockAll::try_lock), and [`Error::Lost`] if a lock is lost before the
    /// work completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, and releases the locks.
    pub async fn try_run<W: Future>(
        &self,
        work: impl FnOnce(BTreeMap<String, Fence>) -> W,
    ) -> Result<Option<W::Output>, Error> {
        let Some(guards) = self.try_lock().await? else {
            return Ok(None);
        };

        let fences = guards.fences();
        guards.lost().check()?;
        Ok(Some(guards.run_and_release(pinned!(work(fences))).await?))
    }

    /// Works like the unfenced `run_blocking`, but also passes each lock's fencing token to the
    /// work, keyed by the lock's name.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let all = redsync.lock_all(names).fenced();` and `all.run_blocking(work)`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`lock`](LockAll::lock), and [`Error::Lost`] if a lock is lost before the work
    /// returns.
    ///
    /// # Cancel safety
    ///
    /// Once the locks are acquired, dropping the future does not stop `work`. The locks are
    /// released when it returns.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(BTreeMap<String, Fence>, &LostSignals) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let work = Box::new(work);
        let guards = self.lock().await?;
        let fences = guards.fences();
        guards
            .run_on_thread_and_release(move |lost| work(fences, lost))
            .await
    }
}

/// # Running work in a slot
impl Semaphore {
    /// Waits for a permit, [runs](Permit::run) `work` under it, and releases it. Returns the work's
    /// result even if the release fails, as [`Mutex::run`](crate::Mutex::run) does.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn render() -> std::io::Result<()> { Ok(()) }
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// redsync.semaphore("lock:render", 3).run(async { render().await }).await??; // beside two others at most
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// **Pass an `async` block.** The work is first polled under the lock, but Rust evaluates the
    /// argument before this call. Tasks, threads and child processes that it starts can outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Semaphore::acquire), and [`Error::Lost`] if the permit is lost before
    /// the work completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`, and releases the permit.
    pub fn run<W: Future>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<W::Output, Error>> + use<W> {
        let acquiring = self.acquire();
        async move {
            let guards = acquiring.await?.into_guards();
            guards.run_and_release(pinned!(work)).await
        }
    }

    /// As [`run`](Semaphore::run) if a slot is free. If all are taken, returns `None` at once, and
    /// `work` is not polled.
    ///
    /// **Pass an `async` block.** The work is first polled under the lock, but Rust evaluates the
    /// argument before this call. Tasks, threads and child processes that it starts can outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_acquire`](Semaphore::try_acquire), and [`Error::Lost`] if the permit is lost
    /// before the work completes.
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Semaphore::run).
    pub fn try_run<W: Future>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<Option<W::Output>, Error>> + use<W> {
        let trying = self.try_acquire();
        async move {
            let Some(permit) = trying.await? else {
                return Ok(None);
            };
            let guards = permit.into_guards();
            guards.run_and_release(pinned!(work)).await.map(Some)
        }
    }

    /// As [`run`](Semaphore::run), for work that blocks; see
    /// [`Mutex::run_blocking`](crate::Mutex::run_blocking).
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let pool = redsync.semaphore(name, slots);` and `pool.run_blocking(work)`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Semaphore::acquire), and [`Error::Lost`] if the permit is lost before
    /// the work returns.
    ///
    /// # Cancel safety
    ///
    /// Once the permit is acquired, dropping the future does not stop `work`. The permit is
    /// released when it returns.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LostSignals) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let work = Box::new(work);
        let guards = self.acquire().await?.into_guards();
        guards.run_on_thread_and_release(work).await
    }
}

/// # Running work with a fencing token
impl Semaphore<Fence> {
    /// Works like the unfenced `run`, but passes the slot and its fencing token to the work:
    /// `run(|slot, fence| async move { … })`.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let pool = redsync.semaphore(name, slots).fenced();` and `pool.run(work)`.
    ///
    /// The work is called only once the lock is held. Tasks, threads and child processes that it
    /// starts can outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Semaphore::acquire), and [`Error::Lost`] if the permit is lost before
    /// the work completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, and releases the permit.
    pub async fn run<W: Future>(
        &self,
        work: impl FnOnce(u32, Fence) -> W,
    ) -> Result<W::Output, Error> {
        let (slot, fence, guards) = self.acquire().await?.into_parts()?;
        guards.lost().check()?;
        guards.run_and_release(pinned!(work(slot, fence))).await
    }

    /// Works like the unfenced `try_run`, but passes the slot and its fencing token to the work.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let pool = redsync.semaphore(name, slots).fenced();` and `pool.try_run(work)`.
    ///
    /// The work is called only once the lock is held. Tasks, threads and child processes that it
    /// starts can outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_acquire`](Semaphore::try_acquire), and [`Error::Lost`] if the permit is lost
    /// before the work completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, and releases the permit.
    pub async fn try_run<W: Future>(
        &self,
        work: impl FnOnce(u32, Fence) -> W,
    ) -> Result<Option<W::Output>, Error> {
        let Some(permit) = self.try_acquire().await? else {
            return Ok(None);
        };

        let (slot, fence, guards) = permit.into_parts()?;
        guards.lost().check()?;
        guards
            .run_and_release(pinned!(work(slot, fence)))
            .await
            .map(Some)
    }

    /// Works like the unfenced `run_blocking`, but also passes the slot and its fencing token to
    /// the work.
    ///
    /// The future borrows `self`, so in `select!` or `join!` it takes two lines:
    /// `let pool = redsync.semaphore(name, slots).fenced();` and `pool.run_blocking(work)`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Semaphore::acquire), and [`Error::Lost`] if the permit is lost before
    /// the work returns.
    ///
    /// # Cancel safety
    ///
    /// Once the permit is acquired, dropping the future does not stop `work`. The permit is
    /// released when it returns.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(u32, Fence, &LostSignals) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let work = Box::new(work);
        let (slot, fence, guards) = self.acquire().await?.into_parts()?;
        guards
            .run_on_thread_and_release(move |lost| work(slot, fence, lost))
            .await
    }
}

impl Permit<Fence> {
    /// Splits a permit of one slot into the slot's number, its fence and its guards.
    fn into_parts(self) -> Result<(u32, Fence, Guards<Fence>), Error> {
        let slot = self.slot();
        let fence = self.guards().first_fence()?;
        Ok((slot, fence, self.into_guards()))
    }
}
