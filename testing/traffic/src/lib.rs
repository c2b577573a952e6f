//! Searches for traffic under which redsync serves fewer callers than an ideal fair lock.
//!
//! A seed gives a [`Workload`]. `simulation` runs its callers in simulated time, once on the
//! `ideal` lock and once on redsync's `clients`, which reach simulated servers. The `judge`
//! compares the two results, and returns a [`Verdict`].

mod clients;
mod ideal;
mod judge;

mod simulation;

#[cfg(test)]
mod tests;
mod workload;

pub use judge::{Fault, Summary, Verdict};
pub use workload::{Kind, Workload};

use redsync_simulation::Millis;
