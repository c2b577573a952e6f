//! One lock: its handles, and the ways to acquire it.

pub(crate) mod attempt;
pub(crate) mod caller;
pub(crate) mod election;
pub(crate) mod fence_check;
pub(crate) mod fenced;
pub(crate) mod guard;
pub(crate) mod lease;
pub(crate) mod lost;
pub(crate) mod mutex;
pub(crate) mod polling;
pub(crate) mod rw_mutex;
pub(crate) mod settling;
pub(crate) mod thread;
pub(crate) mod waiting;
