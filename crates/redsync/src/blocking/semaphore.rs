//! Provides a semaphore, for programs without async.
//!
//! Each call runs the async semaphore's method on redsync's thread. A permit wraps the blocking
//! guards of its slots.

use std::sync::Arc;

use super::{Guard, Guards, Redsync, RuntimeThread};
use crate::admin::semaphore::SemaphoreInspection;
use crate::error::{Error, Lost};
use crate::lock::fenced::MaybeFence;
use crate::options::{LockOptions, option_methods};
use crate::primitives::guards::LostSignals;
use crate::primitives::semaphore::{Permit as AsyncPermit, Semaphore as AsyncSemaphore};
use crate::protocol::Fence;

/// A semaphore by name. The blocking form of [`redsync::Semaphore`](crate::Semaphore), with the
/// same options.
///
/// ```
/// use redsync::blocking::Redsync;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # fn render() -> std::io::Result<()> { Ok(()) }
/// let redsync = Redsync::connect(["memory:"])?;
/// redsync.semaphore("lock:render", 3).run(|_lost| render())??; // waits while three others work
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Semaphore<F = ()> {
    semaphore: AsyncSemaphore<F>,
    thread: Arc<RuntimeThread>,
}

/// # Semaphores
impl Redsync {
    /// Returns the semaphore called `name`, with 1 to 256 `slots`; see
    /// [`redsync::Redsync::semaphore`](crate::Redsync::semaphore).
    pub fn semaphore(&self, name: impl AsRef<str>, slots: u32) -> Semaphore {
        Semaphore {
            semaphore: self.redsync.semaphore(name, slots),
            thread: Arc::clone(&self.thread),
        }
    }

    /// Reads the state of each slot of a semaphore; see
    /// [`redsync::Redsync::inspect_semaphore`](crate::Redsync::inspect_semaphore).
    pub fn inspect_semaphore(
        &self,
        name: impl AsRef<str>,
    ) -> Result<Option<SemaphoreInspection>, Error> {
        let name = name.as_ref().to_owned();
        self.call(|redsync| async move { redsync.inspect_semaphore(name).await })
    }
}

/// # Running work in a slot
impl Semaphore {
    /// Waits for a permit, calls `work`, and releases it; see
    /// [`redsync::Semaphore::run`](crate::Semaphore::run) and [`Guard::run`].
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(&self, work: impl FnOnce(&LostSignals) -> T) -> Result<T, Error> {
        self.acquire()?.guards.run_and_release(work)
    }

    /// Calls `work` like `run`, but returns `None` instead of waiting; see
    /// [`redsync::Semaphore::try_run`](crate::Semaphore::try_run).
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn try_run<T>(&self, work: impl FnOnce(&LostSignals) -> T) -> Result<Option<T>, Error> {
        self.try_acquire()?
            .map(|permit| permit.guards.run_and_release(work))
            .transpose()
    }
}

/// # Running work with a fencing token
impl Semaphore<Fence> {
    /// Waits for a permit, calls `work` with its slot and fencing token, and releases it; see
    /// [`redsync::Semaphore::run`](crate::Semaphore::run) and [`Guard::run`].
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(&self, work: impl FnOnce(u32, Fence, &LostSignals) -> T) -> Result<T, Error> {
        self.acquire()?.run_with_fence(work)
    }

    /// Calls `work` like `run`, but returns `None` instead of waiting; see
    /// [`redsync::Semaphore::try_run`](crate::Semaphore::try_run).
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn try_run<T>(
        &self,
        work: impl FnOnce(u32, Fence, &LostSignals) -> T,
    ) -> Result<Option<T>, Error> {
        self.try_acquire()?
            .map(|permit| permit.run_with_fence(work))
            .transpose()
    }
}

/// # Getting a permit
impl<F: MaybeFence> Semaphore<F> {
    /// Waits for a permit; see [`redsync::Semaphore::acquire`](crate::Semaphore::acquire).
    pub fn acquire(&self) -> Result<Permit<F>, Error> {
        self.acquire_many(1)
    }

    /// Acquires a permit if a slot is free, and fails if none is; see
    /// [`redsync::Semaphore::acquire_now`](crate::Semaphore::acquire_now).
    pub fn acquire_now(&self) -> Result<Permit<F>, Error> {
        let permit = self
            .thread
            .wait_for(self.semaphore.for_this_thread().acquire_now())?;
        Ok(self.wrap_permit(permit))
    }

    /// Acquires a permit if a slot is free; see
    /// [`redsync::Semaphore::try_acquire`](crate::Semaphore::try_acquire).
    pub fn try_acquire(&self) -> Result<Option<Permit<F>>, Error> {
        self.try_acquire_many(1)
    }

    /// Waits for `permits` permits, all or none; see
    /// [`redsync::Semaphore::acquire_many`](crate::Semaphore::acquire_many).
    pub fn acquire_many(&self, permits: u32) -> Result<Permit<F>, Error> {
        let permit = self
            .thread
            .wait_for(self.semaphore.for_this_thread().acquire_many(permits))?;
        Ok(self.wrap_permit(permit))
    }

    /// Acquires `permits` permits if that many slots are free; see
    /// [`redsync::Semaphore::try_acquire_many`](crate::Semaphore::try_acquire_many).
    pub fn try_acquire_many(&self, permits: u32) -> Result<Option<Permit<F>>, Error> {
        let permit = self
            .thread
            .wait_for(self.semaphore.for_this_thread().try_acquire_many(permits))?;
        Ok(permit.map(|permit| self.wrap_permit(permit)))
    }
}

/// # Counting permits
impl<F: MaybeFence> Semaphore<F> {
    /// Returns how many permits are taken, by all clients together; see
    /// [`redsync::Semaphore::taken_permits`](crate::Semaphore::taken_permits).
    pub fn taken_permits(&self) -> Result<u32, Error> {
        let semaphore = self.semaphore.clone();
        self.thread
            .wait_for(async move { semaphore.taken_permits().await })
    }
}

/// # Fencing
impl Semaphore {
    /// Gives each slot a [`Fence`]; see [`redsync::Semaphore::fenced`](crate::Semaphore::fenced).
    pub fn fenced(self) -> Semaphore<Fence> {
        Semaphore {
            semaphore: self.semaphore.fenced(),
            thread: self.thread,
        }
    }
}

option_methods!([F] Semaphore<F>, semaphore.mutex.options);

/// # All options at once
impl<F: MaybeFence> Semaphore<F> {
    /// Replaces all of this semaphore's options with `options`.
    #[must_use]
    pub fn with(self, options: LockOptions) -> Self {
        Self {
            semaphore: self.semaphore.with(options),
            ..self
        }
    }
}

impl<F: MaybeFence> Semaphore<F> {
    fn wrap_permit(&self, permit: AsyncPermit<F>) -> Permit<F> {
        Permit {
            guards: Guards::new(permit.into_guards(), &self.thread),
        }
    }
}

/// One or more slots of a [`Semaphore`]. The blocking form of [`redsync::Permit`](crate::Permit). A
/// dropped permit is released in the background.
#[derive(Debug)]
#[must_use = "a permit that is dropped ends; bind it with `let _permit =`, \
              because `let _ =` drops it at once"]
pub struct Permit<F = ()> {
    guards: Guards<F>,
}

/// # Working and releasing
impl<F> Permit<F> {
    /// Runs `work` on this thread if the permit is valid, and checks again when `work` returns; see
    /// [`Guards::run`].
    ///
    /// The work runs on this thread. Threads and child processes that it leaves running outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(&self, work: impl FnOnce(&LostSignals) -> T) -> Result<T, Lost> {
        self.guards.run(work)
    }

    /// Releases the permit. The next caller gets its slots.
    ///
    /// # Errors
    ///
    /// Those of [`Guards::unlock`].
    pub fn release(self) -> Result<(), Error> {
        self.guards.unlock()
    }
}

/// # Slots
impl<F> Permit<F> {
    /// Returns the slot's number, counted from 0; see
    /// [`redsync::Permit::slot`](crate::Permit::slot).
    pub fn slot(&self) -> u32 {
        self.slots().next().unwrap_or_default()
    }

    /// Returns the numbers of all slots that this permit holds, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = u32> {
        self.guards
            .iter()
            .filter_map(|guard| guard.name().slot_number())
    }
}

/// # Fencing
impl Permit<Fence> {
    /// Returns the fencing token of each slot, with the slot's number; see
    /// [`redsync::Permit::fences`](crate::Permit::fences).
    pub fn fences(&self) -> impl Iterator<Item = (u32, Fence)> {
        let fence = |guard: &Guard<Fence>| Some((guard.name().slot_number()?, guard.fence()));
        self.guards.iter().filter_map(fence)
    }

    fn run_with_fence<T>(
        self,
        work: impl FnOnce(u32, Fence, &LostSignals) -> T,
    ) -> Result<T, Error> {
        let slot = self.slot();
        let fence = self.guards.first_fence()?;
        self.guards.run_and_release(|lost| work(slot, fence, lost))
    }
}

/// # The locks of the slots
impl<F> Permit<F> {
    /// Returns the locks behind the permit, one for each slot.
    pub const fn guards(&self) -> &Guards<F> {
        &self.guards
    }

    /// Returns the locks behind the permit, for code that takes any [`Guards`].
    pub fn into_guards(self) -> Guards<F> {
        self.guards
    }
}
