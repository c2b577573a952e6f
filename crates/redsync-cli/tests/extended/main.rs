//! The command's long scenarios, and its tests that need other programs or root.
//! `scripts/test --extended` runs them.
#![cfg(unix)]

#[path = "../support/mod.rs"]
mod support;

mod container;
mod counter;
mod examples;
mod full_stderr;
mod hung_nodes;
mod local_stores;
mod lying_nodes;
mod man;
mod orphans;
mod prometheus;
mod providers;
mod queue;
mod secrets;
mod services;
mod setuid;
mod terminal;
mod termination;
mod wrong_clocks;
