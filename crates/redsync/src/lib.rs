//! A distributed lock on Redis or Valkey: on one server, or on several independent servers of which
//! a majority must agree ([Redlock]). Programs that use rslock, Go's redsync, redis-py or
//! node-redlock can share locks with it on the same servers.
//!
//! redsync requires tokio. This program needs its features `macros` and `rt-multi-thread`, and a
//! Redis server:
//!
//! ```no_run
//! use redsync::Redsync;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), redsync::Error> {
//!     // Or: ["redis://10.0.0.1", "redis://10.0.0.2", "redis://10.0.0.3"]
//!     let locks = Redsync::connect("redis://127.0.0.1").await?;
//!
//!     // Waits until the lock is free, stops the work if the lock is lost, and releases it.
//!     // The name is the Redis key, so choose one that your data does not use.
//!     let charge = async { println!("charged order 42") };
//!     locks.mutex("lock:orders:42").run(charge).await
//! }
//! ```
//!
//! Other examples connect to `memory:`, which is for tests: its locks do not exclude other
//! processes.
//!
//! # What most programs need
//!
//! | to | use |
//! | --- | --- |
//! | connect, once for the whole process | [`Redsync::connect`] |
//! | name a lock | [`Redsync::mutex`] |
//! | limit the wait for it, which by default has no limit | [`Mutex::wait`], as in `.wait(Duration::from_secs(30))` |
//! | lock, work and release | [`Mutex::run`] |
//! | skip the work if the lock is taken | [`Mutex::try_run`] |
//! | lock, and get a [`Guard`] to release later | [`Mutex::lock`] |
//! | reject late writes of paused holders, with a fencing token | [`Mutex::fenced`] |
//! | run a job on one machine in each period | [`Redsync::once`]; for a cron schedule, `Redsync::once_at` (feature `schedule`) |
//! | elect a leader, and learn who leads | [`Redsync::election`] |
//! | distinguish a taken lock, a lost lock and an outage | [`Error`], by its [`kind`](Error::kind) |
//!
//! # Other tasks
//!
//! | to | use |
//! | --- | --- |
//! | run blocking work under a lock | [`Mutex::run_blocking`] |
//! | fail at once if the lock is taken | [`Mutex::lock_now`] |
//! | port a program from Go's redsync, line by line | [`go`] |
//! | poll for a lock, with delays of your choice | [`Wait`] |
//! | stop work if the lock is lost | [`Guard::run`], [`Guard::lost`] |
//! | stop cleanly before the lock is lost | [`Guard::at_risk`] |
//! | compare fencing tokens in a resource of your own | [`FenceCheck`] |
//! | keep a short job from running again at once | [`Mutex::hold_at_least`] |
//! | let readers hold a lock together, and writers alone | [`Redsync::rw_mutex`] |
//! | take a lock again in the work under it | [`Mutex::reentrant`] |
//! | hold several locks at once | [`Redsync::lock_all`] |
//! | let up to K callers work at once | [`Redsync::semaphore`] |
//! | lock without async | `redsync::blocking` (feature `blocking`) |
//! | lock on one machine, without a server | [`Redsync::connect`] with `sqlite:///PATH` (feature `sqlite`) |
//! | hand a held lock to another process | [`Guard::into_lease`], [`Mutex::adopt`] |
//! | see who holds a lock, or which are held | [`Redsync::inspect`], [`Redsync::list`] |
//! | ask a holder to finish, and receive such a request | [`Mutex::request_release`], [`Guard::release_requested`] |
//! | take a lock from a holder that hangs | [`Mutex::force_unlock`] |
//!
//! # Guarantees
//!
//! * **Mutual exclusion.** At most one guard of a name is valid at a time, as long as a majority of
//!   nodes keeps its leases. Only readers of an [`RwMutex`] hold a lock together.
//! * **Renewal and loss.** A guard renews itself until it is dropped. If renewal fails for too
//!   long, the guard is lost on time by the local clock, even if all servers hang.
//! * **Fair waiting.** Nodes serve waiters in the order of arrival. A release hands the lock to the
//!   next one in one round trip, or two on servers that can fail over.
//! * **Cleanup.** A cancelled call, a failed attempt or a dropped guard releases its leases. At
//!   worst, they expire.
//! * **Slow nodes.** Locking continues without waiting for a hung or dead minority, with two
//!   exceptions. Simultaneous callers that each lock only some of the other nodes may need a slow
//!   node's reply. And a hung node can delay one handover of a semaphore by 150 ms.
//! * **Restarts.** With several nodes, a restarted node is in *quarantine*: it does not vote until
//!   the leases that it may have forgotten have expired. For other setups, see
//!   [`LockOptions::restart_guard`].
//!
//! # Limits
//!
//! * A paused process can resume after its lock has expired, and still write. Only a resource that
//!   compares [fencing tokens](Mutex::fenced) can reject the write.
//! * A server that may evict any key (`allkeys-*`) still votes after it has lost its leases.
//!   [`Redsync::health_warnings`] reports such servers.
//! * After a flush, another client can take a lock before its holder has restored it.
//! * Programs that use other libraries poll. On a busy lock they may never succeed, unless you set
//!   [`barging`](Mutex::barging).
//!
//! # The manual
//!
//! The manual has no website yet. Paths such as `docs/troubleshooting.md` name its Markdown files in
//! redsync's source repository, and `docs/README.md` lists them. Begin with these:
//!
//! * `docs/how-it-works.md` explains expiry, majorities, restarts, failovers and fencing tokens.
//! * `docs/safety.md` states the guarantees, and lists the ways in which a lock can get two
//!   holders.
//!
//! # Modules
//!
//! The crate root exports everything that you need to take locks. [`inspect`] contains the results
//! of queries about locks, and [`node`] defines the interface for your own stores. `redis` provides
//! the Redis and Valkey nodes, and [`clock`] provides the clocks. [`go`] has the interface of Go's
//! redsync.
//!
//! # Features
//!
//! | feature | adds | default |
//! | --- | --- | --- |
//! | `redis` | the module `redis`, and `redis://` and `valkey://` URLs | yes |
//! | `tls` | `rediss://` and `valkeys://` URLs, with rustls | |
//! | `redis-rs` | `redis::RedisRs`: locks over a connection from the redis crate | |
//! | `sqlite` | `sqlite://` URLs: one machine, many processes | |
//! | `blocking` | the module `blocking`: locks without async | |
//! | `schedule` | jobs with a cron schedule: `Redsync::once_at`, `Once::repeat` | |
//! | `serde` | `Serialize` and `Deserialize` for [`Lease`] and [`Fence`]; `Deserialize` for [`LockOptions`]; `Serialize` for [`Job`](inspect::Job) and [`Ordered`] | |
//! | `metrics` | metrics through the `metrics` facade, 0.24 and 0.25; `docs/reference/monitoring.md` in [the manual](#the-manual) lists their names | |
//!
//! [Redlock]: https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/

#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
mod auto_traits;
#[cfg(feature = "blocking")]
pub mod blocking;
pub mod clock;
#[cfg(all(doctest, has_testkit))]
mod doctests;
mod engine;
mod error;
mod events;
mod fork;
#[cfg(all(test, has_testkit))]
mod fuzz;
pub mod go;
pub mod inspect;
#[cfg(doc)]
pub mod manual;
pub mod node;
mod options;
mod random;
#[cfg(feature = "redis")]
pub mod redis;
mod runtime;
mod sync;
mod sys;
mod tokens;
mod wait;

// The reference lists methods in the order of these modules. Blank lines keep rustfmt from sorting
// them.
mod redsync;

mod lock;

mod jobs;

mod primitives;

mod shutdown;

mod admin;

use redsync_proto as protocol;

pub use self::error::{Error, ErrorKind, Lost, NodeError, Operation, OrderRefusal};
pub use self::jobs::{Begun, Guess, JobCall, JobFile, JobMemory, Locked, Once, Ordered, Turn};
pub use self::lock::fence_check::{FenceCheck, StaleFence};
pub use self::lock::fenced::MaybeFence;
pub use self::lock::guard::Guard;
pub use self::lock::lease::{InvalidLease, Lease};
pub use self::lock::lost::LostSignal;
pub use self::lock::mutex::Mutex;
pub use self::lock::release_request::ReleaseRequest;
pub use self::lock::rw_mutex::RwMutex;
pub use self::node::fault::Remedy;
pub use self::node::url::InvalidUrl;
pub use self::options::LockOptions;
pub use self::primitives::election::{Election, Leadership};
pub use self::primitives::guards::{Guards, LostSignals};
pub use self::primitives::lock_all::LockAll;
pub use self::primitives::reentrant::ReentrantMutex;
pub use self::primitives::semaphore::{Permit, Semaphore};
pub use self::protocol::{Fence, InvalidOption, LockName, Token};
#[cfg(feature = "_simulated-network")]
#[doc(hidden)]
pub mod simulated_network;
#[cfg(feature = "_seeded-random")]
#[doc(hidden)]
pub use self::random::with_random_seed;
pub use self::redsync::{Builder, Redsync};
pub use self::wait::Wait;
