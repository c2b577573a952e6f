//! The mutex between this process's threads.

pub(crate) use std::sync::MutexGuard;
use std::sync::{self, PoisonError};

/// A mutex that stays usable after a panic, because guards must still be released while a thread unwinds.
///
/// So no code may panic between two changes that belong together.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(feature = "redis")]
    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().ok()
    }
}
