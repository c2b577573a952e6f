//! Checks each kind of lock against the promises of the manual, in each combination.
//!
//! A [`Case`] combines a kind of lock, a wait mode, an option, a number of nodes and an event. In
//! each case a holder has the lock, two waiters arrive one after the other, and then the event
//! happens. A `plan` draws the durations from a seed, the `runner` runs them in simulated time, and
//! the `promises` judge what the callers have seen. The `exceptions` are those that the manual
//! states.
//!
//! To add a kind, a wait mode or an option, name it in `case.rs`, and say in `calls.rs` how a
//! program uses it. An event has its times in `plan.rs`, and happens in `runner.rs`.

mod calls;
mod case;
mod exceptions;
mod expected;
mod plan;
mod promises;
mod report;
mod runner;
#[cfg(test)]
mod tests;

pub use case::Case;
pub use report::Report;
