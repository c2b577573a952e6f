//! Lets the nested calls of one scope work one at a time, in the order of their arrival.
//!
//! A future that is not polled keeps its turn, and the others wait forever. So the turns note since
//! when their owner has needed a poll, and a waiter warns if that lasts for an expiry.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::engine::state::TokenState;
use crate::events;
use crate::protocol::Instant;
use crate::sync::Mutex;

pub(super) struct Turns {
    lock: Arc<TokenState>,
    free: Semaphore,
    /// When the call that has the turn was woken, unless it has been polled since.
    woken_at: Mutex<Option<Instant>>,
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
            woken_at: Mutex::new(None),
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
        let now = self.lock.engine.clock.now();
        self.woken_at.lock().get_or_insert(now);
    }

    pub(super) fn record_poll(&self) {
        *self.woken_at.lock() = None;
    }

    fn own(self: &Arc<Self>, permit: SemaphorePermit<'_>) -> Permit {
        permit.forget();
        Permit(Arc::clone(self))
    }

    async fn warn_of_stall(&self) -> Infallible {
        let (clock, expiry) = (&self.lock.engine.clock, self.lock.expiry().as_duration());
        loop {
            let (woken_at, now) = (self.woken_at(), clock.now());
            // If the whole task was held up, the owner gets a little more time.
            let due = (woken_at.unwrap_or(now) + expiry).max(now + expiry / 16);
            clock.sleep_until(due).await;
            if woken_at.is_some() && woken_at == self.woken_at() {
                break;
            }
        }

        if !self.has_warned.swap(true, Ordering::Relaxed) {
            events::turn_is_stalled(&self.lock.config.claim.name);
        }
        pending().await
    }

    fn woken_at(&self) -> Option<Instant> {
        *self.woken_at.lock()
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
