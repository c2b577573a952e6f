//! Runs one plan: it starts the servers and the callers, makes the event happen, and records what
//! each caller sees. It judges nothing.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::ready;

use redsync::inspect::Holder;
use redsync::{ErrorKind, LockName, Permit, Redsync};
use redsync_simulation::{Connection, Millis, Route, Server, SimulatedClock};
use tokio::task::JoinSet;

use crate::calls::{self, NAME, millis, part_name};
use crate::case::{Event, Kind, LockOption, PARTS};
use crate::plan::{Caller, Plan, Role};

/// What has happened in one case.
pub(crate) struct Outcome {
    pub(crate) plan: Plan,
    /// In the order of the calls.
    pub(crate) traces: Vec<Trace>,
    /// What the nodes showed when only the holder had called.
    pub(crate) at_start: Keys,
    /// What a client without the prefix saw then.
    pub(crate) without_prefix: Keys,
    /// What the nodes showed when all locks had to be free again.
    pub(crate) at_end: Keys,
}

/// What one caller has seen.
pub(crate) struct Trace {
    pub(crate) caller: Caller,
    pub(crate) work_period: Option<Range<Millis>>,
    pub(crate) returned_at: Millis,
    /// A try that finds the lock taken counts as `Taken`, and a dropped call as `Cancelled`.
    pub(crate) result: Result<(), ErrorKind>,
    /// How often `on_lost` was called. Another task calls it, possibly after the call has returned.
    pub(crate) on_lost_calls: Arc<AtomicU32>,
}

/// The leases and waiters of all names of a case.
#[derive(Default)]
pub(crate) struct Keys {
    pub(crate) leases: Vec<(String, Holder)>,
    pub(crate) waiting: u64,
}

pub(crate) struct Runner {
    plan: Plan,
    clock: SimulatedClock,
    servers: Vec<Server>,
}

#[derive(Clone)]
struct Client {
    redsync: Redsync,
    connections: Vec<Connection>,
}

/// When the holder has its lock, and no waiter has called yet.
const SETTLED: Millis = 90;

impl Runner {
    pub(crate) fn new(plan: Plan, clock: SimulatedClock) -> Arc<Self> {
        let servers = Server::start(plan.case.nodes, clock);
        Arc::new(Self {
            plan,
            clock,
            servers,
        })
    }

    pub(crate) async fn run(self: Arc<Self>) -> Outcome {
        let (plan, case) = (&self.plan, self.plan.case);
        let (operator, holder) = (self.client().redsync, self.client());
        let bystander = self.take_spare_slots(&operator).await;

        let is_joined = case.event == Event::Joined;
        let first = if is_joined {
            holder.clone()
        } else {
            self.client()
        };
        let second = if is_joined || plan.waiters_share_client {
            first.clone()
        } else {
            self.client()
        };
        let callers = self.start_callers([&holder, &first, &second]);

        let watching = async {
            self.clock.until(SETTLED).await;
            let (mut at_start, mut without_prefix) = Default::default();
            if case.event == Event::Forced
                || matches!(case.option, LockOption::TokenFn | LockOption::Prefix)
            {
                at_start = self.keys(&operator).await;
            }
            if case.option == LockOption::Prefix {
                without_prefix = self.keys(&self.client_with_prefix(None).redsync).await;
            }

            self.clock.until(plan.event_at).await;
            match case.event {
                Event::Crash => holder.connections.iter().for_each(Connection::cut),
                Event::WaiterCrash => first.connections.iter().for_each(Connection::cut),
                Event::Restart => self.servers[plan.faulty_node].restart(),
                Event::Forced => force_holder(&operator, &at_start).await,
                _ if case.has_shutdown() => {
                    drop(tokio::spawn(async move { first.redsync.shutdown().await }));
                }
                _ => {}
            }
            (at_start, without_prefix)
        };
        let ((), (at_start, without_prefix), traces) =
            tokio::join!(self.cause_outage(), watching, callers.join_all());
        let mut traces: Vec<_> = traces.into_iter().flatten().collect();
        traces.sort_by_key(|trace| (trace.caller.calls_at, trace.caller.part));
        drop(bystander);

        let mut outcome = Outcome {
            plan: plan.clone(),
            traces,
            at_start,
            without_prefix,
            at_end: Keys::default(),
        };
        self.clock
            .until(outcome.all_free_from(self.clock.millis()))
            .await;
        outcome.at_end = self.keys(&operator).await;

        // A release that is still being retried would hold up the end of the runtime, in real time.
        self.clock
            .until(self.clock.millis() + 2 * plan.expiry)
            .await;
        outcome
    }

    /// Takes all slots of a semaphore but one, so that each kind admits one caller at a time.
    async fn take_spare_slots(&self, client: &Redsync) -> Option<Permit> {
        let case = self.plan.case;
        let slots = case
            .slots()
            .filter(|slots| *slots > 1 && case.kind != Kind::Many)?;
        let semaphore = client.semaphore(NAME, slots);
        Some(
            semaphore
                .acquire_many(slots - 1)
                .await
                .expect("all slots are free"),
        )
    }

    fn start_callers(self: &Arc<Self>, clients: [&Client; 3]) -> JoinSet<Vec<Trace>> {
        let run_caller = |caller: &Caller| {
            let client = clients[caller.role as usize].redsync.clone();
            Arc::clone(self).run_caller(client, *caller)
        };

        let mut tasks = JoinSet::new();
        if let (Event::Joined, [a, b, c]) = (self.plan.case.event, &self.plan.callers[..]) {
            let (a, b, c) = (run_caller(a), run_caller(b), run_caller(c));
            tasks.spawn(async { <[Trace; 3]>::from(tokio::join!(a, b, c)).into() });
        } else {
            for call in self.plan.callers.iter().map(run_caller) {
                tasks.spawn(async { vec![call.await] });
            }
        }
        tasks
    }

    async fn run_caller(self: Arc<Self>, client: Redsync, caller: Caller) -> Trace {
        let (plan, clock) = (&self.plan, self.clock);
        let (began, ended) = (OnceLock::new(), OnceLock::new());
        let work = async {
            let now = *began.get_or_init(|| clock.millis());
            let _end = RecordOnDrop(clock, &ended);
            clock.until(now + caller.work_time).await;
        };

        let on_lost_calls = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&on_lost_calls);
        let options = calls::options(plan, caller)
            .on_lost(move |_| _ = count.fetch_add(1, Ordering::Relaxed));

        clock.until(caller.calls_at).await;
        let mut call = Box::pin(calls::call(&client, plan, caller, options, work));
        let mut polling_resumes = pin!(clock.until(caller.unpolled_until));
        let called = poll_fn(move |context| {
            if plan.unpolled_period(&caller).contains(&clock.millis()) {
                ready!(polling_resumes.as_mut().poll(context));
            }
            call.as_mut().poll(context)
        });

        let result = tokio::select! {
            biased;
            () = clock.until(caller.cancelled_at) => Err(ErrorKind::Cancelled),
            called = called => match called {
                Ok(done) => done.ok_or(ErrorKind::Taken),
                Err(error) => Err(error.kind()),
            },
        };
        Trace {
            caller,
            work_period: began
                .get()
                .zip(ended.get())
                .map(|(began, ended)| *began..*ended),
            returned_at: clock.millis(),
            result,
            on_lost_calls,
        }
    }

    async fn cause_outage(&self) {
        let Some(down) = &self.plan.down else { return };
        let servers = match self.plan.outage() {
            Some(_) => &self.servers[..self.servers.len() / 2 + 1],
            None => &self.servers[self.plan.faulty_node..=self.plan.faulty_node],
        };
        for (time, is_down) in [(down.start, true), (down.end, false)] {
            self.clock.until(time).await;
            for server in servers {
                server.set_down(is_down);
            }
        }
    }

    async fn keys(&self, client: &Redsync) -> Keys {
        let case = self.plan.case;
        let door = LockName::new(NAME).expect("it is a name");
        let slot_name = |slot| {
            door.slot(slot)
                .expect("the name is short")
                .as_str()
                .to_owned()
        };
        let names: Vec<_> = match case.kind {
            Kind::LockAll => (0..=PARTS).map(part_name).collect(),
            _ => (0..case.slots().unwrap_or(0))
                .map(slot_name)
                .chain([NAME.to_owned()])
                .collect(),
        };

        let inspect = |name: String| {
            let client = client.clone();
            async move {
                (
                    client.inspect(&name).await.expect("the name is valid"),
                    name,
                )
            }
        };
        let mut keys = Keys::default();
        for (lock, name) in JoinSet::from_iter(names.into_iter().map(inspect))
            .join_all()
            .await
        {
            let holder = lock.readers().pop().or(lock.holder());
            keys.leases.extend(holder.map(|holder| (name, holder)));
            keys.waiting += lock.waiting();
        }
        keys.leases.sort_by(|(a, _), (b, _)| a.cmp(b));
        keys
    }

    fn client(&self) -> Client {
        self.client_with_prefix((self.plan.case.option == LockOption::Prefix).then_some("app:"))
    }

    fn client_with_prefix(&self, prefix: Option<&str>) -> Client {
        let plan = &self.plan;
        let connect = |(index, server)| {
            let is_slow = plan.case.event == Event::SlowNode && index == plan.faulty_node;
            let delay = if is_slow { plan.slow_delay } else { 0 };
            Connection::new(
                server,
                &Route {
                    delay: Arc::new(move |_| delay),
                    has_pushes: true,
                },
            )
        };
        let connections: Vec<_> = self.servers.iter().enumerate().map(connect).collect();

        let mut builder = Redsync::builder()
            .nodes(connections.clone())
            .clock(self.clock)
            .expiry(millis(plan.expiry));
        if let Some(prefix) = prefix {
            builder = builder.prefix(prefix);
        }
        if plan.case.loses_all_data() {
            // On a single server, it is off by default.
            builder = builder.restart_guard(true);
        }
        Client {
            redsync: builder.build().expect("the settings are valid"),
            connections,
        }
    }
}

impl Keys {
    /// Returns the leases of the case's holder.
    pub(crate) fn of_holder(&self) -> impl DoubleEndedIterator<Item = &(String, Holder)> {
        let label = format!("{:?}", Role::Holder);
        self.leases
            .iter()
            .filter(move |(_, holder)| holder.token().contains(&label))
    }
}

async fn force_holder(operator: &Redsync, keys: &Keys) {
    for (name, holder) in keys.of_holder().rev() {
        let forced = operator.mutex(name).force_unlock(holder).await;
        forced.expect("the holder has not changed");
    }
}

/// Records when the work ends, also if it is dropped.
struct RecordOnDrop<'a>(SimulatedClock, &'a OnceLock<Millis>);

impl Drop for RecordOnDrop<'_> {
    fn drop(&mut self) {
        self.1.get_or_init(|| self.0.millis());
    }
}
