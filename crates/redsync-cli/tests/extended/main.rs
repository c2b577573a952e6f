//! The command's long scenarios, and its tests that need other programs or root.
//! `scripts/test --extended` runs them.
#![cfg(unix)]

#[path = "../support/mod.rs"]
mod support;

mod advice;
mod changing_servers;
mod completions;
mod container;
mod counter;
mod diagnoses;
mod examples;
mod failover_costs;
mod full_stderr;
mod help;
mod hung_nodes;
mod layout;
mod local_stores;
mod lying_nodes;
mod man;
mod messages;
mod orphans;
mod pasted_input;
mod previous_release;
mod prometheus;
mod providers;
mod queue;
mod real_time;
mod refusals;
mod risks;
mod schedulers;
mod secrets;
mod services;
mod setuid;
mod stores;
mod sudo;
mod surroundings;
mod terminal;
mod termination;
mod unhealthy_nodes;
mod usage;
mod wrong_clocks;
