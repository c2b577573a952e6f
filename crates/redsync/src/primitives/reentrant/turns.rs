//! Lets the nested calls of one scope work one at a time, in the order of their arrival.
//!
//! A future that is not polled keeps its turn, and the others wait forever. So the turns note
//! when their owner needs a poll, and a waiter warns if that lasts for an expiry.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::engine::state::TokenState;
use crate::events;

pub(super) struct Turns {
    lock: Arc<TokenState>,
    free: Semaphore,
    /// Counts wakes and polls. It is odd while the call that has the turn needs a poll. It is no
    /// time, because a waker must not call the program's clock.
    steps: AtomicU32,
    has_warned: AtomicBool,
}

impl Turns {
    /// Under a read lock, all nested calls read, so all may work at once. Under a write lock, even a
    /// reader needs the turn, because it may nest a writer.
    pub(super) fn new(lock: &Arc<TokenState>) -> Arc<Self> {
        let at_once = if lock.config.settings.is_shared {
            Semaphore::MAX_PERMITS
        } else {
            1
        };
        Arc::new(Self {
            lock: Arc::clone(lock),
            free: Semaphore::new(at_once),
            steps: AtomicU32::new(0),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Takes the turn, unless another call has it or waits for it.
    pub(super) fn try_take(self: &Arc<Self>) -> Option<Permit> {
        Some(self.own(self.free.try_acquire().ok()?))
    }

    /// Waits for the turn, behind all earlier callers.
    pub(super) async fn take(self: &Arc<Self>) -> Permit {
        tokio::select! {
            biased;
            Ok(permit) = self.free.acquire() => self.own(permit),
            never = self.warn_of_stall() => match never {},
        }
    }

    pub(super) fn record_wake(&self) {
        self.steps.fetch_or(1, Ordering::Relaxed);
    }

    pub(super) fn record_poll(&self) {
        let next_even = |steps: u32| Some((steps | 1).wrapping_add(1));
        _ = self
            .steps
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, next_even);
    }

    fn own(self: &Arc<Self>, permit: SemaphorePermit<'_>) -> Permit {
        permit.forget();
        Permit(Arc::clone(self))
    }

    async fn warn_of_stall(&self) -> Infallible {
        let (clock, expiry) = (&self.lock.engine.clock, self.lock.expiry().as_duration());
        let steps = || self.steps.load(Ordering::Relaxed);
        loop {
            let before = steps();
            let is_stalled = || before % 2 == 1 && steps() == before;
            // In two halves, so that the owner gets a poll in between if the whole task was held up.
            clock.sleep(expiry / 2).await;
            if is_stalled() {
                clock.sleep(expiry / 2).await;
            }
            if is_stalled() {
                break;
            }
        }

        if !self.has_warned.swap(true, Ordering::Relaxed) {
            events::turn_is_stalled(&self.lock.config.claim.name);
        }
        pending().await
    }
}

/// Passes the turn on when it is dropped.
pub(super) struct Permit(Arc<Turns>);

impl Drop for Permit {
    fn drop(&mut self) {
        // From now on, it is the next owner that needs a poll.
        self.0.record_poll();
        self.0.record_wake();
        self.0.free.add_permits(1);
    }
}
