//! Converts the arguments of the client's constructors into lists. [`IntoNodes`] accepts one node
//! or a collection of nodes, and [`IntoUrls`] does the same for URLs.

use std::sync::Arc;

use super::Node;

/// One node, or several, as [`Redsync::new`](crate::Redsync::new) and
/// [`Builder::nodes`](crate::Builder::nodes) take them:
///
/// * a value of a type that is a [`Node`], or an `Arc` of one;
/// * an `Arc<dyn Node>`;
/// * an array or a `Vec` of these.
///
/// For nodes of different types, call [`Builder::nodes`](crate::Builder::nodes) once for each type.
/// Nothing else needs to implement this trait.
///
/// A pool or client of deadpool, bb8 or fred is not a node. Pass its URL to
/// [`Redsync::connect`](crate::Redsync::connect), or make a node of it with `RedisRs::from_fn`
/// (feature `redis-rs`), which cannot detect a failover.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a node that redsync can lock on",
    label = "not a node",
    note = "for a pool or client of deadpool, bb8, fred or redis, pass its URL: `Redsync::connect([\"redis://127.0.0.1\"]).await?`",
    note = "redsync opens its own connection to each server and shares it among all locks, so it needs no pool",
    note = "to take connections from a pool of deadpool or bb8, pass `RedisNode::with_client(RedisRs::from_fn(name, get_connection))` (feature `redis-rs`); it cannot detect a failover"
)]
pub trait IntoNodes {
    /// Returns the nodes, in order.
    fn into_nodes(self) -> Vec<Arc<dyn Node>>;
}

// Without this attribute, the compiler suggests implementing `Node` instead of showing the advice
// above.
#[diagnostic::do_not_recommend]
impl<N: Node> IntoNodes for N {
    fn into_nodes(self) -> Vec<Arc<dyn Node>> {
        vec![Arc::new(self)]
    }
}

#[diagnostic::do_not_recommend]
impl<N: Node> IntoNodes for Arc<N> {
    fn into_nodes(self) -> Vec<Arc<dyn Node>> {
        vec![self]
    }
}

impl IntoNodes for Arc<dyn Node> {
    fn into_nodes(self) -> Vec<Arc<dyn Node>> {
        vec![self]
    }
}

impl<T: IntoNodes> IntoNodes for Vec<T> {
    fn into_nodes(self) -> Vec<Arc<dyn Node>> {
        self.into_iter().flat_map(T::into_nodes).collect()
    }
}

impl<T: IntoNodes, const N: usize> IntoNodes for [T; N] {
    fn into_nodes(self) -> Vec<Arc<dyn Node>> {
        self.into_iter().flat_map(T::into_nodes).collect()
    }
}

/// One URL as `&str`, `String` or `&String`, or any array, `Vec` or iterator of URLs: what
/// [`Redsync::connect`](crate::Redsync::connect) takes. The compiler infers `U`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a URL as text nor a list of them",
    label = "pass one URL, as in \"redis://127.0.0.1\" or `url.as_str()`, or several in an array"
)]
pub trait IntoUrls<U> {
    /// Returns the URLs, in the order of the nodes.
    fn into_urls(self) -> Vec<String>;
}

#[diagnostic::do_not_recommend]
impl<U: AsRef<str>, I: IntoIterator<Item = U>> IntoUrls<U> for I {
    fn into_urls(self) -> Vec<String> {
        self.into_iter()
            .map(|url| url.as_ref().to_owned())
            .collect()
    }
}

/// Keeps the implementations for one URL apart from that for iterators.
#[derive(Debug)]
pub enum OneUrl {}

macro_rules! one_url {
    ($($text:ty),*) => {$(
        impl IntoUrls<OneUrl> for $text {
            fn into_urls(self) -> Vec<String> {
                vec![self.into()]
            }
        }
    )*};
}

one_url!(&str, &String, String);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::MemoryNode;
    use crate::redsync::Redsync;

    #[test]
    fn nodes_are_taken_alone_and_in_numbers_as_they_are_and_shared_and_of_different_types() {
        let shared = Arc::new(MemoryNode::new());
        Redsync::new(MemoryNode::new()).unwrap();
        Redsync::new([MemoryNode::new(), MemoryNode::new()]).unwrap();
        Redsync::new([Arc::clone(&shared)]).unwrap();
        let mixed: Vec<Arc<dyn Node>> = vec![Arc::clone(&shared) as _, Arc::new(MemoryNode::new())];
        Redsync::new(mixed).unwrap();
        Redsync::builder()
            .nodes(MemoryNode::new())
            .nodes(shared)
            .build()
            .unwrap();
    }
}
