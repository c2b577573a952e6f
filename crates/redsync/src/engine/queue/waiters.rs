//! Routes the nodes' pushes to the waiters of this process. [`Waiters`] maps each lock name to its
//! [`Queue`], and registers one listener with each node. A pushed grant that no waiter wants is
//! released at once, so that the lock goes on to the next waiter.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock::timeout_at;
use crate::engine::Engine;
use crate::engine::queue::Queue;
use crate::engine::queue::waiter::Waiter;
use crate::engine::state::TokenState;

use crate::engine::lock_order::{Ordered, QUEUES};
use crate::engine::role::SharedByRoles;
use crate::node::watch::{Presence, Watch};
use crate::node::{Grant, Listener, Node, Succession};
use crate::protocol::overload::LoadMonitor;
use crate::protocol::{Instant, LockName, Round, Ticket, Token};

/// The waiters of one [`Redsync`](crate::Redsync), by lock.
pub(crate) struct Waiters {
    pub(crate) engine: Arc<Engine>,
    /// Each handle of the program has the waiters, so it keeps this.
    _presence: Option<Arc<Presence>>,
    queues: Opaque<Ordered<BTreeMap<LockName, Arc<Queue>>, QUEUES>>,
    /// False if `queues` is empty. This lets uncontended locks skip the mutex.
    has_queues: AtomicBool,
    /// Tokens that were handed on to another process. A late grant for them must not be released.
    handed_on: Ordered<VecDeque<Token>>,
    pub(in crate::engine) roles: Opaque<SharedByRoles>,
}

impl Waiters {
    pub(crate) fn new(engine: Arc<Engine>) -> Arc<Self> {
        let waiters = Arc::new(Self {
            _presence: engine.presence.upgrade(),
            engine,
            queues: opaque(Ordered::default()),
            has_queues: AtomicBool::new(false),
            handed_on: Ordered::default(),

            roles: opaque(SharedByRoles::default()),
        });
        _ = waiters.engine.waiters.set(Arc::downgrade(&waiters));
        waiters
    }

    /// Returns true if a caller in this process waits for `name`, or did a moment ago. The next
    /// caller then skips the first attempt and enters the queue at once.
    pub(crate) fn is_contended(&self, name: &LockName, now: impl FnOnce() -> Instant) -> bool {
        self.has_queues.load(Ordering::Relaxed)
            && self
                .queue(name)
                .is_some_and(|queue| queue.is_contended(now()))
    }

    pub(crate) fn is_overloaded(&self, name: &LockName, now: Instant) -> bool {
        self.queue(name)
            .is_some_and(|queue| queue.load.is_overloaded(now))
    }

    /// Adds the token of `state` to its lock's queue, with a ticket that the client drew at
    /// `drawn`.
    pub(crate) fn join(
        self: &Arc<Self>,
        state: &Arc<TokenState>,
        ticket: Ticket,
        drawn: Instant,
    ) -> Waiter {
        self.engine.listen();

        let name = &state.config.claim.name;
        state.lock().waiters = Some(Arc::clone(self));

        let mut queues = self.queues.lock();
        self.has_queues.store(true, Ordering::Relaxed);
        let queue = queues
            .entry(name.clone())
            .or_insert_with(|| Arc::new(Queue::new(self, name)));
        // The map stays locked, because `close` removes an empty queue from it.
        Waiter::join(queue, state, ticket, drawn)
    }

    /// Removes the queue of `name` if it is empty.
    pub(in crate::engine) fn close(&self, name: &LockName) {
        let mut queues = self.queues.lock();
        if queues.get(name).is_some_and(|queue| queue.is_empty()) {
            queues.remove(name);
            self.has_queues.store(!queues.is_empty(), Ordering::Relaxed);
        }
    }

    /// Stops expecting grants for the token of `state`.
    pub(crate) fn forget(&self, state: &TokenState, is_handed_on: bool) {
        let name = &state.config.claim.name;
        let token = &state.config.claim.token;

        if is_handed_on {
            let mut handed_on = self.handed_on.lock();
            if handed_on.len() == MAX_HANDED_ON {
                handed_on.pop_front();
            }
            handed_on.push_back(token.clone());
        }

        if let Some(queue) = self.queue(name) {
            queue.forget(token, self.engine.clock.now());
            if queue.is_empty() && !queue.has_task() {
                self.close(name);
            }
        }
    }

    fn is_handed_on(&self, token: &Token) -> bool {
        self.handed_on.lock().contains(token)
    }

    /// Records a sign of load on the lock `name`.
    pub(crate) fn record_load(
        &self,
        name: &LockName,
        now: Instant,
        record: impl FnOnce(&mut LoadMonitor),
    ) {
        if let Some(queue) = self.queue(name) {
            queue.record_load(now, record);
        }
    }

    /// Records that a caller, whose call began at `began`, has got the lock `name`.
    pub(crate) fn record_grant(&self, name: &LockName, began: Instant) {
        if self.has_queues.load(Ordering::Relaxed) {
            let now = self.engine.clock.now();
            let waited = now.saturating_since(began);
            self.record_load(name, now, |monitor| monitor.record_grant(waited, now));
        }
    }

    /// Records that this client has released the lease for `name` on node `index`.
    pub(in crate::engine) fn released(&self, name: &LockName, index: usize) {
        if let Some(queue) = self.queue(name) {
            queue.released(index, self.engine.clock.now());
        }
    }

    /// Wakes all waiters, so that they notice the shutdown.
    pub(crate) fn wake_all(&self) {
        let queues: Vec<Arc<Queue>> = self.queues.lock().values().cloned().collect();
        for queue in &queues {
            queue.wake_all();
        }
    }

    /// Returns true if a caller in this process still waits for `name` with `token`.
    pub(crate) fn is_waiting(&self, name: &LockName, token: &str) -> bool {
        let queue = self.queue(name).zip(Token::from_text(token).ok());
        queue.is_some_and(|(queue, token)| queue.is_waiting(&token))
    }

    /// Releases a lease that node `index` has pushed and that no guard owns. That hands it to the
    /// next waiter.
    pub(in crate::engine) fn release_grant(
        &self,
        index: usize,
        grant: Grant,
    ) -> impl Future<Output = ()> + use<> {
        let node: Arc<dyn Node> = Arc::clone(&self.engine.nodes[index]);
        let clock = Arc::clone(&self.engine.clock);
        let deadline = clock.now() + RELEASE_TIMEOUT;
        async move {
            let release = node.release(&grant.name, &grant.token, Succession::HandOver);
            timeout_at(&*clock, Some(deadline), release).await;
        }
    }

    pub(in crate::engine) fn queue(&self, name: &LockName) -> Option<Arc<Queue>> {
        self.queues.lock().get(name).cloned()
    }
}

/// A box that the compiler does not look into when it proves that a program's future is `Send`. That
/// proof has a recursion limit, which the program's own nested async functions need.
type Opaque<T> = Box<dyn Deref<Target = T> + Send + Sync>;

fn opaque<T: Send + Sync + 'static>(value: T) -> Opaque<T> {
    Box::new(Box::new(value))
}

impl Engine {
    /// Registers the listeners, once. A node skips the queue entries of a client that has none, and its
    /// handshakes collect no evidence for that client's quarantine.
    pub(in crate::engine) fn listen(&self) {
        let listen = |index| {
            let waiters = self.waiters.get().cloned().unwrap_or_default();
            let listener: Arc<dyn Listener> = Arc::new(GrantListener { index, waiters });
            let client = self.client.with_watch(Watch {
                prefix: self.defaults.prefix.iter().map(|it| it.as_str()).collect(),
                mode: self.defaults.quarantine_mode,
                presence: Weak::clone(&self.presence),
                watcher: Some((Weak::<Self>::clone(&self.this), index)),
            });
            self.nodes[index].listen(&client, Arc::downgrade(&listener));
            listener
        };
        self.listeners
            .get_or_init(|| self.all_nodes().map(listen).collect());
    }
}

/// Receives the pushes of one node.
#[derive(Debug)]
struct GrantListener {
    index: usize,
    waiters: Weak<Waiters>,
}

impl Listener for GrantListener {
    fn granted(&self, grant: Grant) {
        // SAFETY RULE (protocol §8): this lease belongs to a holder, which may trust it by now. No
        // queue knows its token, so it would be released below.
        if grant.round == Round::HOLDER {
            return;
        }
        let Some(waiters) = self.waiters.upgrade() else {
            return;
        };

        let engine = &waiters.engine;
        let has_no_vote = engine
            .identities
            .as_ref()
            .is_some_and(|identities| !identities.votes(self.index));
        if has_no_vote {
            // The node's identity is unknown or a duplicate, so the grant could count twice. The
            // waiters send a request instead.
            return self.interrupted();
        }

        let is_wanted = waiters
            .queue(&grant.name)
            .is_some_and(|queue| queue.granted(engine, self.index, &grant));
        if is_wanted || waiters.is_handed_on(&grant.token) {
            return;
        }

        if let Some(unwanted) = waiters.roles.take_grant(self.index, grant) {
            engine
                .tasks
                .run_cold(waiters.release_grant(self.index, unwanted));
        }
    }

    fn freed(&self, name: LockName) {
        let Some(waiters) = self.waiters.upgrade() else {
            return;
        };
        let engine = &waiters.engine;
        if let Some(queue) = waiters.queue(&name) {
            queue.freed(self.index, engine.clock.now());
        }
    }

    fn interrupted(&self) {
        self.interrupted_for(&|_| true);
    }

    fn interrupted_for(&self, concerns: &dyn Fn(&LockName) -> bool) {
        let Some(waiters) = self.waiters.upgrade() else {
            return;
        };
        let engine = &waiters.engine;
        let queues: Vec<Arc<Queue>> = waiters
            .queues
            .lock()
            .iter()
            .filter(|(name, _)| concerns(name))
            .map(|(_, queue)| Arc::clone(queue))
            .collect();
        if queues.is_empty() {
            return;
        }

        let now = engine.clock.now();
        let later = engine.draw_ticket(now);
        for queue in &queues {
            queue.interrupted(self.index, now, later);
        }
    }
}

impl fmt::Debug for Waiters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Waiters({} queues)", self.queues.lock().len())
    }
}

/// How many handed-on tokens the client remembers.
const MAX_HANDED_ON: usize = 1_000;

/// The timeout for releasing an unwanted grant.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
