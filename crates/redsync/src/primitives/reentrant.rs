//! Defines a mutex that its own work can take again.
//!
//! This file has the public methods. `access` waits for the lock or for a turn, `scope` knows which
//! calls are nested, and `turns` lets them work one at a time.

pub(crate) mod access;
pub(crate) mod scope;
mod turns;

use self::access::Access;
use crate::error::Error;
use crate::lock::fenced::MaybeFence;
use crate::lock::lost::LostSignal;
use crate::lock::mutex::Mutex;
use crate::options::option_methods;
use crate::protocol::Fence;

/// A lock that the work under it can take again. Create it with [`Mutex::reentrant`].
///
/// ```
/// use redsync::{Error, Redsync};
///
/// async fn debit(locks: &Redsync) -> Result<(), Error> {
///     locks.mutex("lock:account:7").reentrant().run(async { /* … */ }).await
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Error> {
/// let locks = Redsync::connect(["memory:"]).await?;
/// // The two debits run under the outer call's lock, one after the other.
/// let both = async { tokio::try_join!(debit(&locks), debit(&locks)) };
/// locks.mutex("lock:account:7").reentrant().run(both).await??;
/// # Ok(()) }
/// ```
///
/// A call is *nested* if it is polled inside the work of a re-entrant call for the same name, on
/// the same client or a clone. A task or thread that the work starts is not inside, and waits like
/// any other caller. So does a [`Mutex`] that is not re-entrant.
///
/// * Only the outermost call acquires and releases the lock, and its options apply. A nested call
///   sends no request, and uses only its own [`wait`](Self::wait).
/// * Nested calls that run side by side take turns, in order. **Code that does not take the lock
///   does not wait for a turn,** so it can overlap with a nested call. If the outermost call only
///   reads, nested readers work together.
/// * A nested future keeps its turn while it is not polled. So a nested call in the body of a loop over a
///   `buffered` stream of such calls waits forever, with a warning. Collect the stream first.
/// * [`lock_all`](crate::Redsync::lock_all), jobs and elections are not re-entrant.
/// * Turns of different names can deadlock as locks do. Always nest names in the same order.
/// * A nested fenced call gets the outermost call's fencing token, and a reader can enter a reader
///   or a writer.
///
/// There are no guards, because a guard does not show which work it covers.
///
/// # Two locks
///
/// If a transfer needs two locks and calls `debit`, nest two re-entrant mutexes in place of
/// `lock_all`. Take them in the order of their names, so that two transfers cannot deadlock:
///
/// ```
/// use redsync::{Error, Redsync};
///
/// async fn transfer(locks: &Redsync, from: &str, to: &str) -> Result<(), Error> {
///     let [first, second] = [from.min(to), from.max(to)].map(|name| locks.mutex(name).reentrant());
///     first.run(second.run(async { /* debit and credit */ })).await?
/// }
/// ```
#[derive(Clone, Debug)]
#[doc(alias = "recursive")]
pub struct ReentrantMutex<F = ()> {
    mutex: Mutex<F>,
}

/// # Re-entrancy
impl<F: MaybeFence> Mutex<F> {
    /// Lets the work under this lock take it again; see [`ReentrantMutex`]. Both the outer and the
    /// inner call must be re-entrant.
    pub fn reentrant(self) -> ReentrantMutex<F> {
        ReentrantMutex { mutex: self }
    }
}

/// # Running work under the lock
impl ReentrantMutex {
    /// Runs `work` under the lock, as [`Mutex::run`] does. A nested call only waits for its turn.
    ///
    /// **Pass an `async` block.** The work is first polled under the lock, but Rust evaluates the
    /// argument before this call. Tasks, threads and child processes that it starts can outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`Mutex::run`]. A nested call fails with:
    ///
    /// * [`Error::Taken`] if another nested call still has the turn at the limit of the wait.
    /// * [`Error::WouldDeadlock`] if it writes and the outermost call only reads, or if it is fenced
    ///   and the outermost call is not.
    /// * [`Error::Lost`] if the lock is lost, or if the enclosing call has ended. `work` is not polled
    ///   again.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`. That releases the lock only if this is the outermost call.
    /// In either case, other holders wait until the outermost call's [`lock_delay`](Self::lock_delay)
    /// has passed since the drop. **Another nested call, such as a retry, does not wait for that.**
    pub fn run<W: Future>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<W::Output, Error>> + use<W> {
        // Otherwise each level of nesting would double the size of the program's future.
        let work = Box::pin(work);
        let waiting = Access::wait(self.mutex.clone());
        async move { waiting.await?.run(work).await }
    }

    /// Runs `work` like [`run`](Self::run), but returns `None` at once if the lock is taken, or if
    /// another nested call has the turn.
    ///
    /// **Pass an `async` block.** The work is first polled under the lock, but Rust evaluates the
    /// argument before this call. Tasks, threads and child processes that it starts can outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run), except [`Error::Taken`].
    ///
    /// # Cancel safety
    ///
    /// The same as for [`run`](Self::run).
    pub fn try_run<W: Future>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<Option<W::Output>, Error>> + use<W> {
        let work = Box::pin(work);
        let trying = Access::try_now(self.mutex.clone());
        async move {
            let Some(access) = trying.await? else {
                return Ok(None);
            };
            access.run(work).await.map(Some)
        }
    }

    /// Runs blocking work under the lock, as [`Mutex::run_blocking`] does. A call that the closure
    /// polls with `block_on` is nested, also in the client's enclosing calls for other names.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run). The closure learns of a loss only from its [`LostSignal`], which
    /// covers this lock, but not those of other names around it.
    ///
    /// # Panics
    ///
    /// If `work` panics.
    ///
    /// # Cancel safety
    ///
    /// Once the wait is over, dropping the future does not stop `work`. Until it returns, it keeps its turn,
    /// the turns of the enclosing re-entrant calls, and all their locks, even if those calls have ended or the
    /// client is shut down. It can still make nested calls, but within one expiry of a shutdown they begin to
    /// fail with [`Error::Lost`].
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LostSignal) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let work = Box::new(work);
        Access::wait(self.mutex.clone())
            .await?
            .run_on_thread(work)
            .await
    }
}

/// # Running work with a fencing token
impl ReentrantMutex<Fence> {
    /// Works like the unfenced `run`, and passes the fencing token to `work`.
    ///
    /// The work is called only once the lock is held. Tasks, threads and child processes that it
    /// starts can outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// The same as without a fencing token.
    ///
    /// # Cancel safety
    ///
    /// The same as without a fencing token.
    pub async fn run<W: Future>(&self, work: impl FnOnce(Fence) -> W) -> Result<W::Output, Error> {
        let access = Access::wait(self.mutex.clone()).await?;
        let fence = access.fence()?;
        access.run(Box::pin(async { work(fence).await })).await
    }

    /// Works like the unfenced `try_run`, and passes the fencing token to `work`.
    ///
    /// The work is called only once the lock is held. Tasks, threads and child processes that it
    /// starts can outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// The same as without a fencing token.
    ///
    /// # Cancel safety
    ///
    /// The same as without a fencing token.
    pub async fn try_run<W: Future>(
        &self,
        work: impl FnOnce(Fence) -> W,
    ) -> Result<Option<W::Output>, Error> {
        let Some(access) = Access::try_now(self.mutex.clone()).await? else {
            return Ok(None);
        };
        let fence = access.fence()?;
        access
            .run(Box::pin(async { work(fence).await }))
            .await
            .map(Some)
    }

    /// Works like the unfenced `run_blocking`, and also passes the fencing token to `work`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// The same as without a fencing token.
    ///
    /// # Cancel safety
    ///
    /// The same as without a fencing token.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Fence, &LostSignal) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let work = Box::new(work);
        let access = Access::wait(self.mutex.clone()).await?;
        let fence = access.fence()?;
        access.run_on_thread(move |lost| work(fence, lost)).await
    }
}

option_methods!([F] ReentrantMutex<F>, mutex.options);

impl<F: MaybeFence> ReentrantMutex<F> {
    /// Returns the lock's name, as given.
    pub fn name(&self) -> &str {
        self.mutex.name()
    }
}
