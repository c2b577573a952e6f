//! A network with delays and breaking connections, between a simulated client and a memory node.

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redsync::clock::{Clock, DrivenClock, Instant};
use redsync::inspect::Search;
use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, Grant, IfFree, Listener, Look, MemoryNode, Node,
    NodeFault, Page, Place, Released, Succession, Uptime,
};
use redsync::{LockName, Token};
use tokio::sync::oneshot;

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
    this: Weak<Shared>,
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
    pub(crate) fn new(node: &MemoryNode, clock: &DrivenClock, seed: u64, longest: Duration) -> Self {
        Self(Arc::new_cyclic(|this| Shared {
            node: node.clone(),
            clock: clock.clone(),
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
            longest,
            lanes: Mutex::default(),
            connection: AtomicU64::new(0),
            listeners: Mutex::default(),
            this: this.clone(),
        }))
    }

    /// Breaks the connection. All answers in flight are lost. The node still applies half of the requests, up
    /// to 4 s later, and half of the pushes still arrive, up to 4 s later. New messages may overtake them.
    pub(crate) fn cut(&self) {
        self.0.connection.fetch_add(1, Ordering::SeqCst);
        *self.0.lanes.lock().unwrap() = Lanes::default();
        let listeners: Vec<_> =
            self.0.listeners.lock().unwrap().iter().map(|(_, relay)| relay.clone()).collect();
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
            (random.random_bool(0.5), Duration::from_millis(random.random_range(0..4_000)))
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

    /// Sends `request` at the first poll. The node applies it even if the caller drops the answer.
    fn ask<'a, T, F>(&self, request: impl FnOnce(MemoryNode) -> F + Send + 'a) -> Answer<'a, T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, NodeFault>> + Send + 'static,
    {
        let shared = self.this.upgrade().expect("the route exists during a request");
        Box::pin(async move {
            let (answer, answered) = oneshot::channel();
            let (at, connection) = (shared.to_node(), shared.connection.load(Ordering::SeqCst));
            let applied = request(shared.node.clone());
            tokio::spawn(async move {
                shared.clock.sleep_until(at).await;
                let is_lost = || shared.connection.load(Ordering::SeqCst) != connection;
                if is_lost() && !shared.is_read_late().await {
                    return;
                }
                let applied_answer = applied.await;
                let at = shared.to_client();
                shared.clock.sleep_until(at).await;
                if !is_lost() {
                    let _ = answer.send(applied_answer);
                }
            });
            answered.await.unwrap_or_else(|_| Err(NodeFault::disconnected("the connection broke")))
        })
    }
}

impl Node for Route {
    fn identity(&self) -> Answer<'_, String> {
        self.0.node.identity()
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        self.0.node.uptime(name)
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        self.0.node.health_warnings()
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        let claim = claim.clone();
        self.0.ask(|node| async move { node.acquire(&claim).await })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        let (client, places) = (client.clone(), places.to_vec());
        self.0.ask(|node| async move { node.enter(&client, &places).await })
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        let (client, place) = (client.clone(), place.clone());
        self.0.ask(|node| async move { node.yield_lease(&client, &place).await })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        let claim = claim.clone();
        self.0.ask(move |node| async move { node.extend(&claim, if_free).await })
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        let (name, token) = (name.clone(), token.clone());
        self.0.ask(move |node| async move { node.release(&name, &token, succession).await })
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        self.0.node.inspect(name)
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        self.0.node.list(search, from)
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        let relay = Arc::new(Relay { route: self.0.this.clone(), to: listener.clone() });
        let weak: Weak<dyn Listener> = Arc::<Relay>::downgrade(&relay);
        self.0.node.listen(client, weak);
        self.0.listeners.lock().unwrap().push((relay, listener));
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Route({})", self.0.node)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.node.fmt(f)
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
        let Some(route) = self.route.upgrade() else { return };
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
