//! Provides every kind of lock to programs without async. [`Redsync::build`] takes the async
//! client's builder, and `run` takes a closure instead of a future.
//!
//! One thread runs the connections and the background work. A call sends its request to that thread
//! and waits. Calls work anywhere. Inside an async runtime, they block the thread that calls them.
//!
//! Each method returns the same errors as the async method that it links to. It also fails with
//! [`Error::Runtime`] if redsync's thread has ended, if it is called on that thread, or after a `fork`.
//!
//! ```
//! use redsync::blocking::Redsync;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # fn charge() -> std::io::Result<()> { Ok(()) }
//! let redsync = Redsync::connect(["memory:"])?;
//! redsync.mutex("lock:orders:42").run(|_lost| charge())??; // the lock's error, then the work's
//! # Ok(()) }
//! ```

// The reference lists methods in the order of these modules. Blank lines keep rustfmt from sorting
// them.
mod client;
mod rw_mutex;

mod once;

mod election;
mod lock_all;
mod reentrant;
mod semaphore;

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, mem, process};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

pub use self::election::{Election, Leadership, Observer};
pub use self::lock_all::{Guards, LockAll};
pub use self::once::{JobCall, Once, Turn};
pub use self::reentrant::ReentrantMutex;
pub use self::rw_mutex::RwMutex;
pub use self::semaphore::{Permit, Semaphore};
use crate::admin::inspect::{HealthWarning, Inspection};
use crate::admin::list::Listing;
use crate::clock::timeout_at;
use crate::engine::caller::Caller;
use crate::engine::state::TokenState;
use crate::error::{Error, Lost};
use crate::lock::fenced::MaybeFence;
use crate::lock::guard::Guard as AsyncGuard;
use crate::lock::lease::Lease;
use crate::lock::lost::LostSignal;
use crate::lock::mutex::Mutex as AsyncMutex;
use crate::lock::release_request::{ReleaseRequest, release_requested};
use crate::node::{Holder, Search};
use crate::options::{LockOptions, option_methods};
use crate::primitives::stop::Stop;
use crate::protocol::{Expiry, Fence, Instant, LockName, Token};
use crate::redsync::Redsync as AsyncRedsync;

/// A client that takes locks on one node, or on several independent nodes. The blocking form of
/// [`redsync::Redsync`](crate::Redsync).
///
/// It is cheap to clone. After the last clone, mutex and guard are dropped, the thread finishes its
/// work, for up to a second, and ends.
#[derive(Clone)]
pub struct Redsync {
    redsync: AsyncRedsync,
    thread: Arc<RuntimeThread>,
}

/// # Shutting down
impl Redsync {
    /// Ends the background work; see [`redsync::Redsync::shutdown`](crate::Redsync::shutdown).
    pub fn shutdown(&self) -> bool {
        self.call(|redsync| async move { Ok(redsync.shutdown().await) })
            .unwrap_or(false)
    }

    /// Waits until the locks of dropped guards and cancelled attempts are released; see
    /// [`redsync::Redsync::drain`](crate::Redsync::drain).
    pub fn drain(&self, within: Duration) -> bool {
        self.call(|redsync| async move { Ok(redsync.drain(within).await) })
            .unwrap_or(false)
    }
}

/// # Inspecting locks and nodes
impl Redsync {
    /// Reads the state of a lock without taking it; see
    /// [`redsync::Redsync::inspect`](crate::Redsync::inspect).
    pub fn inspect(&self, name: impl AsRef<str>) -> Result<Inspection, Error> {
        let name = name.as_ref().to_owned();
        self.call(|redsync| async move { redsync.inspect(name).await })
    }

    /// Reports nodes that are unfit to hold locks; see
    /// [`redsync::Redsync::health_warnings`](crate::Redsync::health_warnings).
    pub fn health_warnings(&self) -> Result<Vec<HealthWarning>, Error> {
        self.call(|redsync| async move { redsync.health_warnings().await })
    }

    /// Returns true if the restart guard is on; see
    /// [`redsync::Redsync::has_restart_guard`](crate::Redsync::has_restart_guard).
    pub fn has_restart_guard(&self) -> bool {
        self.redsync.has_restart_guard()
    }
}

/// # Listing locks
impl Redsync {
    /// Lists the locks that are held; see [`redsync::Redsync::list`](crate::Redsync::list).
    pub fn list(&self, search: &Search) -> Result<Listing, Error> {
        let search = search.clone();
        self.call(|redsync| async move { redsync.list(&search).await })
    }
}

/// # Taking over a held lock
impl Redsync {
    /// Takes over a held lock; see [`redsync::Redsync::adopt`](crate::Redsync::adopt).
    pub fn adopt(&self, lease: &Lease) -> Result<Guard, Error> {
        Mutex {
            mutex: self.redsync.mutex_from_lease(lease),
            thread: Arc::clone(&self.thread),
        }
        .adopt(lease)
    }
}

impl Redsync {
    /// Makes a call of the async client on redsync's thread, and waits for its result.
    fn call<T: Send + 'static, W: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        call: impl FnOnce(AsyncRedsync) -> W,
    ) -> Result<T, Error> {
        self.thread.wait_for(call(self.redsync.clone()))
    }
}

impl fmt::Debug for Redsync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.redsync.fmt(f)
    }
}

/// A lock by name. The blocking form of [`redsync::Mutex`](crate::Mutex), with the same options.
#[derive(Clone)]
pub struct Mutex<F = ()> {
    mutex: AsyncMutex<F>,
    thread: Arc<RuntimeThread>,
}

/// # Running work under the lock
impl Mutex {
    /// Acquires the lock, calls `work`, and releases the lock; see [`Guard::run`]. Returns the
    /// work's result even if the release fails.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Mutex::lock), and [`Error::Lost`] if the lock is lost before the work
    /// returns.
    pub fn run<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Error> {
        self.lock()?.run_and_release(work)
    }

    /// Calls `work` like [`run`](Mutex::run) if the lock is free. If it is taken, returns `None` at
    /// once, without calling `work`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](Mutex::try_lock), and [`Error::Lost`] if the lock is lost before the
    /// work returns.
    pub fn try_run<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<Option<T>, Error> {
        self.try_lock()?
            .map(|guard| guard.run_and_release(work))
            .transpose()
    }
}

/// # Getting a guard
impl<F: MaybeFence> Mutex<F> {
    /// Acquires the lock, and waits for it as the options say; see
    /// [`redsync::Mutex::lock`](crate::Mutex::lock).
    pub fn lock(&self) -> Result<Guard<F>, Error> {
        self.guard(self.mutex.lock())
    }

    /// Acquires the lock if it is free, and fails if it is taken; see
    /// [`redsync::Mutex::lock_now`](crate::Mutex::lock_now).
    #[doc(alias = "TryLock")]
    pub fn lock_now(&self) -> Result<Guard<F>, Error> {
        self.guard(self.mutex.lock_now())
    }

    /// Acquires the lock if it is free. **A taken lock is `Ok(None)`, so `?` alone does not stop
    /// the caller**; see [`redsync::Mutex::try_lock`](crate::Mutex::try_lock). Prefer
    /// [`try_run`](Mutex::try_run) or [`lock_now`](Mutex::lock_now).
    #[doc(alias = "TryLock")]
    pub fn try_lock(&self) -> Result<Option<Guard<F>>, Error> {
        let guard = self.thread.wait_for(self.mutex.try_lock())?;
        Ok(guard.map(|guard| Guard::new(guard, &self.thread)))
    }

    /// Acquires the lock, unless `cancel` completes first; see
    /// [`redsync::Mutex::lock_unless`](crate::Mutex::lock_unless).
    ///
    /// Redsync's thread polls `cancel`. To cancel from another thread, await the receiver of a
    /// `tokio::sync::oneshot` channel in it.
    pub fn lock_unless(
        &self,
        cancel: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Guard<F>, Error> {
        let mutex = self.mutex.clone();
        self.guard(async move { mutex.lock_unless(cancel).await })
    }
}

/// # Fencing
impl Mutex {
    /// Gives each holder of this lock a [`Fence`]; see
    /// [`redsync::Mutex::fenced`](crate::Mutex::fenced).
    #[doc(alias = "fencing_token")]
    pub fn fenced(self) -> Mutex<Fence> {
        Mutex {
            mutex: self.mutex.fenced(),
            thread: self.thread,
        }
    }
}

/// # Running work with a fencing token
impl Mutex<Fence> {
    /// Acquires the lock, calls `work` with the fencing token, and releases the lock; see
    /// [`Guard::run`]. Returns the work's result even if the release fails.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Mutex::lock), and [`Error::Lost`] if the lock is lost before the work
    /// returns.
    pub fn run<T>(&self, work: impl FnOnce(Fence, &LostSignal) -> T) -> Result<T, Error> {
        let guard = self.lock()?;
        let fence = guard.fence();
        guard.run_and_release(|lost| work(fence, lost))
    }

    /// Calls `work` like `run` if the lock is free. If it is taken, returns `None` at once, without
    /// calling `work`.
    ///
    /// The work is called only once the lock is held. Threads and child processes that it leaves
    /// running outlive the lock; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](Mutex::try_lock), and [`Error::Lost`] if the lock is lost before the
    /// work returns.
    pub fn try_run<T>(
        &self,
        work: impl FnOnce(Fence, &LostSignal) -> T,
    ) -> Result<Option<T>, Error> {
        let Some(guard) = self.try_lock()? else {
            return Ok(None);
        };
        let fence = guard.fence();
        guard.run_and_release(|lost| work(fence, lost)).map(Some)
    }
}

option_methods!([F] Mutex<F>, mutex.options);

/// # Other settings
impl<F: MaybeFence> Mutex<F> {
    /// Makes this a reader's lock; see [`redsync::Mutex::shared`](crate::Mutex::shared).
    #[must_use]
    pub fn shared(self) -> Self {
        Self {
            mutex: self.mutex.shared(),
            ..self
        }
    }

    /// Replaces all of this lock's options with `options`.
    #[must_use]
    pub fn with(mut self, options: LockOptions) -> Self {
        self.mutex = self.mutex.with(options);
        self
    }

    /// Returns the lock's name, as given.
    pub fn name(&self) -> &str {
        self.mutex.name()
    }
}

/// # Using a lease from another process
impl<F: MaybeFence> Mutex<F> {
    /// Takes over a held lock; see [`redsync::Mutex::adopt`](crate::Mutex::adopt).
    pub fn adopt(&self, lease: &Lease) -> Result<Guard<F>, Error> {
        let mutex = self.mutex.clone();
        let lease = lease.clone();
        self.guard(async move { mutex.adopt(&lease).await })
    }

    /// Releases a lock by its lease; see [`redsync::Mutex::release`](crate::Mutex::release).
    pub fn release(&self, lease: &Lease) -> Result<(), Error> {
        let mutex = self.mutex.clone();
        let lease = lease.clone();
        self.thread
            .wait_for(async move { mutex.release(&lease).await })
    }
}

/// # Ending another client's lock
impl Mutex {
    /// Asks a holder to release the lock; see
    /// [`redsync::Mutex::request_release`](crate::Mutex::request_release).
    pub fn request_release(&self, holder: &Holder, reason: &str) -> Result<bool, Error> {
        let mutex = self.mutex.clone();
        let holder = holder.clone();
        let reason = reason.to_owned();
        self.thread
            .wait_for(async move { mutex.request_release(&holder, &reason).await })
    }

    /// Takes the lock away from its holder; see
    /// [`redsync::Mutex::force_unlock`](crate::Mutex::force_unlock).
    pub fn force_unlock(&self, holder: &Holder) -> Result<Option<Fence>, Error> {
        let mutex = self.mutex.clone();
        let holder = holder.clone();
        self.thread
            .wait_for(async move { mutex.force_unlock(&holder).await })
    }
}

impl<F: MaybeFence> Mutex<F> {
    fn guard(
        &self,
        locking: impl Future<Output = Result<AsyncGuard<F>, Error>> + Send + 'static,
    ) -> Result<Guard<F>, Error> {
        self.thread
            .wait_for(locking)
            .map(|guard| Guard::new(guard, &self.thread))
    }
}

impl<F: fmt::Debug> fmt::Debug for Mutex<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.mutex.fmt(f)
    }
}

/// A held lock. The blocking form of [`redsync::Guard`](crate::Guard). A dropped guard releases in
/// the background.
#[must_use = "a guard that is dropped releases its lock; bind it with `let _guard =`, \
              because `let _ =` drops it at once"]
pub struct Guard<F = ()> {
    // Dropped in this order: the guard's release needs the thread.
    guard: AsyncGuard<F>,
    thread: Arc<RuntimeThread>,
}

impl<F> Guard<F> {
    /// Records the calling thread as the owner of `guard`, so that redsync detects it if this
    /// thread waits for the same lock again.
    fn new(guard: AsyncGuard<F>, thread: &Arc<RuntimeThread>) -> Self {
        guard.state().set_caller(Caller::this_thread());
        Self {
            guard,
            thread: Arc::clone(thread),
        }
    }
}

/// # Working and releasing
impl<F> Guard<F> {
    /// Runs `work` on this thread if the guard is exclusive, and checks again when `work` returns.
    /// The blocking form of [`redsync::Guard::run`](crate::Guard::run).
    ///
    /// **A closure cannot be interrupted.** If the lock is lost, `work` continues until it checks
    /// the [`LostSignal`] that it receives. Call [`check`](LostSignal::check) before each critical
    /// step: it takes less than a microsecond. Give each request that may block a timeout shorter
    /// than [`remaining`](Guard::remaining).
    ///
    /// ```
    /// use redsync::Lost;
    /// use redsync::blocking::Redsync;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let rows = 1..=3;
    /// # let write = |_| ();
    /// let redsync = Redsync::connect(["memory:"])?;
    /// let guard = redsync.mutex("lock:report").lock()?;
    /// let written = guard.run(|lost| {
    ///     let mut written = 0;
    ///     for row in rows {
    ///         lost.check()?; // leaves the closure if the lock is lost
    ///         write(row);
    ///         written += 1;
    ///     }
    ///     Ok::<_, Lost>(written)
    /// })??;
    /// assert_eq!(written, 3);
    /// guard.unlock()?;
    /// # Ok(()) }
    /// ```
    ///
    /// The work runs on this thread. Threads and child processes that it leaves running outlive the
    /// lock; see [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// [`Lost`] if the guard is lost before `work` starts or before it returns. In the second case,
    /// the result of `work` is dropped.
    pub fn run<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Lost> {
        self.lost().run(work)
    }

    fn run_and_release<T>(self, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Error> {
        let output = self.run(work)?;
        crate::events::released_after_work(self.unlock());
        Ok(output)
    }

    /// Releases the lock; see [`redsync::Guard::unlock`](crate::Guard::unlock).
    pub fn unlock(self) -> Result<(), Error> {
        let Self { guard, thread } = self;
        thread.wait_for(guard.with_fence(()).unlock())
    }
}

/// # Fencing
impl Guard<Fence> {
    /// Returns this holder's fencing token; see [`redsync::Guard::fence`](crate::Guard::fence).
    pub const fn fence(&self) -> Fence {
        self.guard.fence()
    }
}

/// # Watching for a loss
impl<F> Guard<F> {
    /// Returns a future that completes when the guard is no longer exclusive; see
    /// [`redsync::Guard::lost`](crate::Guard::lost).
    ///
    /// Any executor can poll it. Without an executor, use [`run`](Guard::run), check
    /// [`is_valid`](Guard::is_valid) before each critical step, or set [`on_lost`](Mutex::on_lost).
    pub fn lost(&self) -> LostSignal {
        self.guard.lost()
    }

    /// Returns a future that completes when the guard is at risk; see
    /// [`redsync::Guard::at_risk`](crate::Guard::at_risk). Any executor can poll it.
    pub fn at_risk(&self) -> impl Future<Output = ()> + Send + use<F> {
        self.guard.at_risk()
    }

    /// Returns true if the guard is exclusive now, by the local clock. No request is sent.
    pub fn is_valid(&self) -> bool {
        self.guard.is_valid()
    }

    /// Returns how long the guard stays exclusive if no renewal succeeds, or zero if it is lost.
    pub fn remaining(&self) -> Duration {
        self.guard.remaining()
    }

    /// Returns the instant until which the guard is exclusive.
    pub fn valid_until(&self) -> Instant {
        self.guard.valid_until()
    }
}

/// # Name and token
impl<F> Guard<F> {
    /// Returns the lock's name.
    pub fn name(&self) -> &LockName {
        self.guard.name()
    }

    /// Returns the token of this acquisition. It is random, and is **not a fencing token**. For
    /// that, see [`fence`](Guard::fence).
    pub fn token(&self) -> &Token {
        self.guard.token()
    }
}

/// # Extending by hand
impl<F> Guard<F> {
    /// Extends the lock by its expiry; see [`redsync::Guard::extend`](crate::Guard::extend).
    pub fn extend(&self) -> Result<(), Error> {
        self.extend_by(self.guard.state().config.timing.expiry.as_duration())
    }

    /// Extends or shortens the lock to `expiry` from now on; see
    /// [`redsync::Guard::extend_by`](crate::Guard::extend_by).
    pub fn extend_by(&self, expiry: Duration) -> Result<(), Error> {
        self.thread.wait_for(reconnect_and_extend(
            self.guard.state(),
            Expiry::new(expiry)?,
        ))
    }
}

/// # Handing the lock over
impl<F> Guard<F> {
    /// Waits up to `within` for a request to release the lock, and returns `None` if there is none;
    /// see [`redsync::Guard::release_requested`](crate::Guard::release_requested).
    ///
    /// A request lasts for a minute, so a holder can check between two steps of its work. `within`
    /// must cover a round trip to the nodes.
    pub fn release_requested(&self, within: Duration) -> Result<Option<ReleaseRequest>, Error> {
        self.wait_up_to(within, release_requested(self.guard.state()))
    }

    fn wait_up_to<T: Send + 'static>(
        &self,
        within: Duration,
        request: impl Future<Output = T> + Send + 'static,
    ) -> Result<Option<T>, Error> {
        let clock = Arc::clone(&self.guard.state.engine.clock);
        self.thread.wait_for(async move {
            Ok(timeout_at(&*clock, Some(clock.now() + within), request).await)
        })
    }

    /// Returns the lock's [`Lease`]; see [`redsync::Guard::lease`](crate::Guard::lease).
    pub fn lease(&self) -> Lease {
        self.guard.lease()
    }

    /// Ends the guard without releasing the lock; see
    /// [`redsync::Guard::into_lease`](crate::Guard::into_lease).
    pub fn into_lease(self) -> Lease {
        self.guard.into_lease()
    }
}

/// Removes [`Fence`] from the guard's type, for code that takes any guard. [`Guard::lease`] still
/// includes the fencing token.
impl From<Guard<Fence>> for Guard {
    fn from(guard: Guard<Fence>) -> Self {
        Self {
            guard: guard.guard.into(),
            thread: guard.thread,
        }
    }
}

impl<F> fmt::Debug for Guard<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.guard.fmt(f)
    }
}

/// Extends a guard's leases. It owns `state`, so that it can run on redsync's thread.
async fn reconnect_and_extend(state: Arc<TokenState>, expiry: Expiry) -> Result<(), Error> {
    state.reconnect_and_extend(expiry).await
}

/// The thread that runs the connections and the background work.
#[derive(Debug)]
struct RuntimeThread {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
    /// The process that has the thread. `fork` does not copy it.
    process: u32,
}

impl RuntimeThread {
    /// How long the thread may take to end, so that it still sends the last releases.
    const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

    fn start(redsync: AsyncRedsync) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(Error::runtime)?;
        let handle = runtime.handle().clone();
        redsync.engine.tasks.pin_to(handle.clone());

        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("redsync".into())
            .spawn(move || {
                runtime.block_on(async move {
                    // The sender is only ever dropped.
                    let _ = stopped.await;

                    // `drain` measures time on the client's clock, which may be paused in a test.
                    _ = tokio::time::timeout(
                        2 * Self::SHUTDOWN_TIMEOUT,
                        redsync.drain(Self::SHUTDOWN_TIMEOUT),
                    )
                    .await;
                });
            });
        let thread = thread.map_err(Error::runtime)?;

        Ok(Self {
            handle,
            stop: Some(stop),
            thread: Some(thread),
            process: process::id(),
        })
    }

    /// Returns a flag that the thread sets when `signal` completes, and the task that does so.
    fn stop_after(&self, signal: impl Future + Send + 'static) -> (Stop, JoinSet<!>) {
        let (stop, relay) = Stop::after(signal);
        let mut task = JoinSet::new();
        task.spawn_on(relay, &self.handle);
        (stop, task)
    }

    /// Runs `future` on the thread, and waits for its output.
    fn wait_for<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        if self.process != process::id() {
            let reason = "this client is from before a fork, which does not copy its thread; build a new one in the child";
            return Err(Error::runtime(reason));
        }

        let is_own_thread = self
            .thread
            .as_ref()
            .is_some_and(|thread| thread.thread().id() == std::thread::current().id());
        if is_own_thread {
            let reason = "this is redsync's own thread, which cannot wait for itself (a function given to on_lost?)";
            return Err(Error::runtime(reason));
        }

        // The future runs on another thread, which does not know of a runtime that this one has
        // dropped.
        crate::runtime::closed::finish_closed_runtime();

        let (reply, answer) = mpsc::sync_channel(1);
        self.handle
            .spawn(Caller::this_thread().blocked_on(async move {
                // The runtime takes calls from other threads one by one, and would write each request at once.
                // After a yield, calls that have arrived together share a write. With 64 threads, that gains a
                // quarter in throughput, and halves the server's time (`redsync-bench pairs`).
                tokio::task::yield_now().await;
                let _ = reply.send(future.await);
            }));
        let ended = || Error::runtime("redsync's thread ended");
        answer.recv().unwrap_or_else(|_| Err(ended()))
    }
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        if self.process != process::id() {
            // Both would touch the parent's thread, whose mutexes may stay locked in this process.
            mem::forget((self.stop.take(), self.thread.take()));
        }
        drop(self.stop.take());

        // The thread cannot join itself.
        if let Some(thread) = self.thread.take()
            && thread.thread().id() != std::thread::current().id()
        {
            let _ = thread.join();
        }
    }
}
