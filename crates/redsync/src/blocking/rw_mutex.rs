//! Provides a lock for readers and writers, without async. Both use a blocking [`Mutex`] of the
//! same name.

use super::{Mutex, Redsync};

/// A lock that can be held by many readers at once, or by one writer. The blocking form of
/// [`redsync::RwMutex`](crate::RwMutex).
#[derive(Clone, Debug)]
#[doc(alias = "RwLock")]
pub struct RwMutex {
    mutex: Mutex,
}

/// # Read-write locks
impl Redsync {
    /// Returns the lock called `name`, for readers and writers; see
    /// [`redsync::Redsync::rw_mutex`](crate::Redsync::rw_mutex).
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
