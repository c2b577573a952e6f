//! Checks the outcome of one test case against the guarantees ("promises") of the manual.
//!
//! In each case a holder has the lock, two waiters arrive (`Role::First` and `Role::Second`), and
//! then an event happens, such as a crash. The [`Outcome`] contains the `plan`, which is the case
//! with its durations, and a [`Trace`] for each caller: when it worked under the lock, and what its
//! call returned. Each check runs once for each trace. Where the manual states an exception to a
//! promise, the check asks [`Outcome::allows`] whether it applies to this case.
//!
//! Times are simulated milliseconds since the start. [`SOON`] is the tolerance for being late,
//! and `NEVER..NEVER` is the window of something that must not happen.
//!
//! [`expected`](crate::expected) computes the expected times.

use std::ops::Range;
use std::sync::atomic::Ordering;

use redsync::ErrorKind;
use redsync_simulation::rules::SOON;
use redsync_simulation::{Millis, ensure};

use crate::calls::OWN_TOKEN;
use crate::case::{Event, Kind, LockOption, WaitMode};
use crate::exceptions as except;
use crate::expected::Hold;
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

    if !trace.is_waiter() && trace.uses_option() {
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
    // A holder renews after each third of the expiry, so over half of its lease is left at any time.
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
        max_start_delay += outcome.slow_round_trip();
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
        // `lock_unless` reports the end of its timer as a cancellation.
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
