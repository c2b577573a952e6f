//! Detects when the blocking threads of a closed runtime are certainly done, so that its locks need
//! not stay held until the process exits (protocol §8).
//!
//! Dropping a current-thread runtime first drops its tasks, and then waits for its blocking
//! threads, all on the calling thread. So if that thread later calls redsync or ends, the work is
//! over. Tokio does not document this order; `tests/runtime/tokio_drop_order.rs` checks it.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process;

use tokio::runtime::{Handle, Id, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::runtime::exit::{self, DeferredId};
use crate::sys;

/// Call this while a runtime drops its tasks. If this thread is going to wait for that runtime's
/// blocking threads, the `deferred` work starts afterwards, and not only at the exit.
pub(crate) fn start_after_this_runtime(deferred: DeferredId) {
    let Ok(current) = Handle::try_current() else {
        return;
    };

    // If the thread is ending, the exit hook starts the work.
    let _ = CLOSING.try_with(|closing| {
        let mut closing = closing.0.borrow_mut();
        match &mut *closing {
            Some(known) if known.runtime.id() == current.id() => known.deferred.push(deferred),
            _ if will_wait_for_threads(&current) => {
                let process = process::id();
                *closing = Some(ClosingRuntime {
                    runtime: current,
                    process,
                    deferred: vec![deferred],
                });
                HAS_CLOSING.set(true);
            }
            _ => {}
        }
    });
}

/// Call this when a runtime drops a task that it had accepted, and that nobody can abort. Only the
/// thread that drops the runtime does that.
///
/// SAFETY RULE (protocol §8): a blocking thread can drop a guard while the runtime closes, but its
/// own end says nothing about the other blocking threads.
pub(crate) fn mark_dropping_thread() {
    DROPS_RUNTIME.set(Handle::try_current().ok().map(|runtime| runtime.id()));
}

/// Does the deferred work of a runtime that this thread has dropped, if there is one. Blocks until
/// it is done.
#[inline]
pub(crate) fn finish_closed_runtime() {
    if HAS_CLOSING.get() {
        let _ = CLOSING.try_with(|closing| closing.finish(true));
    }
}

/// SAFETY RULE (protocol §8): other flavours drop their tasks on workers, which cannot see whether
/// anyone waits for the blocking threads. `shutdown_background` closes the pool before it drops the
/// tasks, and does not wait.
fn will_wait_for_threads(runtime: &Handle) -> bool {
    runtime.runtime_flavor() == RuntimeFlavor::CurrentThread
        && is_pool_closed(runtime) == Some(false)
}

/// Probes the runtime's blocking pool: a closed pool drops new work inside `spawn_blocking`,
/// without running it. Returns `None` if the system refuses a thread, which makes tokio panic.
fn is_pool_closed(runtime: &Handle) -> Option<bool> {
    let (sender, mut has_run) = oneshot::channel();
    let probe = || drop(runtime.spawn_blocking(move || sender.send(())));
    catch_unwind(AssertUnwindSafe(probe)).ok()?;

    Some(has_run.try_recv() == Err(TryRecvError::Closed))
}

/// The runtime that this thread is dropping, or has dropped.
struct ThreadState(RefCell<Option<ClosingRuntime>>);

struct ClosingRuntime {
    runtime: Handle,
    /// A forked child inherits this value, but the work is its parent's.
    process: u32,
    deferred: Vec<DeferredId>,
}

impl ThreadState {
    #[cold]
    fn finish(&self, waits: bool) {
        let mut closing = self.0.borrow_mut();
        if let Some(inherited) = closing.take_if(|closing| closing.process != process::id()) {
            // A thread of the parent may have held the runtime's locks at the fork.
            std::mem::forget(inherited);
        }

        // While the pool is open, the runtime is still dropping tasks, and one of them has called
        // redsync.
        let closed = closing.take_if(|closing| is_pool_closed(&closing.runtime) == Some(true));
        HAS_CLOSING.set(closing.is_some());
        drop(closing);

        if let Some(closed) = closed
            && DROPS_RUNTIME.get() == Some(closed.runtime.id())
        {
            exit::start_early(closed.deferred, waits);
        }
    }
}

impl Drop for ThreadState {
    fn drop(&mut self) {
        self.finish(sys::CAN_WAIT_AT_END_OF_THREAD);
    }
}

thread_local! {
    static CLOSING: ThreadState = const { ThreadState(RefCell::new(None)) };

    /// Lets all other calls skip `CLOSING`, whose first use registers a destructor.
    static HAS_CLOSING: Cell<bool> = const { Cell::new(false) };

    /// The last runtime whose tasks this thread has dropped.
    static DROPS_RUNTIME: Cell<Option<Id>> = const { Cell::new(None) };
}
