//! A memory node with delayed messages: the test decides when the node applies requests and when pushes
//! arrive.

use std::fmt;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, Grant, IfFree, IntoNodes, Listener, MemoryNode,
    Node, NodeFault, Place, Released, Succession,
};
use redsync::{LockName, Redsync, Token};
use tokio::sync::oneshot;

use super::delegate::delegate;
use crate::support::DEADLINE;

/// A memory node behind a network that can hold messages back.
#[derive(Debug)]
pub(crate) struct DelayedNode {
    node: MemoryNode,
    state: Mutex<State>,
}

/// What happens to requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The node applies and answers them.
    #[default]
    Normal,
    /// They stay in flight until [`deliver`](DelayedNode::deliver).
    Delayed,
    /// They fail with a broken connection. The client cannot know whether the node applied them.
    Lost,
}

#[derive(Debug, Default)]
struct State {
    enters: Delivery,
    yields: Delivery,
    releases: Delivery,
    is_down: bool,
    held_back: Vec<HeldBack>,
    /// Releases in flight.
    releasing: Vec<oneshot::Sender<()>>,
    listeners: Vec<Arc<PushRelay>>,
    /// All places, yields and releases requested so far.
    entered: Vec<Place>,
    yielded: Vec<Place>,
    released: Vec<Token>,
}

/// A request in flight.
#[derive(Debug)]
struct HeldBack {
    client: ClientId,
    places: Vec<Place>,
    is_yield: bool,
    answer: oneshot::Sender<Result<Entered, NodeFault>>,
}

impl DelayedNode {
    /// Returns an empty node without delays.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { node: MemoryNode::new(), state: Mutex::default() })
    }

    /// Returns the node itself, for clients without delays.
    pub(crate) fn direct(&self) -> Arc<dyn Node> {
        Arc::new(self.node.clone())
    }

    pub(crate) fn enters(&self, delivery: Delivery) {
        self.state().enters = delivery;
    }

    pub(crate) fn yields(&self, delivery: Delivery) {
        self.state().yields = delivery;
    }

    pub(crate) fn releases(&self, delivery: Delivery) {
        self.state().releases = delivery;
    }

    /// Lets all delayed releases pass.
    pub(crate) fn deliver_releases(&self) {
        // The caller may have dropped its request.
        self.state().releasing.drain(..).for_each(|release| _ = release.send(()));
    }

    /// Fails all delayed releases with a broken connection.
    pub(crate) fn lose_releases(&self) {
        self.state().releasing.clear();
    }

    /// Makes the node unreachable and stops its pushes.
    pub(crate) fn go_down(&self) {
        self.state().is_down = true;
        self.hold_pushes();
    }

    /// Applies all delayed requests. Answers them if `is_answered`.
    pub(crate) async fn deliver(&self, is_answered: bool) {
        let held_back = std::mem::take(&mut self.state().held_back);
        for HeldBack { client, places, is_yield, answer } in held_back {
            let applied = match is_yield {
                true => self.node.yield_lease(&client, &places[0]).await,
                false => self.node.enter(&client, &places).await,
            };
            if is_answered {
                // The caller may have dropped its request.
                let _ = answer.send(applied);
            }
        }
    }

    /// Returns the number of requests in flight.
    pub(crate) fn held_back(&self) -> usize {
        self.state().held_back.len()
    }

    /// Holds all further pushes back.
    pub(crate) fn hold_pushes(&self) {
        self.state().listeners.iter().for_each(|relay| relay.held_back.lock().unwrap().0 = true);
    }

    /// Delivers the delayed pushes and returns their number.
    pub(crate) fn deliver_pushes(&self) -> usize {
        let listeners = self.state().listeners.clone();
        let mut delivered = 0;
        for relay in listeners {
            let grants = std::mem::take(&mut relay.held_back.lock().unwrap().1);
            let Some(listener) = relay.listener.upgrade() else { continue };
            delivered += grants.len();
            grants.into_iter().for_each(|grant| listener.granted(grant));
        }
        delivered
    }

    /// Reports an interrupted connection to all listeners, so that they ask again at once.
    pub(crate) fn interrupt(&self) {
        let listeners = self.state().listeners.clone();
        listeners
            .iter()
            .filter_map(|relay| relay.listener.upgrade())
            .for_each(|listener| listener.interrupted());
    }

    /// Returns all requested places in order.
    pub(crate) fn entered(&self) -> Vec<Place> {
        self.state().entered.clone()
    }

    /// Returns the places of all yields in order.
    pub(crate) fn yielded(&self) -> Vec<Place> {
        self.state().yielded.clone()
    }

    /// Returns the tokens of all releases in order.
    pub(crate) fn released(&self) -> Vec<Token> {
        self.state().released.clone()
    }

    /// Returns the number of waiters for `name`.
    pub(crate) async fn waiting(&self, name: &str) -> u64 {
        self.node.inspect(&LockName::new(name).unwrap()).await.unwrap().waiting
    }

    /// True if a client has a lease on `name`.
    pub(crate) async fn is_held(&self, name: &str) -> bool {
        self.node.inspect(&LockName::new(name).unwrap()).await.unwrap().holder.is_some()
    }

    /// Passes a request on, or fails it if the node is down.
    fn unless_down<'a, T: Send + 'a>(&'a self, request: Answer<'a, T>) -> Answer<'a, T> {
        match self.state().is_down {
            true => Box::pin(async { Err(NodeFault::unreachable("the test makes it fail")) }),
            false => request,
        }
    }

    async fn ask(
        &self,
        delivery: Delivery,
        client: &ClientId,
        places: &[Place],
        is_yield: bool,
    ) -> Result<Entered, NodeFault> {
        let is_down = self.state().is_down;
        match delivery {
            _ if is_down => Err(NodeFault::unreachable("the test makes it fail")),
            Delivery::Normal if is_yield => self.node.yield_lease(client, &places[0]).await,
            Delivery::Normal => self.node.enter(client, places).await,
            Delivery::Lost => Err(NodeFault::disconnected("the test makes it fail")),
            Delivery::Delayed => {
                let (answer, answered) = oneshot::channel();
                let (client, places) = (client.clone(), places.to_vec());
                self.state().held_back.push(HeldBack { client, places, is_yield, answer });
                match answered.await {
                    Ok(answer) => answer,
                    Err(_) => pending().await,
                }
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl fmt::Display for DelayedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

impl Node for DelayedNode {
    delegate!(node: identity, uptime, health_warnings, inspect, list);

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        self.unless_down(self.node.acquire(claim))
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        self.unless_down(self.node.extend(claim, if_free))
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        let delivery = {
            let mut state = self.state();
            state.entered.extend_from_slice(places);
            state.enters
        };
        Box::pin(self.ask(delivery, client, places, false))
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        let delivery = {
            let mut state = self.state();
            state.yielded.push(place.clone());
            state.yields
        };
        Box::pin(self.ask(delivery, client, std::slice::from_ref(place), true))
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        let delivery = {
            let mut state = self.state();
            state.released.push(token.clone());
            state.releases
        };
        let lost = || NodeFault::disconnected("the test makes it fail");
        let request = self.unless_down(self.node.release(name, token, succession));
        match delivery {
            Delivery::Normal => request,
            Delivery::Lost => Box::pin(async move { Err(lost()) }),
            Delivery::Delayed => {
                let (release, released) = oneshot::channel();
                self.state().releasing.push(release);
                Box::pin(async move {
                    released.await.map_err(|_| lost())?;
                    request.await
                })
            }
        }
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        let is_holding = self.state().is_down;
        let relay = Arc::new(PushRelay { listener, held_back: Mutex::new((is_holding, Vec::new())) });
        let weak_relay: Weak<dyn Listener> = Arc::<PushRelay>::downgrade(&relay);
        self.state().listeners.push(relay);
        self.node.listen(client, weak_relay);
    }
}

/// Passes pushes from the node to a client's listener.
#[derive(Debug)]
struct PushRelay {
    listener: Weak<dyn Listener>,
    /// True if pushes are held back, and the delayed pushes.
    held_back: Mutex<(bool, Vec<Grant>)>,
}

impl Listener for PushRelay {
    fn granted(&self, grant: Grant) {
        {
            let mut held_back = self.held_back.lock().unwrap();
            if held_back.0 {
                held_back.1.push(grant);
                return;
            }
        }
        if let Some(listener) = self.listener.upgrade() {
            listener.granted(grant);
        }
    }

    fn freed(&self, name: LockName) {
        if let Some(listener) = self.listener.upgrade() {
            listener.freed(name);
        }
    }

    fn interrupted(&self) {
        if let Some(listener) = self.listener.upgrade() {
            listener.interrupted();
        }
    }
}

/// Returns a [`Redsync`] for `nodes`.
pub(crate) fn over_nodes(nodes: impl IntoNodes) -> Redsync {
    Redsync::builder().restart_guard(false).nodes(nodes).build().expect("at least one node")
}

/// Returns the nodes themselves, for clients without delays.
pub(crate) fn direct(nodes: &[Arc<DelayedNode>]) -> Vec<Arc<dyn Node>> {
    nodes.iter().map(|node| node.direct()).collect()
}

/// Waits until `condition` is true.
#[track_caller]
pub(crate) fn until(what: &str, condition: impl AsyncFn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let began = Instant::now();
        while !condition().await {
            assert!(began.elapsed() < DEADLINE, "{caller}: timed out waiting until {what}");
            // The pause between two checks.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Lets background tasks run until they wait.
pub(crate) async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}
