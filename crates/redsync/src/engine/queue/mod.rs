//! Waits in the nodes' queues (protocol §7).
//!
//! Each waiting caller has a [`waiter::Waiter`], and the waiters of this process for one lock share a
//! [`Queue`]. Its [`Heartbeat`] task renews their queue entries when the protocol's [`Timetable`]
//! says so. It also sends yields: a waiter that has leases on only a minority of the nodes gives
//! them back, so that a split vote cannot block everyone. Replies and pushed grants are recorded in
//! each waiter's [`TokenState`], and the caller is woken once it has a majority or must start over.

mod heartbeat;
pub(crate) mod node_clocks;
mod overload;
pub(super) mod visit;
pub(crate) mod waiter;
pub(crate) mod waiters;

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::Notify;

use self::heartbeat::{Heartbeat, Reply, Request};
use crate::engine::Engine;
use crate::engine::acquire::Vote;
use crate::engine::lock_order::{MANY_TOKENS, Ordered};
use crate::engine::queue::overload::Load;
use crate::engine::queue::waiters::Waiters;
use crate::engine::state::TokenState;
use crate::error::NodeError;
use crate::events;
use crate::node::{Entered, Grant, Holder, Place, Placed, Uptime};
use crate::protocol::leases::{NextMove, Push, RequestNumber};
use crate::protocol::overload::LoadMonitor;
use crate::protocol::timetable::{CLOCK_MARGIN, Timetable};
use crate::protocol::{Fence, Instant, LockName, Ticket, Token};
use crate::runtime::scheduler::Scheduler;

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
        let uptime = if handle.state.config.settings.quarantine_rule.is_guard() {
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
        } = vote;
        let index = request.index;
        let answers = request.parts.iter().zip(&entered.places);

        let mut withheld_votes = Vec::new();
        for ((entry, number), placed) in answers.clone() {
            let state = &entry.waiter.state;
            match *placed {
                Placed::Queued(_) => {
                    let mut inner = state.lock();
                    inner.leases.queued(index, *number, now);
                    inner.proposes_the_time |= entered.held_back_for.is_some();
                }
                Placed::Granted(fence) => {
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
                if let Some(time) = entered.held_back_for {
                    timetable.ask_by(&entry.token, index, now + time);
                }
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

        let withheld_refusal = request.parts.first().and_then(|(entry, _)| {
            let state = &entry.waiter.state;
            state.withheld_refusal(index, &entered.holder, uptime, entry.sent)
        });

        let view = &mut self.views.lock()[index];
        view.holder = Some(entered.holder);
        view.poll_interval = entered.ask_within;
        let is_uptime_unknown = withheld_votes
            .iter()
            .any(|(_, withheld)| matches!(withheld, NodeError::Withheld { wait: None, .. }));
        if !is_uptime_unknown {
            view.failing = None;
            view.withheld = withheld_refusal.map(|error| (error, now));
        }

        for (entry, withheld) in withheld_votes {
            // The caller logs why it waits. If the fault is permanent, it must also check that a
            // quorum is still possible.
            entry.waiter.changed.notify_one();
            view.record_failure(withheld, entry.sent, now);
        }
    }

    fn handle_failure(&self, request: &Request, error: NodeError, sent: Instant, now: Instant) {
        let index = request.index;
        let parts = &request.parts;
        for (entry, number) in parts {
            let state = &entry.waiter.state;
            state.failed(index, *number, &error);
            // The waiter may miss a whole quarantine, and no other node has the counter.
            state.lock().proposes_the_time |= state.engine.nodes.len() == 1;
        }

        let needs_remedy = error.remedy().is_some();
        self.views.lock()[index].record_failure(error, sent, now);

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
    /// Why a lease that it granted does not count yet, and when that was found.
    withheld: Option<(NodeError, Instant)>,
    /// How often the first waiter must poll, if the node cannot push.
    poll_interval: Option<Duration>,
}

impl NodeView {
    const fn is_known(&self) -> bool {
        self.holder.is_some() || self.failing.is_some() || self.withheld.is_some()
    }

    /// Returns why the node does not vote. A quarantine has only the time that is left by `now`.
    fn failure(&self, now: Instant) -> Option<NodeError> {
        let (mut error, found) = self.failing.clone().or_else(|| self.withheld.clone())?;
        if let NodeError::Withheld {
            wait: Some(wait), ..
        } = &mut error
        {
            *wait = wait.saturating_sub(now.saturating_since(found));
        }
        Some(error)
    }

    /// Records why the node did not vote. A node whose uptime is never known counts as failing.
    fn record_failure(&mut self, error: NodeError, sent: Instant, now: Instant) {
        match error {
            NodeError::Withheld { wait: Some(_), .. } => self.withheld = Some((error, now)),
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
            let (engine, proposes_the_time) = (&self.engine, self.lock().proposes_the_time);
            if proposes_the_time {
                self.propose(engine.node_clocks.time(&engine.clock, engine.clock.now()));
            }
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
        let now = self.engine.clock.now();
        let quarantine = (!self.needs_confirmation(index, grant, now))
            .then(|| self.quarantine_of(index, self.config.settings.quarantine_rule, uptime));
        self.lock()
            .leases
            .pushed(index, grant.round.into(), grant.fence, quarantine, now)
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
