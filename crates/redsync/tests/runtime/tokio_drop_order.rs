//! The order in which tokio ends a current-thread runtime. `src/runtime/closed.rs` relies on it,
//! and tokio does not document it. This file uses only tokio, so that `scripts/oldest-dependencies`
//! can run it on the oldest version too.

use std::future::pending;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

/// Reports, when its runtime drops it, on which thread that is and whether the pool is closed by
/// then.
struct Witness(Sender<(ThreadId, bool)>);

impl Drop for Witness {
    fn drop(&mut self) {
        self.0
            .send((thread::current().id(), is_pool_closed(&Handle::current())))
            .unwrap();
    }
}

fn is_pool_closed(runtime: &Handle) -> bool {
    let (sender, has_run) = mpsc::channel();
    drop(runtime.spawn_blocking(move || sender.send(())));
    has_run.try_recv() == Err(TryRecvError::Disconnected)
}

fn runtime_with_a_task() -> (Runtime, Receiver<(ThreadId, bool)>) {
    let runtime = Builder::new_current_thread().build().unwrap();
    let (sender, report) = mpsc::channel();
    let witness = Witness(sender);
    runtime.spawn(async move {
        let _witness = witness;
        pending::<()>().await;
    });
    runtime.block_on(tokio::task::yield_now());
    (runtime, report)
}

#[test]
fn a_drop_drops_the_tasks_on_its_thread_and_then_waits_for_the_pool() {
    let (runtime, report) = runtime_with_a_task();
    let handle = runtime.handle().clone();
    let (sender, progress) = mpsc::channel();
    let pool = handle.clone();
    runtime.spawn_blocking(move || {
        sender.send("began").unwrap();
        while !is_pool_closed(&pool) {
            // The pause between two checks.
            thread::sleep(Duration::from_millis(1));
        }
        // Time for a drop that does not wait to return.
        thread::sleep(Duration::from_millis(100));
        sender.send("ended").unwrap();
    });
    assert_eq!(progress.recv(), Ok("began"));

    drop(runtime);

    assert_eq!(progress.try_recv(), Ok("ended"));
    assert_eq!(report.try_recv(), Ok((thread::current().id(), false)));
    assert!(is_pool_closed(&handle));
}

#[test]
fn a_shutdown_that_may_not_wait_closes_the_pool_before_it_drops_the_tasks() {
    let with_timeout = |runtime: Runtime| runtime.shutdown_timeout(Duration::from_secs(1));
    for shut_down in [Runtime::shutdown_background, with_timeout] {
        let (runtime, report) = runtime_with_a_task();

        shut_down(runtime);

        assert_eq!(report.try_recv(), Ok((thread::current().id(), true)));
    }
}
