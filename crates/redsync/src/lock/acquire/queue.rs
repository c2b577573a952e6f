//! Acquires a lock by waiting in the nodes' queues, which is the default way to wait (protocol §7).
//!
//! 1. The caller draws a *ticket*: its time of arrival, by which every node orders its queue.
//! 2. It begins an [`Attempt`], which is all that one token does. Normally that starts with a *try*: one
//!    request for the lock to all nodes. If the lock is free, the caller has its guard now.
//! 3. Otherwise the token enters the queues. The engine keeps those entries alive, and the caller sleeps
//!    until a majority has granted the lock, or until its deadline.
//! 4. If the attempt has a [`Setback`], such as leases that have expired on their way, the caller begins
//!    another with a new token. It keeps its ticket, and so its place.
//!
//! [`try_then_queue`] runs these steps. Warnings, overload and semaphores come last in this file.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::caller::Caller;
use crate::engine::queue::waiter::Waiter;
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

/// Acquires the lock within the wait limit of `settings`, which counts from `began`. Adds each attempt to
/// `tries`.
///
/// `so_far` is set only by `lock_all` and semaphores. They have tried the lock already, so they enter the
/// queue at once.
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
    let is_single_lock = so_far.is_none();
    let deadline = settings.options.wait.end(began);
    let first_limit = settings.options.wait.first_try(began);

    let mut reuses_connections = false;
    if is_single_lock {
        reuses_connections = engine.connect_for_try(settings, first_limit).await?;
        // This client may still be releasing the lock in the background. With a very short wait limit,
        // the call would then find the lock taken, and have no time to queue.
        if engine.time_until(deadline) < settings.timeout() {
            Box::pin(wait_for_releases(engine, settings, first_limit.end())).await;
        }
    }

    // Step 1. One reading of the wall clock serves the ticket and the first token.
    let wall_micros = engine.clock.wall_micros();
    let so_far = so_far.unwrap_or_else(|| CallSoFar {
        ticket: engine.node_clocks.draw(wall_micros, began),
        asking_since: began,
        refusal: None,
    });
    let mut wait = QueueWait::new(waiters, settings, &so_far, began, deadline, tries);

    // Step 2.
    let mut attempt;
    if is_single_lock {
        // The ticket serves here only as the fence that a fenced lock proposes. The queue gets it later.
        attempt = wait.begin(wall_micros, wait.ticket, first_limit)?;
        if wait.is_worth_a_first_try() {
            attempt.request_leases().await;
        }
        // The network may have dropped the connections while they were idle.
        if reuses_connections && attempt.has_reconnected().await {
            attempt = Box::pin(wait.repeat_first_try(attempt)).await?;
        }
    } else {
        attempt = wait.begin_again(TryLimit::later(deadline))?;
        attempt.result = so_far.refusal.map(Err);
    }

    loop {
        let finished = match attempt.step() {
            // Step 3: the lock is taken, or was not tried. Boxed, to keep the future small for a free lock.
            Step::Enter => Box::pin(wait.finish_in_queue(attempt)).await,
            // The lock was free, or the attempt has failed.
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

        // Step 4.
        if let Err(error) = Box::pin(wait.pause_or_fail(failed)).await {
            wait.record_failure();
            return Err(error);
        }

        attempt = wait
            .begin_again(TryLimit::later(deadline))
            .inspect_err(|_| wait.record_failure())?;
        if is_single_lock && !wait.is_contended() {
            attempt.request_leases().await;
        }
    }
}

/// What one call keeps from each attempt to the next.
struct QueueWait<'a> {
    waiters: &'a Arc<Waiters>,
    settings: &'a Arc<Settings>,
    ticket: Ticket,
    began: Instant,
    /// When the call first asked for this lock. A node that has never replied is silent since then.
    asking_since: Instant,
    deadline: Option<Instant>,
    tries: &'a mut u32,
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

/// # Attempts
impl<'a> QueueWait<'a> {
    #[inline]
    fn new(
        waiters: &'a Arc<Waiters>,
        settings: &'a Arc<Settings>,
        so_far: &CallSoFar,
        began: Instant,
        deadline: Option<Instant>,
        tries: &'a mut u32,
    ) -> Self {
        Self {
            waiters,
            settings,
            ticket: so_far.ticket,
            began,
            asking_since: so_far.asking_since,
            deadline,
            tries,
            setbacks: Setbacks::default(),
            warnings: WaitWarnings::default(),
            is_waiting: false,
            departure: None,
            has_returned: false,
        }
    }

    /// Begins an attempt with a new token, which contains the time `wall_micros`. Only a fenced lock uses
    /// `fence`, which it proposes as its fencing token. Like a ticket, that is a time in microseconds.
    #[inline]
    fn begin(
        &mut self,
        wall_micros: u64,
        fence: Ticket,
        limit: TryLimit,
    ) -> Result<Attempt, Error> {
        *self.tries = self.tries.saturating_add(1);
        let mut config = self.settings.config(wall_micros, || fence)?;
        if self.semaphore_needs_longer_expiry(&config) {
            config = config.with_expiry(Expiry::new(self.settings.outage_limit)?)?;
        }
        Attempt::begin(&self.waiters.engine, config, IfTaken::Queue, limit)
    }

    /// Begins a later attempt. It proposes the current time as the fence, and not the ticket, because a
    /// node may have lost its fence counter since the ticket was drawn.
    fn begin_again(&mut self, limit: TryLimit) -> Result<Attempt, Error> {
        let engine = &self.waiters.engine;
        let now = engine.enter_runtime()?;
        let fence = engine.draw_ticket(now).max(self.ticket);

        let attempt = self.begin(engine.clock.wall_micros(), fence, limit)?;
        if fence != self.ticket {
            attempt.state().propose(fence);
        }
        Ok(attempt)
    }

    /// Replaces a first try that has `failed` on dead connections.
    async fn repeat_first_try(&mut self, failed: Attempt) -> Result<Attempt, Error> {
        let limit = failed.limit;
        drop(failed);
        wait_for_releases(&self.waiters.engine, self.settings, limit.end()).await;
        let mut attempt = self.begin_again(limit)?;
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

    /// Waits until the next attempt may begin, after one that has `failed`. Returns that one's error if
    /// there is no next attempt.
    async fn pause_or_fail(&mut self, failed: Failed) -> Result<(), Error> {
        let Failed { error, setback } = failed;
        if let Some(departure) = self.departure.take() {
            return self.stay_away(departure, error).await;
        }

        let engine = &self.waiters.engine;
        let now = engine.clock.now();
        let Some(setback) = setback else {
            return Err(error);
        };
        let (tries, expiry) = (*self.tries, self.settings.expiry());
        let pause = self
            .setbacks
            .pause_after(setback, tries, expiry, self.deadline, now);
        let Some(pause) = pause else {
            return Err(error);
        };

        if !pause.is_zero() {
            let pause = pause.min(engine.time_until(self.deadline));
            engine.pause_until(now + pause).await?;
        }
        Ok(())
    }
}

/// # In the queue
impl QueueWait<'_> {
    /// Waits in the queue until `attempt` acquires the lock or fails.
    async fn finish_in_queue(&mut self, mut attempt: Attempt) -> Result<Guard, Failed> {
        attempt.limit = TryLimit::later(self.deadline);
        let mut step = match self.wait_for_step(&mut attempt).await {
            Ok(step) => step,
            // Dropping the attempt releases it in the background, if that is still possible.
            Err(error @ (Error::ShutDown | Error::Runtime { .. })) => return Err(error.into()),
            Err(error) => return Err(attempt.give_up(error).await.into()),
        };

        // Only for a fenced lock, if the nodes' fence counters differ.
        if let Step::Raise(_) = step {
            step = Box::pin(attempt.agree_on_fence()).await;
        }

        // Leases from the queue may have little time left. This comes before `finish`, which starts
        // the renewals: a future that the program stops polling here must not keep the lock forever.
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
        if let Some(error) = refusal.as_ref().filter(|it| self.cannot_help_with(it)) {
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
        // The requests that enter the nodes' queues. The `select!` below sends them.
        let mut first_requests = waiter.first_requests();

        loop {
            let now = engine.clock.now();
            let waited = now.saturating_since(joined);
            let mut step = attempt.step();
            if step == Step::Wait && self.semaphore_needs_longer_expiry(&attempt.state().config) {
                step = REPLACE_TOKEN;
            }
            if step != Step::Wait {
                // The engine may have corrected the ticket by the nodes' clocks.
                self.ticket = waiter.ticket();
                if !matches!(step, Step::GiveUp(_)) {
                    waiter.acquired();
                    let role = &self.settings.role;
                    let replied =
                        role.wait_for_semaphore_node(|index| first_requests.wait_for_node(index));
                    engine.timeout_at(self.deadline, replied).await;
                }
                self.setbacks.has_waited(waited, self.settings.expiry());
                return Ok(step);
            }

            if waited >= WARNING_DELAY && take(&mut may_wait_for_itself) {
                self.warn_if_held_by_caller();
            }
            self.warn_of_replies(&waiter, waited, now);

            let mut wake_at = self.next_check(&waiter, now)?;
            if let Some(leave_at) = self.leave_if_overloaded(&waiter, joined, now)? {
                wake_at = wake_at.min(leave_at);
            }
            tokio::select! {
                biased;
                () = waiter.changed() => {}
                () = first_requests.next() => {}
                () = engine.clock.sleep_until(wake_at) => {}
            }
        }
    }

    /// Returns true if the queue cannot change the `error` of a try: it is permanent, like a wrong
    /// password, or the try has found no quorum and used up the time.
    fn cannot_help_with(&self, error: &Error) -> bool {
        let is_over = self.waiters.engine.time_until(self.deadline).is_zero();
        error.is_permanent() || (is_over && error.is_outage())
    }

    /// Returns when the caller must wake up even if no node replies. Fails if it cannot go on waiting.
    fn next_check(&self, waiter: &Waiter, now: Instant) -> Result<Instant, Error> {
        let check_at = waiter.next_check(self.asking_since, now)?;
        if !waiter.ensure_running() {
            return Err(Error::runtime(
                "the tokio runtime that waited for the lock has shut down",
            ));
        }
        if self.waiters.engine.is_shut_down() {
            return Err(Error::ShutDown);
        }

        match self.deadline {
            // The error describes the deadline and not `now`. If the call is polled late, that delay
            // is not the nodes' fault.
            Some(deadline) if deadline <= now => Err(waiter.error(self.asking_since, deadline)),
            Some(deadline) => Ok(deadline.min(check_at)),
            None => Ok(check_at),
        }
    }
}

/// # Warnings
impl QueueWait<'_> {
    /// Warns if the caller holds the lock itself. This scans all guards, so call it only once.
    fn warn_if_held_by_caller(&self) {
        let (caller, name) = (Caller::waiting(), &self.settings.name);
        let guards = &self.waiters.engine.renewer;
        if guards.any(|state| state.is_held_by(caller, name)) {
            events::waits_for_itself(name);
        }
    }

    /// Warns if the nodes' replies show that the key is no lock, or that they have just restarted.
    fn warn_of_replies(&mut self, waiter: &Waiter, waited: Duration, now: Instant) {
        let (warnings, asking_since) = (&mut self.warnings, self.asking_since);
        // After the delay, the replies have shown whether the key has a TTL.
        if !warnings.has_warned_of_data && waited >= WARNING_DELAY {
            warnings.warn_of_data(&self.settings.name, &waiter.error(asking_since, now));
        }
        if !warnings.has_warned_of_restart && waiter.has_withheld_grant() {
            warnings.warn_of_restart(self.settings, &waiter.error(asking_since, now));
        }
    }
}

/// # Overload
///
/// If callers arrive faster than a lock can serve them, grants go to waiters that have just given up. The
/// [`LoadMonitor`] detects that from their timeouts and cancellations. Waiters then leave a little before
/// their deadlines, so that the lock goes to one that stays.
impl QueueWait<'_> {
    /// Fails if the caller must leave now. Otherwise returns when it must, if the lock is overloaded.
    fn leave_if_overloaded(
        &mut self,
        waiter: &Waiter,
        joined: Instant,
        now: Instant,
    ) -> Result<Option<Instant>, Error> {
        let Some(departure) = waiter.departure(self.deadline, self.has_returned, now) else {
            return Ok(None);
        };
        // A caller that has joined after its time to leave stays, because it has had no chance yet.
        if departure.at <= joined {
            return Ok(None);
        }
        if now < departure.at {
            return Ok(Some(departure.at));
        }

        self.ticket = waiter.ticket();
        self.departure = Some(departure);
        Err(waiter.error(self.asking_since, now))
    }

    /// Waits until a caller that has left may return. If it may not, returns `error` at the deadline,
    /// because no call fails before its limit.
    async fn stay_away(&mut self, departure: Departure, error: Error) -> Result<(), Error> {
        let engine = &self.waiters.engine;
        if let Some(returns_at) = departure.returns_at {
            self.has_returned = true;
            return engine.pause_until(returns_at).await;
        }
        if let Some(deadline) = self.deadline {
            engine.pause_until(deadline).await?;
        }
        Err(error)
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
}

/// # Semaphores
///
/// A semaphore's callers queue for a lock with a shorter expiry than its permits have. `outage_limit` is
/// then the permits' expiry. For any other lock it is the lock's own, so these rules never apply.
impl QueueWait<'_> {
    /// Returns true if the nodes reply too late for that short expiry.
    #[inline]
    fn semaphore_needs_longer_expiry(&self, config: &AttemptConfig) -> bool {
        let expiry = config.timing.expiry.as_duration();
        expiry < self.settings.outage_limit
            && self.waiters.engine.late_round_trip() > Some(RequestTimeout::patience(expiry))
    }
}

/// Records a cancellation, as a sign of overload.
impl Drop for QueueWait<'_> {
    fn drop(&mut self) {
        // A semaphore's caller also leaves the queue when it has got a permit in another way.
        if self.is_waiting && !self.settings.role.is_obsolete() {
            let now = self.waiters.engine.clock.now();
            let waited = now.saturating_since(self.began);
            let record = |monitor: &mut LoadMonitor| monitor.record_cancellation(waited, now);
            self.waiters.record_load(&self.settings.name, now, record);
        }
    }
}

/// Makes the caller begin again at once, with a new token and the same ticket. The protocol has no setback
/// for a token whose expiry is too short, but this one has that effect.
const REPLACE_TOKEN: Step = Step::GiveUp(Setback::LostYield);

/// How long a caller waits before it looks for a reason to warn.
const WARNING_DELAY: Duration = Duration::from_secs(1);
