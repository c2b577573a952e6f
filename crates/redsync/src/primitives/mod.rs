//! Primitives that are built from locks: `lock_all`, semaphores, elections, and jobs that run once in each period.

pub(crate) mod election;
pub(crate) mod guards;
pub(crate) mod lock_all;
pub(crate) mod multi_lock_call;
pub(crate) mod once;
pub(crate) mod record_lease;
mod run;
pub(crate) mod semaphore;
pub(crate) mod stop;
