//! Lists the types that lead to a server, and adds each to the client's builder.

use std::sync::Arc;

use self::sealed::Sealed;
use crate::node::Node;
use crate::redsync::Builder;

/// Something that leads to one server. [`Redsync::new`](super::Redsync::new) takes one for each.
///
/// * A [URL](crate::Redsync::connect), as `&str` or `String`. redsync then opens one connection
///   and shares it among all locks. This is the simplest pool, and the only one that can detect a
///   failover.
/// * A `redis::Client` of the redis crate, with the feature `redis-rs`.
/// * Any [`Node`], or an `Arc` of one.
///
/// A pool of deadpool-redis or bb8-redis becomes a node through `RedisRs::from_fn`, with the feature
/// `redis-rs`:
///
/// ```text
/// use redsync::redis::{RedisNode, RedisRs};
///
/// let node = RedisNode::with_client(RedisRs::from_fn("10.0.0.1", move || {
///     let pool = pool.clone();
///     async move { pool.get().await.map(deadpool_redis::Connection::take) }
/// }));
/// ```
///
/// This trait is sealed. For a store of your own, implement [`Node`]. For another Redis client,
/// implement `redsync::redis::Client`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a pool that redsync can lock on",
    label = "pass URLs, clients of the redis crate, or nodes",
    note = "for a pool of deadpool or bb8, pass `RedisNode::with_client(RedisRs::from_fn(name, get_connection))`; it cannot detect a failover",
    note = "`RedisRs` and `redis::Client` need redsync's feature `redis-rs`"
)]
pub trait Pool: Sealed {}

mod sealed {
    use crate::redsync::Builder;

    pub trait Sealed {
        fn add_to(self, builder: Builder) -> Builder;
    }
}

/// Implements [`Pool`] for each of the types, with the same body.
macro_rules! pools {
    ($([$($generics:tt)*] $pool:ty),+ => |$self:ident, $builder:ident| $add:expr) => {$(
        #[diagnostic::do_not_recommend]
        impl<$($generics)*> Pool for $pool {}

        impl<$($generics)*> Sealed for $pool {
            fn add_to($self, $builder: Builder) -> Builder {
                $add
            }
        }
    )+};
}

pools!([] &str, [] &&str, [] String, [] &String => |self, builder| builder.urls([self]));

pools!([N: Node] N, [N: Node] Arc<N>, [] Arc<dyn Node> => |self, builder| builder.nodes(self));

#[cfg(feature = "redis-rs")]
pools!([] redis::Client => |self, builder| {
    use crate::node::redis::RedisNode;
    use crate::node::redis::route::redis_rs::RedisRs;

    builder.nodes(RedisNode::with_client(RedisRs::from_client(self)))
});

#[cfg(feature = "redis-rs")]
pools!([] &redis::Client => |self, builder| self.clone().add_to(builder));
