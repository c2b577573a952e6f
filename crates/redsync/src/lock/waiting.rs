//! One caller's wait for a lock, from the first request until the caller holds the lock.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::background::{Waiter, Waiters};
use crate::clock::until;
use crate::error::Error;
use crate::events;
use crate::leases::{LeaseSet, RequestNumber};
use crate::lock::attempt::{Attempt, Failed};
use crate::lock::caller::Caller;
use crate::lock::guard::Guard;
use crate::protocol::course::{Setback, Step};
use crate::protocol::{Instant, Ticket};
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
    let mut wait =
        QueuedCall { waiters, settings, ticket, began, end, failures: Failures::default(), has_told: false };
    let mut is_ticket_new = !has_asked;
    loop {
        *tries = tries.saturating_add(1);
        // Later the client proposes the time for a fence, because a node may have lost its counter.
        let proposed = match std::mem::take(&mut is_ticket_new) {
            true => wait.ticket,
            false => core.tickets.draw(&core.clock, core.attend_caller()?).max(wait.ticket),
        };
        let mut attempt =
            Attempt::begin(core, settings.config(core.clock.wall_micros(), || proposed)?, true, end)?;
        if proposed != wait.ticket {
            attempt.leases().propose(proposed);
        }
        if !has_asked && !waiters.is_contended(&settings.name, || core.clock.now()) {
            attempt.ask().await;
        }
        let finished = match attempt.step() {
            // Boxed, to keep the future small for callers that find the lock free.
            Step::Enter => Box::pin(wait.in_queue(attempt)).await,
            step => attempt.finish(step).await,
        };
        let pause = match finished {
            Ok(guard) => return Ok(guard),
            Err(failed) => wait.pause_after(failed, *tries)?,
        };
        if !pause.is_zero() {
            core.clock.sleep_until(core.clock.now() + pause.min(core.time_until(end))).await;
        }
    }
}

/// What stays the same when the client draws a new token.
struct QueuedCall<'a> {
    waiters: &'a Arc<Waiters>,
    settings: &'a Settings,
    ticket: Ticket,
    began: Instant,
    end: Option<Instant>,
    failures: Failures,
    /// True if an event has said that the caller waits for restarted nodes.
    has_told: bool,
}

/// A series of locks that expired on arrival, or that got no fence.
#[derive(Default)]
struct Failures {
    since: Option<Instant>,
    /// The last pause for nodes that did not agree on a fence.
    pause: Duration,
    /// How many series a real wait has ended.
    fresh_starts: u32,
}

impl QueuedCall<'_> {
    async fn in_queue(&mut self, mut attempt: Attempt) -> Result<Guard, Failed> {
        let step = match self.wait_for_step(&mut attempt).await {
            Ok(step) => step,
            // The background releases what it can.
            Err(error @ (Error::ShutDown | Error::Runtime { .. })) => return Err((error, None)),
            Err(error) => return Err((attempt.give_up(error).await, None)),
        };
        let guard = attempt.finish(step).await?;
        until(&*self.waiters.core.clock, self.end, guard.leases.top_up()).await;
        Ok(guard)
    }

    /// Enters the queue, and waits there until the client has something else to do.
    async fn wait_for_step(&mut self, attempt: &mut Attempt) -> Result<Step, Error> {
        let (core, refusal) = (&self.waiters.core, attempt.result.take().and_then(Result::err));
        // A person has to change something, so waiting does not help.
        if let Some(error) = refusal.as_ref().filter(|error| error.remedy().is_some()) {
            return Err(error.clone());
        }
        let (joined, waiter) =
            (core.clock.now(), self.waiters.join(attempt.leases(), self.ticket, self.began));
        if let Some(refusal) = refusal {
            waiter.heard(&refusal, self.began);
            if let Some(wait) = refusal.wait_for_restarted()
                && !std::mem::replace(&mut self.has_told, true)
            {
                events::waits_for_restarted(&self.settings.name, wait, &refusal);
            }
        }
        let mut may_wait_for_itself = self.end.is_none();
        let mut first = FirstRequests::of(attempt.leases(), &waiter);
        loop {
            let (now, step) = (core.clock.now(), attempt.step());
            if step != Step::Wait {
                self.ticket = waiter.ticket().unwrap_or(self.ticket);
                if !matches!(step, Step::GiveUp(_)) {
                    waiter.acquired();
                }
                self.has_waited(now.saturating_since(joined));
                return Ok(step);
            }
            // Only once and after a while, because this looks at all guards.
            if now.saturating_since(joined) >= Duration::from_secs(1)
                && std::mem::take(&mut may_wait_for_itself)
            {
                let (caller, name) = (Caller::current(), &self.settings.name);
                if core.keeper.any(|leases| leases.is_of(caller, name)) {
                    events::waits_for_itself(name);
                }
            }
            let look_at = waiter.look_again_at(self.began, now)?;
            if !waiter.attend() {
                return Err(Error::Runtime {
                    reason: "the tokio runtime that waited for the lock has shut down".into(),
                });
            }
            if core.keeper.is_shut() {
                return Err(Error::ShutDown);
            }
            if self.end.is_some_and(|end| end <= now) {
                return Err(waiter.error(self.began, now));
            }
            tokio::select! {
                biased;
                () = waiter.changed() => {}
                () = first.next() => {}
                () = core.clock.sleep_until(self.end.map_or(look_at, |end| end.min(look_at))) => {}
            }
        }
    }

    /// Returns the pause before the next token. Fails if the caller's time is up, or if tries have failed for longer than the expiry.
    fn pause_after(&mut self, (error, setback): Failed, tries: u32) -> Result<Duration, Error> {
        let (now, failures) = (self.waiters.core.clock.now(), &mut self.failures);
        let pause = tries
            .checked_sub(QUICK_TRIES)
            .map_or(Duration::ZERO, |many| (PAUSE_LEAST * (1 << many.min(10))).min(PAUSE_MOST));
        if setback == Some(Setback::LostYield) {
            return Ok(pause);
        }
        let is_over = self.end.is_some_and(|end| end <= now)
            || now.saturating_since(*failures.since.get_or_insert(now)) > self.settings.expiry();
        match setback.filter(|_| !is_over) {
            None => Err(error),
            Some(Setback::Expired) => Ok(pause),
            // The nodes may disagree for a while.
            Some(_) => {
                failures.pause = (failures.pause * 2).clamp(PAUSE_LEAST, PAUSE_MOST);
                Ok(pause + failures.pause)
            }
        }
    }

    /// Forgets earlier failures after a real wait, [`FRESH_STARTS`] times.
    fn has_waited(&mut self, time: Duration) {
        let Failures { since, fresh_starts, .. } = self.failures;
        if time > Duration::from_secs(1).max(self.settings.expiry())
            && since.is_some()
            && fresh_starts < FRESH_STARTS
        {
            self.failures = Failures { fresh_starts: fresh_starts + 1, ..Failures::default() };
        }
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
