//! The connections that live in each tokio runtime.
//!
//! A runtime that ends drops its tasks one by one, in any order. Until the task of a connection has its turn, the connection looks
//! open, but reads no reply. This list lets a release that outlives the runtime give such connections up at once.

use std::sync::Weak;

use tokio::runtime;

use crate::fork::PerProcess;
use crate::sync::Mutex;

/// The owner of a connection.
pub(crate) trait Resident: Send + Sync {
    /// Gives up the connection, or the attempt to make one, if its task is in `runtime`.
    fn leave(&self, runtime: runtime::Id);
}

/// Records that `resident` connects in `runtime`, and no longer in another.
pub(crate) fn register(runtime: runtime::Id, resident: Weak<dyn Resident>) {
    let mut residents = residents().lock();
    residents.retain(|(_, other)| other.strong_count() > 0 && !other.ptr_eq(&resident));
    residents.push((runtime, resident));
}

/// Gives up all connections in `runtime`, which is ending.
pub(crate) fn evict(runtime: runtime::Id) {
    let mut leaving = Vec::new();
    residents().lock().retain(|(home, resident)| {
        if *home == runtime {
            leaving.extend(resident.upgrade());
        }
        *home != runtime
    });
    for resident in leaving {
        resident.leave(runtime);
    }
}

type Residents = Mutex<Vec<(runtime::Id, Weak<dyn Resident>)>>;

fn residents() -> &'static Residents {
    static RESIDENTS: PerProcess<Residents> = PerProcess::new();
    RESIDENTS.get_or_init(Mutex::default)
}
