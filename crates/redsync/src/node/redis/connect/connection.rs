//! Holds an open connection and its state: the server's capabilities, the subscriptions, and the
//! epoch. A new connection starts without any of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::clock;
use crate::node::redis::connect::capabilities::Capabilities;
use crate::node::redis::failover::epoch::PrimaryEpoch;
use crate::node::redis::pushes::Channels;
use crate::node::redis::wire::Multiplexer;

/// A connection that works as far as the client knows.
pub(crate) struct Connection {
    pub(crate) wire: Arc<Multiplexer>,
    /// Requests in a row that were dropped unanswered.
    pub(crate) silent_requests: AtomicU32,
    /// When the client sent the last request that was answered, in nanoseconds of the system's
    /// clock.
    pub(crate) used: AtomicU64,
    pub(crate) capabilities: Capabilities,
    pub(crate) channels: Channels,
    /// Present if the server may fail over.
    pub(crate) epoch: Option<PrimaryEpoch>,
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
    /// Wraps a connection that has just been opened in the current runtime.
    pub(crate) fn new(
        wire: Arc<Multiplexer>,
        driver: ConnectionDriver,
        epoch: Option<PrimaryEpoch>,
        capabilities: Capabilities,
    ) -> Self {
        Self {
            wire,
            silent_requests: AtomicU32::new(0),
            used: AtomicU64::new(clock::coarse_now().as_nanos()),
            capabilities,
            channels: Channels::default(),
            epoch,
            since: Instant::now(),
            runtime: Handle::current(),
            _driver: driver,
        }
    }

    /// True if every request that may grant a lease needs additional checks; see
    /// `ReconnectingConnection::exchange`.
    pub(crate) fn checks_grants(&self) -> bool {
        let Capabilities {
            checks_each_grant,
            was_replica,
            ..
        } = &self.capabilities;
        self.epoch.is_some() || *checks_each_grant || was_replica.load(Ordering::Relaxed)
    }
}
