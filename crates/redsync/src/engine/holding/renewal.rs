//! Schedules the renewals of one guard (protocol §8).
//!
//! A guard is *valid* for as long as a majority of its leases certainly lasts. It is renewed in a cycle:
//!
//! 1. [`plan_renewal`](TokenState::plan_renewal) picks a time, a third of the way to the end of the validity.
//! 2. Then the client's [`Renewer`](super::renewer::Renewer) wakes, and asks what is [`due`](TokenState::due).
//! 3. It spawns a [`Renewal`], which extends the leases on all nodes.
//! 4. The end of that renewal plans the next one, or a quick retry if it has failed.
//!
//! If the validity ends first, [`loss`](super::loss) reports that. [`limits`] decides whether a guard is
//! renewed at all, and [`replanning`] has the events that interrupt the cycle.

mod limits;
mod replanning;

use std::sync::Arc;
use std::time::Duration;

use crate::engine::caller::Caller;
use crate::engine::holding::by_caller::Promise;
use crate::engine::holding::late_replies::{IfLate, OverdueRequests};
use crate::engine::holding::loss::{PendingLoss, wake};
use crate::engine::holding::put_back::PutBacks;
use crate::engine::state::{Inner, TokenState};
use crate::error::Error;
use crate::events;
use crate::node::IfFree;
use crate::node::watch::PUT_BACK_TIME;
use crate::protocol::leases::Standing;
use crate::protocol::{Expiry, Instant, RequestTimeout};
use crate::random;
use crate::runtime::cold;

impl TokenState {
    /// Starts renewing the guard. Call this when the lock is acquired.
    #[inline]
    pub(crate) fn start_renewing(self: &Arc<Self>) {
        // After a wait, the leases are no longer new. So the first renewal comes no later than when half
        // of a new lease's time is left, which is enough even if the nodes are slow.
        self.start_renewing_with(self.config.trusted() / 2);
    }

    /// Starts renewing the guard, no later than when its validity is down to `reserve`.
    pub(crate) fn start_renewing_with(self: &Arc<Self>, reserve: Duration) {
        let now = self.engine.clock.now();
        {
            let mut inner = self.lock();
            inner.renewal.since = now;
            inner.work.caller = Caller::current();
            self.plan_renewal(&mut inner, now);
            let end = inner.leases.valid_until().unwrap_or_default();
            inner.renewal.renew_by(end - reserve);
        }

        self.engine.renewer.add(self);
        // The server may have forgotten the lease while its grant was on the way.
        self.put_back_soon(Duration::ZERO);
    }

    /// Plans a renewal after a third of the remaining time, minus a jitter of up to 10 %. The
    /// jitter spreads the renewals of guards that were acquired at the same time.
    fn plan_renewal(&self, inner: &mut Inner, now: Instant) {
        let end = inner.leases.valid_until().unwrap_or_default();
        let third = end.saturating_since(now) / 3;
        let jitter = inner.renewal.jitter.unwrap_or_else(random::number);
        let pause = third - third / JITTER_DIVISOR * u32::from(jitter);
        let at = now + pause.max(Duration::from_millis(1));

        let is_renewed = self.renewal_expiry(inner, at).is_some();
        inner.renewal.renew_at = if is_renewed { Some(at) } else { None };
    }

    /// Returns what is due at `now`. A renewal may start up to `early` before its time, so that those of
    /// many guards go out together. If one is due, this records it as in flight.
    pub(super) fn due(&self, now: Instant, early: Duration) -> Due {
        let Inner {
            leases,
            renewal,
            work,
            ..
        } = &mut *self.lock();
        // SAFETY RULE (protocol §8): a guard is lost when the clock passes its validity, whether or
        // not a request is under way.
        let Some(end) = leases.valid_until().filter(|end| now < *end) else {
            return Due::Loss;
        };

        // Without this cap, a guard with an expiry of a few milliseconds would be renewed in a busy
        // loop.
        let early = early.min(end.saturating_since(now) / 16);
        let is_due = match renewal.in_flight {
            // A renewal that stalled with its runtime does not prevent others.
            Some(in_flight) => in_flight.stalled_at <= now,
            None => renewal.renew_at.is_some_and(|at| at <= now + early),
        };
        if !is_due {
            return Due::Nothing;
        }

        renewal.renew_at = None;
        renewal.in_flight = None;
        if self.engine.is_shut_down() {
            // SAFETY RULE (protocol §8): a shutdown ends the renewals, except under `run_blocking`. A
            // thread cannot be stopped, so its lock is renewed until it returns. `stop_at` fires its
            // `LostSignal` as if renewal had stopped.
            if work.threads == 0 {
                return Due::Nothing;
            }
            work.stop_at.get_or_insert(end);
        }

        renewal.last_number = renewal.last_number.wrapping_add(1);
        let at_most = self.config.timing.timeout * 2 + STALL_TIMEOUT;
        renewal.in_flight = Some(RenewalInFlight {
            number: renewal.last_number,
            stalled_at: now + at_most,
        });
        Due::Renewal
    }

    /// Runs the renewal that [`due`](Self::due) recorded. Cancel safe: dropping the future plans
    /// the next one.
    pub(in crate::engine) fn renew(self: Arc<Self>) -> impl Future<Output = ()> + Send + 'static {
        let number = self.lock().renewal.last_number;
        let renewal = Renewal {
            began: self.engine.clock.now(),
            notices: self.engine.notices.count(),
            state: self,
            number,
            result: None,
        };
        renewal.run()
    }

    /// Stops renewing the guard, and reports its end. Call this once it is marked as released or detached.
    pub(in crate::engine) fn stop_renewing(self: &Arc<Self>) {
        // The renewer has removed the guard already if it has reported its loss.
        let was_scheduled = self.engine.renewer.remove(self);
        let (is_lost, wakers) = {
            let inner = &mut *self.lock();
            let is_lost = inner.leases.is_lost();
            if was_scheduled && !is_lost {
                // Until then, the release should find the leases. If it does not, the lock was lost.
                inner.expected_until = inner.leases.valid_until();
            }
            (is_lost, inner.loss_wakers.take())
        };
        wake(wakers);

        if !was_scheduled {
            return;
        }
        if !is_lost {
            return events::held(|| self.held_for());
        }

        // The guard is lost, and the renewer has not reported it. The program's `on_lost` runs in a
        // task of its own, because it may need a mutex that the caller holds. Without a runtime, it
        // runs here.
        let pending = PendingLoss(Arc::clone(self));
        match self.engine.tasks.runtime() {
            Some(runtime) => drop(cold::spawn_in(&runtime, async move { drop(pending) })),
            None => drop(pending),
        }
    }

    /// Returns when the guard becomes at risk, which is when less than half of its expiry is left.
    /// Returns `None` while renewals succeed and another one is planned.
    pub(crate) fn at_risk_from(&self) -> Option<Instant> {
        let Inner {
            leases, renewal, ..
        } = &*self.lock();
        let is_as_planned =
            !renewal.is_failing && (renewal.renew_at.is_some() || renewal.in_flight.is_some());
        if is_as_planned {
            return None;
        }

        Some(leases.valid_until().unwrap_or_default() - renewal.expiry.as_duration() / 2)
    }

    /// Returns the expiry that renewals ask for.
    pub(crate) fn expiry(&self) -> Expiry {
        self.lock().renewal.expiry
    }

    pub(crate) fn held_for(&self) -> Duration {
        self.engine.clock.now().saturating_since(self.held_since())
    }

    /// Returns when the caller got the guard.
    pub(crate) fn held_since(&self) -> Instant {
        self.lock().renewal.since
    }
}

/// What is due for a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Nothing,
    Renewal,
    Loss,
}

/// One renewal in flight. Dropping it plans the next, whether it finished or its runtime ended.
struct Renewal {
    state: Arc<TokenState>,
    number: u32,
    began: Instant,
    /// The number of the latest notice by then.
    notices: u32,
    result: Option<Result<(), Error>>,
}

impl Renewal {
    /// Extends the leases. If that fails, it releases nothing, and the guard is renewed again while
    /// it is valid.
    async fn run(mut self) {
        let state = Arc::clone(&self.state);
        if state.engine.may_fail_over() {
            // Waiting for unreachable sentinels must not use up the request's timeout.
            Box::pin(state.reconnect()).await;
        }

        // SAFETY RULE (protocol §8): extending cannot revive a lost guard, and would only block
        // other clients.
        if !state.is_valid() {
            return;
        }

        let now = state.engine.clock.now();
        // The locks of a `lock_all` or a semaphore's call that is no longer polled must expire.
        if state.is_in_neglected_multi_lock_call(now) {
            return;
        }

        let is_forgotten = state.has_open_notice();
        let request = {
            let mut inner = state.lock();
            // There is no request if `max_hold` leaves no time, or too little.
            let config = match state.renewal_expiry(&inner, now) {
                Some(expiry) => state.config.with_expiry(expiry).ok(),
                None if is_forgotten => state.config_to_put_back(&inner, now),
                None => None,
            };
            // A late reply still counts.
            config.map(|config| {
                inner.register_extension(config, IfFree::Leave, IfLate::CountLater, now)
            })
        };
        if let Some(request) = request {
            self.result = Some(state.send_registered(request).await);
        }
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        let state = &self.state;
        let now = state.engine.clock.now();
        let standing = state.standing();
        let left = state.remaining();
        let result = self.result.take();

        let was_failing = {
            let inner = &mut *state.lock();
            let renewal = &mut inner.renewal;
            let is_replaced = renewal
                .in_flight
                .is_none_or(|in_flight| in_flight.number != self.number);
            if is_replaced {
                // The schedule has moved on without it, as after a stall or a late reply.
                return;
            }

            renewal.in_flight = None;
            let was_failing = renewal.is_failing;
            match &result {
                Some(Err(_)) => {
                    renewal.is_failing = true;
                    renewal.renew_at = Some(renewal.retry_at(self.began, left, now));
                }
                Some(Ok(())) => {
                    renewal.is_failing = false;
                    state.plan_renewal(inner, now);
                }
                // It sent no request, or the runtime dropped it.
                None => state.plan_renewal(inner, now),
            }
            inner.renewal.was_late = false;
            was_failing
        };

        state.engine.renewer.reschedule(state);
        let has_tried = state.engine.notices.count() == self.notices;
        state.put_back_soon(if has_tried {
            PUT_BACK_TIME / 8
        } else {
            Duration::ZERO
        });
        // The renewal has failed, or was the last one under `max_hold`. Tasks that wait for the loss may
        // also wait for this risk.
        if state.at_risk_from().is_some() {
            state.wake_loss_waiters();
        }

        // The end of a guard that was released or lost meanwhile is reported elsewhere.
        if standing == Standing::Held {
            let name = &state.config.claim.name;
            match &result {
                Some(Ok(())) => events::renewed(name, left, was_failing),
                Some(Err(error)) => events::not_renewed(name, left, error, !was_failing),
                None => {}
            }
        }
    }
}

/// The renewal schedule of one guard.
pub(in crate::engine) struct RenewalState {
    /// When the next renewal is due. `None` if the guard is not renewed, or while a renewal is in
    /// flight.
    pub(super) renew_at: Option<Instant>,
    in_flight: Option<RenewalInFlight>,
    /// How many renewals have begun.
    pub(super) last_number: u32,
    /// True if the last renewal failed.
    pub(super) is_failing: bool,
    /// True if the last renewal succeeded after its timeout.
    was_late: bool,
    /// The requests that have timed out, but whose replies may still come.
    pub(in crate::engine) overdue: OverdueRequests,
    /// The last expiry that the caller asked for. Renewals ask for the same.
    pub(in crate::engine) expiry: Expiry,
    /// Until when the program's own extensions have promised the lock.
    pub(super) promise: Promise,
    /// When the program last sent an extension that it has cancelled. Nothing reads its replies.
    pub(super) last_cancelled: Instant,
    /// When the guard was acquired.
    since: Instant,
    /// A fixed jitter from 0 to 255, for guards that are renewed together. `None` draws a new one
    /// for each renewal.
    jitter: Option<u8>,
    /// The error of the last extension, if it failed.
    pub(super) last_error: Option<Arc<Error>>,
    pub(super) put_backs: PutBacks,
}

#[derive(Clone, Copy)]
struct RenewalInFlight {
    number: u32,
    /// If it has not ended by then, its runtime has stalled, and another renewal replaces it.
    stalled_at: Instant,
}

impl RenewalState {
    pub(in crate::engine) fn new(expiry: Expiry) -> Self {
        Self {
            renew_at: None,
            in_flight: None,
            last_number: 0,
            is_failing: false,
            was_late: false,
            overdue: OverdueRequests::default(),
            expiry,
            promise: Promise::NONE,
            last_cancelled: Instant::from_nanos(0),
            since: Instant::from_nanos(0),
            jitter: None,
            last_error: None,
            put_backs: PutBacks::Answered(Vec::new()),
        }
    }

    /// Brings the planned renewal forward to `latest`, if there is one.
    fn renew_by(&mut self, latest: Instant) {
        self.renew_at = self.renew_at.map(|at| at.min(latest));
    }

    /// Plans a renewal by `latest`, even for a guard that is not renewed. One in flight plans that at its end.
    pub(super) fn insist_by(&mut self, latest: Instant) {
        if self.in_flight.is_none() {
            self.renew_at = Some(self.renew_at.map_or(latest, |at| at.min(latest)));
        }
    }

    /// Returns when to retry a failed renewal. It started at `began`, and the guard has this much time `left`.
    fn retry_at(&self, began: Instant, left: Duration, now: Instant) -> Instant {
        let share = 1.0 - random::number::<f64>() / 2.0;
        let pause = (left / 8)
            .clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY)
            .mul_f64(share);
        let may_still_be_answered = self.overdue.extension.is_some_and(|sent| sent >= began);
        if !(self.was_late && may_still_be_answered) {
            return now + pause;
        }

        // The previous reply came after its timeout, so this one probably will too. Retries before then
        // would only add to the nodes' load.
        let expected = began + RequestTimeout::patience(self.expiry.as_duration());
        expected.min(now + left / 2).max(now + pause)
    }
}

impl Inner {
    /// Returns the time of the next renewal or of the loss, whichever comes first.
    pub(crate) fn next_deadline(&self) -> Instant {
        let end = self.leases.valid_until().unwrap_or_default();
        let next = self
            .renewal
            .in_flight
            .map(|in_flight| in_flight.stalled_at)
            .or(self.renewal.renew_at);
        next.map_or(end, |next| next.min(end))
    }
}

/// How long after its timeouts a renewal counts as stalled with its runtime.
const STALL_TIMEOUT: Duration = Duration::from_millis(50);

/// The delay after a failed renewal is an eighth of the remaining time, within these bounds, minus
/// a jitter of up to 50 %.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The jitter is a number from 0 to 255. Divided by this, it shortens the pause by up to 10 %.
const JITTER_DIVISOR: u32 = 2_550;
