//! redsync's protocol under a model checker.
//!
//! A *world* is a few nodes and clients, and the messages between them, in discrete time. A *push*
//! is a message that a node sends unasked, usually to tell a waiter of a grant. Connections break,
//! requests arrive late or never, replies and pushes arrive in any order, clients and nodes crash,
//! nodes lose their data, and clocks are wrong. The checker visits every state of a small world,
//! and searches for one that violates a property. A *mutant* breaks one rule on purpose. If the
//! checker does not catch it, the model has a hole.
//!
//! # What is shared with the library
//!
//! The main model runs `redsync-proto`, as the library does. Its clients use `Leases` and `Course`,
//! and its [`node`] runs `node::Step`, like the memory store and SQLite. The Lua scripts are not
//! run here: the tests of this crate compare real nodes with the model's.
//!
//! Smaller models cover one feature each. Some run real rules, and others only check a design.
//! `docs/internals/evidence.md` says which.
//!
//! The main model leaves out: adopting another process's lease, barging (taking a lock ahead of the
//! queue), correcting tickets (waiters' arrival times) for wrong clocks, several callers in one
//! process, and the retention of fence counters. It has no timers: a client may renew its queue
//! entry, yield (give back leases that are too few for a majority) or extend its leases in any
//! state that allows it.
//!
//! # Where to read on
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
//! | `failover` | a smaller model: a promoted replica may lack leases |
//! | `restart` | a smaller model: a single server restarts while callers wait |
//! | `put_back` | a smaller model: a holder puts its lock back on a server that has forgotten it |
//! | `eviction` | a smaller model: a single server evicts leases, and the ledger restores them |
//! | `acknowledgement` | a smaller model: grants that count once `WAIT` confirms them |
//! | `several` | a smaller model: callers that want several names at once |
//! | `tries` | a smaller model: callers that try a free lock at the same moment |
//! | `at_least` | a smaller model: a lock that stays closed after an early release |
//! | `semaphore` | a smaller model: callers that share a few slots |
//! | `once` | a smaller model: a job that runs once in each period |
//! | `schedule` | a smaller model: a job that runs once at each scheduled time |
//! | `early_record` | a smaller model: the record that precedes an at-most-once job |
//! | `trace`, `check` | running the checker, and printing what it found |

#![cfg(not(test))]

mod acknowledgement;
mod at_least;
mod catalogue;
mod check;
mod client;
mod configuration;
mod driver;
mod early_record;
mod ending;
mod eviction;
mod failover;
mod moves;
pub mod node;
mod once;
mod properties;
mod put_back;
mod restart;
mod rules;
mod schedule;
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
