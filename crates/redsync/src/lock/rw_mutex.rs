//! A lock for readers and writers.
//!
//! Both are [mutexes](Mutex) of one name. Only their tokens differ: nodes grant a name to all readers' tokens at once.

use crate::lock::mutex::Mutex;
use crate::redsync::Redsync;

/// A lock that many readers hold at once, or one writer alone: what [`Redsync::rw_mutex`] returns.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// let prices = redsync.rw_mutex("lock:prices");
/// let (one, other) = (prices.read().lock().await?, prices.read().lock().await?);
/// assert!(prices.write().try_run(async { /* … does not run … */ }).await?.is_none());
/// # one.unlock().await?;
/// # other.unlock().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// **Order.** All wait in one queue. A release lets the next writer in, or all readers up to the next writer. A reader that arrives after a
/// waiting writer waits for it, so neither side starves.
///
/// **A crashed reader** keeps writers out until its own lease expires, whatever the other readers do.
///
/// **Other programs.** The lock is the plain lock of its name. A writer is the same as [`Redsync::mutex`]. Programs that use Go's redsync,
/// redis-py or node-redlock count as writers.
///
/// **No upgrade.** A reader cannot become a writer: two readers that want to would wait for each other for ever. Release the lock, take it
/// as a writer, and check again what you have read. A writer that only reads from now on releases the lock, too.
///
/// **Do not** take the lock twice in one task, not even for reading: a writer that waits in between stops both. Nor use it for short
/// reads, which a plain [`Mutex`] serves as well.
///
/// **Fences.** Each writer's [fence](Mutex::fenced) is larger than all before it. Readers that read together may have the same fence. So a
/// resource keeps two numbers: it refuses a write with less than the largest fence that it has seen, and a read with less than the largest
/// that has written. [`FenceCheck::admit_reader`](crate::FenceCheck::admit_reader) does so inside one process.
#[derive(Clone, Debug)]
pub struct RwMutex {
    mutex: Mutex,
}

impl Redsync {
    /// The lock called `name`, for readers and writers. The name is as in [`mutex`](Redsync::mutex).
    ///
    /// This asks no node. A wrong name is an error when the lock is first used.
    pub fn rw_mutex(&self, name: impl AsRef<str>) -> RwMutex {
        RwMutex { mutex: self.mutex(name) }
    }
}

impl RwMutex {
    /// The lock's name, as given.
    pub fn name(&self) -> &str {
        self.mutex.name()
    }

    /// The lock for a reader. It has the options of any [`Mutex`].
    pub fn read(&self) -> Mutex {
        self.mutex.clone().shared()
    }

    /// The lock for a writer. It has the options of any [`Mutex`].
    pub fn write(&self) -> Mutex {
        self.mutex.clone()
    }
}
