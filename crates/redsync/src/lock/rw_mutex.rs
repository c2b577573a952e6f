//! Implements a lock for readers and writers.
//!
//! Both use a [`Mutex`] of the same name, and only their tokens differ. A node grants a name to any
//! number of reader tokens at once.

use crate::lock::mutex::Mutex;
use crate::redsync::Redsync;

/// A lock that can be held by many readers at once, or by one writer. Create it with
/// [`Redsync::rw_mutex`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// let prices = redsync.rw_mutex("lock:prices");
/// let (one, other) = (prices.read().lock().await?, prices.read().lock().await?);
/// assert!(prices.write().try_run(async { /* … does not run … */ }).await?.is_none());
/// # one.unlock().await?;
/// # other.unlock().await?;
/// # Ok(())
/// # }
/// ```
///
/// **Order.** Readers and writers wait in one queue. A release admits the next writer, or all
/// readers up to the next writer. A reader that arrives after a waiting writer waits for it, so
/// neither side starves.
///
/// **A crashed reader** keeps writers out until its own lease expires, whatever the other readers
/// do.
///
/// **Other programs.** This is the same lock as the mutex of that name, and a writer is the same as
/// [`Redsync::mutex`]. Programs that use Go's redsync, redis-py or node-redlock count as writers.
///
/// **No upgrade or downgrade.** A reader cannot become a writer: two readers that tried would wait
/// for each other forever. Release the lock, take it as a writer, and check again what you have
/// read. A writer that wants to become a reader must also release the lock first.
///
/// **Do not** take the lock twice in one task, not even for reading: if a writer queues in between,
/// the task and the writer deadlock. To nest reads, make both calls [re-entrant](Mutex::reentrant).
/// For short reads, an ordinary [`Mutex`] serves just as well.
///
/// **Fencing tokens.** Each writer's [fencing token](Mutex::fenced) is larger than all before it.
/// Readers that read together may have the same fencing token. So a resource keeps two numbers: the
/// largest fencing token that it has seen, and the largest fencing token of a write. It refuses
/// writes below the first and reads below the second.
/// [`FenceCheck::admit_reader`](crate::FenceCheck::admit_reader) does so inside one process.
#[derive(Clone, Debug)]
#[doc(alias = "RwLock")]
pub struct RwMutex {
    mutex: Mutex,
}

/// # Read-write locks
impl Redsync {
    /// Returns the read-write lock called `name`. The name follows the same rules as in
    /// [`mutex`](Redsync::mutex).
    ///
    /// This sends no request. An invalid name causes an error when the lock is first used.
    pub fn rw_mutex(&self, name: impl AsRef<str>) -> RwMutex {
        RwMutex {
            mutex: self.mutex(name),
        }
    }
}

impl RwMutex {
    /// Returns the lock for a reader. It accepts the same options as any [`Mutex`].
    pub fn read(&self) -> Mutex {
        self.mutex.clone().shared()
    }

    /// Returns the lock for a writer. It accepts the same options as any [`Mutex`].
    pub fn write(&self) -> Mutex {
        self.mutex.clone()
    }

    /// Returns the lock's name, as given.
    pub fn name(&self) -> &str {
        self.mutex.name()
    }
}
