//! Lets a client watch a node. The node's handshakes then collect the evidence for
//! [`Node::server_run`](super::Node::server_run), and the client is told when the server has forgotten its leases.
//! An unwatched node writes no marker and opens no socket.
//!
//! The [`Watch`] travels in the [`ClientId`](super::ClientId) of the call to `listen`, because every
//! wrapper of a node passes that on.
#![cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only a Redis node watches its server")
)]

use std::panic::RefUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::protocol::server::DataLoss;
use crate::protocol::{Holder, QuarantineMode, QuarantineRule, TimeLeft};
use crate::sync::Mutex;
use crate::sys::presence::PresenceSocket;

/// A client that relies on a node's handshakes.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    /// The prefix of the client's keys.
    pub(crate) prefix: String,
    /// A client without a quarantine still opens its presence sockets.
    pub(crate) mode: QuarantineMode,
    pub(crate) presence: Weak<Presence>,
    /// The client, and its index for this node.
    pub(crate) watcher: Option<(Weak<dyn Watcher>, usize)>,
}

// A program can only compare, copy and print the id that carries it.
impl RefUnwindSafe for Watch {}

/// A client, as a node that it watches sees it.
pub(crate) trait Watcher: Send + Sync {
    /// Records that `node` may have lost its leases. It is called within a runtime, before any reply of
    /// that server is passed on, and calls no node.
    fn on_data_loss(self: Arc<Self>, node: usize, cause: DataLoss);

    /// Returns true if a guard would put a lease back on `node`.
    fn has_lease_on(&self, node: usize) -> bool;

    /// Returns true if too few nodes can grant a lock with this `rule` now.
    fn lacks_quorum(&self, rule: QuarantineRule) -> bool;
}

/// How long a holder may put its lease back after it has learnt of the loss, unless the server's quarantine lasts longer.
pub(crate) const PUT_BACK_TIME: Duration = Duration::from_secs(1);

/// What keeps a caller from a lock.
pub(crate) enum Obstacle<H = Holder> {
    Holder(H),
    /// The lock is free, but the node will not grant it for this long.
    Quarantine(Duration),
}

/// A node's replies can only name a holder, and a wrapper may copy that by its token and its time. So a quarantine
/// crosses the [`Node`](super::Node) as a holder with this token.
const QUARANTINE_TOKEN: &str = "redsync:paused";

impl Obstacle {
    pub(crate) fn into_reply(self) -> Holder {
        match self {
            Self::Holder(holder) => holder,
            Self::Quarantine(left) => Holder::new(QUARANTINE_TOKEN, TimeLeft::For(left)),
        }
    }

    pub(crate) fn from_reply(holder: &Holder) -> Obstacle<&Holder> {
        match holder.time_left() {
            TimeLeft::For(left) if holder.token() == QUARANTINE_TOKEN => Obstacle::Quarantine(left),
            _ => Obstacle::Holder(holder),
        }
    }
}

/// The sockets by which other clients on this machine see which local servers a living client has met.
#[derive(Debug, Default)]
pub(crate) struct Presence(pub(crate) Mutex<Vec<Arc<PresenceSocket>>>);
