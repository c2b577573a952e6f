//! Real `redis-server` processes for redsync's tests, and a real PostgreSQL.
//!
//! A [`RedisServer`] is a separate server process for one test. It listens on 127.0.0.1, on a
//! reserved port, and keeps its files in a temporary directory. A test can pause, kill and restart
//! it, and send commands without TCP. Dropping the server, also by a panic, ends the process and
//! removes its files. If the test process itself is killed, a watchdog does so.
//!
//! ```
//! use redsync_testkit::RedisServer;
//!
//! let server = RedisServer::start();
//! server.command(&["SET", "greeting", "hello"]);
//! assert_eq!(server.get("greeting").as_deref(), Some("hello"));
//! ```
//!
//! [`Sentinels`] and a [`Cluster`] are several such servers, in which a replica takes over from a
//! dead primary.
//!
//! A [`PostgresServer`] does the same for PostgreSQL, for tests of resources that a lock guards.
//! Tests use it through `psql`.
//!
//! A [`Proxy`] simulates a bad network before a server: it delays, drops, resets or refuses
//! connections.
//!
//! A [`Front`] gives real servers the [`Quirk`]s of a provider, a proxy or a compatible server.
//! [`Provider`] has the known combinations. [`Kvrocks`], [`Twemproxy`] and [`valkey`] start the
//! real programs.
//!
//! The kit is synchronous and uses no Redis crate, so that it cannot share a bug with the code
//! under test. It panics with a message instead of returning errors. It is for Linux and macOS.
//! Driven clocks need Linux.
//!
//! | file | idea |
//! |---|---|
//! | `builder` | the options of a server: password, users, TLS, persistence, replica |
//! | `configuration` | these options as a `redis.conf` |
//! | `server` | starts, pauses, kills and restarts a server |
//! | `address` | a server's URLs |
//! | `control` | sends commands to a server |
//! | `resp` | the wire format and [`Reply`] |
//! | `process`, `directory`, `port` | the resources of a server, released on drop |
//! | `place` | where directories are created: [`temporary_directory`] |
//! | `watchdog` | cleans up after a killed test process |
//! | `proxy` | a bad network before a server: [`Proxy`] |
//! | `front` | a server that is not a whole Redis: [`Front`] and its [`Quirk`]s |
//! | `provider` | the quirks of each [`Provider`] |
//! | `programs` | real programs other than Redis: [`Kvrocks`], [`Twemproxy`], [`valkey`] |
//! | `failover` | a primary and its replica behind one address: [`Pair`] |
//! | `cluster` | a Redis Cluster: [`Cluster`] |
//! | `sentinel` | a primary, its replicas and their sentinels: [`Sentinels`] |
//! | `lone_sentinel` | one sentinel with options of its own, such as TLS |
//! | `liar` | a server that gives false answers: [`Liar`] |
//! | `postgres` | [`PostgresServer`] and its sessions |
//! | `clock` | a server's clock under the test's control |
//! | `client` | a single client connection |
//! | `certificates` | a CA, a server and a client certificate |
//! | `renewal` | new certificates for a server that runs |
//! | `fuzz` | [`fuzz()`]: mutations of a small corpus, for parsers |
//! | `secrets` | [`addresses_with_secrets`]: addresses that must not show a password |
//! | `suite` | refuses a core test the programs of the extended suite |
//! | `soak` | [`repetitions`] |
//! | `system` | where Linux and macOS differ: [`process_state`], [`children_of`], [`resident_bytes`], [`install_command`] |
//! | `child_test` | starts another test of the same program as a child process |
//! | `stopwatch` | measures time, less the stalls of a busy machine |
//! | `durations` | [`ms`], [`secs`] |
//! | `wait` | [`wait_until`] |

mod address;
mod builder;
mod certificates;
mod child_test;
mod client;
mod clock;
mod cluster;
mod configuration;
mod control;
mod directory;
mod durations;
mod failover;
mod front;
mod fuzz;
mod liar;
mod lone_sentinel;
mod place;
mod port;
mod postgres;
mod process;
mod programs;
mod provider;
mod proxy;
mod renewal;
mod resp;
mod secrets;
mod sentinel;
mod server;
mod soak;
mod stopwatch;
mod suite;
mod system;
mod wait;
mod watchdog;

pub use builder::{SERVER_BINARY_VARIABLE, ServerBuilder};
pub use child_test::{ChildTest, child_test, child_test_under};
pub use client::Client;
pub use clock::faketime_library;
pub use cluster::{Cluster, SlotMove};
pub use durations::{ms, secs};
pub use failover::Pair;
pub use front::{Front, Quirk};
pub use fuzz::{INPUTS_VARIABLE, SEED_VARIABLE, fuzz};
pub use liar::{Liar, Lie, Stage};
pub use place::temporary_directory;
pub use postgres::{PostgresServer, PsqlSession};
pub use programs::{Kvrocks, Twemproxy, valkey};
pub use provider::{Imitation, Provider};
pub use proxy::Proxy;
pub use resp::Reply;
pub use secrets::{Address, addresses_with_secrets};
pub use sentinel::{Sentinels, SentinelsBuilder};
pub use server::{RedisServer, servers};
pub use soak::repetitions;
pub use stopwatch::Stopwatch;
pub use system::{children_of, install_command, process_state, resident_bytes};
pub use wait::wait_until;
