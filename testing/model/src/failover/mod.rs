//! Failovers: one primary with replicas, and the marker by which clients notice that leases may be
//! lost.
//!
//! A replica lags behind its primary. If it is promoted, it may lack the latest leases, while their
//! holders still trust them. The former primary may be cut off: it grants leases for a while
//! longer, and does not know of its successor. This model asks one question: can two clients hold
//! the lock at a time? It has one vote, and neither fences nor the order of a queue.
//!
//! The marker is a key beside the lease. It names the server that wrote it, and the time since when
//! that server has remembered every lease. The clients keep these rules; `guard` has them in this
//! order:
//!
//! - (a) When a client connects, it runs a script. A replica refuses. If the marker is missing or
//!   names another server, the script writes a new one. That is the *stamp*.
//! - (b) A client reads the marker again in the same write as each request that may bring a lease.
//!   If the marker has changed, the client runs the script again, and the new stamp counts.
//! - (c) A grant counts if the client sent its request at stamp + C + L or later. C is the ceiling
//!   of all expiries. L is the longest time for which a cut-off primary grants leases.
//! - (d) A client believes an extension if stamp + L is over when it receives the answer. Until
//!   then, it trusts its old end.
//! - (e) A client does not believe a pushed grant. It asks for the lease, as in (b).
//! - (f) If there are sentinels, an answer counts only if they have named the server within L. A
//!   client asks them again while it works, and leaves a server that they no longer name. A primary
//!   that is replaced on purpose goes on granting leases until it notices.
//!
//! Released clients keep only these rules. The first client of each deployment also keeps those of
//! `predecessor`:
//!
//! - (g) A holder believes an extension earlier than (d) says, if its present lease outlasts the
//!   time in which a *rival*, any other server, may grant the lock.
//! - (h) The primary that the holder has left is no rival if it extends the lease too, or has
//!   become a replica. If it has lost its replicas after the takeover, it is a rival only until the
//!   sentinels have sent its clients away.
//! - (i) There is no other rival if that primary was uncontested, the new one has its history from
//!   it, and its stamp is less than an expiry after the last sight of that primary. A primary in
//!   between has then not lasted for its quarantine.
//! - (j) A new primary that refuses writes, and still has its predecessor's marker, has its whole
//!   quarantine before it. That protects the holder as an extension does, while the sentinels name
//!   this server.
//! - (k) A holder's extension may end another client's lease until stamp + L, because that grant
//!   does not count. The server checks the time.
//! - (l) A holder puts back only a lease that the failover has lost. One that an operator has
//!   deleted stays deleted.
//!
//! The model assumes two things. Without sentinels, a replica takes over only from the primary that
//! it follows. And no replica returns to a former primary that has clients without sentinels;
//! otherwise there would be no L either.
//!
//! The decisions are the library's own: `redsync_proto::failover` and `QuarantineLength`. The model
//! supplies the order of the requests, and what servers and sentinels reply. `tests/marker.rs`
//! holds the Lua scripts of (a) and (k) to the same functions.
//!
//! A state has no clock, only the time until something ends or since it began. So the search sees
//! every reachable state, however long the deployment runs.
//!
//! | file | idea |
//! |---|---|
//! | `deployment` | which deployments are searched |
//! | `state` | servers and clients |
//! | `predecessor` | what a holder concludes from the primary that it has left |
//! | `guard` | what a client believes |
//! | `step` | what can happen next, and what it changes |
//! | `trace` | the steps in words |
//! | `resharding` | several such primaries, and a slot that moves between them |

mod deployment;
mod guard;
mod predecessor;
mod resharding;
mod state;
mod step;
mod trace;

pub(crate) use self::deployment::{Deployment, all, named};
pub(crate) use self::resharding::Resharding;
pub(crate) use self::trace::steps;
