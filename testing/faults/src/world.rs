//! Runs one scenario: it starts the servers and the callers, causes the faults, and records what the
//! guards say and what the nodes have. It judges nothing.

use std::fmt::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use redsync::clock::Clock;
use redsync::inspect::{Holder, TimeLeft};
use redsync::node::{Claim, Expiry, IfFree, Look, Node, Proposal, Succession};
use redsync::{Fence, LockName, Redsync, Token};
use redsync_simulation::{Connection, Millis, Random, Request, Server, SimulatedClock};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::caller::{Caller, Held};
use crate::clock::ProcessClock;
use crate::history::{History, Hold, NEVER, Outcome, Sample};
use crate::link::FaultyLink;
use crate::scenario::{Effect, Fault, Scenario, WrongClock, millis};

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) clock: SimulatedClock,
    servers: Vec<Server>,
    history: Mutex<History>,
    /// The guards that callers have now: the index of each hold, and its place in the call's result.
    guards: Mutex<Vec<(usize, Weak<Held>, usize)>>,
    requests: AtomicU64,
}

/// One process.
struct Client {
    connections: Vec<Connection>,
    callers: JoinSet<()>,
}

impl World {
    pub(crate) fn new(history: History, clock: SimulatedClock) -> Arc<Self> {
        let scenario = history.scenario.clone();
        let server = |index| match scenario.wrong_clock {
            Some(WrongClock::FirstNode(offset)) if index == 0 => {
                Server::new(index, clock.with_wall_offset(offset))
            }
            _ => Server::new(index, clock),
        };
        Arc::new(Self {
            servers: (0..scenario.nodes).map(server).collect(),
            scenario,
            clock,
            history: Mutex::new(history),
            guards: Mutex::default(),
            requests: AtomicU64::new(0),
        })
    }

    pub(crate) async fn simulate(self: Arc<Self>) -> History {
        let mut random = Random(!self.scenario.seed).fork();
        if self.scenario.has_uneven_counters {
            self.set_uneven_counters(&mut random).await;
        }
        let start = |index| self.start_client(index, &mut random);
        let mut clients: Vec<_> = (0..self.scenario.clients).map(start).collect();

        self.cause_faults(&mut clients).await;

        // A call that has not returned by then hangs.
        let limit = self.clock.instant(self.scenario.duration() * 40);
        for Client { callers, .. } in &mut clients {
            while let Ok(Some(ended)) = tokio::time::timeout_at(limit, callers.join_next()).await {
                assert!(
                    ended.err().is_none_or(|error| error.is_cancelled()),
                    "a caller has panicked"
                );
            }
        }

        self.look_for_leftovers(clients).await;
        self.history().clone()
    }

    fn start_client(self: &Arc<Self>, index: usize, random: &mut Random) -> Client {
        let scenario = &self.scenario;
        let connect = |(node, server)| {
            let link = FaultyLink::new(self, index, node, random.fork());
            Connection::through(server, Arc::new(link), scenario.has_pushes)
        };
        let connections: Vec<_> = self.servers.iter().enumerate().map(connect).collect();
        let clock = match scenario.wrong_clock {
            Some(WrongClock::FirstClient(offset)) if index == 0 => {
                self.clock.with_wall_offset(offset)
            }
            _ => self.clock,
        };
        let builder = Redsync::builder()
            .nodes(connections.clone())
            .clock(ProcessClock {
                clock,
                scenario: scenario.clone(),
                client: index,
            })
            .owner("client");
        let redsync = builder.build().expect("the settings are valid");

        let callers = (index..scenario.callers)
            .step_by(scenario.clients)
            .map(|_| Caller::new(Arc::clone(self), index, redsync.clone(), random.fork()).run());
        Client {
            connections,
            callers: callers.collect(),
        }
    }

    async fn set_uneven_counters(&self, random: &mut Random) {
        let token = Token::from_text("former").expect("it is a token");
        let expiry = Expiry::new(millis(1_000)).expect("it is an expiry");
        for name in self.scenario.names() {
            for node in self.servers.iter().map(Server::node) {
                let counter =
                    self.clock.wall_micros() - 100_000_000 + random.within(0..200_000_000);
                let fence = Fence::new(counter).expect("it is a fence");
                let proposal = Proposal::new(fence, Proposal::DEFAULT_RETENTION);
                let claim = Claim::new(name.clone(), token.clone(), expiry).fenced(proposal);
                _ = node.extend(&claim, IfFree::Retake).await;
                _ = node.release(&name, &token, Succession::HandOver).await;
            }
        }
    }

    /// Does what happens at the end of each fault. During a fault, the links do the rest.
    async fn cause_faults(&self, clients: &mut [Client]) {
        let mut faults: Vec<&Fault> = self.scenario.faults.iter().collect();
        faults.sort_by_key(|fault| fault.during.end);

        for fault in faults {
            self.clock.until(fault.during.end).await;
            self.trace(format_args!("end of {fault:?}"));
            if fault.loses_data() {
                self.record_data_loss();
            }
            for node in fault.nodes.clone() {
                let connections = clients[fault.clients.clone()]
                    .iter()
                    .map(|client| &client.connections[node]);
                match fault.effect {
                    Effect::Restart => self.servers[node].restart(),
                    Effect::Flush => self.servers[node].flush(),
                    Effect::Crash => connections.for_each(Connection::cut),
                    Effect::Delay(_)
                    | Effect::Reorder(_)
                    | Effect::Slow(_)
                    | Effect::Stops(_)
                    | Effect::Stall => {}
                    Effect::Loss(_) | Effect::NoReplies | Effect::Resets | Effect::Down => {
                        connections.for_each(Connection::interrupt);
                    }
                }
            }
            if fault.effect == Effect::Crash {
                clients[fault.clients.start].callers.abort_all();
                self.record_crash(fault.clients.start);
            }
        }
    }

    /// Records what remains after the last call: on the nodes, in the clients, and in the runtime.
    async fn look_for_leftovers(self: &Arc<Self>, clients: Vec<Client>) {
        let Scenario { terms, faults, .. } = &self.scenario;
        // Each lease ends by itself within this time.
        let longest_lease = terms.expiry * 3 + terms.lock_delay;
        let mut leftovers = Vec::new();

        let must_expire = !faults.is_empty() || terms.at_least > 0 || terms.lock_delay > 0;
        self.sleep(if must_expire {
            longest_lease * 2
        } else {
            100 + self.scenario.round_trip() * 8
        })
        .await;
        for name in self.scenario.names() {
            for look in self.servers.iter().map(|server| server.look(&name)) {
                leftovers.extend(
                    look.holder
                        .map(|holder| format!("a lease of {name}, for {holder}")),
                );
                // Dead waiters stay in the queue until the next handover.
                if look.waiting > 0 && !must_expire && !self.scenario.barging {
                    leftovers.push(format!("a waiter for {name}"));
                }
            }
        }

        self.sleep(longest_lease * 2).await;
        let requests = self.requests.load(Ordering::Relaxed);
        self.sleep(longest_lease * 10).await;
        if self.requests.load(Ordering::Relaxed) > requests {
            leftovers.push("a task that sends requests".to_owned());
        }

        drop(clients);
        self.sleep(100).await;
        if Handle::current().metrics().num_alive_tasks() > 0 {
            leftovers.push("a task".to_owned());
        }
        // Each link refers to the world.
        if Arc::strong_count(self) > 1 {
            leftovers.push("a client's memory".to_owned());
        }
        self.history().leftovers = leftovers;
    }

    pub(crate) fn now(&self) -> Millis {
        self.clock.millis()
    }

    pub(crate) fn sleep(&self, time: Millis) -> tokio::time::Sleep {
        self.clock.until(self.now() + time)
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        locked(&self.history)
    }

    pub(crate) fn trace(&self, event: fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.history().trace {
            _ = writeln!(trace, "{:>7} {event}", self.now());
        }
    }

    pub(crate) fn may_reorder_at(&self, time: Millis) -> bool {
        self.scenario.faults.iter().any(|fault| {
            matches!(fault.effect, Effect::Reorder(_) | Effect::Resets)
                && fault.during.contains(&time)
        })
    }
}

/// # Recording
impl World {
    /// Begins to watch the guards that `call` has returned. Returns the indexes of their holds.
    pub(crate) fn record_guards(&self, call: usize, held: &Arc<Held>) -> Vec<usize> {
        let mut indexes = Vec::new();
        for (place, lease) in held.leases().into_iter().enumerate() {
            self.trace(format_args!(
                "call {call} holds {} with {:?}",
                lease.name(),
                lease.fence()
            ));
            let holds = &mut self.history().holds;
            locked(&self.guards).push((holds.len(), Arc::downgrade(held), place));
            indexes.push(holds.len());
            holds.push(Hold {
                call,
                name: lease.name().clone(),
                token: lease.token().clone(),
                fence: lease.fence(),
                time: self.now()..NEVER,
                ending: None,
                unlocked: None,
                extensions: Vec::new(),
                samples: Vec::new(),
            });
        }
        self.sample_holds(&indexes);
        indexes
    }

    /// Samples the locks of these holds.
    pub(crate) fn sample_holds(&self, indexes: &[usize]) {
        for index in indexes {
            let name = self.history().holds[*index].name.clone();
            self.sample(&name);
        }
    }

    /// Records what each guard of the lock `name` says now, and what the nodes have for it.
    fn sample(&self, name: &LockName) {
        let (at, mut history, mut guards) = (self.now(), self.history(), locked(&self.guards));
        guards.retain(|(_, held, _)| held.strong_count() > 0);
        let mut looks: Option<Vec<Look>> = None;

        for (index, held, place) in guards.iter() {
            let hold = &mut history.holds[*index];
            let Some(held) = held.upgrade().filter(|_| hold.name == *name) else {
                continue;
            };
            let looks = looks.get_or_insert_with(|| {
                self.servers
                    .iter()
                    .map(|server| server.look(name))
                    .collect()
            });
            let lease_end = |look| time_left(look, &hold.token).map_or(0, |left| at + left);
            let sample = Sample {
                at,
                valid_until: held.valid_until(*place, at),
                lease_ends: looks.iter().map(lease_end).collect(),
                extensions: hold.extensions.len(),
                is_extending: hold
                    .extensions
                    .last()
                    .is_some_and(|last| last.time.end == NEVER),
            };
            if hold.samples.last().is_none_or(|last| {
                *last
                    != Sample {
                        at: last.at,
                        ..sample.clone()
                    }
            }) {
                hold.samples.push(sample);
            }
        }
    }

    pub(crate) fn count_request(&self) {
        let requests = self.requests.fetch_add(1, Ordering::Relaxed);
        assert!(
            requests < MAX_REQUESTS,
            "seed {} sends requests in a busy loop",
            self.scenario.seed
        );
    }

    /// Records that `node` has applied a request. `sent` is when the client sent it.
    pub(crate) fn record_request(&self, node: usize, request: &Request, sent: Millis) {
        let Some(name) = request.name() else { return };
        self.sample(name);

        let (now, look) = (self.now(), self.servers[node].look(name));
        let mut history = self.history();
        let lead = |fence: Fence| fence.as_u64().saturating_sub(look.micros.unwrap_or(0)) / 1_000;
        history.counter_lead = history.counter_lead.max(look.fence.map_or(0, lead));

        for Claim { token, fence, .. } in request.claims() {
            let proposed = fence.map(|proposal| proposal.fence);
            if matches!(request, Request::Extend(..)) {
                history.counter_lead = history.counter_lead.max(proposed.map_or(0, lead));
                continue;
            }

            let drawn = Holder::new(token.as_str(), TimeLeft::Unknown).since();
            if let Some((drawn, proposed)) = drawn.zip(proposed) {
                let lag = drawn.saturating_sub(proposed.as_u64() / 1_000);
                history.proposal_lag = history.proposal_lag.max(lag);
            }
            for loss in self
                .scenario
                .faults
                .iter()
                .filter(|fault| fault.loses_data() && fault.overlaps(&(sent..now)))
            {
                history
                    .tokens_at_data_loss
                    .push((token.clone(), loss.during.end));
                if matches!(request, Request::Acquire(_)) {
                    history
                        .requests_at_data_loss
                        .push((name.clone(), loss.during.end));
                }
            }
        }
    }

    fn record_data_loss(&self) {
        for name in self.scenario.names() {
            for look in self.servers.iter().map(|server| server.look(&name)) {
                let holders = look.holder.iter().chain(&look.readers);
                let tokens = holders.filter_map(|holder| Token::from_text(holder.token()).ok());
                self.history()
                    .tokens_at_data_loss
                    .extend(tokens.map(|token| (token, self.now())));
            }
        }
    }

    fn record_crash(&self, client: usize) {
        let History { calls, holds, .. } = &mut *self.history();
        for hold in holds
            .iter_mut()
            .filter(|hold| calls[hold.call].client == client)
        {
            hold.time.end = hold.time.end.min(self.now());
        }
        for call in calls
            .iter_mut()
            .filter(|call| call.client == client && call.outcome == Outcome::Pending)
        {
            (call.outcome, call.time.end) = (Outcome::Dropped, self.now());
        }
    }
}

/// Returns how long the lease of `token` lasts, if `look` shows one.
fn time_left(look: &Look, token: &Token) -> Option<Millis> {
    let mut holders = look.holder.iter().chain(&look.readers);
    match holders
        .find(|holder| holder.token() == token.as_str())?
        .time_left()
    {
        TimeLeft::For(left) => Some(left.as_millis() as Millis),
        _ => Some(NEVER),
    }
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}

/// Far more than any seed needs.
const MAX_REQUESTS: u64 = 2_000_000;
