//! Work for the exit of the process, which comes after `main` has returned and its runtime has waited for all
//! blocking threads.
//!
//! A hook of the C library first starts all work that was put off until then, and then waits for all
//! unfinished work. So any number of requests share one wait.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Once, Weak};
use std::time::Duration;
use std::{process, thread};

use crate::fork::PerProcess;
use crate::runtime::spare::spare_runtime;
use crate::sync::Mutex;
use crate::sys;

/// Background work that the exit waits for.
pub(crate) trait Unfinished: Send + Sync {
    /// Blocks until the work is done, or for a few seconds at most.
    fn finish(&self);
}

/// Calls `start` when the process exits, unless that takes longer than `within`.
pub(crate) fn at_exit(within: Duration, start: impl FnOnce() + Send + 'static) {
    let mut pending = exit().pending.lock();
    pending.last_number += 1;
    let number = pending.last_number;
    pending.starts.insert(number, Box::new(start));
    drop(pending);
    spare_runtime().inspect(|spare| {
        spare.spawn(async move {
            tokio::time::sleep(within).await;
            let too_late = exit().pending.lock().starts.remove(&number);
            drop(too_late);
        });
    });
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
    done: Condvar,
}

#[derive(Default)]
struct Pending {
    starts: BTreeMap<u64, Box<dyn FnOnce() + Send>>,
    last_number: u64,
    unfinished: Vec<Weak<dyn Unfinished>>,
    is_done: bool,
}

impl Exit {
    fn finish(&self) {
        let starts = std::mem::take(&mut self.pending.lock().starts);
        starts.into_values().for_each(|start| start());
        let unfinished: Vec<Arc<_>> =
            self.pending.lock().unfinished.iter().filter_map(Weak::upgrade).collect();
        unfinished.iter().for_each(|work| work.finish());
        self.pending.lock().is_done = true;
        self.done.notify_all();
    }
}

fn exit() -> &'static Exit {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| sys::call_at_exit(hook));
    EXIT.get_or_init(|| Exit { process: process::id(), pending: Mutex::default(), done: Condvar::new() })
}

extern "C" fn hook() {
    let Some(exit) = EXIT.get().filter(|exit| exit.process == process::id()) else { return };
    // On a new thread, because the thread-local values of this one are gone, and subscribers need theirs.
    if thread::Builder::new().spawn(|| exit.finish()).is_ok() {
        drop(exit.done.wait_timeout_while(exit.pending.lock(), HOOK_TIMEOUT, |pending| !pending.is_done));
    }
}

static EXIT: PerProcess<Exit> = PerProcess::new();

/// Ends the hook if its thread is stuck: a subscriber may block, and Windows starts no thread while it
/// unloads a library.
const HOOK_TIMEOUT: Duration = Duration::from_secs(4);
