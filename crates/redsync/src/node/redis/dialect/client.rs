//! Defines the interface to a Redis client, for programs that already have one.
//!
//! The node sends each [`Command`] through the program's [`Client`] and gets a [`Reply`]. The
//! client passes Pub/Sub messages back through [`Messages`].

use std::fmt;
use std::sync::Arc;

use super::faults::refused;
use super::pushes::{Channels, Pushes};
use crate::node::redis::config::account::Account;
pub use crate::node::redis::wire::Command;
pub(crate) use crate::node::redis::wire::Effect;
use crate::node::redis::wire::Value;
use crate::node::{Answer, NodeFault};

/// A Redis client that a [`RedisNode`](crate::redis::RedisNode) uses in place of its own
/// connection.
///
/// [`Display`](fmt::Display) names the server in messages, without a password.
///
/// `examples/own_client.rs` shows a client over a plain socket.
#[diagnostic::on_unimplemented(
    note = "for a pool or client of deadpool, bb8, fred or redis, pass its URL: `Redsync::connect([\"redis://127.0.0.1\"]).await?`",
    note = "to take connections from a pool of deadpool or bb8, pass `RedisRs::from_fn(name, get_connection)` (feature `redis-rs`); it cannot detect a failover"
)]
pub trait Client: fmt::Debug + fmt::Display + Send + Sync + 'static {
    /// Sends `command` once and returns its reply.
    ///
    /// Never send a command twice, not even after a reconnect: the second would report the lease of
    /// the first as taken. Send commands in the order of the calls.
    ///
    /// The client needs no deadline, because the caller drops the future in the end. But a slow reply
    /// may still count, so that can take a third of the expiry or more; see
    /// [`Node`](crate::node::Node). If the client sends one command at a time, close its connection when
    /// the future is dropped. A holder then keeps its lock if that connection dies silently, unless a
    /// call with a longer expiry is using it. A timeout of your own covers that case too.
    ///
    /// If the server answers `READONLY`, it may have been demoted. Resolve its name again and
    /// reconnect. Otherwise the client never notices a failover behind a stable address.
    ///
    /// # Errors
    ///
    /// * [`NodeFault::refused`](crate::node::NodeFault::refused) for an error reply, with its first
    ///   word as the code.
    /// * [`NodeFault::unreachable`](crate::node::NodeFault::unreachable) if the command was
    ///   certainly not sent.
    /// * [`NodeFault::disconnected`](crate::node::NodeFault::disconnected) if the reply was lost.
    fn execute(&self, command: Command) -> Answer<'_, Reply>;

    /// Subscribes to `channel`, now and after each reconnect, and passes its messages to
    /// `messages`.
    ///
    /// Completes with `true` once the server has confirmed the subscription. Completes with `false`
    /// if this client cannot subscribe; waiters then poll the node, and ask again after 10 s or more.
    /// Call [`Messages::interrupted`] after a reconnect, because messages may have been lost.
    ///
    /// # Errors
    ///
    /// The same as for [`execute`](Client::execute). The node then subscribes again later.
    fn subscribe<'a>(&'a self, channel: &'a str, messages: Messages) -> Answer<'a, bool>;

    /// As [`execute`](Client::execute), but called only by the node, so no code of the program lies in
    /// between. Only `RedisRs` implements it.
    #[doc(hidden)]
    fn execute_for_node(&self, command: Command) -> Answer<'_, Reply> {
        self.execute(command)
    }

    /// As [`Node::connecting`](crate::node::Node::connecting). Only `RedisRs` implements it.
    #[doc(hidden)]
    fn connecting(&self) -> Option<Answer<'_, ()>> {
        None
    }
}

/// Receives the messages of one channel. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Messages {
    channel: Arc<str>,
    pushes: Arc<Pushes>,
    #[cfg_attr(not(feature = "redis-rs"), expect(dead_code))]
    channels: Arc<Channels>,
}

impl Messages {
    pub(crate) fn new(channel: &str, pushes: &Arc<Pushes>, channels: &Arc<Channels>) -> Self {
        Self {
            channel: channel.into(),
            pushes: Arc::clone(pushes),
            channels: Arc::clone(channels),
        }
    }

    /// Passes on a message that was published on the channel.
    pub fn message(&self, payload: &[u8]) {
        // SAFETY RULE (protocol §5): the program's client may lead to a proxy, so the waiter must
        // confirm each pushed grant.
        self.pushes.message(&self.channel, payload, false);
    }

    /// Reports that messages may have been lost.
    pub fn interrupted(&self) {
        self.pushes.interrupted();
    }

    /// Reports that the subscription could not be restored, so that the next waiter asks for it.
    #[cfg(feature = "redis-rs")]
    pub(crate) fn ended(&self) {
        self.channels.forget(&self.channel);
    }
}

/// A server's reply. An error reply is a [`NodeFault`](crate::node::NodeFault) instead.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// Nil.
    Nil,
    /// An integer.
    Int(i64),
    /// A simple or bulk string.
    Text(Vec<u8>),
    /// An array.
    Array(Vec<Self>),
}

impl Reply {
    pub(crate) fn read(value: Value, account: &Account) -> Result<Self, NodeFault> {
        match value {
            Value::Nil => Ok(Self::Nil),
            Value::Int(number) => Ok(Self::Int(number)),
            Value::Text(text) => Ok(Self::Text(text)),
            Value::Array(values) => Ok(Self::Array(
                values
                    .into_iter()
                    .map(|value| Self::read(value, account))
                    .collect::<Result<_, _>>()?,
            )),
            Value::Error(error) => Err(refused(error.code(), error.details(), account)),
        }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 64;
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Text(text) => {
                let shown = String::from_utf8_lossy(&text[..text.len().min(SHOWN)]);
                write!(f, "{shown:?}")
            }
            Self::Array(list) => f.debug_list().entries(list).finish(),
        }
    }
}
