//! Waits in the nodes' queues (protocol §7).
//!
//! Each waiting caller has a [`Waiter`], and the waiters of this process for one lock share a
//! [`Queue`]. Its [`Heartbeat`] task renews their queue entries when the protocol's [`Timetable`]
//! says so. It also sends yields: a waiter that has leases on only a minority of the nodes gives
//! them back, so that a split vote cannot block everyone. Replies and pushed grants are recorded in
//! each waiter's [`TokenState`], and the caller is woken once it has a majority or must start over.

mod heartbeat;
pub(crate) mod node_clocks;
mod overload;
pub(super) mod visit;
pub(crate) mod waiters;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::Notify;

use self::heartbeat::{Heartbeat, Reply, Request};
use crate::engine::Engine;
use crate::engine::acquire::Vote;
use crate::engine::broadcast::Count;
use crate::engine::lock_order::{MANY_TOKENS, Ordered};
use crate::engine::queue::overload::Load;
use crate::engine::queue::visit::Visit;
use crate::engine::queue::waiters::Waiters;
use crate::engine::state::TokenState;
use crate::error::{Error, NodeError, Operation};
use crate::events::{self, RequestKind};
use crate::node::{Entered, Grant, Holder, Place, Placed, Remedy, Uptime};
use crate::protocol::leases::{NextMove, Push, RequestNumber};
use crate::protocol::overload::{Caller, Departure, LoadMonitor};
use crate::protocol::timetable::{Asked, CLOCK_MARGIN, Timetable};
use crate::protocol::{Fence, Instant, LockName, Ticket, Token};
use crate::runtime::scheduler::Scheduler;
use crate::wait::WaitLimit;

/// One caller's handle on its queue entries. Dropping it stops their renewal; releasing the token
/// removes them from the nodes.
pub(crate) struct Waiter {
    queue: Arc<Queue>,
    entry: Asked<Arc<WaiterHandle>>,
    /// When the call began.
    arrived: Instant,
    /// True if the caller got the lock. The queue then remembers the token; see
    /// [`acquired`](Self::acquired).
    has_acquired: bool,
}

impl Waiter {
    /// Adds a caller to `queue`. The ticket is a timestamp that determines its position.
    pub(super) fn join(
        queue: &Arc<Queue>,
        state: &Arc<TokenState>,
        ticket: Ticket,
        drawn_at: Instant,
    ) -> Self {
        let token = &state.config.claim.token;
        let now = state.engine.clock.now();
        let handle = Arc::new(WaiterHandle {
            state: Arc::clone(state),
            changed: Notify::new(),
        });

        let entry = queue.timetable.lock().join(
            handle,
            token,
            (ticket, drawn_at),
            state.refresh_interval(),
            now,
        );
        queue.scheduler.wake_at(now + state.refresh_interval());

        Self {
            queue: Arc::clone(queue),
            entry,
            arrived: drawn_at,
            has_acquired: false,
        }
    }

    /// Records why nodes refused the caller's attempt before it joined the queue. `began` is the
    /// start of that attempt.
    pub(crate) fn record_refusal(&self, error: &Error, began: Instant) {
        let engine = &self.entry.waiter.state.engine;
        let timeout = self.entry.waiter.state.config.timing.timeout;
        for error in error.nodes() {
            let Some(index) = engine.node_index(error) else {
                continue;
            };

            match error {
                NodeError::Taken { holder, .. } => {
                    self.queue.views.lock()[index]
                        .holder
                        .get_or_insert_with(|| holder.clone());
                }
                NodeError::Withheld { wait, .. } => {
                    self.queue.views.lock()[index].record_failure(error.clone(), began);
                    if let Some(wait) = *wait {
                        let at = engine.clock.now() + wait + CLOCK_MARGIN;
                        self.queue
                            .timetable
                            .lock()
                            .ask_by(&self.entry.token, index, at);
                    }
                }
                // The time for which the attempt was patient is a part of the outage.
                NodeError::Timeout { after, .. } if *after > timeout => {
                    let since = engine.clock.now() - after.saturating_sub(timeout);
                    self.queue.views.lock()[index].record_failure(error.clone(), since);
                }
                // The request to enter the queue will show whether the node still fails.
                _ => {}
            }
        }
    }

    /// Prepares the requests that enter the nodes' queues. The caller polls them itself, because
    /// the heartbeat task may be busy.
    pub(crate) fn first_requests(&self) -> FirstRequests {
        let state = &self.entry.waiter.state;
        let engine = &state.engine;
        let nodes = state.lock().leases.missing();
        let number = state.register_enter(&nodes);

        let prepare = |index| -> (usize, PendingReply) {
            let parts = vec![(self.entry.clone(), number)];
            let request = Request::new(engine, index, RequestKind::Enter, parts);
            let reply = Arc::clone(&self.queue).await_reply(Arc::clone(engine), request);
            (index, Box::pin(reply))
        };
        let pending = nodes.into_iter().map(prepare).collect();

        FirstRequests {
            state: Arc::clone(state),
            number,
            pending,
            were_sent: false,
        }
    }

    /// Makes sure that the heartbeat task runs. Returns false if there is no runtime for it.
    pub(crate) fn ensure_running(&self) -> bool {
        self.queue.ensure_running(&self.entry.waiter.state.engine)
    }

    /// Completes when the caller's [next move](NextMove) may have changed.
    pub(crate) async fn changed(&self) {
        self.entry.waiter.changed.notified().await;
    }

    /// Returns when the caller must check its state again. Fails if too many nodes have faults that
    /// waiting cannot fix, or if a wait without a limit has had no quorum for too long.
    pub(crate) fn next_check(&self, began: Instant, now: Instant) -> Result<Instant, Error> {
        let state = &self.entry.waiter.state;
        if state.is_valid() {
            // A majority has granted, and only the reply to a yield is outstanding. It wakes the
            // caller.
            return Ok(now + state.refresh_interval());
        }

        let outage = state.config.settings.outage_limit;
        let (remedy, outage_began) = {
            let views = self.queue.views.lock();
            let failures = views.iter().filter_map(|view| view.failing.as_ref());
            let remedies = failures.filter_map(|(error, _)| error.remedy());
            (
                Remedy::of_too_many(remedies, state.engine.quorum),
                outage_began(&views, &state.engine, outage),
            )
        };
        if remedy.is_some() {
            return Err(self.error(began, now));
        }

        let outage_began =
            outage_began.filter(|_| state.config.settings.limit == WaitLimit::Unbounded);
        match outage_began.map(|outage_began| outage_began.max(began) + outage) {
            Some(end) if end < now => Err(self.error(began, now)),
            Some(end) => Ok((end + CLOCK_MARGIN).min(now + state.refresh_interval())),
            None => Ok(now + state.refresh_interval()),
        }
    }

    /// Returns when the caller should leave the queue early, if the lock is overloaded.
    /// `has_returned` is true if it has already left and rejoined once.
    pub(crate) fn departure(
        &self,
        deadline: Option<Instant>,
        has_returned: bool,
        now: Instant,
    ) -> Option<Departure> {
        let state = &self.entry.waiter.state;
        let caller = Caller {
            ticket: self.ticket(),
            arrived: self.arrived,
            deadline,
            needs_another_lock: state.config.settings.role.needs_another_lock(),
            has_returned,
        };

        let engine = &state.engine;
        let round_trip = engine.node_clocks.slowest_round_trip(engine.fast_nodes());
        self.queue.load.departure(&caller, round_trip, now)
    }

    /// Records that the caller has the lock.
    ///
    /// SAFETY RULE (protocol §7): the client remembers the token while the guard lives. Otherwise a
    /// delayed push would make it release a held lock.
    pub(crate) fn acquired(mut self) {
        self.has_acquired = true;
    }

    /// Returns the caller's ticket. It changes if the client finds that its clock is wrong.
    pub(crate) fn ticket(&self) -> Ticket {
        let timetable = self.queue.timetable.lock();
        let entry = timetable.get(&self.entry.token);
        entry.map_or(self.entry.ticket, |(_, ticket)| ticket)
    }

    /// Returns true if each node has replied or failed, and the grant of one does not count yet.
    pub(crate) fn has_withheld_grant(&self) -> bool {
        let views = self.queue.views.lock();
        views.iter().any(|view| view.withheld.is_some()) && views.iter().all(NodeView::is_known)
    }

    /// Builds the error for a wait that has failed, from each node's last known state.
    pub(crate) fn error(&self, began: Instant, now: Instant) -> Error {
        let state = &self.entry.waiter.state;
        let engine = &state.engine;
        let claim = &state.config.claim;
        let mut count = Count::new(Operation::Lock, engine.quorum);
        let mut nodes = Vec::new();
        let waited = now.saturating_since(began);

        let views = self.queue.views.lock();
        for (index, view) in views.iter().enumerate() {
            let node = || engine.node_name(index);
            let failure = view
                .failing
                .as_ref()
                .map(|(error, _)| error)
                .or(view.withheld.as_ref());
            let vote = match (failure, &view.holder) {
                (Some(error), _) => Err(error.clone()),
                _ if state.is_granted_on(index) => Ok(()),
                (None, Some(holder)) => Err(NodeError::taken(node(), holder.clone())),
                (None, None) => Err(NodeError::timeout(node(), waited)),
            };
            nodes.extend(vote.as_ref().err().cloned());
            count.add(vote);
        }
        drop(views);

        // The fallback is for a majority of grants that do not count yet.
        let taken = Error::taken(claim.name.clone(), Operation::Lock, nodes);
        count.result(&claim.name).err().unwrap_or(taken)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let state = &self.entry.waiter.state;
        let now = state.engine.clock.now();
        if self.has_acquired {
            self.queue.timetable.lock().leave(&self.entry.token, now);
        } else {
            self.queue.forget(&self.entry.token, now);
        }

        // Report this wait to the overload detector, unless a node's grants were ignored, as after
        // a restart. Such a wait says nothing about load.
        let views = &self.queue.views;
        let is_withheld = views.lock().iter().any(|view| view.withheld.is_some());
        if state.config.settings.role.shows_load() && !is_withheld {
            let outcome = if self.has_acquired {
                Visit::Served
            } else {
                Visit::GaveUp
            };
            state.record_queue_visit(&self.queue, self.arrived, outcome);
        }
    }
}

/// Returns when one more node began to fail than the quorum tolerates, if so many fail.
fn outage_began(views: &[NodeView], engine: &Engine, outage_limit: Duration) -> Option<Instant> {
    let mut failing_since = Vec::new();
    for (view, lateness) in views.iter().zip(&engine.lateness) {
        if let Some((_, since)) = view.failing {
            // A late reply ends a node's outage. It may come from another shard, so it puts the
            // failure off by one expiry at most.
            let last_late = lateness.last_late_request();
            failing_since.push(last_late.clamp(since, since + outage_limit));
        }
    }
    failing_since.sort_unstable();
    failing_since.get(engine.quorum.tolerated()).copied()
}

/// The caller's requests to enter the queue, one to each node that has not granted the lease. When
/// this is dropped, a background task waits for the outstanding replies.
pub(crate) struct FirstRequests {
    state: Arc<TokenState>,
    number: RequestNumber,
    pending: Vec<(usize, PendingReply)>,
    were_sent: bool,
}

impl FirstRequests {
    /// Completes when a node has replied. Never completes once all have.
    pub(crate) async fn next(&mut self) {
        self.were_sent = true;
        next_reply(&mut self.pending).await;
    }

    /// Completes when node `index` has replied or timed out.
    pub(crate) async fn wait_for_node(&mut self, index: usize) {
        while self.were_sent && self.pending.iter().any(|(other, _)| *other == index) {
            self.next().await;
        }
    }
}

impl Drop for FirstRequests {
    fn drop(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        if !self.were_sent {
            for (index, _) in &pending {
                self.state.lock().leases.not_applied(*index, self.number);
            }
            return;
        }

        if !pending.is_empty() {
            let engine = &self.state.engine;
            let rest = async move {
                while !pending.is_empty() {
                    next_reply(&mut pending).await;
                }
            };
            // Urgent if the nodes have yet to agree on a fence, because the replies carry their
            // counters.
            if self.state.needs_fence() {
                engine.tasks.run_cold(rest);
            } else {
                engine.finish_soon(rest);
            }
        }
    }
}

/// Polls all requests until at least one completes, and removes those that did. Never completes if
/// there are none.
async fn next_reply(pending: &mut Vec<(usize, PendingReply)>) {
    poll_fn(|context| {
        let before = pending.len();
        pending.retain_mut(|(_, reply)| reply.as_mut().poll(context).is_pending());
        if pending.len() < before {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

type PendingReply = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The callers of this process that wait for one lock.
pub(super) struct Queue {
    timetable: Ordered<Timetable<Arc<WaiterHandle>>, MANY_TOKENS>,
    /// The last known state of each node.
    views: Ordered<Box<[NodeView]>, MANY_TOKENS>,
    pub(super) load: Load,
    scheduler: Scheduler,
    /// The owner of this queue, which removes it when the heartbeat task ends.
    waiters: Weak<Waiters>,
    name: LockName,
}

impl Queue {
    pub(super) fn new(waiters: &Arc<Waiters>, name: &LockName) -> Self {
        let nodes = waiters.engine.nodes.len();
        Self {
            timetable: Ordered::new(Timetable::new(nodes)),
            views: Ordered::new((0..nodes).map(|_| NodeView::default()).collect()),
            load: Load::new(name),
            scheduler: Scheduler::new(HEARTBEAT_STALL_TIMEOUT),
            waiters: Arc::downgrade(waiters),
            name: name.clone(),
        }
    }

    /// Handles a grant that node `index` pushed. Returns false if no caller here wants it.
    pub(super) fn granted(&self, engine: &Engine, index: usize, grant: &Grant) -> bool {
        let handle = self
            .timetable
            .lock()
            .get(&grant.token)
            .map(|(handle, _)| Arc::clone(handle));
        let Some(handle) = handle else { return false };

        // This runs in a synchronous callback, so it polls only once. If the uptime is not known at
        // once, the grant stays unconfirmed until the heartbeat task has asked the node.
        let uptime = if handle.state.config.settings.restart_policy.is_guard() {
            let mut context = Context::from_waker(Waker::noop());
            let mut uptime = engine.nodes[index].uptime(&grant.name);
            match uptime.as_mut().poll(&mut context) {
                Poll::Ready(Ok(uptime)) => uptime,
                Poll::Ready(Err(_)) | Poll::Pending => Uptime::Unknown,
            }
        } else {
            Uptime::Unbroken
        };

        match handle.state.pushed(index, grant, uptime) {
            Push::Counts => self.advance_waiter(engine, &handle),
            Push::EndsWithRelease => {}
            Push::Unwanted => return false,
            Push::Stale | Push::Unconfirmed => {
                let now = engine.clock.now();
                self.timetable.lock().ask_by(&grant.token, index, now);
                self.scheduler.wake_at(now);
                self.advance_waiter(engine, &handle);
            }
        }
        true
    }

    /// Updates the overload detector. If waiters must now leave early, wakes them to decide when,
    /// and the heartbeat task to schedule the report of the overload's end.
    pub(super) fn record_load(&self, now: Instant, record: impl FnOnce(&mut LoadMonitor)) {
        if self.load.update(now, record) {
            self.wake_all();
            self.scheduler.wake_at(now);
        }
    }

    /// Handles a push from node `index` which says that the lock is free.
    pub(super) fn freed(&self, index: usize, now: Instant) {
        self.timetable.lock().freed(index, now);
        self.scheduler.wake_at(now);
    }

    /// Handles a release by this client on node `index`, which may have handed the lock to another
    /// of its waiters.
    pub(super) fn released(&self, index: usize, now: Instant) {
        if self.timetable.lock().released(index, now) {
            self.scheduler.wake_at(now);
        }
    }

    /// Handles a broken connection to node `index`. The waiters renew their entries at once. They
    /// propose a fence of at least `min_fence`, because the node may have lost its counter.
    pub(super) fn interrupted(&self, index: usize, now: Instant, min_fence: Ticket) {
        for handle in &self.handles() {
            handle.state.propose(min_fence);
        }

        self.timetable.lock().interrupted(index, now);
        self.scheduler.wake_at(now);
    }

    /// Waits for the reply to `request` outside of the heartbeat task, and handles it.
    async fn await_reply(self: Arc<Self>, engine: Arc<Engine>, mut request: Request) {
        let reply = poll_fn(|context| request.poll(context)).await;
        self.handle_reply(&engine, &request, reply);
    }

    fn handle_reply(&self, engine: &Engine, request: &Request, reply: Reply) {
        let index = request.index;
        let now = engine.clock.now();
        let sent = request.parts.first().map_or(now, |(entry, _)| entry.sent);
        if cfg!(feature = "metrics") {
            events::answered(
                &*engine.nodes[index],
                request.kind,
                now.saturating_since(sent),
                reply.as_ref().err(),
            );
        }

        match reply {
            Ok(vote) => self.handle_entered(engine, request, vote, now),
            Err(error) => self.handle_failure(request, error, sent, now),
        }

        for (entry, _) in &request.parts {
            self.advance_waiter(engine, &entry.waiter);
            let state = &entry.waiter.state;
            if state.is_released() && state.is_granted_on(index) {
                // The node granted the lease after the release.
                let state = Arc::clone(state);
                engine
                    .tasks
                    .run_cold(async move { state.retry_release().await });
            }
        }
    }

    /// Records a successful reply, which says for each waiter whether it is queued or has the
    /// lease.
    fn handle_entered(
        &self,
        engine: &Engine,
        request: &Request,
        vote: Vote<Entered>,
        now: Instant,
    ) {
        let Vote {
            reply: entered,
            uptime,
            generation,
        } = vote;
        let index = request.index;
        let answers = request.parts.iter().zip(&entered.places);

        let mut withheld_votes = Vec::new();
        for ((entry, number), placed) in answers.clone() {
            let state = &entry.waiter.state;
            match *placed {
                Placed::Queued(_) => {
                    state.observe(index, generation, Some(&entered.holder));
                    state.lock().leases.queued(index, *number, now);
                }
                Placed::Granted(fence) => {
                    state.observe(index, generation, None);
                    if let Err(withheld) = state.granted(index, *number, fence, uptime, now) {
                        withheld_votes.push((entry, withheld));
                    }
                }
            }
        }

        self.update_timetable(now, |timetable| {
            for ((entry, _), placed) in answers {
                timetable.correct(&entry.token, now, |ticket, drawn_at| {
                    engine.node_clocks.correction(ticket, drawn_at)
                });
                timetable.placed(index, entry, *placed, entered.ask_within, now);
                if request.is_yield() {
                    timetable.yielded(&entry.token, matches!(placed, Placed::Granted(_)));
                }
            }
            for (entry, withheld) in &withheld_votes {
                if let NodeError::Withheld {
                    wait: Some(wait), ..
                } = withheld
                {
                    timetable.ask_by(&entry.token, index, now + *wait + CLOCK_MARGIN);
                }
            }
            timetable.answered(index, &entered.holder, now);
        });

        let view = &mut self.views.lock()[index];
        view.holder = Some(entered.holder);
        view.poll_interval = entered.ask_within;
        let is_uptime_unknown = withheld_votes
            .iter()
            .any(|(_, withheld)| matches!(withheld, NodeError::Withheld { wait: None, .. }));
        if !is_uptime_unknown {
            view.failing = None;
            view.withheld = None;
        }

        for (entry, withheld) in withheld_votes {
            // The caller logs why it waits. If the fault is permanent, it must also check that a
            // quorum is still possible.
            entry.waiter.changed.notify_one();
            view.record_failure(withheld, entry.sent);
        }
    }

    fn handle_failure(&self, request: &Request, error: NodeError, sent: Instant, now: Instant) {
        let index = request.index;
        let parts = &request.parts;
        for (entry, number) in parts {
            entry.waiter.state.failed(index, *number, &error);
        }

        let needs_remedy = error.remedy().is_some();
        self.views.lock()[index].record_failure(error, sent);

        self.update_timetable(now, |timetable| {
            timetable.failed(index, parts.iter().map(|(entry, _)| entry), now);
            if request.is_yield() {
                let in_vain = true;
                for (entry, _) in parts {
                    timetable.yielded(&entry.token, in_vain);
                }
            }
        });

        if needs_remedy {
            // This fault is permanent, so the caller must check that a quorum is still possible.
            for (entry, _) in parts {
                entry.waiter.changed.notify_one();
            }
        }
    }

    /// Call this after a reply or push for a waiter. Wakes the caller if its wait is over, and
    /// plans a yield if it has a minority of the leases.
    fn advance_waiter(&self, engine: &Engine, WaiterHandle { state, changed }: &WaiterHandle) {
        let token = &state.config.claim.token;
        let is_held = state.is_valid();
        if is_held {
            // The guard renews the leases once the caller takes the lock.
            self.timetable.lock().leave(token, engine.clock.now());
        }
        let now = engine.clock.now();
        if is_held || state.lock().leases.next_move(now) != NextMove::Wait {
            return changed.notify_one();
        }

        let has_minority = !state.lock().leases.minority(now).is_empty();
        let yield_delay = has_minority.then(|| {
            // A waiter cannot hold the lock until its yield is answered, so a slow node lengthens
            // the delay, but only if the yield would go to that node.
            let affects_delay =
                |index: &usize| !engine.is_straggler(*index) || state.is_granted_on(*index);
            engine.yield_delay_of(engine.all_nodes().filter(affects_delay))
        });
        let yields_at = self
            .timetable
            .lock()
            .schedule_yield(token, yield_delay, now);
        if let Some(at) = yields_at {
            self.scheduler.wake_at(at);
        }
    }

    /// Changes the timetable, and wakes the heartbeat task if its next deadline is now earlier.
    fn update_timetable(
        &self,
        now: Instant,
        change: impl FnOnce(&mut Timetable<Arc<WaiterHandle>>),
    ) {
        let mut timetable = self.timetable.lock();
        change(&mut timetable);
        let next = timetable.next_look(now);
        drop(timetable);

        self.scheduler.wake_at(next.unwrap_or(now));
    }

    /// Makes sure that the heartbeat task runs. Returns false if there is no runtime, or if the
    /// caller's runtime has ended.
    fn ensure_running(self: &Arc<Self>, engine: &Arc<Engine>) -> bool {
        if self.scheduler.is_running(engine.clock.now()) {
            return true;
        }

        let Some(runtime) = engine.tasks.runtime() else {
            return false;
        };
        self.scheduler.start(Heartbeat::new(self, engine), &runtime)
    }

    pub(super) fn forget(&self, token: &Token, now: Instant) {
        let removed = self.timetable.lock().forget(token, now);
        // Dropped after unlocking the timetable, because this may be the last reference to the
        // token's state.
        drop(removed);
    }

    pub(super) fn wake_all(&self) {
        for handle in &self.handles() {
            handle.changed.notify_one();
        }
    }

    /// Returns true if the queue tracks no token, neither a waiter's nor a holder's.
    pub(super) fn is_empty(&self) -> bool {
        self.timetable.lock().known().len() == 0
    }

    pub(super) fn is_contended(&self, now: Instant) -> bool {
        self.timetable.lock().is_contended(now)
    }

    pub(super) fn is_waiting(&self, token: &Token) -> bool {
        let timetable = self.timetable.lock();
        timetable
            .get(token)
            .is_some_and(|(handle, _)| !handle.state.is_valid())
    }

    pub(super) fn has_task(&self) -> bool {
        self.scheduler.has_task()
    }

    fn handles(&self) -> Vec<Arc<WaiterHandle>> {
        self.timetable.lock().known().cloned().collect()
    }
}

/// What the timetable stores for each waiter: its token's state, and the signal that wakes its
/// caller.
#[derive(Debug)]
struct WaiterHandle {
    state: Arc<TokenState>,
    changed: Notify,
}

/// One node's last known state, mostly for the error of a caller that gives up.
#[derive(Default)]
struct NodeView {
    holder: Option<Holder>,
    /// Why the node fails or its votes never count, and since when.
    failing: Option<(NodeError, Instant)>,
    /// Why a lease that it granted does not count yet.
    withheld: Option<NodeError>,
    /// How often the first waiter must poll, if the node cannot push.
    poll_interval: Option<Duration>,
}

impl NodeView {
    const fn is_known(&self) -> bool {
        self.holder.is_some() || self.failing.is_some() || self.withheld.is_some()
    }

    /// Records why the node did not vote. A node whose uptime is never known counts as failing.
    fn record_failure(&mut self, error: NodeError, sent: Instant) {
        match error {
            NodeError::Withheld { wait: Some(_), .. } => self.withheld = Some(error),
            _ => {
                let since = self.failing.take().map_or(sent, |(_, since)| since);
                self.failing = Some((error, since));
            }
        }
    }
}

impl TokenState {
    /// Registers a request to `nodes` to queue the token, or to renew its queue entry.
    pub(super) fn register_enter(&self, nodes: &[usize]) -> RequestNumber {
        let sent = self.engine.clock.now();
        self.lock().leases.enter(nodes, self.config.term(), sent)
    }

    /// Builds the queue entry for request `number`.
    pub(super) fn queue_entry(&self, ticket: Ticket, number: RequestNumber) -> Place {
        let mut claim = self.config.claim.clone();
        if let Some(proposal) = &mut claim.fence {
            proposal.fence = ticket.max(self.lock().proposed_fence).into();
        }
        Place::new(claim, ticket, number.round())
    }

    /// Raises the proposed fence to `min_fence`. The ticket may be too low if a node has lost its
    /// counter since it was drawn.
    pub(crate) fn propose(&self, min_fence: Ticket) {
        let mut inner = self.lock();
        inner.proposed_fence = inner.proposed_fence.max(min_fence);
    }

    /// Records a grant that node `index` pushed, and returns whether it counts.
    pub(super) fn pushed(&self, index: usize, grant: &Grant, uptime: Uptime) -> Push {
        if let Some(run) = self.engine.nodes[index].server_run() {
            self.observe(index, run.number, None);
        }

        let now = self.engine.clock.now();
        let uptime = (!self.needs_confirmation(index, grant, now))
            .then(|| self.effective_uptime(index, uptime));
        self.lock()
            .leases
            .pushed(index, grant.round.into(), grant.fence, uptime, now)
    }

    /// Returns true if node `index` must confirm `grant` in a reply before it counts. Other
    /// programs can publish on the client's channel.
    ///
    /// SAFETY RULE (protocol §7): a fence that is far ahead of the time counts only if it comes in
    /// the node's own reply.
    ///
    /// SAFETY RULE (protocol §10): a push does not show whether its server has lost leases. On a
    /// node that may fail over, only a reply counts, because the client checks after each reply
    /// which server is the primary.
    fn needs_confirmation(&self, index: usize, grant: &Grant, now: Instant) -> bool {
        let engine = &self.engine;
        let time = || Fence::from(engine.node_clocks.time(&engine.clock, now));
        grant.needs_confirming
            || self.must_confirm_grants(index)
            || grant
                .fence
                .is_some_and(|fence| fence.is_far_ahead_of(time()))
    }

    pub(super) fn must_confirm_grants(&self, index: usize) -> bool {
        self.config.settings.confirm_grants || self.engine.nodes[index].may_fail_over()
    }

    /// Registers a yield if the token has leases on only a minority of the nodes. Returns the nodes
    /// that the client must send it to.
    pub(super) fn yield_minority(&self) -> Option<(RequestNumber, Vec<usize>)> {
        let now = self.engine.clock.now();
        self.lock().leases.yield_minority(self.config.term(), now)
    }

    /// Records that the replies to all yields in flight are lost. Returns true if the waiter needs
    /// a new token.
    pub(super) fn yields_lost(&self) -> bool {
        let leases = &mut self.lock().leases;
        leases.yields_lost();
        leases.needs_new_token()
    }

    /// Returns the interval at which a waiter renews its queue entries.
    pub(super) fn refresh_interval(&self) -> Duration {
        self.config.timing.expiry.as_duration() / 3
    }
}

/// How late the heartbeat task may be before its runtime counts as stalled.
const HEARTBEAT_STALL_TIMEOUT: Duration = Duration::from_millis(250);
