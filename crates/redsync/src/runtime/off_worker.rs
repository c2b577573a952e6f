//! Wakes tasks from a dedicated thread, so that they do not wait for the worker that woke them.
//! Callers send it closures over a channel. The thread starts on first use.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::thread;

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::fork::PerProcess;

/// Runs `wake`, which spawns or wakes a task of `runtime`, on a thread that is not one of its
/// workers.
///
/// A task that a worker spawns or wakes goes into that worker's LIFO slot, from which other workers
/// cannot steal. It runs only when the worker's current task yields, so a handler that computes for
/// a second would delay all renewals. From any other thread, the task goes into the queue that all
/// workers serve.
pub(crate) fn run_off_worker(runtime: &Handle, wake: impl FnOnce() + Send + 'static) {
    // A current-thread runtime has no other worker that could run the task.
    let has_workers = !matches!(runtime.runtime_flavor(), RuntimeFlavor::CurrentThread);
    if has_workers && let Some(wakes) = WAKES.get_or_init(start_wake_thread) {
        // If the thread has ended, the channel gives the closure back.
        if let Err(mpsc::SendError(wake)) = wakes.send(Box::new(wake)) {
            wake();
        }
    } else {
        wake();
    }
}

fn start_wake_thread() -> Option<mpsc::Sender<Wake>> {
    let (sender, wakes) = mpsc::channel::<Wake>();
    let serve = move || {
        for wake in wakes {
            // A waker that panics must not end the thread.
            let _ = catch_unwind(AssertUnwindSafe(wake));
        }
    };

    thread::Builder::new()
        .name("redsync-wake".into())
        .stack_size(STACK_SIZE)
        .spawn(serve)
        .ok()
        .map(|_| sender)
}

type Wake = Box<dyn FnOnce() + Send>;

/// The channel to the process's one wake thread. `None` if the system refuses a thread.
static WAKES: PerProcess<Option<mpsc::Sender<Wake>>> = PerProcess::new();

/// The wake thread only puts tasks into queues, so a small stack is enough.
const STACK_SIZE: usize = 256 * 1024;
