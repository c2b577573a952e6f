//! Provides a fallback tokio runtime on a thread of its own, for work that must outlive the
//! program's runtime. It starts on first use, so most programs never start it.

use std::future::pending;
use std::sync::mpsc;
use std::thread;

use tokio::runtime::{Builder, Handle, Id};

use crate::fork::PerProcess;

/// Returns the fallback runtime, and starts it at the first call. It never ends, because the
/// program may go on using connections that were opened in it. Returns `None` if the system refuses
/// a thread or file descriptors.
pub(crate) fn fallback_runtime() -> Option<&'static Handle> {
    let start = || {
        let (started, handle) = mpsc::channel();
        let run = move || {
            if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
                _ = started.send(runtime.handle().clone());
                runtime.block_on(pending::<()>());
            }
        };

        thread::Builder::new()
            .name("redsync-rescue".into())
            .spawn(run)
            .ok()?;
        handle.recv().ok()
    };

    FALLBACK.get_or_init(start).as_ref()
}

pub(crate) fn is_fallback(runtime: Id) -> bool {
    FALLBACK
        .get()
        .and_then(Option::as_ref)
        .is_some_and(|fallback| fallback.id() == runtime)
}

/// Runs an address lookup or a file read in the fallback runtime's blocking pool. The
/// program's own pool may be full of work that needs this step to keep its locks.
#[cfg(feature = "redis")]
pub(crate) fn spawn_blocking<T: Send + 'static>(
    step: impl FnOnce() -> T + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    fallback_runtime()
        .map_or_else(Handle::current, Handle::clone)
        .spawn_blocking(step)
}

static FALLBACK: PerProcess<Option<Handle>> = PerProcess::new();
