//! One caller's wait for a lock, from the first request until the caller holds the lock.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::attempt::{Unfinished, acquired, ask};
use crate::clock::until;
use crate::error::{Error, ErrorKind};
use crate::events;
use crate::guard::Guard;
use crate::leases::{Core, LeaseSet, NextMove, RequestNumber};
use crate::protocol::{Instant, Ticket};
use crate::service::{Waiter, Waiters};
use crate::settings::Settings;

/// Waits for the lock from `began` until `end`, if there is one. With a `ticket`, the caller enters the queue at once. Without
/// one, it first asks for the lock, because most locks are free.
///
/// Cancel safe: if the caller drops this future, the client leaves the queue, and passes on what nodes may have granted.
pub(crate) async fn wait_in_queue(
    waiters: &Arc<Waiters>,
    settings: &Arc<Settings>,
    ticket: Option<Ticket>,
    began: Instant,
    end: Option<Instant>,
    tries: &mut u32,
) -> Result<Guard, Error> {
    let (core, has_asked) = (&waiters.core, ticket.is_some());
    let ticket = ticket.unwrap_or_else(|| core.tickets.draw(&core.clock, began));
    let (failing_since, fresh_starts, pause, has_told) = (None, 0, Duration::ZERO, false);
    let mut wait = Wait {
        waiters,
        core,
        settings,
        has_asked,
        ticket,
        began,
        end,
        tries,
        failing_since,
        fresh_starts,
        pause,
        has_told,
    };
    loop {
        *wait.tries = wait.tries.saturating_add(1);
        if let Some(guard) = wait.with_a_token().await? {
            return Ok(guard);
        }
        // After QUICK_TRIES tokens, the client pauses before each further one.
        if let Some(many) = wait.tries.checked_sub(QUICK_TRIES) {
            let until = core.clock.now() + PAUSE_LEAST.saturating_mul(1 << many.min(10)).min(PAUSE_MOST);
            core.clock.sleep_until(end.map_or(until, |end| end.min(until))).await;
        }
    }
}

/// One caller's wait.
struct Wait<'a> {
    waiters: &'a Arc<Waiters>,
    core: &'a Arc<Core>,
    settings: &'a Arc<Settings>,
    /// True if the caller has asked for the lock already. The client then enters the queue at once.
    has_asked: bool,
    /// The caller's place in the queue. It stays the same when the client draws a new token.
    ticket: Ticket,
    began: Instant,
    end: Option<Instant>,
    /// How many tokens the client has drawn.
    tries: &'a mut u32,
    /// The pause before the next token if the nodes did not agree on a fence.
    pause: Duration,
    /// When the present series of failures began. A failure is a lock that expired on arrival, or that got no fence.
    failing_since: Option<Instant>,
    /// How often `failing_since` was reset after a real wait.
    fresh_starts: u32,
    /// True if an event has said that the caller waits for restarted nodes.
    has_told: bool,
}

impl Wait<'_> {
    /// Waits with one token. Returns `None` if the client must draw another.
    async fn with_a_token(&mut self) -> Result<Option<Guard>, Error> {
        let core = self.core;
        if core.keeper.is_shut() {
            return Err(Error::ShutDown);
        }
        // On the first try, the client proposes its ticket for the fence. Later it proposes the time, because a node may have lost its
        // counter.
        let (ticket, is_first) = (self.ticket, *self.tries == 1);
        if !is_first {
            core.enter()?;
        }
        let proposed = || {
            if is_first { ticket } else { core.tickets.draw(&core.clock, core.clock.now()).max(ticket) }
        };
        let config = self.settings.config(core.clock.wall_micros(), proposed)?;
        // Made before the client sends the first byte. If the caller then drops this future, the guard releases all leases.
        let proposal = config.claim.fence;
        let leases = LeaseSet::new(Arc::clone(core), config);
        if let Some(proposal) = proposal.filter(|_| !is_first) {
            leases.propose(Ticket::from_micros(proposal.fence.as_u64()));
        }
        let guard = Guard::new(Arc::clone(&leases));
        let mut refusal = None;
        if !self.has_asked && !self.waiters.is_contended(&self.settings.name, || core.clock.now()) {
            match ask(&leases, self.time_left()).await {
                Ok(()) => {
                    return match acquired(guard, &leases, self.time_left()).await {
                        Ok(guard) => Ok(Some(guard)),
                        Err(unfinished) => self.unfinished(unfinished).await,
                    };
                }
                Err(error) if error.kind() == ErrorKind::ValidityExhausted => {
                    guard.give_back(self.time_left()).await;
                    return self.once_more(error);
                }
                // A person has to change something, so waiting does not help. The client first releases what a minority granted.
                Err(error) if error.remedy().is_some() => {
                    guard.give_back(self.time_left()).await;
                    return Err(error);
                }
                Err(error) => {
                    self.tell_withheld(&error);
                    refusal = Some(error);
                }
            }
        }
        // Boxed, to keep the future small for callers that find the lock free.
        Box::pin(self.in_queue(guard, &leases, refusal)).await
    }

    async fn in_queue(
        &mut self,
        guard: Guard,
        leases: &Arc<LeaseSet>,
        refusal: Option<Error>,
    ) -> Result<Option<Guard>, Error> {
        let core = self.core;
        let joined = core.clock.now();
        let waiter = self.waiters.join(leases, self.ticket, self.began);
        if let Some(refusal) = refusal {
            waiter.heard(&refusal, self.began);
        }
        let mut first = FirstRequests::of(leases, &waiter);
        loop {
            let now = core.clock.now();
            match leases.next_move() {
                NextMove::Hold => {
                    self.ticket = waiter.ticket().unwrap_or(self.ticket);
                    waiter.acquired();
                    // A background task waits for the other answers, while the nodes agree on a fence.
                    drop(first);
                    self.has_waited_since(joined, now);
                    let guard = match acquired(guard, leases, self.time_left()).await {
                        Ok(guard) => guard,
                        Err(unfinished) => return self.unfinished(unfinished).await,
                    };
                    until(&*core.clock, self.end, leases.top_up()).await;
                    return Ok(Some(guard));
                }
                next @ (NextMove::StartOver | NextMove::ReplaceToken) => {
                    self.ticket = waiter.ticket().unwrap_or(self.ticket);
                    drop(waiter);
                    guard.give_back(self.time_left()).await;
                    self.has_waited_since(joined, now);
                    if next == NextMove::ReplaceToken {
                        return Ok(None);
                    }
                    let name = self.settings.name.clone();
                    let took = core.clock.now().saturating_since(self.began);
                    return self.once_more(Error::ValidityExhausted { name, took });
                }
                NextMove::Wait => {}
            }
            let look_at = match waiter.look_again_at(self.began, now) {
                Ok(look_at) => look_at,
                Err(error) => {
                    drop(waiter);
                    guard.give_back(self.time_left()).await;
                    return Err(error);
                }
            };
            if !waiter.attend() {
                // The client cannot release any more. Its leases expire.
                return Err(Error::Runtime {
                    reason: "the tokio runtime that waited for the lock has shut down".into(),
                });
            }
            if core.keeper.is_shut() {
                return Err(Error::ShutDown);
            }
            if self.end.is_some_and(|end| end <= now) {
                let error = waiter.error(self.began, now);
                drop(waiter);
                guard.give_back(self.time_left()).await;
                return Err(error);
            }
            let look_at = self.end.map_or(look_at, |end| end.min(look_at));
            tokio::select! {
                biased;
                () = waiter.changed() => {}
                () = first.next() => {}
                () = core.clock.sleep_until(look_at) => {}
            }
        }
    }

    /// Call this when the client acquired the lock but cannot return it, for example without a fence. Pauses before the next try.
    async fn unfinished(&mut self, unfinished: Unfinished) -> Result<Option<Guard>, Error> {
        match unfinished.is_final {
            true => Err(unfinished.error),
            false => {
                let again = self.once_more(unfinished.error)?;
                // The nodes may disagree for a while.
                self.pause = (self.pause * 2).clamp(PAUSE_LEAST, PAUSE_MOST);
                let until = self.core.clock.now() + self.pause;
                self.core.clock.sleep_until(self.end.map_or(until, |end| end.min(until))).await;
                Ok(again)
            }
        }
    }

    /// Returns `None` for another try. Returns `error` if the caller's time is up, or if tries have failed for longer than the expiry.
    fn once_more(&mut self, error: Error) -> Result<Option<Guard>, Error> {
        let now = self.core.clock.now();
        let since = *self.failing_since.get_or_insert(now);
        let is_over = self.end.is_some_and(|end| end <= now);
        match is_over || now.saturating_since(since) > self.settings.expiry() {
            true => Err(error),
            false => Ok(None),
        }
    }

    /// Forgets earlier failures after a real wait, [`FRESH_STARTS`] times.
    fn has_waited_since(&mut self, joined: Instant, now: Instant) {
        let is_long = now.saturating_since(joined) > Duration::from_secs(1).max(self.settings.expiry());
        if is_long && self.failing_since.is_some() && self.fresh_starts < FRESH_STARTS {
            (self.failing_since, self.pause) = (None, Duration::ZERO);
            self.fresh_starts += 1;
        }
    }

    fn tell_withheld(&mut self, error: &Error) {
        if let Some(wait) = error.wait_for_restarted()
            && !self.has_told
        {
            events::waits_for_restarted(&self.settings.name, wait, error);
            self.has_told = true;
        }
    }

    fn time_left(&self) -> Duration {
        self.end.map_or(Duration::MAX, |end| end.saturating_since(self.core.clock.now()))
    }
}

const FRESH_STARTS: u32 = 3;

/// How many tokens the client draws without a pause.
const QUICK_TRIES: u32 = 16;
const PAUSE_LEAST: Duration = Duration::from_millis(2);
const PAUSE_MOST: Duration = Duration::from_millis(250);

/// The caller's own requests for a place, one to each node that has not granted the lease. If some have no answer when this is
/// dropped, a background task waits for them.
struct FirstRequests {
    leases: Arc<LeaseSet>,
    number: RequestNumber,
    asked: Vec<(usize, Asked)>,
    were_sent: bool,
}

type Asked = Pin<Box<dyn Future<Output = ()> + Send>>;

impl FirstRequests {
    fn of(leases: &Arc<LeaseSet>, waiter: &Waiter) -> Self {
        let nodes = leases.missing();
        let asked = leases.enter(&nodes);
        let request =
            |index: usize| -> (usize, Asked) { (index, Box::pin(waiter.first_request(index, asked))) };
        let (number, _) = asked;
        let asked = nodes.into_iter().map(request).collect();
        Self { leases: Arc::clone(leases), number, asked, were_sent: false }
    }

    /// Completes when a node has answered. Never completes once all have.
    async fn next(&mut self) {
        self.were_sent = true;
        one_answered(&mut self.asked).await;
    }
}

impl Drop for FirstRequests {
    fn drop(&mut self) {
        let mut asked = std::mem::take(&mut self.asked);
        if !self.were_sent {
            asked.iter().for_each(|(index, _)| self.leases.not_applied(*index, self.number));
            return;
        }
        if !asked.is_empty() {
            let core = &self.leases.core;
            let rest = async move {
                while !asked.is_empty() {
                    one_answered(&mut asked).await;
                }
            };
            // If the client needs these answers for the fence, it handles them at once.
            core.finish(self.leases.is_to_be_fenced(), rest);
        }
    }
}

/// Polls all requests until at least one completes, and removes those that did. Never completes if there are none.
async fn one_answered(asked: &mut Vec<(usize, Asked)>) {
    poll_fn(|context| {
        let before = asked.len();
        asked.retain_mut(|(_, asked)| asked.as_mut().poll(context).is_pending());
        if asked.len() < before { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
