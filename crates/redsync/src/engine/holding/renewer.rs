//! Tracks the deadlines of all guards of a client, and the tasks that serve them (protocol §8).
//!
//! The [`Renewer`] keeps all guards in one map, ordered by their next deadline: a renewal or the
//! end of the validity. Each runtime that uses the client has one task that sleeps until the first
//! deadline. The task that wakes first spawns the renewals that are due, and reports the guards
//! that are lost. So guards are renewed as long as any of these runtimes runs.
//!
//! A guard's validity depends only on its leases and the clock, so it ends on time even if no task
//! runs.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::sync::Notify;
use tracing::instrument::WithSubscriber;

use crate::clock::{Clock, timeout_at};
use crate::engine::caller::Caller;
use crate::engine::holding::loss::PendingLoss;
use crate::engine::holding::renewal::Due;
use crate::engine::lock_order::{MANY_TOKENS, Ordered};
use crate::engine::state::TokenState;
use crate::error::Error;
use crate::events;
use crate::protocol::Instant;
use crate::runtime::closed::mark_dropping_thread;
use crate::runtime::cold;
use crate::runtime::fallback::{fallback_runtime, is_fallback};
use crate::runtime::off_worker::run_off_worker;
use crate::runtime::tasks::{Running, TaskCount, is_refused_by_closing_runtime, spawn_on};

/// The deadlines of all guards of one [`Redsync`](crate::Redsync), and the tasks that serve them.
pub(crate) struct Renewer {
    clock: Arc<dyn Clock>,
    deadlines: Ordered<Deadlines, MANY_TOKENS>,
    renewals: Arc<TaskCount>,
    is_shut_down: AtomicBool,
}

#[derive(Default)]
struct Deadlines {
    guards: BTreeMap<Deadline, Arc<TokenState>>,
    last_number: u64,
    /// One for each runtime that has a [`Task`].
    alarms: Vec<Alarm>,
}

impl Deadlines {
    fn has_task_in(&self, runtime: Id) -> bool {
        self.alarms
            .iter()
            .any(|alarm| alarm.runtime.id() == runtime)
    }
}

/// A guard's key in [`Deadlines`]. The number makes it unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline {
    at: Instant,
    number: u64,
}

/// When the task of one runtime wakes, and the signal that wakes it earlier.
struct Alarm {
    runtime: Handle,
    at: Option<Instant>,
    wake_up: Arc<Notify>,
}

impl Renewer {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            clock,
            deadlines: Ordered::default(),
            renewals: Arc::default(),
            is_shut_down: AtomicBool::new(false),
        })
    }

    /// Makes sure that `runtime` has a task that serves the deadlines.
    #[inline]
    pub(crate) fn serve_in(self: &Arc<Self>, runtime: &Handle) {
        let id = runtime.id();
        if !self.deadlines.lock().has_task_in(id) {
            self.spawn_task(runtime);
        }
    }

    #[cold]
    fn spawn_task(self: &Arc<Self>, runtime: &Handle) {
        let id = runtime.id();
        let mut deadlines = self.deadlines.lock();
        if deadlines.has_task_in(id) {
            return;
        }

        let wake_up = Arc::<Notify>::default();
        deadlines.alarms.push(Alarm {
            runtime: runtime.clone(),
            at: None,
            wake_up: Arc::clone(&wake_up),
        });
        drop(deadlines);

        let task = Task {
            renewer: Arc::downgrade(self),
            wake_up,
            is_fallback: is_fallback(id),
            has_started: false,
        };
        let handle = runtime.clone();
        run_off_worker(runtime, move || spawn_on(&handle, task.run()));
    }

    /// Schedules `guard` for its next deadline.
    pub(crate) fn add(&self, guard: &Arc<TokenState>) {
        self.schedule(guard, |_| true);
    }

    /// Call this when the next deadline of `guard` has changed. Does nothing if the guard is not
    /// scheduled.
    pub(crate) fn reschedule(&self, guard: &Arc<TokenState>) {
        self.schedule(guard, |previous| previous.is_some());
    }

    fn schedule(&self, guard: &Arc<TokenState>, is_wanted: impl FnOnce(Option<Deadline>) -> bool) {
        let mut deadlines = self.deadlines.lock();
        let mut inner = guard.lock();
        if !is_wanted(inner.deadline) {
            return;
        }

        if let Some(previous) = inner.deadline.take() {
            deadlines.guards.remove(&previous);
        }
        deadlines.last_number += 1;
        let deadline = Deadline {
            at: inner.next_deadline(),
            number: deadlines.last_number,
        };
        deadlines.guards.insert(deadline, Arc::clone(guard));
        inner.deadline = Some(deadline);
        drop(inner);

        // Only the tasks that would wake too late need a signal. The others find this deadline when
        // they wake.
        let mut late = Vec::new();
        for alarm in &mut deadlines.alarms {
            if alarm.at.is_none_or(|at| deadline.at < at) {
                alarm.at = Some(deadline.at);
                late.push((alarm.runtime.clone(), Arc::clone(&alarm.wake_up)));
            }
        }
        drop(deadlines);

        for (runtime, wake_up) in late {
            run_off_worker(&runtime, move || wake_up.notify_one());
        }
    }

    /// Unschedules `guard`. Returns whether it was scheduled.
    pub(crate) fn remove(&self, guard: &TokenState) -> bool {
        let mut deadlines = self.deadlines.lock();
        let deadline = guard.lock().deadline.take();
        deadline
            .and_then(|deadline| deadlines.guards.remove(&deadline))
            .is_some()
    }

    /// Stops starting renewals, except for guards under which a thread works. Losses are still
    /// reported.
    pub(in crate::engine) fn shut_down(&self) {
        self.is_shut_down.store(true, Ordering::SeqCst);
    }

    pub(in crate::engine) fn is_shut_down(&self) -> bool {
        self.is_shut_down.load(Ordering::SeqCst)
    }

    /// Completes when no renewal is under way.
    pub(crate) async fn drain(&self) {
        self.renewals.none_running().await;
    }

    /// Returns true if `predicate` holds for some guard. Scans all guards.
    pub(crate) fn any(&self, predicate: impl Fn(&TokenState) -> bool) -> bool {
        let deadlines = self.deadlines.lock();
        deadlines.guards.values().any(|guard| predicate(guard))
    }

    pub(super) fn all_guards(&self) -> Vec<Arc<TokenState>> {
        self.deadlines.lock().guards.values().cloned().collect()
    }

    pub(crate) fn for_each_guard(&self, mut visit: impl FnMut(&TokenState)) {
        for guard in self.deadlines.lock().guards.values() {
            visit(guard);
        }
    }

    /// Marks an [`Error::Taken`] if its caller holds the lock itself.
    pub(crate) fn mark_if_held_by_caller(&self, mut error: Error) -> Error {
        // Each refused call pays for this, so it checks only the guards that are due last. With
        // equal expiries, they include those that were just acquired.
        const MAX_CHECKED: usize = 256;

        if let Error::Taken {
            name,
            is_semaphore,
            is_held_by_caller,
            ..
        } = &mut error
        {
            let caller = Caller::waiting();
            let is_own = |guard: &Arc<TokenState>| {
                let held = &guard.config.claim.name;
                let is_wanted =
                    held == name || (*is_semaphore && guard.config.settings.role.is_part_of(name));
                is_wanted && guard.is_held_by(caller, held)
            };

            let deadlines = self.deadlines.lock();
            *is_held_by_caller = deadlines
                .guards
                .values()
                .rev()
                .take(MAX_CHECKED)
                .any(is_own);
        }
        error
    }

    pub(crate) fn guards(&self) -> usize {
        self.deadlines.lock().guards.len()
    }

    /// Warns if guards outlive the last runtime. A runtime drops its tasks in any order, so the
    /// guards that exist now may be about to end too. Therefore this checks a little later.
    fn warn_of_surviving_guards(self: &Arc<Self>) {
        let Some(fallback) = fallback_runtime() else {
            return;
        };
        let renewer = Arc::downgrade(self);

        let check = async move {
            tokio::time::sleep(RUNTIME_END_GRACE).await;
            let Some(renewer) = renewer.upgrade() else {
                return;
            };

            let deadlines = renewer.deadlines.lock();
            let (is_unserved, guards) = (deadlines.alarms.is_empty(), deadlines.guards.len());
            drop(deadlines);
            if is_unserved && guards > 0 {
                events::last_runtime_ended(guards);
            }
        };
        cold::spawn_in(fallback, check.with_current_subscriber());
    }

    /// Starts the renewals and reports the losses that are due at `now`.
    fn run_due(&self, now: Instant) {
        let mut renewals = Vec::new();
        let mut lost = Vec::new();

        let mut deadlines = self.deadlines.lock();
        let soon = Deadline {
            at: now + COALESCE_WINDOW,
            number: u64::MAX,
        };
        // Collected first, because a guard that is put back may be due again at the same time.
        let due: Vec<Deadline> = deadlines
            .guards
            .range(..=soon)
            .map(|(deadline, _)| *deadline)
            .collect();

        for deadline in due {
            let Some(guard) = deadlines.guards.remove(&deadline) else {
                continue;
            };

            let due = guard.due(now, COALESCE_WINDOW);
            if due == Due::Loss {
                guard.lock().deadline = None;
                lost.push(PendingLoss(guard));
                continue;
            }
            if due == Due::Renewal {
                // Boxed, because after a pause all guards are due at once.
                let renewal = Box::pin(Arc::clone(&guard).renew());
                renewals.push(Running::begin(&self.renewals).during(renewal));
            }

            // The guard stays scheduled, because its validity may end before the renewal succeeds.
            let mut inner = guard.lock();
            let next = Deadline {
                at: inner.next_deadline(),
                ..deadline
            };
            inner.deadline = Some(next);
            drop(inner);
            deadlines.guards.insert(next, guard);
        }
        drop(deadlines);

        // SAFETY RULE (protocol §8): a loss is signalled on time. Waking the tasks that must stop
        // working comes first.
        for PendingLoss(guard) in &lost {
            guard.wake_loss_waiters();
        }

        for renewal in renewals {
            tokio::spawn(renewal);
        }
        if !lost.is_empty() {
            // Reported last and in a task of its own, because the program's `on_lost` may block the
            // worker.
            cold::spawn(async move { drop(lost) });
        }
    }
}

/// Ends the tasks.
impl Drop for Renewer {
    fn drop(&mut self) {
        for alarm in &self.deadlines.get_mut().alarms {
            alarm.wake_up.notify_one();
        }
    }
}

impl fmt::Debug for Renewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Renewer({} guards)", self.guards())
    }
}

/// Serves the deadlines in one runtime, until that runtime or the client ends.
struct Task {
    renewer: Weak<Renewer>,
    wake_up: Arc<Notify>,
    /// True in the fallback runtime, which serves the deadlines only while blocking work runs under
    /// some guard.
    is_fallback: bool,
    has_started: bool,
}

impl Task {
    async fn run(mut self) {
        self.has_started = true;
        while let Some((clock, next)) = self.run_pass() {
            timeout_at(&*clock, next, self.wake_up.notified()).await;
        }
    }

    /// Does what is due. Returns the clock and the time of the next pass, or `None` if the task
    /// ends.
    fn run_pass(&self) -> Option<(Arc<dyn Clock>, Option<Instant>)> {
        let renewer = self.renewer.upgrade()?;
        let now = renewer.clock.now();
        renewer.run_due(now);

        let mut deadlines = renewer.deadlines.lock();
        let index = self.alarm_index(&deadlines)?;
        if self.is_fallback
            && !deadlines
                .guards
                .values()
                .any(|guard| guard.has_blocking_work())
        {
            deadlines.alarms.swap_remove(index);
            return None;
        }

        let first = deadlines.guards.keys().next().map(|deadline| deadline.at);
        // The alarm stays set although its guard may be gone. Otherwise a program that locks in a
        // loop would wake the task for each lock.
        let alarm = &mut deadlines.alarms[index];
        alarm.at = first
            .into_iter()
            .chain(alarm.at.filter(|at| *at > now))
            .min();
        Some((Arc::clone(&renewer.clock), alarm.at))
    }

    fn alarm_index(&self, deadlines: &Deadlines) -> Option<usize> {
        deadlines
            .alarms
            .iter()
            .position(|alarm| Arc::ptr_eq(&alarm.wake_up, &self.wake_up))
    }
}

/// The blocking threads of a runtime outlive its tasks. So the fallback runtime takes over for
/// their guards.
impl Drop for Task {
    fn drop(&mut self) {
        let Some(renewer) = self.renewer.upgrade() else {
            return;
        };
        let (_alarm, is_last) = {
            let mut deadlines = renewer.deadlines.lock();
            let Some(index) = self.alarm_index(&deadlines) else {
                return;
            };
            let alarm = deadlines.alarms.swap_remove(index);
            (alarm, deadlines.alarms.is_empty())
        };

        // The task has not ended by itself, because its alarm was still there.
        if !is_refused_by_closing_runtime() {
            mark_dropping_thread();
        }

        if renewer.any(TokenState::has_blocking_work)
            && let Some(fallback) = fallback_runtime()
        {
            renewer.serve_in(fallback);
        } else if self.has_started && is_last && renewer.guards() > 0 {
            renewer.warn_of_surviving_guards();
        }
    }
}

/// How long a runtime may take to drop all its tasks.
const RUNTIME_END_GRACE: Duration = Duration::from_millis(500);

/// Deadlines that are this close are served together. That saves wake-ups, and the requests share
/// their writes.
const COALESCE_WINDOW: Duration = Duration::from_millis(5);
