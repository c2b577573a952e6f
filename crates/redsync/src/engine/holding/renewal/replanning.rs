//! Changes a guard's renewal schedule after an event outside of it: an extension by the program, a
//! late reply, a node that denies the lease, a shutdown, or the end of a call for several locks.

use std::sync::Arc;

use crate::engine::caller::Caller;
use crate::engine::state::{Inner, TokenState};
use crate::error::{Error, NodeError, Operation};
use crate::events;
use crate::protocol::Instant;
use crate::protocol::leases::Standing;
use crate::random;

impl TokenState {
    /// Applies what an extension has changed, and plans the next renewal anew.
    pub(in crate::engine::holding) fn change_schedule<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Inner, Instant) -> T,
    ) -> T {
        let now = self.engine.clock.now();
        let output = {
            let mut inner = self.lock();
            let output = change(&mut inner, now);
            // After a shutdown, an extension by the program still prolongs its work.
            inner.work.stop_at.take_if(|stop| now < *stop);
            if inner.renewal.in_flight.is_none() {
                let planned = inner.renewal.renew_at;
                self.plan_renewal(&mut inner, now);
                // Otherwise extensions that fail in a loop would put the renewal off again and again.
                if let Some(planned) = planned.filter(|_| self.config.options().renew) {
                    inner.renewal.renew_by(planned);
                }
            }
            output
        };

        self.validity_changed();
        output
    }

    /// Records that a majority has confirmed an extension after its timeout.
    pub(in crate::engine::holding) fn renewed_late(self: &Arc<Self>) {
        let now = self.engine.clock.now();
        let was_failing = {
            let inner = &mut *self.lock();
            self.plan_renewal(inner, now);
            let renewal = &mut inner.renewal;
            // The outcome of a retry in flight no longer matters, but its reply will count too.
            let retry = renewal.in_flight.take().map(|_| now);
            let last_sent = retry.or(renewal.overdue.extension).unwrap_or(now);
            // So the next reply arrives before the guard is at risk.
            renewal.renew_by(last_sent + renewal.expiry.as_duration() / 4);
            renewal.was_late = true;
            std::mem::take(&mut renewal.is_failing)
        };

        self.record_extension(&Ok(()));
        self.validity_changed();
        if was_failing {
            events::renewed(&self.config.claim.name, self.remaining(), true);
        }
    }

    /// Retries a failed renewal at once, because its reply will not come.
    pub(in crate::engine::holding) fn retry_renewal(self: &Arc<Self>) {
        let now = self.engine.clock.now();
        {
            let renewal = &mut self.lock().renewal;
            if renewal.is_failing {
                renewal.renew_by(now);
            }
        }
        self.engine.renewer.reschedule(self);
    }

    /// Call this when a node's `denial` of the lease has shortened the guard's validity.
    pub(in crate::engine::holding) fn lease_denied(self: &Arc<Self>, denial: &NodeError) {
        if self.standing() == Standing::Lost {
            let error = Error::denied(self.name(), Operation::Extend, vec![denial.clone()]);
            self.record_extension(&Err(error));
        }

        self.validity_changed();
    }

    /// Plans a renewal if a shutdown has ended the guard's renewals. It is sent only while a
    /// [`BlockingWork`](crate::engine::holding::work::BlockingWork) exists.
    pub(crate) fn resume_renewing(self: &Arc<Self>) {
        if !self.engine.is_shut_down() {
            return;
        }

        let now = self.engine.clock.now();
        {
            let mut inner = self.lock();
            if inner.renewal.renew_at.is_none() && inner.renewal.in_flight.is_none() {
                self.plan_renewal(&mut inner, now);
            }
        }
        self.engine.renewer.reschedule(self);
    }

    /// Gives the guards of one `caller` the same schedule, so that their renewals are sent in one
    /// batch.
    pub(crate) fn renew_together(guards: &[Arc<Self>], caller: Caller) {
        let jitter = random::number();
        for state in guards {
            state.lock().renewal.jitter = Some(jitter);
            state.start_renewing();
            state.set_caller(caller);
        }

        let first = guards
            .iter()
            .filter_map(|state| state.lock().renewal.renew_at)
            .min();
        for state in guards {
            state.lock().renewal.renew_at = first;
            state.engine.renewer.reschedule(state);
        }
    }

    /// Makes the renewer and the tasks that wait for the loss read the validity again.
    fn validity_changed(self: &Arc<Self>) {
        self.engine.renewer.reschedule(self);
        self.wake_loss_waiters();
    }
}
