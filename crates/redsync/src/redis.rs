//! Nodes on Redis and Valkey servers.
//!
//! [`Redsync::connect`](crate::Redsync::connect) opens them by URL. [`RedisNode`] is for a node
//! with settings of its own, or with a Redis client that the program already has, which
//! [`RedisNode::with_client`] takes. For a connection of the redis crate there is `RedisRs`
//! (feature `redis-rs`). For any other client, implement [`Client`]; `examples/own_client.rs` in
//! the repository shows a whole one.

pub use crate::node::redis::RedisNode;
pub use crate::node::redis::client::{Client, Command, Messages, Reply};
pub use crate::node::redis::connect::credentials::Credentials;
pub use crate::node::redis::doctor::examine::Examination;
pub use crate::node::redis::doctor::finding::{Finding, Severity};
#[doc(hidden)]
pub use crate::node::redis::keys::fence_key;
#[cfg(feature = "redis-rs")]
pub use crate::node::redis::redis_rs::{RedisRs, RedisRsPushes};
