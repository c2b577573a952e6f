//! Provides the re-entrant mutex without async. Only the outermost call uses redsync's thread.

use super::Mutex;
use crate::error::Error;
use crate::events;
use crate::lock::fenced::MaybeFence;
use crate::lock::lost::LostSignal;
use crate::options::option_methods;
use crate::primitives::reentrant::access::Access;
use crate::primitives::reentrant::scope::WorkKind;
use crate::protocol::Fence;

/// A lock that the closure under it can take again. The blocking form of
/// [`redsync::ReentrantMutex`](crate::ReentrantMutex).
///
/// A call is nested if the closure's own thread makes it before the closure returns. Other threads
/// wait.
///
/// **Take care on a thread of rayon.** While the closure waits in `rayon::join` or a parallel
/// iterator, rayon can run unrelated work on that thread. That work then counts as nested too.
///
/// ```
/// # fn main() -> Result<(), redsync::Error> {
/// let locks = redsync::blocking::Redsync::connect(["memory:"])?;
/// let account = locks.mutex("lock:account:7").reentrant();
/// account.run(|_lost| account.run(|_lost| { /* … runs at once … */ }))??;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct ReentrantMutex<F = ()> {
    plain: Mutex<F>,
}

/// # Re-entrancy
impl<F: MaybeFence> Mutex<F> {
    /// Lets the closure under this lock take it again; see [`ReentrantMutex`].
    pub fn reentrant(self) -> ReentrantMutex<F> {
        ReentrantMutex { plain: self }
    }
}

/// # Running work under the lock
impl ReentrantMutex {
    /// Calls `work` under the lock; see [`redsync::ReentrantMutex::run`](crate::ReentrantMutex::run).
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Error> {
        self.call(self.wait_for_access()?, work)
    }

    /// Calls `work` like [`run`](Self::run), but returns `None` at once if another caller has the lock.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn try_run<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<Option<T>, Error> {
        self.try_access()?
            .map(|access| self.call(access, work))
            .transpose()
    }
}

/// # Running work with a fencing token
impl ReentrantMutex<Fence> {
    /// Works like the unfenced `run`, and also passes the fencing token to `work`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn run<T>(&self, work: impl FnOnce(Fence, &LostSignal) -> T) -> Result<T, Error> {
        self.call_fenced(self.wait_for_access()?, work)
    }

    /// Works like the unfenced `try_run`, and also passes the fencing token to `work`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    pub fn try_run<T>(
        &self,
        work: impl FnOnce(Fence, &LostSignal) -> T,
    ) -> Result<Option<T>, Error> {
        self.try_access()?
            .map(|access| self.call_fenced(access, work))
            .transpose()
    }

    fn call_fenced<T>(
        &self,
        access: Access,
        work: impl FnOnce(Fence, &LostSignal) -> T,
    ) -> Result<T, Error> {
        let fence = access.fence()?;
        self.call(access, |lost| work(fence, lost))
    }
}

option_methods!([F] ReentrantMutex<F>, plain.mutex.options);

impl<F: MaybeFence> ReentrantMutex<F> {
    /// Returns the lock's name, as given.
    pub fn name(&self) -> &str {
        self.plain.name()
    }

    fn wait_for_access(&self) -> Result<Access, Error> {
        match Access::nested_in_closure(&self.plain.mutex)? {
            Some(access) => Ok(access),
            None => Ok(self.plain.lock()?.guard.into()),
        }
    }

    fn try_access(&self) -> Result<Option<Access>, Error> {
        match Access::nested_in_closure(&self.plain.mutex)? {
            Some(access) => Ok(Some(access)),
            None => Ok(self.plain.try_lock()?.map(|held| held.guard.into())),
        }
    }

    fn call<T>(&self, access: Access, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Error> {
        let scope = access.open(WorkKind::Closure)?;
        let output = scope.call_inside(work)?;
        if let Some(guard) = scope.finish() {
            events::released_after_work(self.plain.thread.wait_for(guard.unlock()));
        }
        Ok(output)
    }
}
