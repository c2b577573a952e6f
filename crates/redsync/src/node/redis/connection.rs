//! An open connection, and what its requests need of it.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::facts::{DeleteIf, Facts};
use super::marker::Marker;
use super::pushes::Channels;
use super::wire::Wire;

/// A connection that works as far as the client knows.
pub(super) struct Connection {
    pub(super) wire: Arc<Wire>,
    /// Requests in a row that were dropped unanswered.
    pub(super) silent_requests: AtomicU32,
    pub(super) is_cluster: bool,
    /// The server's own command to delete a key that has a certain value, if it has one.
    pub(super) delete_if: Option<DeleteIf>,
    pub(super) channels: Channels,
    /// False if the server cannot notify the client.
    pub(super) has_pushes: bool,
    /// Present if another server may take this one's place.
    pub(super) marker: Option<Marker>,
    pub(super) since: Instant,
    /// Where the connection's driver runs.
    pub(super) runtime: Handle,
    _driver: ConnectionDriver,
}

/// The task that moves a connection's bytes. It ends when this is dropped.
pub(super) struct ConnectionDriver(pub(super) AbortHandle);

impl Drop for ConnectionDriver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Connection {
    /// A connection that has just been made, in the present runtime.
    pub(super) fn new(
        wire: Arc<Wire>,
        driver: ConnectionDriver,
        marker: Option<Marker>,
        has_pushes: bool,
        facts: Option<&Facts>,
    ) -> Self {
        Self {
            wire,
            silent_requests: AtomicU32::new(0),
            is_cluster: facts.is_some_and(|facts| facts.is_cluster),
            delete_if: facts.and_then(|facts| facts.delete_if),
            channels: Channels::default(),
            has_pushes,
            marker,
            since: Instant::now(),
            runtime: Handle::current(),
            _driver: driver,
        }
    }
}
