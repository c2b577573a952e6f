//! One caller's wait for a lock, from the first request until the caller holds the lock.

use std::sync::Arc;
use std::time::Duration;

use crate::background::Waiters;
use crate::clock::until;
use crate::error::Error;
use crate::events;
use crate::lock::attempt::{Attempt, Failed, wait_for_releases};
use crate::lock::caller::Caller;
use crate::lock::guard::Guard;
use crate::protocol::course::{Setbacks, Step};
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
    // The first request is a try, which the limit does not cut short. So a short wait is never worse than a try.
    let mut is_try = !has_asked;
    let mut may_be_stale = is_try && core.is_connected(Some(&settings.name));
    if is_try && !may_be_stale {
        Box::pin(core.connect(Some(&settings.name))).await;
        // An old connection may only have waited for its sentinels.
        may_be_stale = core.may_fail_over() && core.is_connected(Some(&settings.name));
    }
    let ticket = ticket.unwrap_or_else(|| core.tickets.draw(&core.clock, began));
    let mut wait = QueuedCall {
        waiters,
        settings,
        ticket,
        began,
        end,
        setbacks: Setbacks::default(),
        has_told: false,
        has_warned: false,
    };
    let mut is_ticket_new = !has_asked;
    loop {
        *tries = tries.saturating_add(1);
        // Later the client proposes the time for a fence, because a node may have lost its counter.
        let proposed = match std::mem::take(&mut is_ticket_new) {
            true => wait.ticket,
            false => core.tickets.draw(&core.clock, core.attend_caller()?).max(wait.ticket),
        };
        let mut attempt = Attempt::begin(
            core,
            settings.config(core.clock.wall_micros(), || proposed)?,
            true,
            end.filter(|_| !is_try),
        )?;
        if proposed != wait.ticket {
            attempt.leases().propose(proposed);
        }
        let has_time = || !is_try || core.time_until(end) > settings.timeout();
        let is_in_vain = has_asked || waiters.is_contended(&settings.name, || core.clock.now()) && has_time();
        if !is_in_vain {
            attempt.ask().await;
            if std::mem::take(&mut may_be_stale) && attempt.has_reconnected().await {
                drop(attempt);
                Box::pin(wait_for_releases(core, settings, None)).await;
                continue;
            }
        }
        (is_try, may_be_stale) = (false, false);
        let finished = match attempt.step() {
            // Boxed, to keep the future small for callers that find the lock free.
            Step::Enter => Box::pin(wait.in_queue(attempt)).await,
            step => attempt.finish(step).await,
        };
        let (error, setback) = match finished {
            Ok(guard) => return Ok(guard),
            Err(failed) => failed,
        };
        let pause_after =
            |setback| wait.setbacks.pause_after(setback, *tries, settings.expiry(), end, core.clock.now());
        let pause = setback.and_then(pause_after).ok_or(error)?;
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
    setbacks: Setbacks,
    /// True if an event has said that the caller waits for restarted nodes.
    has_told: bool,
    /// True if an event has said that the key is probably no lock.
    has_warned: bool,
}

impl QueuedCall<'_> {
    async fn in_queue(&mut self, mut attempt: Attempt) -> Result<Guard, Failed> {
        attempt.limit(self.end);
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
            self.has_warned = self.has_warned || events::waits_behind_data(&self.settings.name, &refusal);
            if let Some(wait) = refusal.wait_for_restarted()
                && !std::mem::replace(&mut self.has_told, true)
            {
                events::waits_for_restarted(&self.settings.name, wait, &refusal);
            }
        }
        let mut may_wait_for_itself = self.end.is_none();
        let mut first = waiter.first_requests();
        loop {
            let (now, step) = (core.clock.now(), attempt.step());
            if step != Step::Wait {
                self.ticket = waiter.ticket();
                if !matches!(step, Step::GiveUp(_)) {
                    waiter.acquired();
                }
                self.setbacks.has_waited(now.saturating_since(joined), self.settings.expiry());
                return Ok(step);
            }
            // Only once and after a while, because this looks at all guards.
            if now.saturating_since(joined) >= Duration::from_secs(1)
                && std::mem::take(&mut may_wait_for_itself)
            {
                let (caller, name) = (Caller::waiting(), &self.settings.name);
                if core.keeper.any(|leases| leases.is_of(caller, name)) {
                    events::waits_for_itself(name);
                }
            }
            // By now the nodes have said whether the key expires.
            if !self.has_warned && now.saturating_since(joined) >= Duration::from_secs(1) {
                self.has_warned =
                    events::waits_behind_data(&self.settings.name, &waiter.error(self.began, now));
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
}
