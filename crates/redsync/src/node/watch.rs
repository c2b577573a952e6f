//! Tells a node that its client relies on [`Node::server_run`](super::Node::server_run), so that its
//! handshakes collect the evidence for that. Other nodes write no marker and open no socket.
//!
//! The [`Watch`] travels in the [`ClientId`](super::ClientId) of the call to `listen`, because every
//! wrapper of a node passes that on.
#![cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only a Redis node watches its server")
)]

use std::sync::{Arc, Weak};

use crate::protocol::PauseMode;
use crate::sync::Mutex;
use crate::sys::signs::Sign;

/// A client that relies on a node's handshakes.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    /// The prefix of the client's keys.
    pub(crate) prefix: String,
    /// A client that never pauses still shows its signs.
    pub(crate) mode: PauseMode,
    pub(crate) presence: Weak<Presence>,
}

/// The signs by which other clients on this machine see which local servers a living client has met.
#[derive(Debug, Default)]
pub(crate) struct Presence(pub(crate) Mutex<Vec<Arc<Sign>>>);
