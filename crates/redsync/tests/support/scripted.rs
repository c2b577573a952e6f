//! A node whose requests a test can delay, fail and count.
//!
//! Each request that changes the node goes to the script for its kind, with a future that applies
//! it. The client gets the node's answer when the script ends, or the script's fault. Without a
//! script, the node answers at once.

use std::collections::HashMap;
use std::fmt;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use redsync::clock::{Clock, Instant, SystemClock};
use redsync::inspect::Search;
use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, IfFree, Listed, Listener, Look, Losses,
    MemoryNode, Node, NodeFault, Offer, Offered, Page, Place, Released, Succession, Uptime,
};
use redsync::{LockName, Token};
use tokio::sync::oneshot;

/// Another node behind a test's scripts. Clones share the scripts.
#[derive(Clone)]
pub(crate) struct Scripted {
    /// The node itself, without scripts.
    pub(crate) direct: Arc<dyn Node>,
    clock: Arc<dyn Clock>,
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Acquire,
    Extend,
    Enter,
    Yield,
    Release,
    /// Not among [`ALL`](Self::ALL). The node takes offers only if it has a script for them.
    Offer,
}

impl Kind {
    pub(crate) const ALL: &[Self] = &[
        Self::Acquire,
        Self::Extend,
        Self::Enter,
        Self::Yield,
        Self::Release,
    ];
    /// The two ways to ask for a lock.
    pub(crate) const LOCK: &[Self] = &[Self::Acquire, Self::Enter];
}

/// What a client asked for. With several places, `token` and `is_fenced` are those of the first.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) kind: Kind,
    pub(crate) sent: Instant,
    pub(crate) name: LockName,
    pub(crate) token: Token,
    pub(crate) is_fenced: bool,
    pub(crate) places: Vec<Place>,
}

/// Applies a request when it is awaited.
pub(crate) type Apply = Answer<'static, ()>;

#[derive(Default)]
struct State {
    inspections: usize,
    was_flushed: bool,
    scripts: HashMap<Kind, Script>,
    uptime: Option<Box<dyn Fn() -> Answer<'static, Uptime> + Send>>,
    may_fail_over: bool,
    is_down: bool,
    list: Option<Vec<Listed>>,
    relay: Option<Relay>,
    requests: Vec<Request>,
}

type Script = Arc<dyn Fn(&Request, Apply) -> Apply + Send + Sync>;
type Relay = Box<dyn Fn(Weak<dyn Listener>) -> Weak<dyn Listener> + Send>;

impl Scripted {
    /// Returns an empty memory node.
    pub(crate) fn new() -> Self {
        Self::with_clock(SystemClock)
    }

    pub(crate) fn with_clock(clock: impl Clock + Clone) -> Self {
        Self::around(MemoryNode::with_clock(clock.clone()), clock)
    }

    pub(crate) fn around(node: impl Node, clock: impl Clock) -> Self {
        Self {
            direct: Arc::new(node),
            clock: Arc::new(clock),
            state: Arc::default(),
        }
    }

    /// Replaces the script for further requests of these kinds.
    pub(crate) fn on<F>(
        &self,
        kinds: &[Kind],
        script: impl Fn(&Request, Apply) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<(), NodeFault>> + Send + 'static,
    {
        let script: Script = Arc::new(move |request, apply| Box::pin(script(request, apply)));
        self.state()
            .scripts
            .extend(kinds.iter().map(|kind| (*kind, Arc::clone(&script))));
    }

    /// Lets the node say that another server may take its place, and never since when it is the
    /// primary.
    pub(crate) fn hangs_in_a_failover(&self) {
        let mut state = self.state();
        state.may_fail_over = true;
        state.uptime = Some(Box::new(|| Box::pin(pending())));
    }

    pub(crate) fn answers(&self, kinds: &[Kind]) {
        self.on(kinds, |_, apply| apply);
    }

    pub(crate) fn hangs(&self, kinds: &[Kind]) {
        self.on(kinds, |_, _| pending());
    }

    /// Fails requests so that the client knows that the node did not apply them.
    pub(crate) fn refuses_connection(&self, kinds: &[Kind]) {
        self.on(kinds, |_, _| {
            ready(Err(NodeFault::unreachable("the test makes it fail")))
        });
    }

    /// Fails requests so that the client cannot know whether the node applied them.
    pub(crate) fn disconnects(&self, kinds: &[Kind]) {
        self.on(kinds, |_, _| {
            ready(Err(NodeFault::disconnected("the test makes it fail")))
        });
    }

    /// Applies each request only when its `pause` is over.
    pub(crate) fn applies_after<F>(
        &self,
        kinds: &[Kind],
        pause: impl Fn() -> F + Send + Sync + 'static,
    ) where
        F: Future + Send + 'static,
    {
        self.on(kinds, move |_, apply| {
            let pause = pause();
            async move {
                pause.await;
                apply.await
            }
        });
    }

    /// Applies each request at once, and answers when its `pause` is over.
    pub(crate) fn answers_after<F>(
        &self,
        kinds: &[Kind],
        pause: impl Fn() -> F + Send + Sync + 'static,
    ) where
        F: Future + Send + 'static,
    {
        self.on(kinds, move |_, apply| {
            let pause = pause();
            async move {
                let applied = apply.await;
                pause.await;
                applied
            }
        });
    }

    pub(crate) fn reports_uptime<F>(&self, uptime: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = Result<Uptime, NodeFault>> + Send + 'static,
    {
        self.state().uptime = Some(Box::new(move || Box::pin(uptime())));
    }

    /// Refuses all requests and inspections, or answers them again.
    pub(crate) fn is_down(&self, is_down: bool) {
        self.state().is_down = is_down;
        match is_down {
            true => self.refuses_connection(Kind::ALL),
            false => self.answers(Kind::ALL),
        }
    }

    /// Counts the uptime from now. The leases stay.
    pub(crate) fn restart(&self) {
        let (clock, since) = (Arc::clone(&self.clock), self.clock.now());
        self.reports_uptime(move || {
            ready(Ok(Uptime::AtLeast(clock.now().saturating_since(since))))
        });
    }

    /// Answers each search with `locks`.
    pub(crate) fn lists(&self, locks: Vec<Listed>) {
        self.state().list = Some(locks);
    }

    /// Sends pushes to the listener that `relay` returns for a client's own.
    pub(crate) fn pushes_to(
        &self,
        relay: impl Fn(Weak<dyn Listener>) -> Weak<dyn Listener> + Send + 'static,
    ) {
        self.state().relay = Some(Box::new(relay));
    }

    /// Returns the requests of these kinds so far, in order.
    pub(crate) fn requests(&self, kinds: &[Kind]) -> Vec<Request> {
        self.state()
            .requests
            .iter()
            .filter(|request| kinds.contains(&request.kind))
            .cloned()
            .collect()
    }

    /// Makes the node's statistics show a flush.
    pub(crate) fn reports_flush(&self) {
        self.state().was_flushed = true;
    }

    pub(crate) fn inspections(&self) -> usize {
        self.state().inspections
    }

    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.requests(&[kind]).len()
    }

    fn request(&self, kind: Kind, claim: &Claim, places: &[Place]) -> Request {
        let (name, token, is_fenced) = (
            claim.name.clone(),
            claim.token.clone(),
            claim.fence.is_some(),
        );
        Request {
            kind,
            sent: self.clock.now(),
            name,
            token,
            is_fenced,
            places: places.to_vec(),
        }
    }

    fn run<T: Send + 'static, F>(
        &self,
        request: &Request,
        ask: impl FnOnce(Arc<dyn Node>) -> F,
    ) -> Answer<'_, T>
    where
        F: Future<Output = Result<T, NodeFault>> + Send + 'static,
    {
        let asking = ask(Arc::clone(&self.direct));
        self.state().requests.push(request.clone());
        let Some(script) = self.state().scripts.get(&request.kind).cloned() else {
            return Box::pin(asking);
        };
        let (sender, mut answer) = oneshot::channel();
        // The caller may have dropped its request.
        let script = script(
            request,
            Box::pin(async { asking.await.map(|answer| _ = sender.send(answer)) }),
        );
        Box::pin(async move {
            script.await?;
            Ok(answer
                .try_recv()
                .expect("a script that succeeds has applied the request"))
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Node for Scripted {
    fn identity(&self) -> Answer<'_, String> {
        self.direct.identity()
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        match &self.state().uptime {
            Some(uptime) => uptime(),
            None => self.direct.uptime(name),
        }
    }

    fn may_fail_over(&self) -> bool {
        self.state().may_fail_over
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        self.direct.health_warnings()
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        let (request, claim) = (self.request(Kind::Acquire, claim, &[]), claim.clone());
        self.run(&request, |node| async move { node.acquire(&claim).await })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        let (request, claim) = (self.request(Kind::Extend, claim, &[]), claim.clone());
        self.run(&request, |node| async move {
            node.extend(&claim, if_free).await
        })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        let request = self.request(Kind::Enter, &places[0].claim, places);
        let (client, places) = (client.clone(), places.to_vec());
        self.run(&request, |node| async move {
            node.enter(&client, &places).await
        })
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        let request = self.request(Kind::Yield, &place.claim, std::slice::from_ref(place));
        let (client, place) = (client.clone(), place.clone());
        self.run(&request, |node| async move {
            node.yield_lease(&client, &place).await
        })
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        let (name, token, sent) = (name.clone(), token.clone(), self.clock.now());
        let request = Request {
            kind: Kind::Release,
            sent,
            name,
            token,
            is_fenced: false,
            places: Vec::new(),
        };
        self.run(&request.clone(), |node| async move {
            node.release(&request.name, &request.token, succession)
                .await
        })
    }

    fn offer<'a>(&'a self, client: &'a ClientId, offer: &'a Offer) -> Option<Answer<'a, Offered>> {
        self.state().scripts.get(&Kind::Offer)?;
        Some(Box::pin(async move {
            let request = Request {
                kind: Kind::Offer,
                sent: self.clock.now(),
                name: offer.door.clone(),
                token: Token::from_text("none").unwrap(),
                is_fenced: false,
                places: Vec::new(),
            };
            let (client, offer) = (client.clone(), offer.clone());
            self.run(&request, |node| async move {
                node.offer(&client, &offer).unwrap().await
            })
            .await
        }))
    }

    fn losses<'a>(&'a self, name: &'a LockName) -> Option<Answer<'a, Losses>> {
        if !self.state().was_flushed {
            return self.direct.losses(name);
        }
        let losses = Losses {
            was_flushed: true,
            ..Losses::default()
        };
        Some(Box::pin(ready(Ok(losses))))
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        self.state().inspections += 1;
        match self.state().is_down {
            true => Box::pin(ready(Err(NodeFault::unreachable("it is down")))),
            false => self.direct.inspect(name),
        }
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        match self.state().list.clone() {
            Some(locks) => Box::pin(ready(Ok(Page::new(locks, None)))),
            None => self.direct.list(search, from),
        }
    }

    fn listen(&self, client: &ClientId, mut listener: Weak<dyn Listener>) {
        if let Some(relay) = &self.state().relay {
            listener = relay(listener);
        }
        self.direct.listen(client, listener);
    }
}

impl fmt::Display for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.direct)
    }
}

impl fmt::Debug for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scripted({self})")
    }
}
