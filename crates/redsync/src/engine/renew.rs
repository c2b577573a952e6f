//! Renews guards and reports their loss (protocol §8).
//!
//! The [`Renewer`] keeps all guards in one map, ordered by their next deadline: a renewal or the end of the
//! validity. One task sleeps until the first deadline, spawns a [`Renewal`] for each guard that is due, and
//! wakes the tasks that wait for a lost guard. A guard's validity depends only on its leases and the clock,
//! so it ends on time even if that task never runs.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use rand::RngExt;
use tokio::runtime::Handle;

use crate::clock::Clock;
use crate::engine::caller::Caller;
use crate::engine::state::{Inner, TokenState};
use crate::error::{Error, Lost, NodeError, Operation};
use crate::events;
use crate::protocol::leases::Standing;
use crate::protocol::{Expiry, Instant, LockName};
use crate::runtime::scheduler::{Job, Scheduler};
use crate::runtime::spare::spare_runtime;
use crate::runtime::tasks::{Running, TaskCount};
use crate::sync::Mutex;

/// The deadlines of all guards of one [`Redsync`](crate::Redsync), and the task that serves them.
pub(crate) struct Renewer(Arc<Shared>);

impl Renewer {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let deadlines = Deadlines { guards: BTreeMap::new(), last_number: 0 };
        Self(Arc::new(Shared {
            clock,
            scheduler: Scheduler::off_workers(RENEWER_STALL_TIMEOUT),
            deadlines: Mutex::new(deadlines),
            renewals: Arc::default(),
            is_shut_down: AtomicBool::new(false),
        }))
    }

    /// Schedules `guard` for its next deadline.
    pub(crate) fn add(&self, guard: &Arc<TokenState>) {
        self.schedule(guard, |_| true);
    }

    /// Call this when the next deadline of `guard` has changed. Does nothing if the guard is not scheduled.
    pub(crate) fn reschedule(&self, guard: &Arc<TokenState>) {
        self.schedule(guard, |previous| previous.is_some());
    }

    fn schedule(&self, guard: &Arc<TokenState>, is_wanted: impl FnOnce(Option<Deadline>) -> bool) {
        let mut deadlines = self.0.deadlines.lock();
        let was_empty = deadlines.guards.is_empty();
        let mut inner = guard.lock();
        if !is_wanted(inner.deadline) {
            return;
        }
        if let Some(previous) = inner.deadline.take() {
            deadlines.guards.remove(&previous);
        }
        deadlines.last_number += 1;
        let deadline = Deadline { at: inner.next_deadline(), number: deadlines.last_number };
        deadlines.guards.insert(deadline, Arc::clone(guard));
        inner.deadline = Some(deadline);
        drop(inner);
        // Otherwise the task wakes for an earlier deadline, and finds this one then.
        let is_first = was_empty || deadlines.guards.keys().next() == Some(&deadline);
        drop(deadlines);
        if was_empty {
            self.0.scheduler.set_idle();
        }
        if is_first {
            self.0.scheduler.wake_at(deadline.at);
        }
    }

    /// Unschedules `guard`. Returns whether it was scheduled.
    pub(crate) fn remove(&self, guard: &TokenState) -> bool {
        let mut deadlines = self.0.deadlines.lock();
        let deadline = guard.lock().deadline.take();
        deadline.and_then(|deadline| deadlines.guards.remove(&deadline)).is_some()
    }

    /// Makes sure that a task serves the deadlines. Spawns one in `runtime` if there is none, or if it has stalled.
    pub(crate) fn ensure_running(&self, runtime: impl FnOnce() -> Option<Handle>, now: Instant) {
        if self.0.deadlines.lock().guards.is_empty() {
            return;
        }
        let runtime = runtime();
        if !self.0.scheduler.is_running_for(runtime.as_ref().map(Handle::id), now)
            && let Some(runtime) = runtime
        {
            self.0.scheduler.start(Arc::clone(&self.0), &runtime);
        }
    }

    /// Stops starting renewals. Losses are still reported.
    pub(crate) fn shut_down(&self) {
        self.0.is_shut_down.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_shut_down(&self) -> bool {
        self.0.is_shut_down.load(Ordering::SeqCst)
    }

    /// Completes when no renewal is under way.
    pub(crate) async fn drain(&self) {
        self.0.renewals.none_running().await;
    }

    /// True if `predicate` holds for some guard. Scans all guards.
    pub(crate) fn any(&self, predicate: impl Fn(&TokenState) -> bool) -> bool {
        self.0.deadlines.lock().guards.values().any(|guard| predicate(guard))
    }

    pub(crate) fn guards(&self) -> usize {
        self.0.deadlines.lock().guards.len()
    }
}

impl fmt::Debug for Renewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Renewer({} guards)", self.0.deadlines.lock().guards.len())
    }
}

struct Shared {
    clock: Arc<dyn Clock>,
    scheduler: Scheduler,
    deadlines: Mutex<Deadlines>,
    renewals: Arc<TaskCount>,
    /// True if guards are no longer renewed.
    is_shut_down: AtomicBool,
}

impl Shared {
    /// The spare runtime, if a blocking thread works under one of the guards. Such a thread outlives its runtime's tasks.
    fn spare_runtime(&self) -> Option<&'static Handle> {
        let is_needed = self.deadlines.lock().guards.values().any(|guard| guard.lock().renewal.is_on_thread);
        is_needed.then(spare_runtime).flatten()
    }
}

impl Job for Arc<Shared> {
    fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    fn run_due(&mut self, now: Instant) -> Option<Instant> {
        let (mut renewals, mut lost) = (Vec::new(), Vec::new());
        let next = {
            let mut deadlines = self.deadlines.lock();
            let soon = Deadline { at: now + COALESCE_WINDOW, number: u64::MAX };
            // Collected first, because a guard that is put back may be due again at the same time.
            let due: Vec<Deadline> = deadlines.guards.range(..=soon).map(|(deadline, _)| *deadline).collect();
            for deadline in due {
                let Some(guard) = deadlines.guards.remove(&deadline) else { continue };
                let due = guard.due(now, COALESCE_WINDOW);
                if due == Due::Loss {
                    guard.lock().deadline = None;
                    lost.push(PendingLoss(guard));
                    continue;
                }
                if due == Due::Renewal {
                    renewals.push(Running::begin(&self.renewals).during(Arc::clone(&guard).renew()));
                }
                // The guard stays scheduled, because its validity may end before the renewal succeeds.
                let mut inner = guard.lock();
                let next = Deadline { at: inner.next_deadline(), ..deadline };
                inner.deadline = Some(next);
                drop(inner);
                deadlines.guards.insert(next, guard);
            }
            deadlines.guards.keys().next().map(|deadline| deadline.at)
        };
        // SAFETY RULE (protocol §8): a loss is signalled on time. Waking the tasks that must stop working
        // comes first.
        lost.iter().for_each(|PendingLoss(guard)| guard.wake_loss_waiters());
        for renewal in renewals {
            tokio::spawn(renewal);
        }
        if !lost.is_empty() {
            // Reported last and in a task of its own, because the program's `on_lost` may block the worker.
            tokio::spawn(async move { drop(lost) });
        }
        next
    }

    fn abandon(&mut self, previous: Option<Handle>) {
        let guards: Vec<Arc<TokenState>> = self.deadlines.lock().guards.values().cloned().collect();
        if guards.is_empty() {
            return;
        }
        // The spare runtime comes first: a runtime that stalled earlier may run again, but need not.
        match self.spare_runtime().or(previous.as_ref()) {
            Some(runtime) => _ = self.scheduler.start(Self::clone(self), runtime),
            None => tracing::warn!(
                guards = guards.len(),
                "the runtime that renewed guards has ended; they are renewed again when redsync is next used in another",
            ),
        }
        // A task that waits for a loss in another runtime restarts the renewer there when it wakes.
        guards.iter().for_each(|guard| guard.wake_loss_waiters());
    }

    fn never_started(&mut self) {
        // Wakes no task: one without a runtime would restart the renewer in the ended one, in a loop.
        if let Some(spare) = self.spare_runtime() {
            self.scheduler.start(Self::clone(self), spare);
        }
    }
}

struct Deadlines {
    guards: BTreeMap<Deadline, Arc<TokenState>>,
    last_number: u64,
}

/// A guard's key in [`Deadlines`]. The number makes it unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline {
    at: Instant,
    number: u64,
}

impl Deadline {
    pub(crate) const fn at(self) -> Instant {
        self.at
    }
}

/// A lost guard that is not reported yet. Dropping this reports it, so the report survives the end of a
/// runtime.
pub(crate) struct PendingLoss(pub(crate) Arc<TokenState>);

impl Drop for PendingLoss {
    fn drop(&mut self) {
        self.0.report_end();
    }
}

impl TokenState {
    /// Starts renewing the guard. Call this when the lock is acquired.
    pub(crate) fn start_renewing(self: &Arc<Self>) {
        let now = self.engine.clock.now();
        {
            let mut inner = self.lock();
            inner.renewal.since = now;
            inner.renewal.caller = Caller::current();
            self.plan_renewal(&mut inner, now);
        }
        self.engine.renewer.add(self);
        self.engine.ensure_renewing(now);
    }

    /// Gives the guards of one `caller` the same schedule, so that their renewals are sent in one batch.
    pub(crate) fn renew_together(guards: &[Arc<Self>], caller: Caller) {
        let jitter = rand::random();
        for state in guards {
            state.lock().renewal.jitter = Some(jitter);
            state.start_renewing();
            state.belongs_to(caller);
        }
        let first = guards.iter().filter_map(|state| state.lock().renewal.renew_at).min();
        for state in guards {
            state.lock().renewal.renew_at = first;
            state.engine.renewer.reschedule(state);
        }
    }

    /// Stops renewing the guard, and reports its end. Call this when it is released or handed on.
    pub(crate) fn stop_renewing(self: &Arc<Self>) {
        let was_scheduled = self.engine.renewer.remove(self);
        self.wake_loss_waiters();
        if !was_scheduled {
            return;
        }
        if self.standing() != Standing::Lost {
            events::held(|| self.held_for());
            return;
        }
        // The guard is lost, and the renewer has not reported it. The program's `on_lost` runs in a task of
        // its own, because it may need a mutex that the caller holds. Without a runtime, it runs here.
        let pending = PendingLoss(Arc::clone(self));
        match self.engine.tasks.runtime() {
            Some(runtime) => drop(runtime.spawn(async move { drop(pending) })),
            None => drop(pending),
        }
    }

    /// Plans a renewal after a third of the remaining time, less a jitter of up to 10 %. The jitter spreads
    /// the renewals of guards that were acquired at the same time.
    fn plan_renewal(&self, inner: &mut Inner, now: Instant) {
        let left = inner.leases.valid_until().map_or(Duration::ZERO, |end| end.saturating_since(now));
        let (third, jitter) = (left / 3, inner.renewal.jitter.unwrap_or_else(rand::random));
        let pause = (third - third / 2_550 * u32::from(jitter)).max(Duration::from_millis(1));
        let at = now + pause;
        let is_renewed = self.config.options().renew && self.capped_expiry(inner, at).is_some();
        inner.renewal.renew_at = is_renewed.then_some(at);
    }

    /// The expiry that a renewal at `now` may ask for under `max_hold`. `None` if the renewal would not prolong the guard.
    fn capped_expiry(&self, Inner { leases, renewal, .. }: &Inner, now: Instant) -> Option<Expiry> {
        let Some(max_hold) = self.config.options().max_hold else { return Some(renewal.expiry) };
        let left = (renewal.since + max_hold).saturating_since(now);
        if left >= renewal.expiry.as_duration() {
            return Some(renewal.expiry);
        }
        let expiry = Expiry::new(left).ok()?;
        let end = now + self.config.retimed(expiry).ok()?.trusted();
        // A shorter expiry has a smaller drift allowance, so each renewal near the cap would gain a little.
        // That is not worth a request.
        let is_worthwhile = end > leases.valid_until()? + self.config.timing.drift.as_duration() * 2;
        is_worthwhile.then_some(expiry)
    }

    /// Returns what is due at `now`. A renewal may start up to `early` before its time. If one is due, this
    /// records it as in flight.
    pub(crate) fn due(&self, now: Instant, early: Duration) -> Due {
        let Inner { leases, renewal, .. } = &mut *self.lock();
        // SAFETY RULE (protocol §8): the clock decides that a guard is lost, and never the result of a request.
        let left = leases.valid_until().map(|end| end.saturating_since(now));
        let Some(left) = left.filter(|left| !left.is_zero()) else { return Due::Loss };
        // Without this cap, a guard with an expiry of a few milliseconds would be renewed in a busy loop.
        let early = early.min(left / 16);
        let is_due = match renewal.in_flight {
            // A renewal that stalled with its runtime does not prevent others.
            Some((_, until)) => until <= now,
            None => renewal.renew_at.is_some_and(|at| at <= now + early),
        };
        if is_due {
            renewal.renew_at = None;
            renewal.in_flight = None;
        }
        if !is_due || self.engine.renewer.is_shut_down() {
            return Due::Nothing;
        }
        renewal.last_number = renewal.last_number.wrapping_add(1);
        let at_most = self.config.timing.timeout * 2 + RENEWER_STALL_TIMEOUT;
        renewal.in_flight = Some((renewal.last_number, now + at_most));
        Due::Renewal
    }

    /// Runs the renewal that [`due`](Self::due) recorded. Cancel safe: dropping the future plans the next
    /// one.
    pub(crate) fn renew(self: Arc<Self>) -> impl Future<Output = ()> + Send + 'static {
        let number = self.lock().renewal.last_number;
        Renewal { state: self, number, result: None }.run()
    }

    /// Extends the leases of a guard that comes from the queue, in two cases. If some grants are unconfirmed,
    /// the extension makes them count. If the guard is not renewed and has used up a tenth of its time in the
    /// queue, a background extension restores its full expiry. A failure is not returned; it shows in the
    /// guard's validity.
    pub(crate) async fn top_up(self: &Arc<Self>) {
        let expiry = self.config.timing.expiry;
        let has_unconfirmed = self.lock().leases.has_unconfirmed();
        // If nodes must confirm pushed grants, they are doing so already.
        if has_unconfirmed && !(0..self.engine.quorum.nodes()).any(|index| self.confirms_grants_of(index)) {
            let _ = self.extend(expiry).await;
        } else if !self.config.options().renew && self.remaining() < self.config.trusted().mul_f64(0.9) {
            let state = Arc::clone(self);
            self.engine.tasks.run(async move { _ = state.extend(expiry).await });
        }
    }

    /// Plans the next renewal after the caller extended the guard to `expiry`.
    pub(super) fn set_expiry(self: &Arc<Self>, expiry: Expiry) {
        let now = self.engine.clock.now();
        {
            let mut inner = self.lock();
            inner.renewal.expiry = expiry;
            if inner.renewal.in_flight.is_none() {
                self.plan_renewal(&mut inner, now);
            }
        }
        self.validity_changed();
    }

    /// Call this when a node's `denial` of the lease has shortened the guard's validity.
    pub(super) fn lease_denied(self: &Arc<Self>, denial: &NodeError) {
        if self.standing() == Standing::Lost {
            let (name, operation, nodes) = (self.name(), Operation::Extend, vec![denial.clone()]);
            self.record_extension(&Err(match denial {
                NodeError::Taken { .. } => Error::taken(name, operation, nodes),
                _ => Error::AlreadyExpired { name, operation, nodes },
            }));
        }
        self.validity_changed();
    }

    /// Makes the renewer and the tasks that wait for the loss read the validity again.
    fn validity_changed(self: &Arc<Self>) {
        self.engine.renewer.reschedule(self);
        self.wake_loss_waiters();
    }

    /// Records the error of the last extension, or clears it after a success. [`lost`](Self::lost) reports it as the cause.
    pub(super) fn record_extension(&self, result: &Result<(), Error>) {
        // The loss is not its own cause.
        if let Err(Error::Lost(_)) = result {
            return;
        }
        let last_error = result.as_ref().err().cloned().map(Arc::new);
        let previous = std::mem::replace(&mut self.lock().renewal.last_error, last_error);
        drop(previous);
    }

    /// Reports the end of the guard. This may run the program's `on_lost` and its tracing subscriber.
    pub(crate) fn report_end(&self) {
        let reported = catch_unwind(AssertUnwindSafe(|| match self.standing() {
            Standing::Lost => {
                let lost = self.lost();
                events::lost(&lost, self.held_for());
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

    /// The loss, with the error of the last extension.
    pub(crate) fn lost(&self) -> Lost {
        let cause = self.lock().renewal.last_error.clone();
        Lost::new(self.name(), self.standing() == Standing::Released, cause)
    }

    /// When the guard becomes at risk: less than half of its expiry is left. `None` while renewals succeed.
    pub(crate) fn at_risk_from(&self) -> Option<Instant> {
        let Inner { leases, renewal, .. } = &*self.lock();
        let is_as_planned =
            !renewal.is_failing && (renewal.renew_at.is_some() || renewal.in_flight.is_some());
        (!is_as_planned).then(|| leases.valid_until().unwrap_or_default() - renewal.expiry.as_duration() / 2)
    }

    /// Returns when a task that waits for the loss must check again: at the end of the validity, or earlier
    /// to detect a stalled renewer. `None` if the client does not hold the lock at `now`.
    pub(crate) fn next_check(&self, now: Instant) -> Option<Instant> {
        let Inner { leases, deadline, .. } = &mut *self.lock();
        if leases.standing(now) != Standing::Held {
            return None;
        }
        let end = leases.valid_until().unwrap_or_default();
        Some(deadline.map_or(end, |deadline| (deadline.at().max(now) + RENEWER_STALL_TIMEOUT).min(end)))
    }

    /// Registers `waker` for [`wake_loss_waiters`](Self::wake_loss_waiters), and returns its key. With the
    /// `key` of an earlier call, it replaces that waker.
    pub(crate) fn listen(&self, key: Option<u64>, waker: &Waker) -> u64 {
        let mut inner = self.lock();
        let loss_wakers = &mut inner.loss_wakers;
        let key = key.unwrap_or_else(|| {
            loss_wakers.last_key += 1;
            loss_wakers.last_key
        });
        let previous = match loss_wakers.wakers.iter_mut().find(|(other, _)| *other == key) {
            Some((_, stored)) if stored.will_wake(waker) => None,
            Some((_, stored)) => Some(std::mem::replace(stored, waker.clone())),
            None => {
                loss_wakers.wakers.push((key, waker.clone()));
                None
            }
        };
        drop(inner);
        // Dropped after unlocking, because dropping a waker may drop a task that also waits for this guard.
        drop(previous);
        key
    }

    pub(crate) fn stop_listening(&self, key: u64) {
        let mut inner = self.lock();
        let loss_wakers = &mut inner.loss_wakers;
        let at = loss_wakers.wakers.iter().position(|(other, _)| *other == key);
        let waker = at.map(|at| loss_wakers.wakers.swap_remove(at));
        drop(inner);
        drop(waker);
    }

    /// Wakes the tasks that wait for the loss. Each checks the guard, and registers again if it is still
    /// valid.
    pub(crate) fn wake_loss_waiters(&self) {
        let wakers = std::mem::take(&mut self.lock().loss_wakers.wakers);
        for (_, waker) in wakers {
            // A waker that panics must not keep the other tasks asleep.
            let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
        }
    }

    /// Records that `caller` holds the guard, in place of the task that acquired it.
    pub(crate) fn belongs_to(&self, caller: Caller) {
        self.lock().renewal.caller = caller;
    }

    /// Records that a blocking thread has the guard. It is renewed even while its runtime ends.
    pub(crate) fn move_to_thread(&self) {
        let renewal = &mut self.lock().renewal;
        (renewal.caller, renewal.is_on_thread) = (Caller::NONE, true);
    }

    /// True if `caller` acquired this guard of the lock `name` and it is still valid.
    pub(crate) fn is_of(&self, caller: Caller, name: &LockName) -> bool {
        let is_callers = self.config.claim.name == *name && self.lock().renewal.caller == caller;
        is_callers && self.is_valid()
    }

    /// The expiry that renewals ask for.
    pub(crate) fn expiry(&self) -> Expiry {
        self.lock().renewal.expiry
    }

    fn held_for(&self) -> Duration {
        self.engine.clock.now().saturating_since(self.held_since())
    }

    /// When the caller got the guard.
    pub(super) fn held_since(&self) -> Instant {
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

/// The renewal schedule of one guard.
pub(super) struct RenewalState {
    /// When the next renewal is due. `None` if the guard is not renewed, or while a renewal is in flight.
    renew_at: Option<Instant>,
    /// The number of the renewal in flight, and when it counts as stalled.
    in_flight: Option<(u32, Instant)>,
    last_number: u32,
    /// True if the last renewal failed.
    is_failing: bool,
    /// The last expiry that the caller asked for. Renewals ask for the same.
    expiry: Expiry,
    /// When the guard was acquired.
    since: Instant,
    /// The task or thread that holds the guard.
    caller: Caller,
    /// A fixed jitter from 0 to 255, for guards that are renewed together. `None` draws a new one for each
    /// renewal.
    jitter: Option<u8>,
    /// True if the guard was given to a blocking thread.
    is_on_thread: bool,
    /// The error of the last extension, if it failed.
    last_error: Option<Arc<Error>>,
}

impl RenewalState {
    pub(super) const fn new(expiry: Expiry) -> Self {
        Self {
            renew_at: None,
            in_flight: None,
            last_number: 0,
            is_failing: false,
            expiry,
            since: Instant::from_nanos(0),
            caller: Caller::NONE,
            jitter: None,
            is_on_thread: false,
            last_error: None,
        }
    }
}

impl Inner {
    /// The next renewal or the loss, whichever comes first.
    pub(crate) fn next_deadline(&self) -> Instant {
        let end = self.leases.valid_until().unwrap_or_default();
        let next = self.renewal.in_flight.map(|(_, until)| until).or(self.renewal.renew_at);
        next.map_or(end, |next| next.min(end))
    }
}

/// One renewal in flight. Dropping it plans the next, whether it finished or its runtime ended.
struct Renewal {
    state: Arc<TokenState>,
    number: u32,
    result: Option<Result<(), Error>>,
}

impl Renewal {
    /// Extends the leases. If that fails, it releases nothing, and the guard is renewed again while it is valid.
    async fn run(mut self) {
        let state = Arc::clone(&self.state);
        if state.engine.may_fail_over() {
            // Waiting for unreachable sentinels must not use up the request's time-out.
            Box::pin(state.reconnect()).await;
        }
        // SAFETY RULE (protocol §8): extending cannot revive a lost guard, and would only block other
        // clients.
        if !state.is_valid() {
            return;
        }
        let now = state.engine.clock.now();
        let expiry = state.capped_expiry(&state.lock(), now);
        // The expiry itself is valid, but `max_hold` may have cut it too short for a request.
        if let Some(expiry) = expiry
            && let Ok(config) = state.config.retimed(expiry)
        {
            self.result = Some(state.extend_with(config).await);
        }
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        let state = &self.state;
        let now = state.engine.clock.now();
        let (standing, left) = (state.standing(), state.remaining());
        let result = self.result.take();
        let (was_failing, is_failing) = {
            let inner = &mut *state.lock();
            let renewal = &mut inner.renewal;
            if renewal.in_flight.is_none_or(|(number, _)| number != self.number) {
                // It stalled, and another renewal has begun since.
                return;
            }
            renewal.in_flight = None;
            let was_failing = renewal.is_failing;
            match &result {
                Some(Err(_)) => {
                    renewal.is_failing = true;
                    let share = rand::rng().random_range(0.5..=1.0);
                    let pause = (left / 8).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY).mul_f64(share);
                    renewal.renew_at = Some(now + pause);
                }
                Some(Ok(())) => {
                    renewal.is_failing = false;
                    state.plan_renewal(inner, now);
                }
                // No request was needed, or the runtime dropped the renewal.
                None => state.plan_renewal(inner, now),
            }
            (was_failing, inner.renewal.is_failing)
        };
        state.engine.renewer.reschedule(state);
        if is_failing {
            // The guard may be at risk.
            state.wake_loss_waiters();
        }
        // The end of a guard that was released or lost meanwhile is reported elsewhere.
        if standing == Standing::Held {
            let name = &state.config.claim.name;
            match &result {
                Some(Ok(())) => events::renewed(name, left, was_failing),
                Some(Err(error)) => events::not_renewed(name, left, error, is_failing && !was_failing),
                None => {}
            }
        }
    }
}

/// The tasks that wait for one guard's loss.
#[derive(Debug, Default)]
pub(super) struct LossWakers {
    last_key: u64,
    wakers: Vec<(u64, Waker)>,
}

/// How late the renewer's task may be before its runtime counts as stalled.
pub(crate) const RENEWER_STALL_TIMEOUT: Duration = Duration::from_millis(50);

/// Deadlines that are this close are served together. That saves wake-ups, and the requests share their writes.
const COALESCE_WINDOW: Duration = Duration::from_millis(5);

/// The delay after a failed renewal is an eighth of the remaining time, within these bounds, less a jitter of
/// up to 50 %.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
