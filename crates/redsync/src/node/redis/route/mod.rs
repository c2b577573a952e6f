//! Finds the server for a request.

pub(crate) mod cluster;
#[cfg(feature = "redis-rs")]
pub(crate) mod redis_rs;
