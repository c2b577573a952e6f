//! Tells a node that its client relies on [`Node::server_run`], so that its handshakes collect the
//! evidence for that. Other nodes write no marker and open no socket.
//!
//! Users wrap nodes, and would not forward a new method. So the builder calls `server_run` once, with
//! a task-local that describes the client.
#![cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only a Redis node watches its server")
)]

use std::sync::{Arc, Weak};

use super::Node;
use crate::sync::Mutex;
use crate::sys::signs::Sign;

/// A client that relies on its nodes' handshakes.
#[derive(Clone)]
pub(crate) struct Watch {
    /// The prefix of the client's keys.
    pub(crate) prefix: String,
    /// False if the client has turned the restart guard off. It then only shows its signs.
    pub(crate) pauses: bool,
    pub(crate) presence: Weak<Presence>,
}

impl Watch {
    /// Makes `nodes` watch their servers. The client keeps the result while it may hold a lock.
    pub(crate) fn begin(nodes: &[Arc<dyn Node>], prefix: &str, pauses: bool) -> Arc<Presence> {
        let presence = Arc::default();
        let watch = Self {
            prefix: prefix.to_owned(),
            pauses,
            presence: Arc::downgrade(&presence),
        };
        BEGINNING.sync_scope(watch, || {
            for node in nodes {
                node.server_run();
            }
        });
        presence
    }

    /// Returns the watch that begins with the current call of `server_run`, if one does.
    #[inline]
    pub(crate) fn beginning() -> Option<Self> {
        BEGINNING.try_with(Self::clone).ok()
    }
}

/// The signs by which other clients on this machine see which local servers a living client has met.
#[derive(Debug, Default)]
pub(crate) struct Presence(pub(crate) Mutex<Vec<Sign>>);

tokio::task_local! {
    static BEGINNING: Watch;
}
