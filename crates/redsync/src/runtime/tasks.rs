//! Spawns the short tasks that finish what callers leave behind, such as the release of a dropped
//! guard or the replies of slow nodes. Each task is counted, so that a shutdown can wait for all of
//! them. Work that is not urgent is collected for a few milliseconds and then runs as one batch.

use std::cell::Cell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::cold::{self, Cold};
use crate::clock::{Clock, Sleep};
use crate::sync::Mutex;

/// Spawns and counts the background tasks of one [`Redsync`](crate::Redsync).
///
/// Each task ends by itself, because all its requests have deadlines.
/// `docs/internals/decisions.md#background-work` says why there is not one task for all. Spawning
/// never blocks. Outside of a runtime, tasks go to the runtime in which redsync was first used. If
/// that runtime has ended, it drops them.
#[derive(Default)]
pub(crate) struct TaskTracker {
    /// If set, all tasks run here. It must outlive them.
    pinned: OnceLock<Handle>,
    /// The runtime in which redsync was first used.
    first: OnceLock<Handle>,
    tasks: Arc<TaskCount>,
    retries: Arc<TaskCount>,
    batches: Arc<Batches>,
}

impl TaskTracker {
    pub(crate) fn new() -> Self {
        crate::fork::notice();
        Self::default()
    }

    /// Spawns all tasks in `runtime` from now on, because the callers' own runtimes may stall or
    /// end.
    #[cfg(feature = "blocking")]
    pub(crate) fn pin_to(&self, runtime: Handle) {
        let _ = self.pinned.set(runtime);
    }

    /// Returns the runtime for the tasks of a caller in `current`. Remembers the first such runtime
    /// for tasks that are spawned outside of any.
    pub(crate) fn runtime_for<'a>(&'a self, current: &'a Handle) -> &'a Handle {
        self.first.get_or_init(|| current.clone());
        self.pinned.get().unwrap_or(current)
    }

    /// Runs `task` in the background. Drops it if there is no runtime.
    pub(crate) fn run(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = self.runtime() {
            spawn_on(&runtime, Running::begin(&self.tasks).during(task));
        }
    }

    /// As [`run`](Self::run), for a [`cold`] task.
    pub(crate) fn run_cold(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.run_boxed(Box::pin(task));
    }

    #[inline(never)]
    fn run_boxed(&self, task: Cold<'static, ()>) {
        self.run(task);
    }

    /// Runs `task` like [`run`](Self::run), but a shutdown does not wait for it.
    pub(crate) fn run_uncounted(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = self.runtime() {
            cold::spawn_in(&runtime, task);
        }
    }

    /// Runs `task` after [`BATCH_DELAY`], in a batch with others of its runtime. Under load, this
    /// saves spawning a task for each reply that arrives just after the majority's.
    pub(crate) fn run_soon(&self, clock: &Arc<dyn Clock>, task: BatchedTask) {
        let Some(runtime) = self.runtime() else {
            return;
        };

        // Counted before the task is added, because other callers may join the batch from then on.
        let running = Running::begin(&self.tasks);
        if self.batches.add(runtime.id(), task) {
            let delay = clock.sleep_until(clock.now() + BATCH_DELAY);
            let batch = Batch {
                batches: Some(Arc::clone(&self.batches)),
                runtime: runtime.id(),
                running,
            };
            runtime.spawn(batch.run_after(delay));
        }
    }

    /// Returns the runtime in which the current caller's tasks are spawned.
    pub(crate) fn runtime(&self) -> Option<Handle> {
        self.pinned
            .get()
            .cloned()
            .or_else(|| Handle::try_current().ok())
            .or_else(|| self.first.get().cloned())
    }

    /// Counts a running task until the result is dropped. Use it in a caller that is about to spawn
    /// one.
    pub(crate) fn count_task(&self) -> Running {
        Running::begin(&self.tasks)
    }

    /// Counts a task that retries a release. Returns `None` if [`MAX_RELEASE_RETRIES`] tasks do so
    /// already.
    pub(crate) fn begin_release_retry(&self) -> Option<Running> {
        let running = Running::begin(&self.retries);
        (self.retries.running.load(Ordering::Relaxed) <= MAX_RELEASE_RETRIES).then_some(running)
    }

    /// Starts the waiting batches at once, and completes when no task is running.
    pub(crate) async fn drain(&self) {
        self.batches.flush.notify_waiters();
        self.batches.flush.notify_one();
        self.tasks.none_running().await;
    }
}

impl fmt::Debug for TaskTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "TaskTracker({} tasks)",
            self.tasks.running.load(Ordering::Relaxed)
        )
    }
}

/// Spawns `task` so that its destructor can call [`is_refused_by_closing_runtime`].
pub(crate) fn spawn_on(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
    let was_spawning = IS_SPAWNING.replace(true);
    runtime.spawn(task);
    IS_SPAWNING.set(was_spawning);
}

/// Returns true if the caller's own runtime is closing, and has refused the task. Such a runtime
/// drops the task inside `spawn`. Call this from the destructor of a task from
/// [`TaskTracker::run`].
pub(crate) fn is_refused_by_closing_runtime() -> bool {
    IS_SPAWNING.get() && Handle::try_current().is_ok()
}

thread_local! {
    static IS_SPAWNING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on a thread of tokio's pool. An ending runtime waits for such threads, but runs no
/// more tasks.
pub(crate) fn start_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_blocking(work)
}

#[derive(Default)]
pub(crate) struct TaskCount {
    running: AtomicUsize,
    none_running: Notify,
}

impl TaskCount {
    pub(crate) async fn none_running(&self) {
        loop {
            // Registers before reading the count, so that the end of the last task is not missed.
            let none_running = self.none_running.notified();
            if self.running.load(Ordering::Acquire) == 0 {
                return;
            }
            none_running.await;
        }
    }
}

/// Counts as a task until it is dropped, by the task or by its runtime.
pub(crate) struct Running(Arc<TaskCount>);

impl Running {
    pub(crate) fn begin(count: &Arc<TaskCount>) -> Self {
        count.running.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }

    /// Runs `task`, and counts until its end.
    pub(crate) async fn during(self, task: impl Future<Output = ()>) {
        task.await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.0.running.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.none_running.notify_waiters();
        }
    }
}

/// Tasks that wait to run together. Each runtime has a batch of its own, because a stalled one must
/// not delay the others.
#[derive(Default)]
struct Batches {
    tasks: Mutex<Vec<(runtime::Id, Vec<BatchedTask>)>>,
    flush: Notify,
}

impl Batches {
    /// Adds a task. Returns true if it is the first of its batch, which the caller then has to run.
    fn add(&self, runtime: runtime::Id, task: BatchedTask) -> bool {
        let mut batches = self.tasks.lock();
        match batches.iter_mut().find(|(other, _)| *other == runtime) {
            Some((_, batch)) => {
                batch.push(task);
                false
            }
            None => {
                batches.push((runtime, vec![task]));
                true
            }
        }
    }

    fn take(&self, runtime: runtime::Id) -> Vec<BatchedTask> {
        let mut batches = self.tasks.lock();
        let at = batches.iter().position(|(other, _)| *other == runtime);
        at.map_or_default(|at| batches.swap_remove(at).1)
    }
}

/// The batch of one runtime. If the runtime ends first, the batch drops its tasks.
struct Batch {
    /// `None` once the tasks run.
    batches: Option<Arc<Batches>>,
    runtime: runtime::Id,
    running: Running,
}

impl Batch {
    async fn run_after(mut self, delay: Sleep) {
        if let Some(batches) = &self.batches {
            tokio::select! {
                biased;
                () = delay => {}
                () = batches.flush.notified() => {}
            }
        }

        let tasks = self
            .batches
            .take()
            .map_or_default(|batches| batches.take(self.runtime));

        // Most tasks end at their first poll. Tokio's budget would make them look pending after the
        // first hundred.
        tokio::task::coop::unconstrained(async {
            for mut task in tasks {
                let first_poll = poll_fn(|context| Poll::Ready(task.as_mut().poll(context))).await;
                if first_poll.is_pending() {
                    tokio::spawn(Running::begin(&self.running.0).during(task));
                }
            }
        })
        .await;
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if let Some(batches) = &self.batches {
            drop(batches.take(self.runtime));
        }
    }
}

type BatchedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// How many tasks may repeat releases at once. Each costs memory, and a request every few seconds.
const MAX_RELEASE_RETRIES: usize = 1_000;

/// Long enough for most late replies to arrive, and too short for a caller to notice.
const BATCH_DELAY: Duration = Duration::from_millis(3);
