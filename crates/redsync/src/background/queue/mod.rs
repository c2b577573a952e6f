//! The queue of one lock, as this process sees it: which of its callers wait, and what each node said of them.
//!
//! One task per lock, the [`driver`], renews the places of all local waiters, up to 256 in one request to each node. It yields the
//! leases of minorities, and asks again when the holder's lease runs out. The listener handles pushed grants. It wakes the
//! driver only if a new request is needed.
//!
//! | file | idea |
//! |---|---|
//! | `mod` | what follows from a node's answers and pushes |
//! | `state` | who waits, and what is due when |
//! | `request` | one request to one node |
//! | `driver` | the task |
//! | `waiter` | one caller's part in it |

mod driver;
mod request;
mod state;
mod waiter;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use self::request::{Request, Returned};
use self::state::{LINGER, State, Waiting};
pub(crate) use self::waiter::Waiter;
use super::driver::Driver;
use crate::error::NodeError;
use crate::events;
use crate::leases::{Core, NextMove, Push};
use crate::node::{Entered, Grant, Placed, TimeLeft, Uptime};
use crate::protocol::{Instant, Ticket, Token};
use crate::sync::Mutex;

/// The callers of this process that wait for one lock.
pub(super) struct Queue {
    state: Mutex<State>,
    driver: Driver,
    /// Called when the driver ends.
    on_idle: Box<dyn Fn() + Send + Sync>,
}

impl Queue {
    pub(super) fn new(nodes: usize, on_idle: impl Fn() + Send + Sync + 'static) -> Self {
        let (state, driver) = (Mutex::new(State::new(nodes)), Driver::new(DRIVER_PATIENCE));
        Self { state, driver, on_idle: Box::new(on_idle) }
    }

    /// True if the queue knows no token any more.
    pub(super) fn is_deserted(&self) -> bool {
        self.state.lock().waiters.is_empty()
    }

    /// True if a caller waits, or if a node queued one within the last [`LINGER`]. The next caller then asks for a place, not for a
    /// lease.
    pub(super) fn is_contended(&self, now: Instant) -> bool {
        let state = self.state.lock();
        !state.order.is_empty() || now < state.queued_at + LINGER
    }

    pub(super) fn is_attended(&self) -> bool {
        self.driver.has_task()
    }

    pub(super) fn forget(&self, token: &Token) {
        let gone = self.state.lock().waiters.remove(token);
        // Drops the entry after unlocking the state, because this may be the last reference to the leases.
        drop(gone);
    }

    pub(super) fn wake_all(&self) {
        let waiting: Vec<Arc<Waiting>> =
            self.state.lock().waiters.values().map(|entry| Arc::clone(&entry.waiting)).collect();
        waiting.iter().for_each(|waiting| waiting.changed.notify_one());
    }

    /// Handles a grant that node `index` pushed. False if no caller here wants it.
    pub(super) fn granted(&self, core: &Core, index: usize, grant: &Grant) -> bool {
        let waiting = self.state.lock().waiters.get(&grant.token).map(|entry| Arc::clone(&entry.waiting));
        let Some(waiting) = waiting else { return false };
        // If the uptime is not available at once, the grant stays unconfirmed, and the driver asks the node.
        let uptime = match waiting.leases.config.settings.restart_guard {
            true => match core.nodes[index]
                .uptime(&grant.name)
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(Ok(uptime)) => uptime,
                Poll::Ready(Err(_)) | Poll::Pending => Uptime::Unknown,
            },
            false => Uptime::Unbroken,
        };
        match waiting.leases.pushed(index, grant, uptime) {
            Push::Counts => self.settle(core, &grant.token, &waiting),
            Push::EndsWithRelease => {}
            Push::Unwanted => return false,
            Push::Stale | Push::Unconfirmed => {
                self.plan(core.clock.now(), |state, now| state.schedule(&grant.token, index, now));
                self.settle(core, &grant.token, &waiting);
            }
        }
        true
    }

    /// Handles the push of node `index` that the lock is free. The first waiter asks for it.
    pub(super) fn freed(&self, index: usize, now: Instant) {
        self.plan(now, |state, now| state.schedule_first(index, now));
    }

    /// Handles the end of the connection to node `index`. Waiters renew their places there now, because they may have missed
    /// pushes. They propose a fence of `later` or more, because the node may have lost its counter.
    pub(super) fn interrupted(&self, index: usize, now: Instant, later: Ticket) {
        self.plan(now, |state, now| {
            state.waiters.values().for_each(|entry| entry.waiting.leases.propose(later));
            state.schedule_all(index, now);
            state.views[index].retry_at = now;
        });
    }

    /// Plans something for `at`, and wakes the driver if it would look later.
    fn plan(&self, at: Instant, plan: impl FnOnce(&mut State, Instant)) {
        let mut state = self.state.lock();
        plan(&mut state, at);
        drop(state);
        self.driver.look_by(at);
    }

    /// Does what follows for a waiter from a node's answer or push: wakes the caller if its wait is over, and plans a yield if it has
    /// a minority of the leases.
    fn settle(&self, core: &Core, token: &Token, waiting: &Waiting) {
        let leases = &waiting.leases;
        let is_held = leases.is_valid();
        if is_held || leases.next_move() != NextMove::Wait {
            if is_held {
                // The queue stops renewing here. The guard renews the leases once the caller takes the lock.
                self.state.lock().dequeue(token, core.clock.now());
            }
            waiting.changed.notify_one();
            return;
        }
        let has_minority = leases.has_minority();
        let (now, window) = (core.clock.now(), core.tickets.claim_window());
        let mut state = self.state.lock();
        let number = state.next_number();
        let Some(entry) = state.waiters.get_mut(token).filter(|entry| entry.is_in_queue) else { return };
        match (has_minority, entry.claim) {
            (true, None) => {
                let pause = (window * (1 << entry.yields.min(8))).min(leases.refresh());
                let at = now + pause.mul_f64(1.0 + jitter(token, number));
                let key = (at, number);
                entry.claim = Some(key);
                state.claims.insert(key, token.clone());
                drop(state);
                self.driver.look_by(at);
            }
            (false, Some(key)) => {
                entry.claim = None;
                state.claims.remove(&key);
            }
            (true, Some(_)) | (false, None) => {}
        }
    }

    /// Waits for the answer to `request` outside of the driver, and handles it.
    async fn hear(self: Arc<Self>, core: Arc<Core>, mut request: Request) {
        let returned = poll_fn(|context| request.poll(context)).await;
        self.answered(&core, &request, returned);
    }

    /// Handles a node's answer.
    fn answered(&self, core: &Core, request: &Request, returned: Returned) {
        let now = core.clock.now();
        let (index, asked) = (request.index, &request.asked);
        if cfg!(feature = "metrics")
            && let Some(first) = asked.first()
        {
            let took = now.saturating_since(first.sent);
            events::answered(&*core.nodes[index], request.what, took, returned.as_ref().err());
        }
        match returned {
            Ok((entered, uptime)) => {
                let answers = asked.iter().zip(&entered.places);
                let doubts = answers.map(|(asked, placed)| match *placed {
                    Placed::Granted(fence) => {
                        asked.waiting.leases.granted(index, asked.number, fence, uptime).err()
                    }
                    Placed::Queued(_) => {
                        asked.waiting.leases.queued(index, asked.number);
                        None
                    }
                });
                let doubts = doubts.collect();
                if let Some(first) = asked.first() {
                    core.tickets.answered(index, first.sent, now, entered.micros);
                }
                self.note(core, request, &entered, doubts);
            }
            Err(error) => {
                asked.iter().for_each(|asked| asked.waiting.leases.failed(index, asked.number, &error));
                let mut state = self.state.lock();
                if request.is_yielding() {
                    for asked in asked {
                        // The next claim window is longer, because the node may be away.
                        if let Some(entry) = state.waiters.get_mut(asked.token()) {
                            entry.yields = entry.yields.saturating_add(1);
                        }
                    }
                }
                let view = &mut state.views[index];
                let since = asked.first().map_or(now, |asked| asked.sent);
                let needs_remedy = error.remedy().is_some();
                view.failed(error, since);
                let pause = RETRY_LEAST.saturating_mul(1 << view.failures.min(12));
                let most =
                    asked.iter().map(|asked| asked.waiting.leases.refresh()).min().unwrap_or(RETRY_MOST);
                view.retry_at = now + pause.min(most.min(RETRY_MOST));
                let retry_at = view.retry_at;
                asked.iter().for_each(|asked| state.schedule(asked.token(), index, retry_at));
                drop(state);
                self.driver.look_by(retry_at);
                if needs_remedy {
                    // Wakes the callers, because the other nodes may be too few for a majority.
                    asked.iter().for_each(|asked| asked.waiting.changed.notify_one());
                }
            }
        }
        for asked in asked {
            self.settle(core, asked.token(), &asked.waiting);
            let leases = &asked.waiting.leases;
            if leases.is_released() && leases.is_granted_on(index) {
                // The node granted the lease after the release.
                let leases = Arc::clone(leases);
                core.tasks.run(async move { leases.retry_release().await });
            }
        }
    }

    /// Records what a node said of the queue, and plans when waiters ask it again.
    fn note(&self, core: &Core, request: &Request, entered: &Entered, doubts: Vec<Option<NodeError>>) {
        let (index, asked) = (request.index, &request.asked);
        let now = core.clock.now();
        let mut state = self.state.lock();
        // A node whose grants never count is treated like one that does not answer.
        if !doubts.iter().flatten().any(|doubt| matches!(doubt, NodeError::Withheld { wait: None, .. })) {
            state.views[index].recovered();
        }
        let mut first_of_us: Option<u64> = None;
        for ((asked, placed), doubt) in asked.iter().zip(&entered.places).zip(doubts) {
            let (token, refresh) = (asked.token(), asked.waiting.leases.refresh());
            let mut at = asked.sent + refresh.mul_f64(1.0 - jitter(token, state.keys) / 10.0);
            if let Placed::Queued(position) = *placed {
                state.queued_at = now;
                first_of_us = Some(first_of_us.map_or(position, |first| first.min(position)));
                if let Some(within) = entered.ask_within {
                    at = at.min(now + within * u32::try_from(position.clamp(1, 20)).unwrap_or(1));
                }
            }
            if let Some(doubt) = doubt {
                if let NodeError::Withheld { wait: Some(wait), .. } = doubt {
                    at = at.min(now + wait + CLOCK_MARGIN);
                }
                state.views[index].unconfirmed(doubt, asked.sent);
            }
            if request.is_yielding()
                && let Some(entry) = state.waiters.get_mut(token)
            {
                entry.yields = if matches!(placed, Placed::Granted(_)) { entry.yields + 1 } else { 0 };
            }
            // Keeps an earlier renewal that was planned while the request was in flight.
            let planned = state.waiters.get(token).and_then(|entry| entry.due[index]).map(|(at, _)| at);
            state.schedule(token, index, planned.map_or(at, |planned| planned.min(at)));
            let entry = state.waiters.get(token).filter(|entry| entry.is_in_queue);
            let correction = entry.and_then(|entry| core.tickets.correction(entry.ticket, entry.drawn));
            if let Some(corrected) = correction {
                state.exchange(token, corrected);
                (0..state.views.len()).for_each(|index| state.schedule(token, index, now));
            }
        }
        let has_first =
            state.order.first().is_some_and(|(_, first)| asked.iter().any(|asked| asked.token() == first));
        let is_ours =
            |state: &State| state.waiters.keys().any(|token| token.as_str() == entered.holder.token());
        let is_foreign = entered.holder.owner().is_none() && !is_ours(&state);
        let view = &mut state.views[index];
        view.retry_at = now;
        if let Some(position) = first_of_us {
            let is_closer = view.position == 0 || position < view.position;
            if has_first || is_closer {
                view.position = position;
            }
        }
        if let TimeLeft::For(left) = entered.holder.time_left() {
            // Waiters 1 and 2 in the node's queue ask when the lease ends, because waiter 1 may be gone (protocol §7). Each
            // later position asks 20 ms after the one before.
            let behind = u32::try_from(view.position.saturating_sub(2).min(100)).unwrap_or(100);
            view.look_at = Some(now + left + CLOCK_MARGIN + STAGGER * behind);
        } else {
            view.look_at = None;
        }
        if is_foreign {
            // The holder uses another library, which hands nothing over. So our first waiter polls.
            let behind = u32::try_from(view.position.saturating_sub(1).min(50)).unwrap_or(50);
            let soon = now + FOREIGN + STAGGER * behind;
            view.look_at = Some(view.look_at.map_or(soon, |at| at.min(soon)));
        }
        view.holder = Some(entered.holder.clone());
        let next = state.next_look(now);
        drop(state);
        self.driver.look_by(next);
    }
}

/// Returns a share between 0 and 1 that depends only on the token and `salt`. So a simulation can repeat its schedule.
fn jitter(token: &Token, salt: u64) -> f64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64 ^ salt.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for byte in token.as_str().bytes().take(16) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    (hash >> 11) as f64 / (1_u64 << 53) as f64
}

/// How long after the holder's lease ends the first waiter asks: clocks are not exact to the millisecond.
const CLOCK_MARGIN: Duration = Duration::from_millis(3);

/// The delay between one waiter's request and the next, from the third waiter on.
const STAGGER: Duration = Duration::from_millis(20);

/// How often the first waiter polls while the holder uses another library.
const FOREIGN: Duration = Duration::from_millis(80);

/// Half of the first pause after a failure. The pause doubles with each further failure.
const RETRY_LEAST: Duration = Duration::from_millis(10);
const RETRY_MOST: Duration = Duration::from_secs(1);

/// How late the driver may be before its runtime counts as stalled.
const DRIVER_PATIENCE: Duration = Duration::from_millis(250);
