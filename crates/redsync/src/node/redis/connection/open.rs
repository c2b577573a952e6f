//! Holds an open connection and its state: the server's capabilities, the subscriptions, and the
//! epoch. A new connection starts without any of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::capabilities::Capabilities;
use super::data_loss::epoch::PrimaryEpoch;
use super::data_loss::replicas::Rounds;
use super::data_loss::slot_owner::OldestMarker;
use super::primary::unguarded::SentinelWatch;
use super::silence::{MissedWaits, Silence};
use crate::clock::node::{CoarseInstant, TimerInstant};
use crate::node::fault::is_transient;
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::pushes::Channels;
use crate::node::redis::dialect::scripts;
use crate::node::redis::wire::{Multiplexer, Value};
use crate::runtime::cold;

/// A connection that works as far as the client knows.
pub(crate) struct Connection {
    pub(crate) wire: Arc<Multiplexer>,
    pub(super) silence: Silence,
    /// The waits of requests that have timed out.
    pub(super) missed_replies: MissedWaits,
    /// Half of the time of each call that had no time left for its second round trip.
    pub(super) missed_second_trips: MissedWaits,
    pub(crate) capabilities: Capabilities,
    pub(crate) channels: Arc<Channels>,
    /// For each [`Preloaded`] script, whether it has been sent.
    preloaded: [AtomicBool; 9],
    /// True once an attempt has been [recalled](crate::node::Node::recall) on it.
    pub(crate) has_recalled: AtomicBool,
    /// Present if the server may fail over.
    pub(crate) epoch: Option<PrimaryEpoch>,
    /// Present if sentinels name the server, and the URL has `failover=off`.
    pub(super) sentinel_watch: Option<Arc<SentinelWatch>>,
    pub(super) oldest_marker: OldestMarker,
    /// Used only on a connection for `WAIT`.
    pub(super) rounds: Rounds,
    pub(crate) since: TimerInstant,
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
        capabilities: Capabilities,
        channels: Arc<Channels>,
    ) -> Self {
        Self {
            wire,
            silence: Silence::new(CoarseInstant::now()),
            missed_replies: MissedWaits::default(),
            missed_second_trips: MissedWaits::default(),
            capabilities,
            channels,
            preloaded: Default::default(),
            has_recalled: AtomicBool::new(false),
            epoch: None,
            sentinel_watch: None,
            oldest_marker: OldestMarker::new(),
            rounds: Rounds::default(),
            since: TimerInstant::now(),
            runtime: Handle::current(),
            _driver: driver,
        }
    }

    /// Counts the connection's age and idle time from now, because it has only just become usable.
    pub(super) fn restart_timers(&mut self) {
        self.since = TimerInstant::now();
        self.silence = Silence::new(CoarseInstant::now());
    }

    /// Loads `script` into the server's cache, once. The caller's next request follows without a
    /// wait.
    pub(crate) fn preload(self: &Arc<Self>, script: Preloaded) {
        if self.has_preloaded(script) {
            return;
        }

        let source = match script {
            Preloaded::Enter => &scripts::ENTER,
            Preloaded::Batch => &scripts::BATCH,
            Preloaded::AcquireFenced => &scripts::ACQUIRE_FENCED,
            Preloaded::AcquireChecked => &scripts::ACQUIRE_CHECKED,
            Preloaded::Extend => &scripts::EXTEND,
            Preloaded::ExtendShared => &scripts::EXTEND_SHARED,
            Preloaded::ReleaseShared => &scripts::RELEASE_SHARED,
            Preloaded::Acquire => &scripts::ACQUIRE,
            Preloaded::Release => &scripts::RELEASE,
        };
        let reply = self.wire.send(&self.capabilities.ledger.load(source));
        // Set after sending, so that no other thread's call overtakes the load.
        self.preloaded[script as usize].store(true, Ordering::Release);

        let weak = Arc::downgrade(self);
        cold::spawn_in(&self.runtime, async move {
            if matches!(reply.await, Ok(Value::Error(error)) if is_transient(error.code()))
                && let Some(connection) = weak.upgrade()
            {
                connection.preloaded[script as usize].store(false, Ordering::Release);
            }
        });
    }

    /// Removes an [expired](Ledger::Expired) ledger in the background. The first step precedes the caller's
    /// requests, so that a short-lived program takes it too.
    pub(super) fn sweep_ledger(self: &Arc<Self>) {
        let mut reply = self.wire.send(&Ledger::sweep());
        let weak = Arc::downgrade(self);
        cold::spawn_in(&self.runtime, async move {
            while matches!(reply.await, Ok(Value::Int(1)))
                && let Some(connection) = weak.upgrade()
            {
                reply = connection.wire.send(&Ledger::sweep());
            }
        });
    }

    pub(crate) fn has_preloaded(&self, script: Preloaded) -> bool {
        self.capabilities.needs_sources || self.preloaded[script as usize].load(Ordering::Acquire)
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

    /// Returns the epoch, if grants need no other check than its own.
    ///
    /// SAFETY RULE (protocol §10): only then may a grant share its read of the marker, or join a batch.
    pub(super) fn epoch_as_only_check(&self) -> Option<&PrimaryEpoch> {
        let capabilities = &self.capabilities;
        if capabilities.has_lax_scripts || capabilities.was_replica.load(Ordering::Relaxed) {
            return None;
        }
        self.epoch.as_ref()
    }
}

/// The scripts whose first call must not fail with NOSCRIPT.
#[derive(Clone, Copy)]
pub(crate) enum Preloaded {
    /// It would be sent again, and the release that undoes it could overtake it.
    Enter,
    /// All requests of the batch would be sent again.
    Batch,
    /// On a distant server, the first attempt has time for only a few round trips.
    AcquireFenced,
    /// Likewise.
    AcquireChecked,
    /// On a slow server, a first renewal would take twice as long as the others.
    Extend,
    /// Likewise.
    ExtendShared,
    /// The process may exit before a hung server replies. The handshake loads the other release
    /// script.
    ReleaseShared,
    /// Only with a ledger, where it replaces `SET`. The reason is that of `Enter`.
    Acquire,
    /// Only with a ledger, because the handshake has loaded the other variant.
    Release,
}
