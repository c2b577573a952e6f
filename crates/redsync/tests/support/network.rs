//! A network with delays and breaking connections, between a simulated client and a memory node.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redsync::LockName;
use redsync::clock::{Clock, DrivenClock, Instant};
use redsync::node::{Grant, Listener, MemoryNode, NodeFault};
use tokio::sync::oneshot;

use super::scripted::{Apply, Kind, Scripted};

/// The connection of one client to one node. It keeps the order of messages in each direction.
#[derive(Clone)]
pub(crate) struct Route(Arc<Shared>);

struct Shared {
    node: MemoryNode,
    clock: DrivenClock,
    random: Mutex<SmallRng>,
    longest: Duration,
    lanes: Mutex<Lanes>,
    /// Grows each time the connection breaks. Messages of an earlier connection are lost.
    connection: AtomicU64,
    listeners: Mutex<Vec<Listening>>,
}

/// The relay that receives a node's pushes, and the client's listener.
type Listening = (Arc<Relay>, Weak<dyn Listener>);

#[derive(Default)]
struct Lanes {
    to_node: Instant,
    to_client: Instant,
}

impl Route {
    /// Connects to `node`. Each message takes up to `longest`.
    pub(crate) fn new(
        node: &MemoryNode,
        clock: &DrivenClock,
        seed: u64,
        longest: Duration,
    ) -> Self {
        Self(Arc::new(Shared {
            node: node.clone(),
            clock: clock.clone(),
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
            longest,
            lanes: Mutex::default(),
            connection: AtomicU64::new(0),
            listeners: Mutex::default(),
        }))
    }

    /// Returns the node as the client reaches it.
    pub(crate) fn node(&self) -> Scripted {
        let node = Scripted::around(self.0.node.clone(), self.0.clock.clone());
        let (asking, pushing) = (Arc::clone(&self.0), Arc::clone(&self.0));
        node.on(Kind::ALL, move |_, apply| Arc::clone(&asking).ask(apply));
        node.pushes_to(move |listener| {
            let relay = Arc::new(Relay {
                route: Arc::downgrade(&pushing),
                to: listener.clone(),
            });
            pushing
                .listeners
                .lock()
                .unwrap()
                .push((Arc::clone(&relay), listener));
            Arc::<Relay>::downgrade(&relay)
        });
        node
    }

    /// Breaks the connection. All answers in flight are lost. The node still applies half of the
    /// requests, up to 4 s later, and half of the pushes still arrive, up to 4 s later. New
    /// messages may overtake them.
    pub(crate) fn cut(&self) {
        self.0.connection.fetch_add(1, Ordering::SeqCst);
        *self.0.lanes.lock().unwrap() = Lanes::default();
        let listeners: Vec<_> = self
            .0
            .listeners
            .lock()
            .unwrap()
            .iter()
            .map(|(_, relay)| relay.clone())
            .collect();
        for listener in listeners.iter().filter_map(Weak::upgrade) {
            listener.interrupted();
        }
    }

    /// Ends the client's process: it receives nothing more.
    pub(crate) fn hang_up(&self) {
        self.0.connection.fetch_add(1, Ordering::SeqCst);
        self.0.listeners.lock().unwrap().clear();
    }
}

impl Shared {
    fn delay(&self) -> Duration {
        let longest = u64::try_from(self.longest.as_micros()).unwrap();
        Duration::from_micros(self.random.lock().unwrap().random_range(1..=longest.max(1)))
    }

    /// True if a message still arrives after its connection broke. Completes when it arrives.
    async fn is_read_late(&self) -> bool {
        let (is_read, late) = {
            let mut random = self.random.lock().unwrap();
            (
                random.random_bool(0.5),
                Duration::from_millis(random.random_range(0..4_000)),
            )
        };
        if is_read {
            self.clock.sleep_until(self.clock.now() + late).await;
        }
        is_read
    }

    fn to_node(&self) -> Instant {
        let at = self.clock.now() + self.delay();
        let mut lanes = self.lanes.lock().unwrap();
        lanes.to_node = at.max(lanes.to_node + Duration::from_nanos(1));
        lanes.to_node
    }

    fn to_client(&self) -> Instant {
        let at = self.clock.now() + self.delay();
        let mut lanes = self.lanes.lock().unwrap();
        lanes.to_client = at.max(lanes.to_client + Duration::from_nanos(1));
        lanes.to_client
    }

    /// Sends a request at the first poll. The node applies it even if the caller drops the answer.
    async fn ask(self: Arc<Self>, apply: Apply) -> Result<(), NodeFault> {
        let (answer, answered) = oneshot::channel();
        let (at, connection) = (self.to_node(), self.connection.load(Ordering::SeqCst));
        tokio::spawn(async move {
            self.clock.sleep_until(at).await;
            let is_lost = || self.connection.load(Ordering::SeqCst) != connection;
            if is_lost() && !self.is_read_late().await {
                return;
            }
            let applied_answer = apply.await;
            let at = self.to_client();
            self.clock.sleep_until(at).await;
            if !is_lost() {
                let _ = answer.send(applied_answer);
            }
        });
        answered
            .await
            .unwrap_or_else(|_| Err(NodeFault::disconnected("the connection broke")))
    }
}

/// Delays the node's pushes.
#[derive(Debug)]
struct Relay {
    route: Weak<Shared>,
    to: Weak<dyn Listener>,
}

impl Relay {
    fn later(&self, push: impl FnOnce(&dyn Listener) + Send + 'static) {
        let Some(route) = self.route.upgrade() else {
            return;
        };
        let (at, connection) = (route.to_client(), route.connection.load(Ordering::SeqCst));
        let to = self.to.clone();
        tokio::spawn(async move {
            route.clock.sleep_until(at).await;
            let is_lost = route.connection.load(Ordering::SeqCst) != connection;
            let arrives = !is_lost || route.is_read_late().await;
            if let Some(listener) = to.upgrade().filter(|_| arrives) {
                push(&*listener);
            }
        });
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Shared")
    }
}

impl Listener for Relay {
    fn granted(&self, grant: Grant) {
        self.later(move |listener| listener.granted(grant));
    }

    fn freed(&self, name: LockName) {
        self.later(move |listener| listener.freed(name));
    }

    fn interrupted(&self) {}
}
