//! Provides primitives that are built from locks: `lock_all`, re-entrant mutexes, semaphores and elections.

// The reference lists methods in the order of these modules. Blank lines keep rustfmt from sorting
// them.
pub(crate) mod election;
mod run;

pub(crate) mod guards;
pub(crate) mod lock_all;
pub(crate) mod multi_lock_call;
pub(crate) mod reentrant;
pub(crate) mod semaphore;
pub(crate) mod stop;
