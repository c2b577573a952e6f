//! Tracks which addresses of a host name one dial has left (protocol §5).
//!
//! SAFETY RULE: two addresses, such as those of `localhost`, may lead to two servers, and all clients
//! should choose the same. So each dial starts at the first address, and no client remembers a
//! preference. `dial` and `discovery` decide when a dial goes on to the others.

use std::net::SocketAddr;

use super::stream::FirstBytes;
use crate::sync::Mutex;

/// The addresses that one handshake may use, and what it has seen of them.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<State>);

#[derive(Default)]
struct State {
    /// In the order in which they are tried. Empty before the lookup.
    candidates: Vec<SocketAddr>,
    /// The address that has accepted the handshake's latest connection.
    accepted: Option<SocketAddr>,
    /// What the server has sent on each of its connections.
    received: Vec<FirstBytes>,
}

impl Addresses {
    /// Returns the addresses for a handshake that may use only these `candidates`.
    pub(super) fn only(candidates: Vec<SocketAddr>) -> Self {
        Self(Mutex::new(State {
            candidates,
            ..State::default()
        }))
    }

    /// Returns the candidates, unless the name has yet to be looked up.
    pub(super) fn candidates(&self) -> Option<Vec<SocketAddr>> {
        let candidates = &self.0.lock().candidates;
        (!candidates.is_empty()).then(|| candidates.clone())
    }

    /// Records that `address`, which is one of `candidates`, has accepted a connection.
    pub(super) fn record_connection(
        &self,
        address: SocketAddr,
        candidates: Vec<SocketAddr>,
        received: &FirstBytes,
    ) {
        let mut state = self.0.lock();
        state.candidates = candidates;
        state.accepted = Some(address);
        state.received.push(received.clone());
    }

    pub(super) fn accepted(&self) -> Option<SocketAddr> {
        self.0.lock().accepted
    }

    /// True if the handshake has received at least one byte.
    pub(super) fn has_reply(&self) -> bool {
        self.0
            .lock()
            .received
            .iter()
            .any(|it| !it.read().is_empty())
    }

    /// Returns the addresses for a handshake that skips the accepted one. `None` if no address has
    /// accepted a connection, or if there is no other.
    pub(super) fn others(&self) -> Option<Self> {
        let accepted = self.accepted()?;
        let mut candidates = self.candidates()?;
        candidates.retain(|address| *address != accepted);
        if candidates.is_empty() {
            return None;
        }
        Some(Self::only(candidates))
    }
}
