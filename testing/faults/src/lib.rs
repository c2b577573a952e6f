//! Checks each kind of lock against the promises of the manual, under random faults that overlap.
//!
//! A seed gives a `scenario`: nodes, clients, a kind of lock, options and faults. In the `world`,
//! each `caller` locks, works and releases in a loop, in simulated time. The `history` records its
//! calls, the leases that the nodes really have, and the `log`. Then the `promises` judge that history.
//! The `exceptions` are those that the manual states. The same seed also draws
//! `nested` re-entrant calls.
//!
//! A seed replays exactly, as long as the code stays the same.

mod caller;
mod clock;
mod exceptions;
mod history;
mod holding;
mod link;
mod log;
mod nested;
mod promises;
mod report;
mod scenario;
#[cfg(test)]
mod tests;
mod world;

pub use report::Report;
