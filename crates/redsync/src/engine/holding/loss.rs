//! Reports the loss of a guard (protocol §8).
//!
//! Tasks that wait for the loss register their wakers here, and check the guard again whenever they
//! are woken. A [`PendingLoss`] records the event and calls the program's `on_lost`. The error of
//! the last extension is kept as the cause.
//!
//! The event is only for a guard that a caller has received. A call may lose other locks on its way,
//! such as a semaphore's door, and that affects no work.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use crate::engine::state::TokenState;
use crate::error::{Error, Lost};
use crate::events::{self, LossReason};
use crate::protocol::leases::Standing;

/// A lost guard that is not reported yet. Dropping this reports it, so the report survives the end
/// of a runtime.
pub(crate) struct PendingLoss(pub(crate) Arc<TokenState>);

impl Drop for PendingLoss {
    fn drop(&mut self) {
        self.0.report_end();
    }
}

impl TokenState {
    /// Reports the end of the guard. This may run the program's `on_lost` and its tracing
    /// subscriber.
    pub(super) fn report_end(&self) {
        let reported = catch_unwind(AssertUnwindSafe(|| match self.standing() {
            Standing::Lost if self.config.settings.role.is_obsolete() => {}
            Standing::Lost => {
                let lost = self.lost();
                if self.is_received_or_lost.swap(true, Ordering::AcqRel) {
                    self.log_loss(&lost);
                }
                events::held(|| self.held_for());
                if let Some(hook) = &self.config.options().on_lost {
                    hook.call(&lost);
                }
            }
            // The caller released it at the last moment.
            Standing::Held | Standing::Released => events::held(|| self.held_for()),
        }));
        // If a subscriber of the program panics, there is nothing left to report.
        drop(reported);
    }

    /// Records that the guard goes to the caller. Call this at most once.
    #[inline]
    pub(crate) fn record_receipt(&self) {
        if self.is_received_or_lost.swap(true, Ordering::AcqRel) {
            self.log_loss(&self.lost());
        }
    }

    #[cold]
    fn log_loss(&self, lost: &Lost) {
        events::lost(lost.name(), lost.reason, lost.cause(), self.held_for());
        self.end_term(None);
    }

    /// Marks the guard as a leader's, so that its loss also logs the end of the term.
    pub(crate) fn begin_term(&self) {
        self.lock().is_leading = true;
    }

    /// Logs the end of a leader's term, unless that is done. `reason` is `None` after a loss.
    #[cold]
    pub(crate) fn end_term(&self, reason: Option<&str>) {
        let term = {
            let mut inner = self.lock();
            let was_leading = std::mem::take(&mut inner.is_leading);
            inner.fence.filter(|_| was_leading)
        };
        if let Some(term) = term {
            let reason = reason.unwrap_or("the lock was lost");
            events::term_ended(&self.config.claim.name, term, reason, self.held_for());
        }
    }

    /// Returns why the guard was lost.
    fn loss_reason(&self, cause: Option<&Error>) -> LossReason {
        let options = self.config.options();
        let inner = self.lock();
        let end = inner.leases.valid_until().unwrap_or_default();

        match cause {
            Some(Error::Taken { .. } | Error::AlreadyExpired { .. }) => LossReason::Gone,
            Some(Error::NoQuorum { .. }) => LossReason::NoQuorum,
            _ if !options.renew => LossReason::RenewalOff,
            _ if self.capped_expiry(&inner, end).is_none() => LossReason::MaxHold,
            _ if self.engine.is_shut_down() => LossReason::ShutDown,
            _ => LossReason::Stalled,
        }
    }

    /// Returns the loss, with the error of the last extension as its cause.
    pub(crate) fn lost(&self) -> Lost {
        let cause = match self.standing() {
            // Only a shutdown fires the `LostSignal` of a guard that is still valid.
            Standing::Held => Some(Arc::new(Error::ShutDown)),
            Standing::Lost | Standing::Released => self.lock().renewal.last_error.clone(),
        };
        let reason = self.loss_reason(cause.as_deref());
        let was_released = self.standing() == Standing::Released;
        Lost::new(self.name(), was_released, cause, reason)
    }

    /// Records the error of the last extension, or clears it after a success. [`lost`](Self::lost)
    /// reports it as the cause.
    pub(super) fn record_extension(&self, result: &Result<(), Error>) {
        // The loss is not its own cause.
        if let Err(Error::Lost(_)) = result {
            return;
        }

        let last_error = result.as_ref().err().cloned().map(Arc::new);
        let previous = std::mem::replace(&mut self.lock().renewal.last_error, last_error);
        drop(previous);
    }

    /// Registers `waker` for [`wake_loss_waiters`](Self::wake_loss_waiters), and returns its key.
    /// With the `key` of an earlier call, it replaces that waker.
    pub(crate) fn listen(&self, key: Option<u64>, waker: &Waker) -> u64 {
        let mut inner = self.lock();
        let LossWakers { last_key, wakers } = &mut inner.loss_wakers;
        let key = key.unwrap_or_else(|| {
            *last_key += 1;
            *last_key
        });

        let previous = match wakers.get(&key) {
            Some(stored) if stored.will_wake(waker) => None,
            _ => wakers.insert(key, waker.clone()),
        };

        drop(inner);
        // Dropped after unlocking, because dropping a waker may drop a task that also waits for
        // this guard.
        drop(previous);
        key
    }

    /// Removes the waker that [`listen`](Self::listen) registered under `key`.
    pub(crate) fn stop_listening(&self, key: u64) {
        let mut inner = self.lock();
        let waker = inner.loss_wakers.wakers.remove(&key);

        drop(inner);
        drop(waker);
    }

    /// Wakes the tasks that wait for the loss. Each checks the guard, and registers again if it is
    /// still valid.
    pub(super) fn wake_loss_waiters(&self) {
        let wakers = self.lock().loss_wakers.take();
        wake(wakers);
    }
}

/// The tasks that wait for one guard's loss.
#[derive(Debug, Default)]
pub(in crate::engine) struct LossWakers {
    last_key: u64,
    wakers: BTreeMap<u64, Waker>,
}

impl LossWakers {
    /// Removes all wakers. Pass them to [`wake`] after unlocking the token's mutex.
    pub(in crate::engine) fn take(&mut self) -> BTreeMap<u64, Waker> {
        std::mem::take(&mut self.wakers)
    }
}

pub(in crate::engine) fn wake(wakers: BTreeMap<u64, Waker>) {
    for waker in wakers.into_values() {
        // A waker that panics must not keep the other tasks asleep.
        let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
    }
}
