//! Keeps one connection to a server open, and opens a new one when it is gone. `connections` has
//! the rules, `replacement` reports a connection's faults to them, and `redial` dials for holders, `upgrade` looks for
//! a better connection, and `detour` for an address that was passed. `eviction` notices a new memory limit.
//! `server_info` says what is known of the server, and `requests` sends the requests.
//!
//! All requests share one multiplexed connection. One task connects at a time. Callers wait for it
//! before their deadlines begin, and fail fast while the server is known to be down.

mod connections;
mod detour;
mod eviction;
mod redial;
mod replacement;
mod server_info;
mod upgrade;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use self::connections::{Connections, Next, Task};
pub(crate) use self::replacement::{DEMOTED, LOGGED_OUT, SUBSCRIBED};
use super::capabilities::Capabilities;
use super::data_loss::predecessor::Predecessors;
use super::data_loss::replicas::Replicas;
use super::data_loss::shared_readings::UptimeReadings;
use super::dial::{DIAL_AGAIN, Dialled, Dialler};
use super::open::Connection;
use super::primary::membership::Membership;
use super::primary::sentinel;
use super::silence::Slowness;
use crate::clock::node::TimerInstant;
use crate::node::latency::LatencyEstimate;
use crate::node::overdue::Overdue;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::address::{Address, Failover, Target};
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::redis::dialect::pushes::Pushes;
use crate::node::redis::wire::Value;
use crate::node::{CONNECT_TIMEOUT, NodeFault};
use crate::runtime::cold::{self, Cold};
use crate::runtime::connection_owners;
use crate::sync::Mutex;
use crate::{events, random};

pub(crate) struct ReconnectingConnection {
    pub(crate) shared: Arc<Shared>,
    /// Created when something first waits for the server's replicas.
    replicas: OnceLock<Box<Replicas>>,
}

pub(crate) struct Shared {
    pub(super) dialler: Arc<Dialler>,
    connections: Mutex<Connections<Connection, Connector>>,
    pub(super) slowness: Slowness,
    readings: UptimeReadings,
    /// True if the latest connection led to a genuine Redis or Valkey.
    was_genuine: AtomicBool,
    /// How long the last successful connector took.
    last_connect_duration: Mutex<Option<Duration>>,
    /// The engine's estimate for this node. It learns of each new connection, also of one that a
    /// release or a waiter opens outside of its scope.
    latency: Mutex<Option<Arc<LatencyEstimate>>>,
    /// Locked by the one task that dials for holders.
    redialling: Arc<tokio::sync::Mutex<()>>,
    is_reported: bool,
    /// What the server said when its health was last reported.
    last_reported: Mutex<Option<ServerInfo>>,
}

/// A task that is connecting.
struct Connector {
    /// Closed when the task has finished.
    done: watch::Receiver<()>,
    has_begun: Arc<AtomicBool>,
    runtime: runtime::Id,
    task: AbortHandle,
}

impl Task for Connector {
    fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    fn is_running(&self) -> bool {
        self.done.has_changed().is_ok()
    }

    fn is_in_this_runtime(&self) -> bool {
        self.runtime == Handle::current().id()
    }
}

impl ReconnectingConnection {
    pub(crate) fn new(address: Address, pushes: Arc<Pushes>) -> Self {
        Self::from_dialler(Dialler::new(address, pushes, Arc::default()), true)
    }

    /// Creates the connection to a cluster member. All members of one node share their
    /// `predecessors` and `membership`.
    pub(crate) fn member(
        address: Address,
        pushes: Arc<Pushes>,
        predecessors: Arc<Predecessors>,
        membership: Arc<Membership>,
    ) -> Self {
        let mut dialler = Dialler::new(address, pushes, predecessors);
        dialler.membership = Some(membership);
        Self::from_dialler(dialler, true)
    }

    /// Creates the connection to the former primary with this `run_id`. That is expected to be unfit or
    /// gone, so the connection emits no events.
    pub(crate) fn to_former_primary(address: Address, run_id: &str) -> Self {
        let mut dialler = Dialler::new(address, Arc::default(), Arc::default());
        dialler.former_primary = Some(run_id.to_owned());
        dialler.is_for_leases = false;
        Self::from_dialler(dialler, false)
    }

    fn from_dialler(dialler: Dialler, is_reported: bool) -> Self {
        let shared = Shared {
            dialler: Arc::new(dialler),
            connections: Mutex::new(Connections::new()),
            slowness: Slowness::default(),
            readings: UptimeReadings::default(),
            was_genuine: AtomicBool::new(false),
            last_connect_duration: Mutex::default(),
            latency: Mutex::default(),
            redialling: Arc::default(),
            is_reported,
            last_reported: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            replicas: OnceLock::new(),
        }
    }

    pub(crate) fn replicas(&self) -> &Replicas {
        self.replicas.get_or_init(|| {
            let address = Address {
                replicas: 0,
                failover: Failover::Never,
                ..self.address().clone()
            };
            let mut dialler = Dialler::new(address, Arc::default(), Arc::default());
            dialler.is_for_leases = false;
            Box::new(Replicas::new(Self::from_dialler(dialler, true)))
        })
    }

    /// Returns them only if something has waited for them before.
    pub(crate) fn known_replicas(&self) -> Option<&Replicas> {
        self.replicas.get().map(|replicas| &**replicas)
    }

    /// Returns the open connection, if there is one.
    #[inline]
    pub(crate) fn current(&self) -> Option<Arc<Connection>> {
        self.shared.connections.lock().current().cloned()
    }

    /// Applies `read` to the capabilities of the open connection, if there is one.
    #[inline]
    pub(crate) fn capabilities<T>(&self, read: impl FnOnce(&Capabilities) -> T) -> Option<T> {
        Some(read(
            &self.shared.connections.lock().current()?.capabilities,
        ))
    }

    /// Waits for a connection for as long as a healthy server may need. The connector goes on after
    /// that.
    pub(crate) async fn connect(&self) -> Result<(), NodeFault> {
        let usual = *self.shared.last_connect_duration.lock();
        let Some(usual) = usual else {
            return self.connection().await.map(drop);
        };

        let has_sentinels = matches!(
            self.shared.dialler.address.target,
            Target::SentinelPrimary(_)
        );
        let for_sentinels = if has_sentinels {
            sentinel::REPLY_TIMEOUT
        } else {
            Duration::ZERO
        };
        let limit =
            (usual * RECONNECT_FACTOR + RECONNECT_GRACE + for_sentinels).min(CONNECT_TIMEOUT);

        let lookups = &self.shared.dialler.lookups;
        match lookups.timeout(limit, self.connection()).await {
            Some(connected) => connected.map(drop),
            None => {
                let fault = NodeFault::unreachable(
                    "it has stopped answering, and no new connection has opened yet",
                );
                Err(self.shared.dialler.name_server(fault))
            }
        }
    }

    /// Returns the open connection, or waits for a new one.
    pub(crate) async fn connection(&self) -> Result<Arc<Connection>, NodeFault> {
        match self.current() {
            Some(connection) => Ok(connection),
            None => self.new_connection().await,
        }
    }

    #[inline(never)]
    fn new_connection(&self) -> Cold<'_, Result<Arc<Connection>, NodeFault>> {
        Box::pin(async { Overdue::ends(self.connect_or_join()).await? })
    }

    /// Starts a connector, or joins the one that is under way.
    async fn connect_or_join(&self) -> Result<Arc<Connection>, NodeFault> {
        let mut has_tried = false;
        let limit = || CONNECT_TIMEOUT + DIAL_AGAIN + self.shared.dialler.lookups.allowance();

        loop {
            let (mut connecting, failed) = {
                let mut connections = self.shared.connections.lock();
                match connections.next(has_tried, limit(), TimerInstant::now()) {
                    Next::Use(connection) => return Ok(Arc::clone(connection)),
                    Next::Fail(fault) => return Err(fault.clone()),
                    Next::Join(connector, failed) => (connector.done.clone(), failed.cloned()),
                    Next::Cancel => {
                        connections.cancel();
                        return Err(NodeFault::unreachable("the runtime is shutting down"));
                    }
                    Next::Begin => {
                        has_tried = true;
                        let connector = self.shared.start_connector();
                        (
                            connector.done.clone(),
                            connections.begin(connector, TimerInstant::now()),
                        )
                    }
                }
            };

            // An error means that the task is gone. The loop checks the state again.
            let connected = connecting.changed();
            match failed {
                // With a timeout, because the task's runtime may be stalled.
                None => _ = tokio::time::timeout(DIAL_AGAIN, connected).await,
                // The server was down a moment ago, so wait only briefly.
                Some(fault) => {
                    if tokio::time::timeout(RECONNECT_GRACE, connected)
                        .await
                        .is_err()
                    {
                        return Err(fault);
                    }
                }
            }
        }
    }

    pub(crate) fn address(&self) -> &Address {
        &self.shared.dialler.address
    }

    pub(crate) fn predecessors(&self) -> &Predecessors {
        &self.shared.dialler.predecessors
    }

    /// Adds to `fault` which server has failed, unless the URL shows that.
    pub(crate) fn name_server(&self, fault: NodeFault) -> NodeFault {
        self.shared.dialler.name_server(fault)
    }

    /// Makes each reconnect to this member of a cluster wake the callers that wait in `slot`.
    pub(crate) fn watch_slot(&self, slot: u16) {
        self.shared.dialler.awaited_slots.lock().insert(slot);
    }

    pub(crate) fn forget_slot(&self, slot: u16) {
        self.shared.dialler.awaited_slots.lock().remove(&slot);
    }

    /// Returns the user's account on the server.
    pub(crate) fn account(&self) -> &Account {
        &self.shared.dialler.address.account
    }

    /// Closes the connection, so that the next request reconnects and reads INFO again. A replica
    /// may have been promoted meanwhile.
    pub(crate) fn disconnect(&self) {
        if let Some(connection) = self.current() {
            self.shared.replace(&connection, None);
        }
    }

    /// Returns the connection on which a hung server may still hold a request of the last `time`.
    pub(crate) fn silent_connection(&self, time: Duration) -> Option<Arc<Connection>> {
        let connections = self.shared.connections.lock();
        connections.used_within(time, TimerInstant::now())
    }

    /// True if requests time out although the server answers them.
    pub(crate) fn is_late(&self) -> bool {
        self.shared.slowness.is_late()
    }

    /// True if the server may fail over.
    pub(crate) fn may_fail_over(&self) -> bool {
        self.shared.dialler.address.failover.is_possible()
    }
}

impl Shared {
    fn start_connector(self: &Arc<Self>) -> Connector {
        let runtime = Handle::current().id();
        connection_owners::register(runtime, Arc::<Self>::downgrade(self));
        if let Some(latency) = LatencyEstimate::current() {
            *self.latency.lock() = Some(latency);
        }

        let (finished, done) = watch::channel(());
        let has_begun = Arc::default();
        let connecting = Arc::clone(self).connect(Arc::clone(&has_begun), finished);
        let task = cold::spawn(LatencyEstimate::scope(
            LatencyEstimate::current(),
            connecting,
        ));
        Connector {
            done,
            has_begun,
            runtime,
            task: task.abort_handle(),
        }
    }

    /// Connects, and stores the outcome in the state. Dropping `finished` wakes the waiting
    /// callers.
    async fn connect(self: Arc<Self>, has_begun: Arc<AtomicBool>, finished: watch::Sender<()>) {
        has_begun.store(true, Ordering::Relaxed);
        let began = TimerInstant::now();
        let connected = self.dialler.connect().await;
        if connected.is_ok() {
            *self.last_connect_duration.lock() = Some(began.elapsed());
        }

        let mut connections = self.connections.lock();
        // If this task was stalled for long, another connector has superseded it.
        let is_ours = |connector: &Connector| connector.done.same_channel(&finished.subscribe());
        if !connections.state().connector().is_some_and(is_ours) {
            return;
        }

        let failures = connections.state().failures();
        let _silent = match &connected {
            Ok(dialled) => {
                self.record_server(dialled);
                connections.opened(Arc::clone(&dialled.connection))
            }
            Err(fault) => {
                let jitter = 0.5 + random::number::<f64>() / 2.0;
                connections.failed(fault.clone(), jitter, TimerInstant::now());
                None
            }
        };
        drop(connections);

        drop(finished);
        self.report(connected.as_ref(), failures);
        if let Ok(dialled) = connected {
            self.supervise(dialled);
        }
    }

    /// Records what a new connection has shown of its server. The caller has locked `connections`, so
    /// that no request uses the connection before.
    fn record_server(&self, dialled: &Dialled) {
        let (info, evidence) = (dialled.server_info.clone(), dialled.evidence.clone());
        self.dialler.watch.record_handshake(info, evidence);
        self.dialler.record_primary(dialled);
        self.dialler.lookups.forget_answers();
        let is_genuine = dialled.connection.capabilities.is_genuine;
        self.was_genuine.store(is_genuine, Ordering::Relaxed);
        self.dialler
            .expects_genuine
            .fetch_or(is_genuine, Ordering::Relaxed);
        if let Some(latency) = &*self.latency.lock() {
            latency.record_connection();
        }
    }

    /// Reports that a server is lost, and that it is back. Further failures in between are not
    /// reported, nor is a health warning that the same server had before.
    fn report(&self, connected: Result<&Dialled, &NodeFault>, failures: u32) {
        let node = &self.dialler.address.label;
        match connected {
            _ if !self.is_reported => {}
            Ok(Dialled { server_info, .. }) => {
                events::connected(node, failures);
                if let Some(present) = server_info {
                    let last = self.last_reported.lock().replace(present.clone());
                    for warning in present.new_health_warnings(last.as_ref()) {
                        events::unfit(node, warning);
                    }
                }
            }
            Err(fault) if failures == 0 => events::unreachable(node, fault),
            Err(_) => {}
        }
    }

    /// Converts the server's reply. An error becomes a fault that names the server.
    pub(crate) fn read(&self, value: Value) -> Result<Reply, NodeFault> {
        Reply::read(value, &self.dialler.address.account)
            .map_err(|fault| self.dialler.name_server(fault))
    }
}

impl fmt::Display for ReconnectingConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shared.dialler.address.label)
    }
}

impl fmt::Debug for ReconnectingConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReconnectingConnection({self})")
    }
}

/// How long a caller waits for a new connection to a server that was down: enough to reach a nearby
/// one.
const RECONNECT_GRACE: Duration = Duration::from_millis(30);

/// A reconnect may take this many times as long as the last connect, plus [`RECONNECT_GRACE`]. If
/// it takes longer, the server probably hangs, and the request's deadline starts to run.
const RECONNECT_FACTOR: u32 = 3;

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::node::redis::config::address;

    #[test]
    fn connecting_in_a_runtime_that_has_ended_fails_and_does_not_spin() {
        let (sender, result) = mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let handle = runtime.handle().clone();
            drop(runtime);
            let _inside = handle.enter();
            let server = ReconnectingConnection::new(
                address::parse("redis://127.0.0.1:1").unwrap(),
                Arc::default(),
            );
            let polled = pin!(server.connection()).poll(&mut Context::from_waker(Waker::noop()));
            sender.send(matches!(polled, Poll::Ready(Err(_)))).unwrap();
        });
        let failed = result
            .recv_timeout(Duration::from_secs(10))
            .expect("it ends");
        assert!(failed);
    }
}
