//! Provides nodes on Redis and Valkey servers.
//!
//! [`Redsync::connect`](crate::Redsync::connect) opens them by URL. Use [`RedisNode`] to give a
//! node its own settings, or pass a Redis client that your program already uses to
//! [`RedisNode::with_client`]. For a connection or a pool of the redis crate, use `RedisRs`
//! (feature `redis-rs`). For any other client, implement [`Client`]; see `examples/own_client.rs` in the
//! repository for a complete example.

pub use crate::node::redis::RedisNode;
pub use crate::node::redis::config::credentials::Credentials;
pub use crate::node::redis::dialect::client::{Client, Command, Messages, Reply};
#[doc(hidden)]
pub use crate::node::redis::dialect::keys::fence_key;
pub use crate::node::redis::doctor::examine::Examination;
pub use crate::node::redis::doctor::finding::{Finding, Severity};
#[cfg(feature = "redis-rs")]
pub use crate::node::redis::route::redis_rs::{RedisRs, RedisRsPushes};
