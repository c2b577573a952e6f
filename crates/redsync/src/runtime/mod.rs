//! Runs background work in the program's tokio runtimes, which may stall or end at any time.
//! [`tasks`] spawns and counts short tasks, [`scheduler`] keeps a queue's heartbeat running, and
//! [`fallback`] is the runtime of last resort. [`exit`] runs work when the process exits, or
//! earlier if [`closed`] finds that a runtime's threads are done. Nothing here knows what a lock
//! is.

pub(crate) mod closed;
pub(crate) mod cold;
#[cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only Redis nodes have connections")
)]
pub(crate) mod connection_owners;
pub(crate) mod exit;
pub(crate) mod fallback;
pub(crate) mod off_worker;
pub(crate) mod scheduler;
pub(crate) mod tasks;
