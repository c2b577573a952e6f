//! Waits for a lock in the nodes' queues. The engine keeps the entries alive. This file decides
//! when the caller enters, starts over with a new token, or gives up.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::caller::Caller;
use crate::engine::queue::waiters::Waiters;
use crate::engine::settings::{AttemptConfig, Settings};
use crate::error::Error;
use crate::events;
use crate::lock::guard::Guard;
use crate::protocol::course::{Setback, Setbacks, Step};
use crate::protocol::overload::{Departure, LoadMonitor};
use crate::protocol::{Expiry, Instant, RequestTimeout, Ticket};
use crate::wait::TryLimit;

use super::CallSoFar;
use super::attempt::{Attempt, Failed, wait_for_releases};
use super::report::WaitWarnings;
use crate::engine::acquire::IfTaken;

/// Waits in the queue from `began` until the limit that `settings` give. With `so_far`, the caller
/// enters the queue at once. Otherwise it tries first, because most locks are free. After a setback it
/// starts over with a new token and the same ticket.
///
/// Cancel safe: if the caller drops this future, the client leaves the queue and releases what the
/// nodes may have granted.
pub(crate) async fn try_then_queue(
    waiters: &Arc<Waiters>,
    settings: &Arc<Settings>,
    so_far: Option<CallSoFar>,
    began: Instant,
    tries: &mut u32,
) -> Result<Guard, Error> {
    let engine = &waiters.engine;
    let has_tried = so_far.is_some();
    let deadline = settings.options.wait.end(began);
    let first_try = settings.options.wait.first_try(began);
    let may_be_stale = !has_tried && engine.connect_for_try(settings, first_try).await?;
    if !has_tried && engine.time_until(deadline) < settings.timeout() {
        // The wait may end before a release of this client could hand the lock over.
        Box::pin(wait_for_releases(engine, settings, first_try.end())).await;
    }

    // One reading serves the ticket and the first token.
    let wall_micros = engine.clock.wall_micros();
    let so_far = so_far.unwrap_or_else(|| CallSoFar {
        ticket: engine.node_clocks.draw(wall_micros, began),
        asking_since: began,
        refusal: None,
    });
    let mut wait = QueueWait {
        waiters,
        settings,
        ticket: so_far.ticket,
        began,
        asking_since: so_far.asking_since,
        deadline,
        setbacks: Setbacks::default(),
        warnings: WaitWarnings::default(),
        is_waiting: false,
        departure: None,
        has_returned: false,
    };

    let mut attempt;
    if has_tried {
        attempt = wait.begin_again(TryLimit::later(deadline), tries)?;
        attempt.result = so_far.refusal.map(Err);
    } else {
        attempt = wait.begin(wall_micros, wait.ticket, first_try, tries)?;
        if wait.is_worth_a_first_try() {
            attempt.request_leases().await;
        }
        if may_be_stale && attempt.has_reconnected().await {
            attempt = Box::pin(wait.repeat_first_try(attempt, tries)).await?;
        }
    }

    loop {
        let finished = match attempt.step() {
            // Boxed, to keep the future small for callers that find the lock free.
            Step::Enter => Box::pin(wait.run(attempt)).await,
            step => attempt.finish(step).await,
        };
        let failed = match finished {
            Ok(guard) => {
                wait.is_waiting = false;
                waiters.record_grant(&settings.name, began);
                return Ok(guard);
            }
            Err(failed) => failed,
        };

        if let Err(error) = Box::pin(wait.pause_or_fail(failed, *tries)).await {
            wait.record_failure();
            return Err(error);
        }

        attempt = wait
            .begin_again(TryLimit::later(deadline), tries)
            .inspect_err(|_| wait.record_failure())?;
        if !has_tried && !wait.is_contended() {
            attempt.request_leases().await;
        }
    }
}

/// The state of one caller's wait in the queue that outlives its tokens.
struct QueueWait<'a> {
    waiters: &'a Arc<Waiters>,
    settings: &'a Arc<Settings>,
    ticket: Ticket,
    began: Instant,
    /// Since when a node that has not replied counts as silent.
    asking_since: Instant,
    deadline: Option<Instant>,
    setbacks: Setbacks,
    warnings: WaitWarnings,
    /// True from the first entry into the queue until the wait has a result. A drop is then a
    /// cancellation.
    is_waiting: bool,
    /// Set when the caller leaves an overloaded queue.
    departure: Option<Departure>,
    /// True once it has returned to that queue.
    has_returned: bool,
}

impl QueueWait<'_> {
    /// Begins an attempt with a new token, which shows this time and proposes `fence`. Counts it in
    /// `tries`.
    #[inline]
    fn begin(
        &self,
        wall_micros: u64,
        fence: Ticket,
        limit: TryLimit,
        tries: &mut u32,
    ) -> Result<Attempt, Error> {
        *tries = tries.saturating_add(1);
        let engine = &self.waiters.engine;
        let mut config = self.settings.config(wall_micros, || fence)?;
        if self.is_too_short(&config) {
            config = config.with_expiry(Expiry::new(self.settings.outage_limit)?)?;
        }
        Attempt::begin(engine, config, IfTaken::Queue, limit)
    }

    /// Returns true for a semaphore's door whose expiry is too short for the nodes' late replies. It
    /// then needs the expiry of a permit.
    #[inline]
    fn is_too_short(&self, config: &AttemptConfig) -> bool {
        let expiry = config.timing.expiry.as_duration();
        expiry < self.settings.outage_limit
            && self.waiters.engine.late_round_trip() > Some(RequestTimeout::patience(expiry))
    }

    /// Begins a later attempt. It proposes the current time as the fence, because a node may have
    /// lost its counter since the ticket was drawn.
    fn begin_again(&self, limit: TryLimit, tries: &mut u32) -> Result<Attempt, Error> {
        let engine = &self.waiters.engine;
        let now = engine.enter_runtime()?;
        let fence = engine.draw_ticket(now).max(self.ticket);

        let attempt = self.begin(engine.clock.wall_micros(), fence, limit, tries)?;
        if fence != self.ticket {
            attempt.state().propose(fence);
        }
        Ok(attempt)
    }

    /// Replaces a first try that has `failed` on dead connections.
    async fn repeat_first_try(&self, failed: Attempt, tries: &mut u32) -> Result<Attempt, Error> {
        let limit = failed.limit;
        drop(failed);
        wait_for_releases(&self.waiters.engine, self.settings, limit.end()).await;
        let mut attempt = self.begin_again(limit, tries)?;
        if self.is_worth_a_first_try() {
            attempt.request_leases().await;
        }
        Ok(attempt)
    }

    /// Returns true if the caller should try before it queues. A try is wasted on a contended lock,
    /// unless the wait is too short for the queue.
    fn is_worth_a_first_try(&self) -> bool {
        !self.is_contended()
            || self.waiters.engine.time_until(self.deadline) <= self.settings.timeout()
    }

    fn is_contended(&self) -> bool {
        self.waiters
            .is_contended(&self.settings.name, || self.waiters.engine.clock.now())
    }

    /// Waits until the next attempt may begin, after one that has `failed`. Fails if
    /// there is no next attempt.
    async fn pause_or_fail(&mut self, failed: Failed, tries: u32) -> Result<(), Error> {
        let Failed { error, setback } = failed;
        let engine = &self.waiters.engine;
        if let Some(departure) = self.departure.take() {
            if let Some(returns_at) = departure.returns_at {
                self.has_returned = true;
                return engine.pause_until(returns_at).await;
            }
            // The caller has left early, but no call fails before its limit.
            if let Some(deadline) = self.deadline {
                engine.pause_until(deadline).await?;
            }
            return Err(error);
        }

        let now = engine.clock.now();
        let Some(setback) = setback else {
            return Err(error);
        };
        let Some(pause) =
            self.setbacks
                .pause_after(setback, tries, self.settings.expiry(), self.deadline, now)
        else {
            return Err(error);
        };

        if !pause.is_zero() {
            engine
                .pause_until(now + pause.min(engine.time_until(self.deadline)))
                .await?;
        }
        Ok(())
    }

    /// Records that the wait has ended with an error.
    fn record_failure(&mut self) {
        let now = self.waiters.engine.clock.now();
        let has_timed_out = self.deadline.is_some_and(|deadline| deadline <= now);
        if self.is_waiting && has_timed_out {
            let waited = now.saturating_since(self.began);
            let record = |monitor: &mut LoadMonitor| monitor.record_timeout(waited, now);
            self.waiters.record_load(&self.settings.name, now, record);
        }
        self.is_waiting = false;
    }

    /// Waits in the queue until `attempt` acquires the lock or fails.
    async fn run(&mut self, mut attempt: Attempt) -> Result<Guard, Failed> {
        attempt.limit = TryLimit::later(self.deadline);
        let mut step = match self.wait_for_step(&mut attempt).await {
            Ok(step) => step,
            // Dropping the attempt releases it in the background, if that is still possible.
            Err(error @ (Error::ShutDown | Error::Runtime { .. })) => return Err(error.into()),
            Err(error) => return Err(attempt.give_up(error).await.into()),
        };

        if let Step::Raise(_) = step {
            step = Box::pin(attempt.agree_on_fence()).await;
        }

        // Renewal starts after the last await, because the program may stop polling at any await.
        if let Step::Hold(fence) = step {
            let state = attempt.state();
            state.keep_fence(fence);
            let extending = state.extend_after_wait();
            state.engine.timeout_at(self.deadline, extending).await;
            if !state.is_valid() {
                step = Step::GiveUp(Setback::Expired);
            }
        }
        attempt.finish(step).await
    }

    /// Enters the queue, and waits until the attempt's next step is no longer [`Step::Wait`].
    async fn wait_for_step(&mut self, attempt: &mut Attempt) -> Result<Step, Error> {
        let engine = &self.waiters.engine;
        let refusal = attempt.result.take().and_then(Result::err);

        // If a try has found no quorum and used up the time, the queue cannot add to its error.
        let is_over = engine.time_until(self.deadline).is_zero();
        let is_final = |error: &&Error| error.is_permanent() || (is_over && error.is_outage());
        if let Some(error) = refusal.as_ref().filter(is_final) {
            return Err(error.clone());
        }

        let joined = engine.clock.now();
        let waiter = self.waiters.join(attempt.state(), self.ticket, self.began);

        if let Some(refusal) = refusal {
            waiter.record_refusal(&refusal, self.began);
            self.warnings.warn_of_data(&self.settings.name, &refusal);
            self.warnings.warn_of_restart(self.settings, &refusal);
        }

        self.is_waiting = true;
        let mut may_wait_for_itself = self.deadline.is_none();
        let mut first_requests = waiter.first_requests();

        loop {
            let now = engine.clock.now();
            let step = match attempt.step() {
                // As after a lost yield, the caller draws a new token and keeps its ticket.
                Step::Wait if self.is_too_short(&attempt.state().config) => {
                    Step::GiveUp(Setback::LostYield)
                }
                step => step,
            };
            if step != Step::Wait {
                self.ticket = waiter.ticket();
                if !matches!(step, Step::GiveUp(_)) {
                    waiter.acquired();
                    let role = &self.settings.role;
                    let replied =
                        role.await_needed_reply(|index| first_requests.wait_for_node(index));
                    engine.timeout_at(self.deadline, replied).await;
                }
                self.setbacks
                    .has_waited(now.saturating_since(joined), self.settings.expiry());
                return Ok(step);
            }

            // Detects a caller that holds the lock itself. Done only once and after a second,
            // because it scans all guards.
            if may_wait_for_itself && now.saturating_since(joined) >= WARNING_DELAY {
                may_wait_for_itself = false;
                let caller = Caller::waiting();
                let name = &self.settings.name;
                if engine.renewer.any(|state| state.is_held_by(caller, name)) {
                    events::waits_for_itself(name);
                }
            }

            // By now the replies have shown whether the key has a TTL.
            if !self.warnings.has_warned_of_data && now.saturating_since(joined) >= WARNING_DELAY {
                self.warnings
                    .warn_of_data(&self.settings.name, &waiter.error(self.asking_since, now));
            }

            if !self.warnings.has_warned_of_restart && waiter.has_withheld_grant() {
                self.warnings
                    .warn_of_restart(self.settings, &waiter.error(self.asking_since, now));
            }

            let mut check_at = waiter.next_check(self.asking_since, now)?;
            if !waiter.ensure_running() {
                return Err(Error::runtime(
                    "the tokio runtime that waited for the lock has shut down",
                ));
            }
            if engine.is_shut_down() {
                return Err(Error::ShutDown);
            }
            if let Some(deadline) = self.deadline.filter(|deadline| *deadline <= now) {
                // If the call is polled late, that delay is not the nodes' silence.
                return Err(waiter.error(self.asking_since, deadline));
            }

            // A caller that has joined after its tick stays, because it has had no chance yet.
            let departure = waiter.departure(self.deadline, self.has_returned, now);
            if let Some(departure) = departure.filter(|departure| joined < departure.at) {
                if departure.at <= now {
                    self.ticket = waiter.ticket();
                    self.departure = Some(departure);
                    return Err(waiter.error(self.asking_since, now));
                }
                check_at = check_at.min(departure.at);
            }

            tokio::select! {
                biased;
                () = waiter.changed() => {}
                () = first_requests.next() => {}
                () = engine.clock.sleep_until(self.deadline.map_or(check_at, |deadline| deadline.min(check_at))) => {}
            }
        }
    }
}

impl Drop for QueueWait<'_> {
    fn drop(&mut self) {
        if self.is_waiting && !self.settings.role.is_obsolete() {
            let now = self.waiters.engine.clock.now();
            let waited = now.saturating_since(self.began);
            let record = |monitor: &mut LoadMonitor| monitor.record_cancellation(waited, now);
            self.waiters.record_load(&self.settings.name, now, record);
        }
    }
}

/// How long a caller waits before it looks for a reason to warn.
const WARNING_DELAY: Duration = Duration::from_secs(1);
