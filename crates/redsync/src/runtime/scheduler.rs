//! Keeps one task running for a [`Job`] with deadlines. The task does what is due, and sleeps until
//! the next deadline or until an earlier one is set.
//!
//! The only job is a queue's heartbeat, which must have a single task because two heartbeats must
//! not send at once. Guards are renewed by the engine's `Renewer` instead. It has a task in every
//! runtime, so that a renewal is on time even if one runtime stalls and no caller notices.
//!
//! A task ends with its runtime, and stalls with it: a current-thread runtime runs only inside
//! `block_on`. So callers check the task whenever they use redsync, and if it has ended or is
//! overdue, they spawn a replacement in their own runtime.
//! `docs/internals/decisions.md#background-work` says why redsync has no runtime of its own.

use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::Notify;

use crate::clock::{Clock, Instant};
use crate::sync::Mutex;

/// Work with deadlines. One task at a time does it.
pub(crate) trait Job: Send + 'static {
    fn scheduler(&self) -> &Scheduler;

    fn clock(&self) -> &Arc<dyn Clock>;

    /// Does what is due at `now`. Returns the next deadline, or `None` if no work is left.
    fn run_due(&mut self, now: Instant) -> Option<Instant>;

    /// Completes after an event, such as a reply, that may have changed the deadlines. Must be
    /// cancel safe.
    fn wait_for_event(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }

    /// Called first if this task replaces one that stalled, or that ended with its runtime.
    fn take_over(&mut self, _now: Instant) {}

    /// Called when the runtime ends before the work does.
    fn abandon(&mut self);
}

/// Spawns, wakes and replaces the task of one [`Job`].
#[derive(Debug)]
pub(crate) struct Scheduler {
    /// How late a task may be before it counts as stalled.
    stall_timeout: Duration,
    tasks: Mutex<Tasks>,
}

impl Scheduler {
    pub(crate) fn new(stall_timeout: Duration) -> Self {
        Self {
            stall_timeout,
            tasks: Mutex::default(),
        }
    }

    /// Returns true if a task does the work and is not stalled.
    pub(crate) fn is_running(&self, now: Instant) -> bool {
        self.tasks.lock().is_running(now, self.stall_timeout)
    }

    /// Returns true if a task exists, even if it is stalled or has not started yet.
    pub(crate) fn has_task(&self) -> bool {
        let tasks = self.tasks.lock();
        tasks.current.is_some() || !tasks.spawned.is_empty()
    }

    /// Makes the task run a pass no later than `at`. Call this after setting a deadline.
    pub(crate) fn wake_at(&self, at: Instant) {
        let mut tasks = self.tasks.lock();
        let earliest = tasks
            .earliest_request
            .map_or(at, |earliest| earliest.min(at));
        tasks.earliest_request = Some(earliest);

        let Some(current) = tasks
            .current
            .as_mut()
            .filter(|current| at < current.wakes_at)
        else {
            return;
        };

        current.wakes_at = at;
        let wake_up = Arc::clone(&current.wake_up);
        drop(tasks);
        wake_up.notify_one();
    }

    /// Spawns a task for `job` in `runtime`. When it first runs, it takes over unless the current
    /// task has recovered.
    ///
    /// Returns false if no task does the work because `runtime` has ended.
    pub(crate) fn start(&self, job: impl Job, runtime: &Handle) -> bool {
        let id = runtime.id();
        let now = job.clock().now();
        let number = {
            let mut tasks = self.tasks.lock();
            if tasks.is_spawned_in(id) {
                return true;
            }
            tasks.last_number += 1;
            let number = tasks.last_number;
            tasks.spawned.push((number, id));
            number
        };

        // A runtime that has ended drops the task at once, and the task takes itself off the list.
        runtime.spawn(Task { job, number }.run());
        let tasks = self.tasks.lock();
        tasks.is_spawned_in(id) || tasks.is_running(now, self.stall_timeout)
    }

    /// Makes the newly started `task` the current one, unless another is running on time.
    fn begin<J: Job>(&self, task: &Task<J>, now: Instant) -> Start {
        let mut tasks = self.tasks.lock();
        tasks.spawned.retain(|(number, _)| *number != task.number);
        if tasks.is_running(now, self.stall_timeout) {
            return Start::Unnecessary;
        }

        let number = task.number;
        let wake_up = Arc::<Notify>::default();
        let stalled = tasks.current.replace(CurrentTask {
            number,
            wakes_at: now,
            wake_up: Arc::clone(&wake_up),
        });

        let takes_over = std::mem::take(&mut tasks.is_abandoned) || stalled.is_some();
        if takes_over {
            Start::TakesOver(wake_up)
        } else {
            Start::First(wake_up)
        }
    }

    /// Begins a pass over the due work. Returns false if another task has taken over.
    fn begin_pass(&self, number: u64, now: Instant) -> bool {
        let mut tasks = self.tasks.lock();
        let Some(current) = tasks
            .current
            .as_mut()
            .filter(|current| current.number == number)
        else {
            return false;
        };

        current.wakes_at = now;
        tasks.earliest_request = None;
        true
    }

    /// Ends the pass that found the deadline `next`. Returns when the task wakes again, or `None`
    /// if it ends.
    fn end_pass(&self, number: u64, next: Option<Instant>) -> Option<Instant> {
        let mut tasks = self.tasks.lock();
        // The pass may have missed deadlines that were set while it ran.
        let next = next.into_iter().chain(tasks.earliest_request).min();

        let current = tasks
            .current
            .as_mut()
            .filter(|current| current.number == number)?;
        match next {
            Some(next) => current.wakes_at = next,
            None => tasks.current = None,
        }
        next
    }

    /// Removes task `number`. Returns it if it still had work.
    fn end(&self, number: u64) -> Option<CurrentTask> {
        let mut tasks = self.tasks.lock();
        tasks.spawned.retain(|(other, _)| *other != number);
        let ended = tasks.current.take_if(|current| current.number == number);
        tasks.is_abandoned |= ended.is_some();
        ended
    }
}

#[derive(Debug, Default)]
struct Tasks {
    /// The task that does the work.
    current: Option<CurrentTask>,
    /// Tasks that have not run yet, at most one for each runtime.
    spawned: Vec<(u64, runtime::Id)>,
    last_number: u64,
    /// True if the last task ended with its runtime, before the work was done.
    is_abandoned: bool,
    /// The earliest time passed to `wake_at` since the current pass began.
    earliest_request: Option<Instant>,
}

impl Tasks {
    fn is_running(&self, now: Instant, stall_timeout: Duration) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| now <= current.wakes_at + stall_timeout)
    }

    fn is_spawned_in(&self, runtime: runtime::Id) -> bool {
        self.spawned.iter().any(|(_, other)| *other == runtime)
    }
}

#[derive(Debug)]
struct CurrentTask {
    number: u64,
    wakes_at: Instant,
    /// Signals an earlier deadline. Each task has its own, because a stalled task must not consume
    /// the wake-up of its successor.
    wake_up: Arc<Notify>,
}

struct Task<J: Job> {
    job: J,
    number: u64,
}

impl<J: Job> Task<J> {
    async fn run(mut self) {
        let clock = Arc::clone(self.job.clock());
        let wake_up = match self.job.scheduler().begin(&self, clock.now()) {
            Start::First(wake_up) => wake_up,
            Start::TakesOver(wake_up) => {
                self.job.take_over(clock.now());
                wake_up
            }
            Start::Unnecessary => return,
        };

        loop {
            let now = clock.now();
            if !self.job.scheduler().begin_pass(self.number, now) {
                return;
            }

            let next = self.job.run_due(now);
            let Some(next) = self.job.scheduler().end_pass(self.number, next) else {
                return;
            };

            tokio::select! {
                biased;
                () = self.job.wait_for_event() => {}
                () = wake_up.notified() => {}
                () = clock.sleep_until(next) => {}
            }
        }
    }
}

impl<J: Job> Drop for Task<J> {
    fn drop(&mut self) {
        if self.job.scheduler().end(self.number).is_some() {
            self.job.abandon();
        }
    }
}

/// How a task starts, with its signal for earlier deadlines.
enum Start {
    First(Arc<Notify>),
    TakesOver(Arc<Notify>),
    Unnecessary,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tokio::runtime::{Builder, Runtime};
    use tokio::task::yield_now;

    use super::*;
    use crate::clock::DrivenClock;

    const STALL_TIMEOUT: Duration = Duration::from_millis(50);
    const SECOND: Duration = Duration::from_secs(1);
    const LATE: Duration = Duration::from_millis(1_051);

    /// A job that records in which runtime its work was done.
    struct Recorder {
        scheduler: Scheduler,
        clock: Arc<dyn Clock>,
        deadlines: Mutex<BTreeSet<Instant>>,
        done_in: Mutex<Vec<runtime::Id>>,
    }

    impl Job for Arc<Recorder> {
        fn scheduler(&self) -> &Scheduler {
            &self.scheduler
        }

        fn clock(&self) -> &Arc<dyn Clock> {
            &self.clock
        }

        fn run_due(&mut self, now: Instant) -> Option<Instant> {
            let mut deadlines = self.deadlines.lock();
            while deadlines.first().is_some_and(|first| *first <= now) {
                deadlines.pop_first();
                self.done_in.lock().push(Handle::current().id());
            }
            deadlines.first().copied()
        }

        fn abandon(&mut self) {}
    }

    impl Recorder {
        fn new() -> (DrivenClock, Arc<Self>) {
            let clock = DrivenClock::new();
            let recorder = Self {
                scheduler: Scheduler::new(STALL_TIMEOUT),
                clock: Arc::new(clock.clone()),
                deadlines: Mutex::default(),
                done_in: Mutex::default(),
            };
            (clock, Arc::new(recorder))
        }

        /// Sets a deadline, and starts a task in `runtime` if that is necessary.
        fn set(self: &Arc<Self>, after: Duration, runtime: &Runtime) -> bool {
            let now = self.clock.now();
            self.deadlines.lock().insert(now + after);
            self.scheduler.wake_at(now + after);
            self.scheduler.is_running(now)
                || self.scheduler.start(Arc::clone(self), runtime.handle())
        }

        fn done_in(&self) -> Vec<runtime::Id> {
            self.done_in.lock().clone()
        }
    }

    fn runtime() -> Runtime {
        Builder::new_current_thread().build().unwrap()
    }

    fn id(runtime: &Runtime) -> runtime::Id {
        runtime.handle().id()
    }

    /// Lets all tasks of `runtime` run as far as they can.
    fn run(runtime: &Runtime) {
        runtime.block_on(async {
            for _ in 0..5 {
                yield_now().await;
            }
        });
    }

    #[test]
    fn a_deadline_that_is_set_later_and_comes_earlier_is_kept() {
        let ((clock, job), runtime) = (Recorder::new(), runtime());
        job.set(3 * SECOND, &runtime);
        run(&runtime);

        job.set(SECOND, &runtime);
        run(&runtime);
        clock.advance(SECOND);
        run(&runtime);

        assert_eq!(job.done_in().len(), 1);
    }

    #[test]
    fn a_task_that_has_ended_with_its_work_is_followed_by_another() {
        let ((clock, job), runtime) = (Recorder::new(), runtime());
        for _ in 0..2 {
            job.set(SECOND, &runtime);
            run(&runtime);
            clock.advance(SECOND);
            run(&runtime);
            assert!(!job.scheduler.has_task());
        }

        assert_eq!(job.done_in().len(), 2);
    }

    #[test]
    fn another_runtime_takes_over_from_a_stalled_one() {
        let ((clock, job), stalled, healthy) = (Recorder::new(), runtime(), runtime());
        job.set(SECOND, &stalled);
        run(&stalled);
        clock.advance(LATE);

        job.set(SECOND, &healthy);
        run(&healthy);
        clock.advance(SECOND);
        run(&stalled);
        run(&healthy);

        assert_eq!(job.done_in(), [id(&healthy); 2]);
    }

    #[test]
    fn a_runtime_that_recovers_before_another_takes_over_keeps_the_work() {
        let ((clock, job), late, other) = (Recorder::new(), runtime(), runtime());
        job.set(SECOND, &late);
        run(&late);
        clock.advance(LATE);

        job.set(SECOND, &other);
        run(&late);
        run(&other);
        clock.advance(SECOND);
        run(&other);
        run(&late);

        assert_eq!(job.done_in(), [id(&late); 2]);
    }

    #[test]
    fn another_runtime_goes_on_after_one_that_has_ended() {
        let ((clock, job), ending, other) = (Recorder::new(), runtime(), runtime());
        job.set(SECOND, &ending);
        run(&ending);
        drop(ending);

        job.set(2 * SECOND, &other);
        run(&other);
        clock.advance(2 * SECOND);
        run(&other);

        assert_eq!(job.done_in(), [id(&other); 2]);
    }

    #[test]
    fn no_task_starts_in_a_runtime_that_has_ended() {
        let ((_, job), ended) = (Recorder::new(), runtime());
        let handle = ended.handle().clone();
        drop(ended);

        assert!(!job.scheduler.start(Arc::clone(&job), &handle));
        assert!(!job.scheduler.has_task());
    }
}
