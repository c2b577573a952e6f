//! An open connection, and what its requests need of it.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::node::redis::pushes::Channels;
use crate::node::redis::servers::facts::{DeleteIf, Facts};
use crate::node::redis::servers::marker::Marker;
use crate::node::redis::wire::Wire;

/// A connection that works as far as the client knows.
pub(crate) struct Connection {
    pub(crate) wire: Arc<Wire>,
    /// Requests in a row that were dropped unanswered.
    pub(crate) silent_requests: AtomicU32,
    pub(crate) is_cluster: bool,
    /// The server's own command to delete a key that has a certain value, if it has one.
    pub(crate) delete_if: Option<DeleteIf>,
    pub(crate) channels: Channels,
    /// False if the server cannot notify the client.
    pub(crate) has_pushes: bool,
    /// Present if another server may take this one's place.
    pub(crate) marker: Option<Marker>,
    pub(crate) since: Instant,
    /// Where the connection's driver runs.
    pub(crate) runtime: Handle,
    _driver: ConnectionDriver,
}

/// The task that moves a connection's bytes. It ends when this is dropped.
pub(crate) struct ConnectionDriver(pub(crate) AbortHandle);

impl Drop for ConnectionDriver {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Connection {
    /// A connection that has just been made, in the present runtime.
    pub(crate) fn new(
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
