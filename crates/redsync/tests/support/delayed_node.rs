//! A memory node with delayed messages: the test decides when the node applies requests and when
//! pushes arrive.

use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use redsync::node::{Grant, IntoNodes, Listener, Node, NodeFault, Place};
use redsync::{LockName, Redsync, Token};
use redsync_testkit::{Stopwatch, ms};
use tokio::sync::oneshot;

use super::scripted::{Apply, Kind, Scripted};
use crate::support::DEADLINE;

/// A memory node behind a network that can hold messages back.
pub(crate) struct DelayedNode {
    node: Scripted,
    state: Arc<Mutex<State>>,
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

#[derive(Default)]
struct State {
    enters: Delivery,
    yields: Delivery,
    releases: Delivery,
    is_down: bool,
    held_back: Vec<DelayedRequest>,
    /// Releases in flight.
    releasing: Vec<oneshot::Sender<()>>,
    listeners: Vec<Arc<PushRelay>>,
}

/// A request in flight.
struct DelayedRequest {
    apply: Apply,
    answer: oneshot::Sender<Result<(), NodeFault>>,
}

impl DelayedNode {
    /// Returns an empty node without delays.
    pub(crate) fn new() -> Arc<Self> {
        let (node, state) = (Scripted::new(), Arc::<Mutex<State>>::default());
        let (asking, pushing) = (Arc::clone(&state), Arc::clone(&state));
        node.on(Kind::ALL, move |request, apply| {
            asking.lock().unwrap().send(request.kind, apply)
        });
        node.pushes_to(move |listener| {
            let mut state = pushing.lock().unwrap();
            let relay = Arc::new(PushRelay {
                listener,
                held_back: Mutex::new((state.is_down, Vec::new())),
            });
            state.listeners.push(Arc::clone(&relay));
            Arc::<PushRelay>::downgrade(&relay)
        });
        Arc::new(Self { node, state })
    }

    /// Returns the node behind the network.
    pub(crate) fn delayed(&self) -> Scripted {
        self.node.clone()
    }

    /// Returns the node itself, for clients without delays.
    pub(crate) fn direct(&self) -> Arc<dyn Node> {
        Arc::clone(&self.node.direct)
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
        self.state()
            .releasing
            .drain(..)
            .for_each(|release| _ = release.send(()));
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
        for DelayedRequest { apply, answer } in held_back {
            let applied = apply.await;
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
        self.state()
            .listeners
            .iter()
            .for_each(|relay| relay.held_back.lock().unwrap().0 = true);
    }

    /// Delivers the delayed pushes and returns their number.
    pub(crate) fn deliver_pushes(&self) -> usize {
        let listeners = self.state().listeners.clone();
        let mut delivered = 0;
        for relay in listeners {
            let grants = std::mem::take(&mut relay.held_back.lock().unwrap().1);
            let Some(listener) = relay.listener.upgrade() else {
                continue;
            };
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
        self.node
            .requests(&[Kind::Enter])
            .into_iter()
            .flat_map(|request| request.places)
            .collect()
    }

    /// Returns the places of all yields in order.
    pub(crate) fn yielded(&self) -> Vec<Place> {
        self.node
            .requests(&[Kind::Yield])
            .into_iter()
            .flat_map(|request| request.places)
            .collect()
    }

    /// Returns the tokens of all releases in order.
    pub(crate) fn released(&self) -> Vec<Token> {
        self.node
            .requests(&[Kind::Release])
            .into_iter()
            .map(|request| request.token)
            .collect()
    }

    /// Returns the number of waiters for `name`.
    pub(crate) async fn waiting(&self, name: &str) -> u64 {
        self.node
            .inspect(&LockName::new(name).unwrap())
            .await
            .unwrap()
            .waiting
    }

    /// True if a client has a lease on `name`.
    pub(crate) async fn is_held(&self, name: &str) -> bool {
        self.node
            .inspect(&LockName::new(name).unwrap())
            .await
            .unwrap()
            .holder
            .is_some()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    fn send(&mut self, kind: Kind, apply: Apply) -> Apply {
        let delivery = match kind {
            Kind::Enter => self.enters,
            Kind::Yield => self.yields,
            Kind::Release => self.releases,
            Kind::Acquire | Kind::Extend | Kind::Offer => Delivery::Normal,
        };
        let lost = || NodeFault::disconnected("the test makes it fail");
        match delivery {
            _ if self.is_down => {
                Box::pin(async { Err(NodeFault::unreachable("the test makes it fail")) })
            }
            Delivery::Normal => apply,
            Delivery::Lost => Box::pin(async move { Err(lost()) }),
            Delivery::Delayed if kind == Kind::Release => {
                let (release, released) = oneshot::channel();
                self.releasing.push(release);
                Box::pin(async move {
                    released.await.map_err(|_| lost())?;
                    apply.await
                })
            }
            Delivery::Delayed => {
                let (answer, answered) = oneshot::channel();
                self.held_back.push(DelayedRequest { apply, answer });
                Box::pin(async {
                    match answered.await {
                        Ok(answer) => answer,
                        Err(_) => pending().await,
                    }
                })
            }
        }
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
    Redsync::builder()
        .restart_guard(false)
        .nodes(nodes)
        .build()
        .expect("at least one node")
}

/// Returns the nodes behind their networks.
pub(crate) fn delayed(nodes: &[Arc<DelayedNode>]) -> Vec<Scripted> {
    nodes.iter().map(|node| node.delayed()).collect()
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
        let began = Stopwatch::start();
        while !condition().await {
            assert!(
                began.net() < DEADLINE,
                "{caller}: timed out waiting until {what}"
            );
            // The pause between two checks.
            tokio::time::sleep(ms(1)).await;
        }
    }
}

/// Lets background tasks run until they wait.
pub(crate) async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}
