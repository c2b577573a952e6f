//! Decides whether a guard gets a renewal, and for how long.
//!
//! Normally each renewal asks for the full expiry. `max_hold`, `renew(false)` and a shutdown limit that.

use crate::engine::state::{Inner, TokenState};
use crate::protocol::{Expiry, Instant};

impl TokenState {
    /// Returns the expiry that a renewal at `now` asks for, or `None` if the guard gets no renewal.
    ///
    /// `renew(false)` and `max_hold` limit the caller's work. So they do not apply while the call
    /// still waits for other locks.
    pub(super) fn renewal_expiry(&self, inner: &Inner, now: Instant) -> Option<Expiry> {
        if self.is_being_collected() {
            return Some(inner.renewal.expiry);
        }
        self.capped_expiry(inner, now)
    }

    /// Returns the expiry that a renewal at `now` may ask for under `max_hold` and `renew(false)`, or
    /// `None` if the renewal would not prolong the guard.
    ///
    /// Neither option limits what an extension has promised. The guard may trust less than that at
    /// first, if an older request with a shorter expiry is unanswered. Renewals then make up for it.
    pub(in crate::engine::holding) fn capped_expiry(
        &self,
        inner: &Inner,
        now: Instant,
    ) -> Option<Expiry> {
        let Inner {
            leases, renewal, ..
        } = inner;
        let options = self.config.options();
        let cap = match (options.renew, options.max_hold) {
            (true, None) => return Some(renewal.expiry),
            (true, Some(max_hold)) => renewal.promise.end().max(renewal.since + max_hold),
            (false, _) => renewal.promise.end(),
        };

        let left = cap.saturating_since(now);
        if left >= renewal.expiry.as_duration() {
            return Some(renewal.expiry);
        }

        let expiry = Expiry::new(left).ok()?;
        let end = now + self.config.with_expiry(expiry).ok()?.trusted();
        // A shorter expiry has a smaller drift allowance, so each renewal near the cap would gain a
        // little. That is not worth a request.
        let drift = self.config.with_expiry(renewal.expiry).ok()?.timing.drift;
        let is_worthwhile = end > leases.valid_until()? + drift.as_duration() * 2;
        is_worthwhile.then_some(expiry)
    }

    /// Returns true if a renewal that began now would ask for `expiry`.
    pub(in crate::engine::holding) fn would_renew_with(&self, expiry: Expiry) -> bool {
        let now = self.engine.clock.now();
        !self.has_ended_renewals() && self.renewal_expiry(&self.lock(), now) == Some(expiry)
    }

    /// Returns true if a shutdown has ended the guard's renewals.
    pub(in crate::engine::holding) fn has_ended_renewals(&self) -> bool {
        self.engine.is_shut_down() && !self.has_blocking_work()
    }

    /// Returns true if `lock_all` or a semaphore has this lock, and its call has not returned yet.
    pub(in crate::engine::holding) fn is_being_collected(&self) -> bool {
        let call = self.config.settings.role.call();
        call.is_some_and(|call| !call.is_complete())
    }

    /// Returns true if the program no longer polls that call. Its locks must then expire.
    pub(super) fn is_in_neglected_multi_lock_call(&self, now: Instant) -> bool {
        let settings = &self.config.settings;
        let call = settings.role.call();
        call.is_some_and(|call| !call.responds(settings.expiry() / 4, now))
    }
}
