//! Keeps a lock while its guard is alive (protocol §8).
//!
//! 1. A task of the [`renewer`] wakes at the earliest deadline of all guards.
//! 2. [`renewal`] decides which renewals are due, and [`loss`] reports each guard whose validity has
//!    ended.
//! 3. [`extend`] sends the requests, and records the replies, which move the guard's validity.
//!    [`late_replies`] counts those that miss their timeout, and [`repair`] regains a lease that one
//!    node has lost.
//!
//! [`put_back`] renews at once on a server that has forgotten its leases.
//! [`by_caller`] and [`adopt`] extend a lock outside of that schedule. [`work`] records who works
//! under the guard.

mod adopt;
pub(super) mod by_caller;
pub(crate) mod extend;
pub(super) mod late_replies;
pub(super) mod loss;
pub(crate) mod put_back;
pub(crate) mod renewal;
pub(crate) mod renewer;
pub(super) mod repair;
pub(crate) mod work;
