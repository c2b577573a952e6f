//! Spawns and wakes tasks from outside of a runtime's workers.
//!
//! A task that a worker of a multi-threaded runtime spawns or wakes goes to a slot of that worker, and no other worker takes it
//! from there. It runs when the worker's present task yields. So a handler that computes for a second would delay all
//! renewals. A task that another thread spawns or wakes goes to the queue that all workers serve.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::thread;

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::fork::PerProcess;

type Job = Box<dyn FnOnce() + Send>;

/// Does `job`, which spawns or wakes a task of `runtime`, on a thread that is no worker.
pub(super) fn outside(runtime: &Handle, job: impl FnOnce() + Send + 'static) {
    // A runtime of one thread has no other worker.
    let has_workers = !matches!(runtime.runtime_flavor(), RuntimeFlavor::CurrentThread);
    match has_workers.then(|| JOBS.get_or_init(start).as_ref()).flatten() {
        // A closed channel returns the job.
        Some(jobs) => {
            if let Err(mpsc::SendError(job)) = jobs.send(Box::new(job)) {
                job();
            }
        }
        None => job(),
    }
}

/// The jobs of the process's one such thread. `None` if the system gives no thread.
static JOBS: PerProcess<Option<mpsc::Sender<Job>>> = PerProcess::new();

fn start() -> Option<mpsc::Sender<Job>> {
    let (sender, jobs) = mpsc::channel::<Job>();
    let work = move || {
        for job in jobs {
            // A waker that panics must not end the thread.
            let _ = catch_unwind(AssertUnwindSafe(job));
        }
    };
    thread::Builder::new().name("redsync-keeper".into()).stack_size(STACK).spawn(work).ok().map(|_| sender)
}

/// Jobs only put tasks into queues.
const STACK: usize = 256 * 1024;
