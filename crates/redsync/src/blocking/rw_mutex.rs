//! A lock for readers and writers, without async.

use super::{Mutex, Redsync};

/// A lock that many readers hold at once, or one writer alone. The blocking form of
/// [`redsync::RwMutex`](crate::RwMutex).
#[derive(Clone, Debug)]
pub struct RwMutex {
    mutex: Mutex,
}

/// # Read-write locks
impl Redsync {
    /// The lock called `name`, for readers and writers; see
    /// [`redsync::Redsync::rw_mutex`](crate::Redsync::rw_mutex).
    pub fn rw_mutex(&self, name: impl AsRef<str>) -> RwMutex {
        RwMutex {
            mutex: self.mutex(name),
        }
    }
}

impl RwMutex {
    /// The lock for a reader. It has the options of any [`Mutex`].
    pub fn read(&self) -> Mutex {
        self.mutex.clone().shared()
    }

    /// The lock for a writer. It has the options of any [`Mutex`].
    pub fn write(&self) -> Mutex {
        self.mutex.clone()
    }

    /// The lock's name, as given.
    pub fn name(&self) -> &str {
        self.mutex.name()
    }
}
