//! Connects a client to a server. Each direction is a task that delivers messages in order, after
//! the route's delay. No message is lost while the connection is open, unless a [`Link`] says so.

use std::fmt;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use redsync::inspect::{Holder, Search};
use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, Grant, IfFree, Listener, Look,
    MemoryNode, Node, NodeFault, Offer, Offered, Page, Place, Released, Succession, Uptime,
};
use redsync::{LockName, Token};
use redsync_proto::ServerRun;
use tokio::sync::{mpsc, oneshot};

use crate::{Fate, Link, Millis, Request, Server, SimulatedClock};

/// The network between one client and one server.
#[derive(Clone)]
pub struct Route {
    /// Returns how long a message takes that is sent at the given time.
    pub delay: Arc<dyn Fn(Millis) -> Millis + Send + Sync>,
    /// False for a user without Pub/Sub.
    pub has_pushes: bool,
}

/// A client's node. Its clones are the same connection.
#[derive(Clone)]
pub struct Connection {
    server: Server,
    route: Route,
    link: Option<Arc<dyn Link>>,
    requests: Wire,
    /// `None` once the connection is cut.
    inbox: Arc<Mutex<Option<Arc<Inbox>>>>,
}

impl Connection {
    /// Connects to `server`.
    pub fn new(server: &Server, route: &Route) -> Self {
        Self::open(server, route.clone(), None)
    }

    /// Connects to `server` through `link`. Like a `RedisNode`, such a connection notices a restart,
    /// which also fails its requests in flight.
    pub fn through(server: &Server, link: Arc<dyn Link>, has_pushes: bool) -> Self {
        let delay = Arc::new(|_| 0);
        Self::open(server, Route { delay, has_pushes }, Some(link))
    }

    fn open(server: &Server, route: Route, link: Option<Arc<dyn Link>>) -> Self {
        let inbox = Inbox {
            wire: Wire::new(server.clock),
            route: route.clone(),
            link: link.clone(),
            listener: OnceLock::new(),
        };
        Self {
            server: server.clone(),
            route,
            link,
            requests: Wire::new(server.clock),
            inbox: Arc::new(Mutex::new(Some(Arc::new(inbox)))),
        }
    }

    /// Tells the client that it may have missed pushes, as a reconnect does.
    pub fn interrupt(&self) {
        if let Some(inbox) = self.inbox() {
            inbox.interrupted();
        }
    }

    /// Lets no further request arrive. The server notices that the client is gone.
    pub fn cut(&self) {
        *self.inbox.lock().expect("nothing panics under this lock") = None;
    }

    fn inbox(&self) -> Option<Arc<Inbox>> {
        self.inbox
            .lock()
            .expect("nothing panics under this lock")
            .clone()
    }

    fn is_down(&self) -> bool {
        self.server.is_down() || self.link.as_ref().is_some_and(|link| link.is_down())
    }

    /// Once it is sent, a request reaches the node even if its answer is dropped.
    fn request<T, F>(
        &self,
        request: Request,
        apply: impl FnOnce(MemoryNode) -> F + Send + 'static,
    ) -> Answer<'_, T>
    where
        T: fmt::Debug + Send + 'static,
        F: Future<Output = Result<T, NodeFault>> + Send + 'static,
    {
        Box::pin(async move {
            let Some(inbox) = self.inbox() else {
                return pending().await;
            };
            if self.is_down() {
                return Err(NodeFault::unreachable("the node is down"));
            }

            let (server, link) = (self.server.clone(), self.link.clone());
            let (sent, restarts) = (server.clock.millis(), server.restarts());
            let fate = match &link {
                Some(link) => link.request_fate(&request),
                None => Fate::InOrder((self.route.delay)(sent)),
            };
            let (sender, receiver) = oneshot::channel();
            self.requests.send(fate, async move {
                if link.is_some() && server.restarts() != restarts {
                    return drop(sender.send(Err(NodeFault::disconnected("the node restarted"))));
                }
                let reply = apply(server.node()).await;
                if let Some(link) = link {
                    link.applied(&request, sent);
                }
                let fate = inbox.fate_of(&reply);
                inbox
                    .wire
                    .send(fate, async move { drop(sender.send(reply)) });
            });

            if self.link.as_ref().is_some_and(|link| link.breaks()) {
                return Err(NodeFault::disconnected("the connection broke"));
            }
            match receiver.await {
                Ok(reply) => reply,
                // The request or its reply was lost.
                Err(_) => pending().await,
            }
        })
    }

    /// Without pushes, tells the waiter to poll, as `RedisNode` does for a user without channels.
    fn with_polling<'a>(&self, answer: Answer<'a, Entered>) -> Answer<'a, Entered> {
        if self.route.has_pushes {
            return answer;
        }
        Box::pin(async { Ok(answer.await?.unless_asked_within(Duration::from_millis(50))) })
    }
}

impl Node for Connection {
    fn identity(&self) -> Answer<'_, String> {
        Box::pin(ready(Ok(self.to_string())))
    }

    fn connecting<'a>(&'a self, _: Option<&'a LockName>) -> Option<Answer<'a, ()>> {
        let is_down = self.link.as_ref()?.is_down();
        is_down.then(|| Box::pin(ready(Err(NodeFault::unreachable("the node is down")))) as _)
    }

    fn server_run(&self) -> Option<ServerRun> {
        self.link.as_ref()?;
        let age = match self.server.uptime() {
            Uptime::AtLeast(uptime) => Some(uptime),
            _ => None,
        };
        Some(ServerRun {
            age,
            is_first: age.is_none(),
            ..ServerRun::default()
        })
    }

    fn uptime<'a>(&'a self, _: &'a LockName) -> Answer<'a, Uptime> {
        Box::pin(async { Ok(self.server.uptime()) })
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        let claim = claim.clone();
        self.request(Request::Acquire(claim.clone()), move |node| async move {
            node.acquire(&claim).await
        })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        let claim = claim.clone();
        self.request(
            Request::Extend(claim.clone(), if_free),
            move |node| async move { node.extend(&claim, if_free).await },
        )
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        let (client, places) = (client.to_owned(), places.to_vec());
        let request = Request::Enter(places.clone());
        self.with_polling(self.request(request, move |node| async move {
            node.enter(&client, &places).await
        }))
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        let (client, place) = (client.to_owned(), place.clone());
        let answer = self.request(Request::Yield(place.clone()), move |node| async move {
            node.yield_lease(&client, &place).await
        });
        self.with_polling(answer)
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        let (name, token) = (name.clone(), token.clone());
        let request = Request::Release(name.clone(), token.clone());
        self.request(request, move |node| async move {
            node.release(&name, &token, succession).await
        })
    }

    fn offer<'a>(&'a self, client: &'a ClientId, offer: &'a Offer) -> Option<Answer<'a, Offered>> {
        let (client, offer) = (client.to_owned(), offer.clone());
        self.route.has_pushes.then(|| {
            self.request(Request::Offer(offer.clone()), move |node| async move {
                node.offer(&client, &offer)
                    .expect("a memory node takes offers")
                    .await
            })
        })
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        let name = name.clone();
        self.request(Request::Read, move |node| async move {
            node.inspect(&name).await
        })
    }

    fn holders<'a>(&'a self, names: &'a [LockName]) -> Option<Answer<'a, Vec<Option<Holder>>>> {
        self.link.as_ref()?;
        let (server, names) = (self.server.clone(), names.to_vec());
        Some(self.request(Request::Read, move |_| {
            ready(Ok(names
                .iter()
                .map(|name| server.look(name).holder)
                .collect()))
        }))
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        let (search, from) = (search.clone(), from.to_owned());
        self.request(Request::Read, move |node| async move {
            node.list(&search, &from).await
        })
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        let Some(inbox) = self.inbox() else { return };
        inbox.listener.set(listener).expect("a client listens once");
        // Also without pushes, because the node takes a waiter without a listener for dead.
        self.server.listen(client, Arc::<Inbox>::downgrade(&inbox));
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}", self.server.index)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({self})")
    }
}

/// The way back to the client, which replies and pushes share.
struct Inbox {
    wire: Wire,
    route: Route,
    link: Option<Arc<dyn Link>>,
    listener: OnceLock<Weak<dyn Listener>>,
}

impl Inbox {
    fn fate_of(&self, message: &dyn fmt::Debug) -> Fate {
        match &self.link {
            Some(link) => link.reply_fate(message),
            None => Fate::InOrder((self.route.delay)(self.wire.clock.millis())),
        }
    }

    fn notify(&self, message: &dyn fmt::Debug, event: impl FnOnce(&dyn Listener) + Send + 'static) {
        if let Some(listener) = self.listener.get().and_then(Weak::upgrade) {
            self.wire
                .send(self.fate_of(message), async move { event(&*listener) });
        }
    }
}

impl Listener for Inbox {
    fn granted(&self, grant: Grant) {
        if self.route.has_pushes {
            self.notify(&grant.clone(), |listener| listener.granted(grant));
        }
    }

    fn freed(&self, name: LockName) {
        if self.route.has_pushes {
            self.notify(&"freed", |listener| listener.freed(name));
        }
    }

    fn interrupted(&self) {
        self.notify(&"interrupted", |listener| listener.interrupted());
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}

/// One direction of a connection.
#[derive(Clone)]
struct Wire {
    clock: SimulatedClock,
    messages: mpsc::UnboundedSender<Message>,
}

impl Wire {
    fn new(clock: SimulatedClock) -> Self {
        let (messages, mut in_flight) = mpsc::unbounded_channel::<Message>();
        tokio::spawn(async move {
            while let Some(message) = in_flight.recv().await {
                message.await;
            }
        });
        Self { clock, messages }
    }

    fn send(&self, fate: Fate, delivery: impl Future<Output = ()> + Send + 'static) {
        let (Fate::InOrder(delay) | Fate::OutOfOrder(delay)) = fate else {
            return;
        };

        let (clock, due) = (self.clock, self.clock.millis() + delay);
        let message = Box::pin(async move {
            if clock.millis() < due {
                clock.until(due).await;
            }
            delivery.await;
        });
        match fate {
            Fate::OutOfOrder(_) => drop(tokio::spawn(message)),
            _ => drop(self.messages.send(message)),
        }
    }
}

type Message = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;
