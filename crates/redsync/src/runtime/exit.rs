//! Runs work when the process exits, which is after `main` has returned and its runtime has
//! waited for all blocking threads.
//!
//! An exit hook, registered with the C library, first starts all deferred work, and then waits for
//! all unfinished work. So any number of requests share one wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Once, Weak};
use std::time::Duration;
use std::{process, thread};

use super::cold;
use crate::fork::PerProcess;
use crate::runtime::fallback::fallback_runtime;
use crate::sync::Mutex;
use crate::sys;

/// Background work that the exit waits for.
pub(crate) trait Unfinished: Send + Sync {
    /// Blocks until the work is done, or for a few seconds at most.
    fn finish(&self);
}

/// Identifies work that is deferred until the exit.
pub(crate) type DeferredId = u64;

/// Calls `start` when the process exits. If the process still runs after `within`, drops `start`
/// instead.
pub(crate) fn at_exit(within: Duration, start: impl FnOnce() + Send + 'static) -> DeferredId {
    let mut pending = exit().pending.lock();
    pending.last_id += 1;
    let id = pending.last_id;
    pending.starts.insert(id, Box::new(start));
    drop(pending);

    if let Some(fallback) = fallback_runtime() {
        cold::spawn_in(fallback, async move {
            tokio::time::sleep(within).await;
            let too_late = exit().pending.lock().starts.remove(&id);
            drop(too_late);
        });
    }
    id
}

/// Starts deferred work now. If `waits` is set, blocks as the exit hook would.
pub(crate) fn start_early(ids: Vec<DeferredId>, waits: bool) {
    finish_on_new_thread(Some(ids), waits);
}

/// Makes the exit wait for `work`, if it still exists then.
pub(crate) fn wait_for(work: Weak<dyn Unfinished>) {
    let unfinished = &mut exit().pending.lock().unfinished;
    unfinished.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&work));
    unfinished.push(work);
}

struct Exit {
    /// A forked child inherits this value and the hook, but the work is its parent's.
    process: u32,
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    starts: BTreeMap<DeferredId, Box<dyn FnOnce() + Send>>,
    last_id: DeferredId,
    unfinished: Vec<Weak<dyn Unfinished>>,
}

impl Exit {
    /// Starts the deferred work with these ids, or else all of it. Then waits for all unfinished
    /// work.
    fn finish(&self, only: Option<Vec<DeferredId>>) {
        let mut pending = self.pending.lock();
        let starts: Vec<_> = match only {
            Some(ids) => ids
                .iter()
                .filter_map(|id| pending.starts.remove(id))
                .collect(),
            None => std::mem::take(&mut pending.starts).into_values().collect(),
        };
        drop(pending);

        for start in starts {
            start();
        }

        let unfinished: Vec<Arc<_>> = self
            .pending
            .lock()
            .unfinished
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        for work in unfinished {
            work.finish();
        }
    }
}

fn exit() -> &'static Exit {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| sys::call_at_exit(hook));
    EXIT.get_or_init(|| Exit {
        process: process::id(),
        pending: Mutex::default(),
    })
}

extern "C" fn hook() {
    finish_on_new_thread(None, true);
}

/// Calls [`Exit::finish`] on a new thread, because this thread's thread-local values may be gone,
/// and tracing subscribers need theirs.
fn finish_on_new_thread(only: Option<Vec<DeferredId>>, waits: bool) {
    let Some(exit) = EXIT.get().filter(|exit| exit.process == process::id()) else {
        return;
    };

    // Not a channel, because that would need thread-local values on this side.
    let done = Arc::new((Mutex::new(false), Condvar::new()));
    let shared = Arc::clone(&done);
    let spawned = thread::Builder::new().spawn(move || {
        exit.finish(only);
        let (is_done, changed) = &*shared;
        *is_done.lock() = true;
        changed.notify_all();
    });

    if spawned.is_ok() && waits {
        let (is_done, changed) = &*done;
        drop(changed.wait_timeout_while(is_done.lock(), HOOK_TIMEOUT, |is_done| !*is_done));
    }
}

static EXIT: PerProcess<Exit> = PerProcess::new();

/// Ends the hook if its thread is stuck: a subscriber may block, and Windows starts no thread while
/// it unloads a library.
const HOOK_TIMEOUT: Duration = Duration::from_secs(4);
