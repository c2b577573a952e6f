//! The loss of a lock, and how callers wait for it.

mod at_risk;
mod signal;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

pub(crate) use self::at_risk::at_risk;
pub use self::signal::LostSignal;
use crate::error::Lost;
use crate::sync::Mutex;

/// The tasks that wait for one guard's loss.
#[derive(Debug, Default)]
pub(crate) struct Signals(Mutex<Wakers>);

#[derive(Debug, Default)]
struct Wakers {
    last_place: u64,
    wakers: Vec<(u64, Waker)>,
}

impl Signals {
    /// Wakes all tasks. Those that still wait listen again.
    pub(crate) fn wake(&self) {
        let wakers = std::mem::take(&mut self.0.lock().wakers);
        for (_, waker) in wakers {
            // A waker that panics must not keep the other tasks asleep.
            let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
        }
    }

    fn listen(&self, place: Option<u64>, waker: &Waker) -> u64 {
        let mut listeners = self.0.lock();
        let place = place.unwrap_or_else(|| {
            listeners.last_place += 1;
            listeners.last_place
        });
        let former = match listeners.wakers.iter_mut().find(|(other, _)| *other == place) {
            Some((_, present)) if present.will_wake(waker) => None,
            Some((_, present)) => Some(std::mem::replace(present, waker.clone())),
            None => {
                listeners.wakers.push((place, waker.clone()));
                None
            }
        };
        drop(listeners);
        // Outside the lock, because dropping a waker may drop a task that listens here too.
        drop(former);
        place
    }

    fn forget(&self, place: u64) {
        let mut listeners = self.0.lock();
        let at = listeners.wakers.iter().position(|(other, _)| *other == place);
        let waker = at.map(|at| listeners.wakers.swap_remove(at));
        drop(listeners);
        drop(waker);
    }
}

/// A function of the program that is called when a guard is lost.
#[derive(Clone)]
pub(crate) struct OnLost(Arc<dyn Fn(&Lost) + Send + Sync>);

impl OnLost {
    pub(crate) fn new(function: impl Fn(&Lost) + Send + Sync + 'static) -> Self {
        Self(Arc::new(function))
    }

    /// The same function for several guards: it is called once, and only for a loss after `is_complete` was set.
    pub(crate) fn once_if(self, is_complete: Arc<AtomicBool>) -> Self {
        Self::new(move |lost| {
            if is_complete.swap(false, Ordering::Relaxed) {
                self.call(lost);
            }
        })
    }

    /// Calls the function. If it panics, that is logged and changes nothing else.
    pub(crate) fn call(&self, lost: &Lost) {
        let called = catch_unwind(AssertUnwindSafe(|| (self.0)(lost)));
        if called.is_err() {
            tracing::error!(lock = %lost.name(), "the on_lost function panicked");
        }
    }
}

impl fmt::Debug for OnLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a function")
    }
}
