//! Implements the task that sends a [`Queue`]'s requests. It renews the queue entries of all
//! waiters in one batch for each node, sends their yields, and passes each reply back to the queue.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::{Queue, WaiterHandle};
use crate::clock::Clock;
use crate::engine::Engine;
use crate::engine::acquire::Vote;
use crate::engine::broadcast::uptime_if;
use crate::engine::patience::{Patience, TimedOut};
use crate::engine::request_timer::RequestTimer;
use crate::error::NodeError;
use crate::events::RequestKind;
use crate::node::overdue::Overdue;
use crate::node::{Answer, Entered, NodeFault, Place, Placed};
use crate::protocol::Instant;
use crate::protocol::leases::RequestNumber;
use crate::protocol::timetable::{Asked, LINGER};
use crate::runtime::cold::Cold;
use crate::runtime::scheduler::{Job, Scheduler};

/// The task that renews the queue entries of one lock and sends its yields.
pub(super) struct Heartbeat {
    queue: Arc<Queue>,
    engine: Arc<Engine>,
    /// The requests in flight.
    sent: Vec<Request>,
    /// When the first waiter next polls under overload.
    next_poll: Instant,
}

impl Heartbeat {
    pub(super) fn new(queue: &Arc<Queue>, engine: &Arc<Engine>) -> Self {
        Self {
            queue: Arc::clone(queue),
            engine: Arc::clone(engine),
            sent: Vec::new(),
            next_poll: Instant::default(),
        }
    }

    /// Lets the first waiter poll the nodes that cannot push. Returns when it does so next, if
    /// there are any.
    ///
    /// Normally, the further back a waiter entered the queue, the less often it polls. But under
    /// overload, most of the waiters ahead of it leave, so its turn comes much sooner than
    /// expected.
    fn poll_under_overload(&mut self, now: Instant) -> Option<Instant> {
        let views = self.queue.views.lock();
        let intervals: Vec<_> = views.iter().map(|view| view.poll_interval).collect();
        drop(views);
        let shortest = intervals.iter().flatten().min()?;

        if self.next_poll <= now {
            self.next_poll = now + *shortest;
            for (index, interval) in intervals.iter().enumerate() {
                if interval.is_some() {
                    self.queue.timetable.lock().freed(index, now);
                }
            }
        }
        Some(self.next_poll)
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<(Request, Reply)> {
        for at in 0..self.sent.len() {
            if let Poll::Ready(reply) = self.sent[at].poll(context) {
                return Poll::Ready((self.sent.swap_remove(at), reply));
            }
        }
        Poll::Pending
    }

    /// Allows the next batch of renewals to the node of `request`. Each node has only one batch in
    /// flight.
    fn reopen_node(&self, request: &Request) {
        if !request.is_yield() {
            self.queue.timetable.lock().reopen(request.index);
        }
    }
}

impl Job for Heartbeat {
    fn scheduler(&self) -> &Scheduler {
        &self.queue.scheduler
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.engine.clock
    }

    fn run_due(&mut self, now: Instant) -> Option<Instant> {
        let overload_ends_at = self.queue.load.check_for_end(now);
        let next_poll = overload_ends_at.and_then(|_| self.poll_under_overload(now));

        let mut timetable = self.queue.timetable.lock();
        for index in self.engine.all_nodes() {
            let parts = timetable.due_places(index, now).into_iter().map(|entry| {
                let number = entry.waiter.state.register_enter(&[index]);
                (entry, number)
            });
            if parts.len() > 0 {
                let request =
                    Request::new(&self.engine, index, RequestKind::Enter, parts.collect());
                self.sent.push(request);
            }
        }

        while let Some(entry) = timetable.due_yield(now) {
            let Some((number, minority)) = entry.waiter.state.yield_minority() else {
                continue;
            };
            let request = |index| {
                let parts = vec![(entry.clone(), number)];
                Request::new(&self.engine, index, RequestKind::Yield, parts)
            };
            self.sent.extend(minority.into_iter().map(request));
        }

        // Even after all waiters have left, the task stays for outstanding replies and until an
        // overload ends.
        let next = timetable
            .next_look(now)
            .or((!self.sent.is_empty()).then(|| now + LINGER));
        next.into_iter()
            .chain(overload_ends_at)
            .chain(next_poll)
            .min()
    }

    async fn wait_for_event(&mut self) {
        let (request, reply) = poll_fn(|context| self.poll_reply(context)).await;
        self.reopen_node(&request);
        self.queue.handle_reply(&self.engine, &request, reply);
    }

    fn take_over(&mut self, now: Instant) {
        // The replies to the previous task's requests may never be handled, so all entries are
        // renewed at once.
        for index in self.engine.all_nodes() {
            let mut timetable = self.queue.timetable.lock();
            timetable.reopen(index);
            timetable.interrupted(index, now);
        }

        for handle in &self.queue.handles() {
            if handle.state.yields_lost() {
                handle.changed.notify_one();
            }
        }
    }

    fn abandon(&mut self) {
        // A waiter in another runtime restarts the task there when it wakes.
        self.queue.wake_all();
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        // Another task may have taken over while requests were in flight. They finish in the
        // background, so that they do not hold it up.
        for request in std::mem::take(&mut self.sent) {
            self.reopen_node(&request);
            let reply = Arc::clone(&self.queue).await_reply(Arc::clone(&self.engine), request);
            self.engine.tasks.run_cold(reply);
        }

        self.queue.scheduler.wake_at(self.engine.clock.now());
        if let Some(waiters) = self.queue.waiters.upgrade() {
            waiters.close(&self.queue.name);
        }
    }
}

/// A request in flight to one node: a batch of queue entries, or one yield.
pub(super) struct Request {
    pub(super) index: usize,
    pub(super) kind: RequestKind,
    pub(super) parts: Vec<Part>,
    engine: Arc<Engine>,
    sent: Instant,
    timeout: Duration,
    patience: Patience,
    stage: Stage,
}

enum Stage {
    /// Within its timeout.
    Open(Answer<'static, Vote<Entered>>, RequestTimer),
    /// After its timeout, on a node that answers late.
    Overdue(Cold<'static, Reply>),
    Answered,
}

impl Request {
    pub(super) fn new(
        engine: &Arc<Engine>,
        index: usize,
        kind: RequestKind,
        parts: Vec<Part>,
    ) -> Self {
        let place = |(entry, number): &Part| {
            let state = &entry.waiter.state;
            let mut place = state.queue_entry(entry.ticket, *number);
            place.claim.purpose = state.purpose_in_queue(index, entry.was_queued);
            place
        };
        let places: Vec<Place> = parts.iter().map(place).collect();

        let mut configs = parts.iter().map(|(entry, _)| &entry.waiter.state.config);
        let timeouts = configs.clone().map(|config| config.timing.timeout);
        let timeout = timeouts.max().unwrap_or_default();
        let expiries = configs.clone().map(|config| config.settings.chosen_expiry);
        let patience = Patience::of(expiries.max().unwrap_or_default());
        let has_restart_guard = configs.any(|config| config.settings.quarantine_rule.is_guard());

        let node = Arc::clone(&engine.nodes[index]);
        let client = engine.client.clone();
        let first = parts.first().map(|(entry, _)| entry.clone());
        let answer = Box::pin(async move {
            let entered = match kind {
                RequestKind::Yield => node.yield_lease(&client, &places[0]).await?,
                _ => node.enter(&client, &places).await?,
            };
            if entered.places.len() != places.len() {
                return Err(NodeFault::nonsense(
                    "the node's reply has the wrong number of queue entries",
                ));
            }

            let has_granted = entered
                .places
                .iter()
                .any(|placed| matches!(placed, Placed::Granted(_)));
            let name = &places[0].claim.name;
            let needs_uptime = has_restart_guard
                && (has_granted
                    || entered.held_back_for.is_some()
                    || first.is_some_and(|entry| {
                        let state = &entry.waiter.state;
                        state.is_other_candidate(&entered.holder, entry.sent)
                    }));
            let uptime = uptime_if(needs_uptime, &*node, name).await?;
            Ok(Vote {
                reply: entered,
                uptime,
            })
        });

        Self {
            index,
            kind,
            parts,
            engine: Arc::clone(engine),
            sent: engine.clock.now(),
            timeout,
            patience,
            stage: Stage::Open(answer, RequestTimer::default()),
        }
    }

    pub(super) const fn is_yield(&self) -> bool {
        matches!(self.kind, RequestKind::Yield)
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Reply> {
        let reply = match &mut self.stage {
            Stage::Open(answer, timer) => match answer.as_mut().poll(context) {
                Poll::Ready(reply) => self.record_timely(reply),
                Poll::Pending => {
                    ready!(timer.poll(&*self.engine.clock, self.sent + self.timeout, context));
                    let (goes_on, report) = Overdue::with_report(|| self.wait_longer());
                    if goes_on {
                        return self.poll(context);
                    }
                    let node = self.engine.node_name(self.index);
                    let error = NodeError::timeout(self.index, node, self.timeout);
                    Err(error.awaiting_replicas(report.awaits_replicas))
                }
            },
            Stage::Overdue(rest) => ready!(rest.as_mut().poll(context)),
            Stage::Answered => return Poll::Pending,
        };
        self.stage = Stage::Answered;
        Poll::Ready(reply)
    }

    fn record_timely(&self, reply: Result<Vote<Entered>, NodeFault>) -> Reply {
        let (engine, index, sent) = (&self.engine, self.index, self.sent);
        let vote = reply.map_err(|source| {
            engine.record_failure(index);
            NodeError::failed(engine.node_name(index), source)
        })?;

        let now = engine.clock.now();
        engine
            .node_clocks
            .record_reply(index, sent, now, vote.reply.micros);
        engine.record_reply(index, sent, now.saturating_since(sent), self.timeout);
        Ok(vote)
    }

    /// Handles the timeout. Returns true if the request goes on, because its node answers late.
    #[cold]
    fn wait_longer(&mut self) -> bool {
        self.engine.record_failure(self.index);
        let Stage::Open(reply, _) = std::mem::replace(&mut self.stage, Stage::Answered) else {
            return false;
        };
        let (index, sent) = (self.index, self.sent);
        let request = TimedOut { index, sent, reply };
        let rest = self.engine.wait_longer(request, self.kind, self.patience);
        rest.map(|rest| self.stage = Stage::Overdue(rest)).is_some()
    }
}

/// Records a lost reply if the runtime ends first. A waiter whose yield is lost is woken, because
/// it needs a new token.
impl Drop for Request {
    fn drop(&mut self) {
        if matches!(self.stage, Stage::Answered) {
            return;
        }

        for (entry, number) in &self.parts {
            entry.waiter.state.lock().leases.lost(self.index, *number);
            if self.is_yield() {
                entry.waiter.changed.notify_one();
            }
        }
    }
}

/// One waiter's entry in a request, and the number under which its token registered the request.
type Part = (Asked<Arc<WaiterHandle>>, RequestNumber);

/// A node's reply, with its uptime.
pub(super) type Reply = Result<Vote<Entered>, NodeError>;
