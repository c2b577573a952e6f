//! redsync's protocol under a model checker.
//!
//! A world has a few nodes and clients, and the messages between them, in discrete time. Connections break, requests arrive late
//! or never, answers and pushes arrive in any order, clients and nodes crash, nodes lose their data, clocks are wrong. The checker
//! visits every state of a small world, and looks for one that must not exist. It can also break any rule on purpose: if it
//! notices nothing then, the model has a hole.
//!
//! # What is shared with the library
//!
//! Clients use `redsync-proto`, as the library does. Its `Leases` decides what a request, an answer or a push means, whether a
//! client holds the lock, and what a waiter does next. The [`node`] is the model's own; a test compares it with real ones.
//!
//! The model leaves out: adopting a lease, barging, corrected tickets, several callers in one process, and the retention of
//! counters. It has no timers: a client may renew, yield or extend in any state that allows it.
//!
//! # Where to read on
//!
//! A file uses only files above it.
//!
//! | file | idea |
//! |---|---|
//! | `rules` | what can be broken, and in which world the checker notices |
//! | `configuration`, `catalogue` | which worlds there are |
//! | `time`, `node`, `wire`, `client`, `world` | the state |
//! | `driver` | what a client does |
//! | `step` | what an action does to the state |
//! | `ending`, `properties` | what must hold |
//! | `moves` | what can happen next |
//! | `failover`, `acknowledgement` | two models of their own: a primary with replicas may lose leases |
//! | `several` | a model of its own: callers that want several names at once |
//! | `tries` | a model of its own: callers that try a free lock at the same moment |
//! | `at_least` | a model of its own: a lock that stays closed after an early release |
//! | `semaphore` | a model of its own: callers that share a few slots |
//! | `once` | another model: a job that runs once in each period |
//! | `trace`, `check` | running the checker, and printing what it found |

#![cfg(not(test))]

mod acknowledgement;
mod at_least;
mod catalogue;
mod check;
mod client;
mod configuration;
mod driver;
mod ending;
mod failover;
mod moves;
pub mod node;
mod once;
mod properties;
mod rules;
mod semaphore;
mod several;
mod step;
mod time;
mod trace;
mod tries;
mod wire;
mod world;

pub use self::check::{Checked, check, configurations, hunt};
pub use self::rules::Rule;
