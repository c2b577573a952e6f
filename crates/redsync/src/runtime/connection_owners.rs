//! Keeps a process-wide registry of the connections in each tokio runtime.
//!
//! A runtime that shuts down drops its tasks one by one, in any order. Until a connection's task is
//! dropped, the connection appears open but reads no replies. A release that outlives the runtime
//! uses this registry to abandon such connections at once.

use std::sync::Weak;

use tokio::runtime;

use crate::fork::PerProcess;
use crate::sync::Mutex;

/// The owner of a connection.
pub(crate) trait ConnectionOwner: Send + Sync {
    /// Abandons the connection, or the attempt to connect, if its task runs in `runtime`.
    fn leave(&self, runtime: runtime::Id);
}

/// Records that `owner` connects in `runtime`. Replaces any earlier entry for it.
pub(crate) fn register(runtime: runtime::Id, owner: Weak<dyn ConnectionOwner>) {
    let mut owners = owners().lock();
    owners.retain(|(_, other)| other.strong_count() > 0 && !other.ptr_eq(&owner));
    owners.push((runtime, owner));
}

/// Abandons all connections in `runtime`, which is shutting down.
pub(crate) fn evict(runtime: runtime::Id) {
    let mut leaving = Vec::new();
    owners().lock().retain(|(other, owner)| {
        if *other == runtime {
            leaving.extend(owner.upgrade());
        }
        *other != runtime
    });

    for owner in leaving {
        owner.leave(runtime);
    }
}

type Owners = Mutex<Vec<(runtime::Id, Weak<dyn ConnectionOwner>)>>;

fn owners() -> &'static Owners {
    static OWNERS: PerProcess<Owners> = PerProcess::new();
    OWNERS.get_or_init(Mutex::default)
}
