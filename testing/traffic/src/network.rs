//! Connects a client to a memory node. Each direction is a task that delivers messages in order,
//! after the workload's latency. No message is lost.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use redsync::inspect::Search;
use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, Grant, IfFree, Listener, Look,
    MemoryNode, Node, NodeFault, Offer, Offered, Page, Place, Released, Succession, Uptime,
};
use redsync::{LockName, Token};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep_until;

use crate::Millis;
use crate::play::Play;
use crate::workload::Disturbance;

#[derive(Debug)]
pub(crate) struct Connection {
    node: MemoryNode,
    play: Arc<Play>,
    goes_down: bool,
    requests: Wire,
    inbox: Arc<Inbox>,
}

impl Connection {
    pub(crate) fn new(node: &MemoryNode, index: usize, client: usize, play: &Arc<Play>) -> Self {
        let workload = &play.workload;
        // Clients that are near different nodes split their votes.
        let is_near = workload.nodes > 1 && client % workload.nodes == index;
        let latency = workload.latency / if is_near { 2 } else { 1 };
        Self {
            node: node.clone(),
            play: Arc::clone(play),
            goes_down: matches!(
                (workload.disturbance, index),
                (Disturbance::AllNodesDown, _) | (Disturbance::OneNodeDown, 0)
            ),
            requests: Wire::new(latency, play),
            inbox: Arc::new(Inbox {
                wire: Wire::new(latency, play),
                listener: OnceLock::new(),
            }),
        }
    }

    /// Once it is sent, a request reaches the node even if its answer is dropped.
    fn request<T, F>(&self, apply: impl FnOnce(MemoryNode) -> F) -> Answer<'_, T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, NodeFault>> + Send + 'static,
    {
        let (applied, inbox) = (apply(self.node.clone()), Arc::clone(&self.inbox));
        Box::pin(async move {
            if self.goes_down && self.play.workload.disturbed.contains(&self.play.now()) {
                return Err(NodeFault::unreachable("the node is down"));
            }
            let (sender, receiver) = oneshot::channel();
            self.requests.send(async move {
                let reply = applied.await;
                inbox.wire.send(async move { drop(sender.send(reply)) });
            });
            let ended = |_| NodeFault::disconnected("the simulation has ended");
            receiver.await.map_err(ended)?
        })
    }

    /// Without pushes, tells the waiter to poll, as `RedisNode` does for a user without channels.
    fn with_polling<'a>(&self, answer: Answer<'a, Entered>) -> Answer<'a, Entered> {
        if self.play.workload.has_pushes {
            return answer;
        }
        Box::pin(async { Ok(answer.await?.unless_asked_within(Duration::from_millis(50))) })
    }
}

impl Node for Connection {
    fn identity(&self) -> Answer<'_, String> {
        self.node.identity()
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        self.node.uptime(name)
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        self.node.health_warnings()
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        let claim = claim.clone();
        self.request(|node| async move { node.acquire(&claim).await })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        let claim = claim.clone();
        self.request(|node| async move { node.extend(&claim, if_free).await })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        let (client, places) = (client.to_owned(), places.to_vec());
        self.with_polling(self.request(|node| async move { node.enter(&client, &places).await }))
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        let (client, place) = (client.to_owned(), place.clone());
        let answer = self.request(|node| async move { node.yield_lease(&client, &place).await });
        self.with_polling(answer)
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        let (name, token) = (name.clone(), token.clone());
        self.request(|node| async move { node.release(&name, &token, succession).await })
    }

    fn offer<'a>(&'a self, client: &'a ClientId, offer: &'a Offer) -> Option<Answer<'a, Offered>> {
        let (client, offer) = (client.to_owned(), offer.clone());
        self.play.workload.has_pushes.then(|| {
            self.request(|node| async move {
                node.offer(&client, &offer)
                    .expect("a memory node takes offers")
                    .await
            })
        })
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        let name = name.clone();
        self.request(|node| async move { node.inspect(&name).await })
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        let (search, from) = (search.clone(), from.to_owned());
        self.request(|node| async move { node.list(&search, &from).await })
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        self.inbox
            .listener
            .set(listener)
            .expect("a client listens once");
        // Also without pushes, because the node takes a waiter without a listener for dead.
        self.node
            .listen(client, Arc::<Inbox>::downgrade(&self.inbox));
        if self.goes_down {
            let outage = &self.play.workload.disturbed;
            for time in [outage.start, outage.end] {
                let (due, inbox) = (self.play.instant(time), Arc::clone(&self.inbox));
                tokio::spawn(async move {
                    sleep_until(due).await;
                    inbox.interrupted();
                });
            }
        }
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

/// The way back to the client, which replies and pushes share.
#[derive(Debug)]
struct Inbox {
    wire: Wire,
    listener: OnceLock<Weak<dyn Listener>>,
}

impl Inbox {
    fn notify(&self, event: impl FnOnce(&dyn Listener) + Send + 'static) {
        if let Some(listener) = self.listener.get().and_then(Weak::upgrade) {
            self.wire.send(async move { event(&*listener) });
        }
    }
}

impl Listener for Inbox {
    fn granted(&self, grant: Grant) {
        if self.wire.play.workload.has_pushes {
            self.notify(|listener| listener.granted(grant));
        }
    }

    fn freed(&self, name: LockName) {
        if self.wire.play.workload.has_pushes {
            self.notify(|listener| listener.freed(name));
        }
    }

    fn interrupted(&self) {
        self.notify(|listener| listener.interrupted());
    }
}

/// One direction of a connection.
#[derive(Debug)]
struct Wire {
    latency: Millis,
    play: Arc<Play>,
    messages: mpsc::UnboundedSender<Message>,
}

impl Wire {
    fn new(latency: Millis, play: &Arc<Play>) -> Self {
        let (messages, mut in_flight) = mpsc::unbounded_channel::<Message>();
        tokio::spawn(async move {
            while let Some(message) = in_flight.recv().await {
                message.await;
            }
        });
        Self {
            latency,
            play: Arc::clone(play),
            messages,
        }
    }

    fn send(&self, delivery: impl Future<Output = ()> + Send + 'static) {
        let now = self.play.now();
        let delay = self.play.workload.message_time(now, self.latency);
        let due = self.play.instant(now + delay);
        let _ = self.messages.send(Box::pin(async move {
            if tokio::time::Instant::now() < due {
                sleep_until(due).await;
            }
            delivery.await;
        }));
    }
}

type Message = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;
