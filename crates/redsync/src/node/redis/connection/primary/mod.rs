//! Finds out which server to use.
//!
//! `discovery` asks sentinels or the members of a cluster. `sentinel` keeps asking the sentinels for the
//! failover guard, and `unguarded` does so if that is off. `membership` keeps a client in its own cluster.

pub(crate) mod discovery;
pub(crate) mod membership;
pub(crate) mod sentinel;
pub(crate) mod unguarded;
