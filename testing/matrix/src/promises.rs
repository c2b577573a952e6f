//! Checks the outcome of one test case against the guarantees ("promises") of the manual.
//!
//! In each case a holder has the lock, two waiters arrive (`Role::First` and `Role::Second`), and
//! then an event happens, such as a crash. The [`Outcome`] contains the `plan`, which is the case
//! with its durations, and a [`Trace`] for each caller: when it worked under the lock, and what its
//! call returned. Each check runs once for each trace. Where the manual states an exception to a
//! promise, the check asks [`Outcome::allows`] whether it applies to this case.
//!
//! Times are simulated milliseconds since the start. [`SOON`] and [`EARLY`] are the tolerances for
//! being late and early, and `NEVER..NEVER` is the window of something that must not happen.
//!
//! The checks come first. The methods below them compute the expected times.

use std::ops::Range;
use std::sync::atomic::Ordering;

use redsync::ErrorKind;
use redsync_simulation::rules::{EARLY, Ending, SOON, Terms};
use redsync_simulation::{Millis, ensure};

use crate::calls::OWN_TOKEN;
use crate::case::{Event, Kind, LockOption, PARTS, WaitMode};
use crate::exceptions::{self as except, Exception};
use crate::plan::{NEVER, Role};
use crate::runner::{Outcome, Trace};

pub(crate) const PROMISES: [(&str, Check); 9] = [
    ("holders exclude each other", holders_exclude_each_other),
    ("options take effect", options_take_effect),
    ("work keeps its lock", work_keeps_its_lock),
    ("waiters start promptly", waiters_start_promptly),
    ("waiters keep their order", waiters_keep_their_order),
    ("limits are kept", limits_are_kept),
    ("a shutdown ends the wait", a_shutdown_ends_the_wait),
    ("errors tell the truth", errors_tell_the_truth),
    ("nothing is left", nothing_is_left),
];

/// Checks one promise for one caller. The error describes the violation.
type Check = fn(&Outcome, &Trace) -> Result<(), String>;

/// How much earlier than its work a lease may begin.
const GRANT_TIME: Millis = 5;

/// Work never overlaps a rival's work. A `once` job runs unless another waiter has completed it.
fn holders_exclude_each_other(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let began = trace.wait_end();
    for hold in outcome.earlier_rival_holds(trace) {
        ensure!(
            began >= hold.work_until,
            "began at {began}, beside work until {}",
            hold.work_until
        );
    }

    if outcome.plan.case.kind == Kind::Once && trace.is_waiter() && trace.result.is_ok() {
        let has_finished =
            |other: &Trace| other.work_period.as_ref().is_some_and(|it| it.end <= began);
        let is_done = outcome
            .rivals(trace)
            .any(|it| it.is_waiter() && it.result.is_ok() && has_finished(it));
        ensure!(
            is_done || trace.work_period.is_some(),
            "skipped a job that was due"
        );
        ensure!(!is_done || trace.work_period.is_none(), "repeated the job");
    }
    Ok(())
}

/// Minimum holds and lock delays keep the next caller out, `on_lost` is called once for a loss, and
/// a custom token or prefix appears on the nodes.
fn options_take_effect(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let began = trace.wait_end() + outcome.grant_time();
    for Hold { earliest_end, .. } in outcome.earlier_rival_holds(trace) {
        ensure!(
            began >= earliest_end,
            "began at {began}, but the lock is closed until {earliest_end}"
        );
    }

    let calls = trace.on_lost_calls.load(Ordering::Relaxed);
    ensure!(
        calls == u32::from(trace.is_lost()),
        "got {calls} calls of `on_lost`"
    );

    if !trace.is_waiter() && trace.caller.part.is_none() {
        let token = outcome
            .at_start
            .of_holder()
            .next()
            .map(|(_, holder)| holder.token());
        let shows_option = match outcome.plan.case.option {
            LockOption::TokenFn => token.is_some_and(|token| token.contains(OWN_TOKEN)),
            LockOption::Prefix => token.is_some() && outcome.without_prefix.leases.is_empty(),
            _ => true,
        };
        ensure!(shows_option, "does not show its option on the nodes");
    }
    Ok(())
}

/// A lock is lost only through its maximum hold time or the event, and the work then stops in time.
fn work_keeps_its_lock(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let Some(work_period) = &trace.work_period else {
        return Ok(());
    };
    let (plan, at, expiry) = (&outcome.plan, outcome.plan.event_at, outcome.plan.expiry);

    let by_cap = outcome
        .terms(trace)
        .capped_between(work_period.start)
        .unwrap_or(NEVER..NEVER);
    let loses_lease = plan.case.event == Event::Forced || plan.case.loses_all_data();
    let by_event = match plan.case.event {
        _ if trace.is_waiter() => NEVER..NEVER,
        Event::Crash | Event::LongOutage => at + expiry / 2..at + expiry,
        _ if loses_lease && outcome.allows(&except::FORCING_GOES_UNNOTICED) => at..NEVER,
        _ if loses_lease => at..at + expiry / 3 + SOON,
        _ => NEVER..NEVER,
    };

    let (earliest, latest) = (
        by_cap.start.min(by_event.start),
        by_cap.end.min(by_event.end),
    );
    ensure!(
        !trace.is_lost() || work_period.end >= earliest,
        "lost its lock at {}",
        work_period.end
    );
    ensure!(
        work_period.end <= latest,
        "worked until {}, but its lock ends by {latest}",
        work_period.end
    );
    Ok(())
}

/// A caller waits only briefly while nothing blocks it.
fn waiters_start_promptly(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let end = trace.wait_end();
    let mut blocked_periods = outcome.blocked_periods(trace);
    blocked_periods.retain(|period| period.start <= end);
    blocked_periods.push(end..end);
    blocked_periods.sort_by_key(|period| period.start);

    let mut max_start_delay = outcome.max_start_delay();
    if outcome.allows(&except::SPLIT_VOTES_NEED_THE_SLOW_NODE) {
        max_start_delay += outcome.plan.slow_delay * 2;
    }

    let mut free_since = trace.caller.calls_at;
    for Range { start, end } in blocked_periods {
        ensure!(
            start <= free_since + max_start_delay,
            "waited beside a free lock from {free_since} to {start}"
        );
        free_since = free_since.max(end);
    }
    Ok(())
}

/// No rival that called later gets the lock while this caller still waits.
fn waiters_keep_their_order(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let has_no_order = outcome.allows(&except::POLLING_HAS_NO_ORDER)
        || outcome.allows(&except::BARGING_HAS_NO_ORDER)
        || outcome.allows(&except::FREE_LOCKS_HAVE_NO_ORDER)
        || outcome.allows(&except::CLOSE_ARRIVALS_HAVE_NO_ORDER)
        || outcome.allows(&except::OUTAGES_REORDER_COLLECTING_CALLS)
            && outcome.plan.outage().is_some()
        || outcome.may_have_lost_turn(trace);
    let overtakes = |other: &Trace| {
        let is_served_first = other
            .work_period
            .as_ref()
            .is_some_and(|it| it.start < trace.wait_end());
        other.caller.calls_at > trace.caller.calls_at && is_served_first
    };
    ensure!(
        has_no_order || !outcome.rivals(trace).any(overtakes),
        "was overtaken by a later caller"
    );
    Ok(())
}

/// A caller gives up neither before nor after its wait limit.
fn limits_are_kept(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let (end, give_up_window) = (trace.wait_end(), outcome.give_up_window(trace));
    let latest = give_up_window.end.max(trace.caller.unpolled_until + SOON);
    ensure!(
        end <= latest && end < NEVER,
        "still waited at {end}; it must give up by {latest}"
    );

    let gave_up = match trace.failure() {
        Some(ErrorKind::Cancelled) => end < trace.caller.cancelled_at,
        Some(ErrorKind::NoQuorum) => !outcome.allows(&except::RESTARTS_LEAVE_JOBS_IN_DOUBT),
        Some(ErrorKind::Taken | ErrorKind::ValidityExhausted) => true,
        _ => false,
    };
    ensure!(
        !gave_up || end >= give_up_window.start,
        "gave up at {end}, before {}",
        give_up_window.start
    );
    Ok(())
}

fn a_shutdown_ends_the_wait(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let (end, failure) = (trace.wait_end(), trace.failure());
    let is_prompt = end <= outcome.plan.event_at + SOON && failure == Some(ErrorKind::ShutDown);
    ensure!(
        is_prompt || !outcome.waits_during_shutdown(trace),
        "ended at {end}, with {failure:?}"
    );
    Ok(())
}

/// The kind of error matches what was happening when the call failed.
fn errors_tell_the_truth(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    let (plan, end, max_start_delay) = (&outcome.plan, trace.wait_end(), outcome.max_start_delay());
    let is_refused = outcome.allows(&except::SEMAPHORES_DO_NOT_POLL) && trace.is_waiter();
    let Some(kind) = trace.failure() else {
        ensure!(!is_refused, "was not refused");
        return Ok(());
    };

    let is_near = |time: &Range<Millis>| {
        time.start <= end + max_start_delay && end <= time.end + max_start_delay
    };
    let is_surely_down = plan
        .outage()
        .is_some_and(|it| it.start + max_start_delay < end && end < it.end);
    let is_justified = match kind {
        ErrorKind::Invalid => is_refused,
        ErrorKind::ShutDown => outcome.waits_during_shutdown(trace),
        ErrorKind::Cancelled => {
            end >= trace.caller.cancelled_at || plan.case.wait_mode == WaitMode::Unless
        }
        ErrorKind::Taken => {
            outcome.blocked_periods(trace).iter().any(is_near)
                && !is_surely_down
                && plan.case.wait_mode != WaitMode::Unless
        }
        ErrorKind::NoQuorum => {
            let lacks_votes = plan
                .outage()
                .iter()
                .chain(&outcome.quarantine())
                .any(is_near);
            (lacks_votes && !outcome.campaigns_again(trace))
                || outcome.allows(&except::RESTARTS_LEAVE_JOBS_IN_DOUBT)
        }
        ErrorKind::ValidityExhausted => outcome.may_have_lost_turn(trace),
        ErrorKind::WouldDeadlock => {
            let is_beside_guard = outcome.rivals(trace).any(|other| !other.caller.uses_run);
            let has_waited = end >= trace.caller.calls_at + plan.expiry;
            let is_blocked = outcome.allows(&except::GUARDS_BLOCK_THEIR_TASK) && is_beside_guard
                || outcome.allows(&except::SIBLINGS_BLOCK_FOR_AN_EXPIRY) && has_waited;
            is_blocked && plan.limit.is_none()
        }
        _ => false,
    };
    ensure!(is_justified, "got {kind:?} at {end}");
    Ok(())
}

/// No lease or queue entry remains on the nodes at the end.
fn nothing_is_left(outcome: &Outcome, trace: &Trace) -> Result<(), String> {
    // This is about the whole case, so it is checked for only one caller.
    if trace.caller.role == Role::Second {
        let (leases, waiting) = (outcome.at_end.leases.len(), outcome.at_end.waiting);
        let may_linger =
            outcome.allows(&except::DEAD_WAITERS_LINGER) || outcome.plan.down.is_some();
        ensure!(leases == 0, "has returned, and {leases} leases are left");
        ensure!(
            waiting == 0 || may_linger,
            "has returned, and {waiting} waiters are left"
        );
    }
    Ok(())
}

/// The period in which one caller keeps its rivals out.
struct Hold {
    from: Millis,
    work_until: Millis,
    /// The earliest time at which the lock may be free, given the minimum hold and the lock delay.
    earliest_end: Millis,
    /// The time by which the lock must be free.
    latest_end: Millis,
}

impl Outcome {
    /// Returns the time by which all leases must have ended. Call it once all callers have
    /// returned.
    pub(crate) fn all_free_from(&self, now: Millis) -> Millis {
        let plan = &self.plan;
        let blocked_periods = self
            .traces
            .iter()
            .flat_map(|trace| self.blocked_periods(trace));
        let holds = self.traces.iter().filter_map(|trace| self.hold_of(trace));
        let after_outage = plan
            .down
            .as_ref()
            .map(|down| down.end + plan.expiry + plan.lock_delay);
        let ends = blocked_periods
            .map(|it| it.end)
            .chain(holds.map(|it| it.latest_end))
            .chain(after_outage);
        let slow_node = if plan.case.event == Event::SlowNode {
            plan.slow_delay * 6
        } else {
            0
        };
        ends.fold(now, Millis::max) + SOON + slow_node
    }

    /// Returns true if this documented exception applies to the case.
    fn allows(&self, exception: &Exception) -> bool {
        exception.applies_to(self.plan.case)
    }

    /// Returns the callers that must not hold the lock at the same time as this one.
    fn rivals(&self, trace: &Trace) -> impl Iterator<Item = &Trace> {
        let case = self.plan.case;
        // An extra client holds all slots but one. If it loses them, both waiters fit.
        let has_room = matches!(case.kind, Kind::Slots3 | Kind::Slots16)
            && (case.event == Event::LongOutage || case.loses_all_data());
        let waiters_share = case.kind == Kind::Reader || has_room;
        self.traces.iter().filter(move |other| {
            other.caller.role != trace.caller.role
                && !(waiters_share && other.is_waiter() && trace.is_waiter())
        })
    }

    /// Returns the options of this caller that decide how long its lock lasts.
    fn terms(&self, trace: &Trace) -> Terms {
        let mut terms = self.plan.terms();
        if trace.caller.part.is_some() {
            (terms.cap, terms.at_least) = (None, 0);
        }
        if self.allows(&except::JOBS_HAVE_NO_MINIMUM_HOLD) {
            terms.at_least = 0;
        }
        terms
    }

    /// Returns this caller's hold, or `None` if it never began to work.
    fn hold_of(&self, trace: &Trace) -> Option<Hold> {
        let (plan, Range { start: from, end }) = (&self.plan, trace.work_period.clone()?);
        if self.allows(&except::FORCING_ADMITS_A_RIVAL) && !trace.is_waiter() {
            let at = plan.event_at;
            return Some(Hold {
                from,
                work_until: at,
                earliest_end: at,
                latest_end: at,
            });
        }

        let ending = match trace.result {
            Err(ErrorKind::Lost) => Ending::Lost,
            Err(_) => Ending::Cancelled,
            Ok(()) => Ending::Released,
        };
        let earliest_end = self.terms(trace).closed_until(&(from..end), ending);
        let ends_in_outage = plan
            .outage()
            .is_some_and(|it| (it.start..=it.end).contains(&end));
        let margin = match ending {
            // The drift allowance: the holder stops before its lease ends.
            Ending::Lost => plan.expiry / 100,
            Ending::Cancelled if plan.lock_delay > 0 => 0,
            _ if ends_in_outage && self.allows(&except::UNLOCK_GIVES_UP_IN_AN_OUTAGE) => {
                plan.expiry + plan.lock_delay
            }
            _ => 0,
        };
        Some(Hold {
            from,
            work_until: end,
            earliest_end,
            latest_end: earliest_end + margin,
        })
    }

    /// Returns the rivals' holds that began no later than this caller's work. Empty if it never
    /// worked.
    fn earlier_rival_holds(&self, trace: &Trace) -> impl Iterator<Item = Hold> {
        let holds = self.rivals(trace).filter_map(|other| self.hold_of(other));
        holds.filter(|hold| {
            trace
                .work_period
                .as_ref()
                .is_some_and(|it| hold.from <= it.start)
        })
    }

    /// Returns the periods in which this caller cannot expect to get the lock.
    fn blocked_periods(&self, trace: &Trace) -> Vec<Range<Millis>> {
        let plan = &self.plan;
        let holds = self.rivals(trace).filter_map(|other| self.hold_of(other));
        let mut blocked_periods: Vec<_> = holds.map(|it| it.from..it.latest_end).collect();
        // After an outage, a client may take a second to try again.
        blocked_periods.extend(plan.outage().map(|it| it.start..it.end + 1_000));
        blocked_periods.extend(self.quarantine());
        if let Some(unpolled_period) =
            Some(plan.unpolled_period(&trace.caller)).filter(|it| !it.is_empty())
        {
            let retry_delay = if self.campaigns_again(trace) {
                1_000
            } else {
                0
            };
            blocked_periods.push(unpolled_period.start..unpolled_period.end + retry_delay);
        }
        if self.allows(&except::RESTARTS_LEAVE_JOBS_IN_DOUBT) && trace.failure().is_some() {
            blocked_periods.push(plan.event_at..trace.returned_at);
        }

        if self.allows(&except::CRASHES_DELAY_OTHERS) && trace.caller.role == Role::Second {
            // The first waiter's turn comes when the holder's lock ends.
            let turn = self.hold_of(&self.traces[0]).map_or(0, |it| it.latest_end);
            let expiries = if self.allows(&except::IGNORED_CALLS_KEEP_THEIR_LOCKS) {
                2
            } else {
                1
            };
            let lapse = turn + plan.expiry * expiries + plan.lock_delay;
            let returns = match plan.case.event {
                Event::PolledLate => self.traces[1].caller.unpolled_until,
                _ => NEVER,
            };
            blocked_periods.push(plan.event_at..lapse.min(returns));
        }
        blocked_periods
    }

    /// Returns the period after a restart in which the only node does not vote, because it may have
    /// forgotten a lease.
    fn quarantine(&self) -> Option<Range<Millis>> {
        let plan = &self.plan;
        let quarantine = plan.event_at..plan.event_at + plan.terms().quarantine();
        self.allows(&except::LOCKS_PAUSE_AFTER_A_RESTART)
            .then_some(quarantine)
    }

    /// Returns the window in which this caller must give up if it does not get the lock.
    fn give_up_window(&self, trace: &Trace) -> Range<Millis> {
        let (plan, called) = (&self.plan, trace.caller.calls_at);
        if !trace.is_waiter() {
            return NEVER..NEVER;
        }

        let mut by_limit = plan.limit.map_or(NEVER..NEVER, |limit| {
            (called + limit).saturating_sub(EARLY)..called + limit + self.max_response_time()
        });
        if self.campaigns_again(trace) {
            return by_limit.start..NEVER;
        }
        if self.allows(&except::EACH_NAME_HAS_ITS_TRIES) {
            by_limit.end += plan.limit.unwrap_or(0) * u64::from(PARTS);
        }
        if plan.case.wait_mode == WaitMode::Tries {
            // No tries are used up while the node has just restarted, or the call is not polled.
            let breaks = self
                .quarantine()
                .into_iter()
                .chain([plan.unpolled_period(&trace.caller)]);
            by_limit.end += breaks
                .filter(|it| !it.is_empty())
                .map(|it| it.end - it.start + plan.retry_delay)
                .sum::<Millis>();
        }

        // A wait without a limit of its own ends after an outage of one expiry.
        let has_own_limit = plan.limit.is_some() && plan.case.wait_mode != WaitMode::Unless;
        let outage = plan
            .outage()
            .filter(|it| !has_own_limit && it.end > it.start + plan.expiry);
        let Some(outage) = outage else {
            return by_limit;
        };
        let earliest = outage.start + plan.expiry;
        let mut latest = earliest + self.max_start_delay() + plan.retry_delay;
        if self.allows(&except::OUTAGES_COUNT_TWICE) {
            let may_outlast = outage.end < latest + plan.expiry;
            latest = if may_outlast {
                NEVER
            } else {
                latest + plan.expiry
            };
        }
        by_limit.start.min(earliest - EARLY)..by_limit.end.min(latest)
    }

    /// Returns true if `trace` is a call of `lead` that may start over, with a new limit.
    fn campaigns_again(&self, trace: &Trace) -> bool {
        let is_disturbed = self.plan.outage().is_some()
            || self.quarantine().is_some()
            || self.may_have_lost_turn(trace);
        self.allows(&except::LEAD_OUTLASTS_AN_OUTAGE) && trace.caller.uses_run && is_disturbed
    }

    fn waits_during_shutdown(&self, trace: &Trace) -> bool {
        let is_waiting = trace.wait_end() >= self.plan.event_at;
        self.plan.case.has_shutdown() && trace.caller.role == Role::First && is_waiting
    }

    /// Returns true if the call was not polled for so long that its grant may have expired. For a
    /// semaphore, what expires is its place at the front of the queue, after 3 s.
    fn may_have_lost_turn(&self, trace: &Trace) -> bool {
        let lasts = self.plan.case.slots().map_or(self.plan.expiry, |_| 3_000);
        self.allows(&except::IGNORED_CALLS_LOSE_THEIR_TURN)
            && trace.caller.unpolled_until > self.plan.event_at + lasts / 2
    }

    /// Returns how long a waiter may take to notice a free lock.
    fn max_start_delay(&self) -> Millis {
        self.max_response_time()
            + if self.plan.case.polls() {
                self.plan.retry_delay
            } else {
                0
            }
    }

    /// Returns how long the requests of one attempt may take.
    fn max_response_time(&self) -> Millis {
        // A caller that polls asks for one name after the other.
        let requests = if self.plan.case.kind == Kind::LockAll {
            2 * PARTS
        } else {
            6
        };
        SOON + self.wait_for_slow_node() * u64::from(requests)
    }

    fn grant_time(&self) -> Millis {
        GRANT_TIME + self.wait_for_slow_node()
    }

    fn wait_for_slow_node(&self) -> Millis {
        match self.allows(&except::CALLS_WAIT_FOR_ALL_NODES) {
            true => self.plan.slow_delay * 2,
            false => 0,
        }
    }
}

impl Trace {
    fn is_waiter(&self) -> bool {
        self.caller.role != Role::Holder
    }

    fn is_lost(&self) -> bool {
        self.result == Err(ErrorKind::Lost)
    }

    /// Returns when the work began, or else when the call returned.
    fn wait_end(&self) -> Millis {
        self.work_period
            .as_ref()
            .map_or(self.returned_at, |it| it.start)
    }

    /// Returns why the caller did not get the lock.
    fn failure(&self) -> Option<ErrorKind> {
        self.result.err().filter(|_| self.work_period.is_none())
    }
}
