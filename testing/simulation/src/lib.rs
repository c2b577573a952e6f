//! Runs redsync's clients in simulated time.
//!
//! [`simulate`] starts a runtime whose clock is paused. Each [`Server`] is a memory node that can go
//! down or lose its data, and a client reaches it through a [`Connection`] with delays. A [`Link`]
//! adds faults to a connection. [`rules`] has what the matrix and the random faults both check.

mod clock;
mod link;
mod network;
mod parallel;
mod random;
pub mod rules;
mod server;

pub use clock::{Millis, SimulatedClock, simulate, simulate_with_seed};
pub use link::{Fate, Link, Request};
pub use network::{Connection, Route};
pub use parallel::in_parallel;
pub use random::Random;
pub use server::Server;
