//! Searches for traffic under which redsync serves fewer callers than an ideal fair lock.
//!
//! A seed gives a [`Workload`]. `play` runs its callers in simulated time, once on the `ideal` lock
//! and once on redsync's `clients`, which reach memory nodes through a `network`. The `judge`
//! compares the two plays, and returns a [`Verdict`].

mod clients;
mod ideal;
mod judge;
mod network;
mod play;
mod random;
#[cfg(test)]
mod tests;
mod workload;

pub use judge::{Fault, Summary, Verdict};
pub use workload::{Kind, Workload};

/// Simulated milliseconds: a duration, or the time since a play began.
type Millis = u64;
