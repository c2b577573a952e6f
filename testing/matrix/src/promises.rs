//! The promises of the manual. Each is checked for each caller, in the same way for all cells.
//!
//! The second half of the file works out from the plan what a caller has to expect: when others
//! keep it out, and when it must give up.

use std::ops::Range;
use std::sync::atomic::Ordering;

use redsync::ErrorKind;
use redsync_simulation::rules::{EARLY, Ending, SOON, Terms};
use redsync_simulation::{Millis, ensure};

use crate::calls::OWN_TOKEN;
use crate::cell::{Event, Kind, LockOption, PARTS, Way};
use crate::exceptions::{self as except, Exception};
use crate::plan::{NEVER, Role};
use crate::stage::{Play, Trace};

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

/// Fails with what the caller has seen instead.
type Check = fn(&Play, &Trace) -> Result<(), String>;

/// How much earlier than its work a lease may begin.
const GRANT_TIME: Millis = 5;

fn holders_exclude_each_other(play: &Play, trace: &Trace) -> Result<(), String> {
    let began = trace.wait_end();
    for closed in play.closed_before(trace) {
        ensure!(
            began >= closed.work_until,
            "began at {began}, beside work until {}",
            closed.work_until
        );
    }

    if play.plan.cell.kind == Kind::Once && trace.is_waiter() && trace.outcome.is_ok() {
        let has_finished = |other: &Trace| other.worked.as_ref().is_some_and(|it| it.end <= began);
        let is_done = play
            .rivals(trace)
            .any(|it| it.is_waiter() && it.outcome.is_ok() && has_finished(it));
        ensure!(
            is_done || trace.worked.is_some(),
            "skipped a job that was due"
        );
        ensure!(!is_done || trace.worked.is_none(), "repeated the job");
    }
    Ok(())
}

fn options_take_effect(play: &Play, trace: &Trace) -> Result<(), String> {
    let began = trace.wait_end() + play.grant_time();
    for Closed { at_least, .. } in play.closed_before(trace) {
        ensure!(
            began >= at_least,
            "began at {began}, but the lock is closed until {at_least}"
        );
    }

    let calls = trace.on_lost_calls.load(Ordering::Relaxed);
    ensure!(
        calls == u32::from(trace.is_lost()),
        "got {calls} calls of `on_lost`"
    );

    if !trace.is_waiter() && trace.caller.part.is_none() {
        let token = play
            .at_start
            .of_holder()
            .next()
            .map(|(_, holder)| holder.token());
        let shows_option = match play.plan.cell.option {
            LockOption::TokenFn => token.is_some_and(|token| token.contains(OWN_TOKEN)),
            LockOption::Prefix => token.is_some() && play.without_prefix.leases.is_empty(),
            _ => true,
        };
        ensure!(shows_option, "does not show its option on the nodes");
    }
    Ok(())
}

/// Work keeps its lock unless something ends it, and is then stopped in time.
fn work_keeps_its_lock(play: &Play, trace: &Trace) -> Result<(), String> {
    let Some(worked) = &trace.worked else {
        return Ok(());
    };
    let (plan, at, expiry) = (&play.plan, play.plan.event_at, play.plan.expiry);

    let by_cap = play
        .terms(trace)
        .capped_between(worked.start)
        .unwrap_or(NEVER..NEVER);
    let loses_lease = plan.cell.event == Event::Forced || plan.cell.loses_all_data();
    let by_event = match plan.cell.event {
        _ if trace.is_waiter() => NEVER..NEVER,
        Event::Crash | Event::LongOutage => at + expiry / 2..at + expiry,
        _ if loses_lease && play.has(&except::FORCING_GOES_UNNOTICED) => at..NEVER,
        _ if loses_lease => at..at + expiry / 3 + SOON,
        _ => NEVER..NEVER,
    };

    let (earliest, latest) = (
        by_cap.start.min(by_event.start),
        by_cap.end.min(by_event.end),
    );
    ensure!(
        !trace.is_lost() || worked.end >= earliest,
        "lost its lock at {}",
        worked.end
    );
    ensure!(
        worked.end <= latest,
        "worked until {}, but its lock ends by {latest}",
        worked.end
    );
    Ok(())
}

fn waiters_start_promptly(play: &Play, trace: &Trace) -> Result<(), String> {
    let end = trace.wait_end();
    let mut obstacles = play.obstacles(trace);
    obstacles.retain(|obstacle| obstacle.start <= end);
    obstacles.push(end..end);
    obstacles.sort_by_key(|obstacle| obstacle.start);

    let mut slack = play.slack();
    if play.has(&except::SPLIT_VOTES_NEED_THE_SLOW_NODE) {
        slack += play.plan.slow_delay * 2;
    }

    let mut free_since = trace.caller.calls_at;
    for Range { start, end } in obstacles {
        ensure!(
            start <= free_since + slack,
            "waited beside a free lock from {free_since} to {start}"
        );
        free_since = free_since.max(end);
    }
    Ok(())
}

fn waiters_keep_their_order(play: &Play, trace: &Trace) -> Result<(), String> {
    let has_no_order = play.has(&except::POLLING_HAS_NO_ORDER)
        || play.has(&except::BARGING_HAS_NO_ORDER)
        || play.has(&except::FREE_LOCKS_HAVE_NO_ORDER)
        || play.has(&except::CLOSE_ARRIVALS_HAVE_NO_ORDER)
        || play.has(&except::OUTAGES_REORDER_COLLECTING_CALLS) && play.plan.outage().is_some()
        || play.has_lapsed(trace);
    let overtakes = |other: &Trace| {
        let is_served_first = other
            .worked
            .as_ref()
            .is_some_and(|it| it.start < trace.wait_end());
        other.caller.calls_at > trace.caller.calls_at && is_served_first
    };
    ensure!(
        has_no_order || !play.rivals(trace).any(overtakes),
        "was overtaken by a later caller"
    );
    Ok(())
}

fn limits_are_kept(play: &Play, trace: &Trace) -> Result<(), String> {
    let (end, gives_up) = (trace.wait_end(), play.gives_up(trace));
    let latest = gives_up.end.max(trace.caller.ignored_until + SOON);
    ensure!(
        end <= latest && end < NEVER,
        "still waited at {end}; it must give up by {latest}"
    );

    let gave_up = match trace.failure() {
        Some(ErrorKind::Cancelled) => end < trace.caller.cancelled_at,
        Some(ErrorKind::NoQuorum) => !play.has(&except::RESTARTS_LEAVE_JOBS_IN_DOUBT),
        Some(ErrorKind::Taken | ErrorKind::ValidityExhausted) => true,
        _ => false,
    };
    ensure!(
        !gave_up || end >= gives_up.start,
        "gave up at {end}, before {}",
        gives_up.start
    );
    Ok(())
}

fn a_shutdown_ends_the_wait(play: &Play, trace: &Trace) -> Result<(), String> {
    let (end, failure) = (trace.wait_end(), trace.failure());
    let is_prompt = end <= play.plan.event_at + SOON && failure == Some(ErrorKind::ShutDown);
    ensure!(
        is_prompt || !play.meets_shutdown(trace),
        "ended at {end}, with {failure:?}"
    );
    Ok(())
}

fn errors_tell_the_truth(play: &Play, trace: &Trace) -> Result<(), String> {
    let (plan, end, slack) = (&play.plan, trace.wait_end(), play.slack());
    let is_refused = play.has(&except::SEMAPHORES_DO_NOT_POLL) && trace.is_waiter();
    let Some(kind) = trace.failure() else {
        ensure!(!is_refused, "was not refused");
        return Ok(());
    };

    let is_near = |time: &Range<Millis>| time.start <= end + slack && end <= time.end + slack;
    let is_surely_down = plan
        .outage()
        .is_some_and(|it| it.start + slack < end && end < it.end);
    let is_true = match kind {
        ErrorKind::Invalid => is_refused,
        ErrorKind::ShutDown => play.meets_shutdown(trace),
        ErrorKind::Cancelled => end >= trace.caller.cancelled_at || plan.cell.way == Way::Unless,
        ErrorKind::Taken => {
            play.obstacles(trace).iter().any(is_near)
                && !is_surely_down
                && plan.cell.way != Way::Unless
        }
        ErrorKind::NoQuorum => {
            plan.outage().iter().chain(&play.quarantine()).any(is_near)
                && !play.campaigns_again(trace)
                || play.has(&except::RESTARTS_LEAVE_JOBS_IN_DOUBT)
        }
        ErrorKind::ValidityExhausted => play.has_lapsed(trace),
        ErrorKind::WouldDeadlock => {
            let is_beside_guard = play.rivals(trace).any(|other| !other.caller.uses_run);
            let has_waited = end >= trace.caller.calls_at + plan.expiry;
            let is_blocked = play.has(&except::GUARDS_BLOCK_THEIR_TASK) && is_beside_guard
                || play.has(&except::SIBLINGS_BLOCK_FOR_AN_EXPIRY) && has_waited;
            is_blocked && plan.limit.is_none()
        }
        _ => false,
    };
    ensure!(is_true, "got {kind:?} at {end}");
    Ok(())
}

fn nothing_is_left(play: &Play, trace: &Trace) -> Result<(), String> {
    // This is about the whole cell, so one caller stands for all.
    if trace.caller.role == Role::Second {
        let (leases, waiting) = (play.at_end.leases.len(), play.at_end.waiting);
        let may_linger = play.has(&except::DEAD_WAITERS_LINGER) || play.plan.down.is_some();
        ensure!(leases == 0, "has returned, and {leases} leases are left");
        ensure!(
            waiting == 0 || may_linger,
            "has returned, and {waiting} waiters are left"
        );
    }
    Ok(())
}

/// When a caller's work keeps others out.
struct Closed {
    from: Millis,
    work_until: Millis,
    /// The end of its minimum hold or lock delay, if that is later.
    at_least: Millis,
    at_most: Millis,
}

impl Play {
    /// Returns when no lease may be left, if the last caller has returned at `now`.
    pub(crate) fn all_free_from(&self, now: Millis) -> Millis {
        let plan = &self.plan;
        let obstacles = self.traces.iter().flat_map(|trace| self.obstacles(trace));
        let closed = self.traces.iter().filter_map(|trace| self.closed(trace));
        let after_outage = plan
            .down
            .as_ref()
            .map(|down| down.end + plan.expiry + plan.lock_delay);
        let ends = obstacles
            .map(|it| it.end)
            .chain(closed.map(|it| it.at_most))
            .chain(after_outage);
        let slow_node = if plan.cell.event == Event::SlowNode {
            plan.slow_delay * 6
        } else {
            0
        };
        ends.fold(now, Millis::max) + SOON + slow_node
    }

    fn has(&self, exception: &Exception) -> bool {
        exception.applies_to(self.plan.cell)
    }

    /// Returns the callers that must not work beside `trace`.
    fn rivals(&self, trace: &Trace) -> impl Iterator<Item = &Trace> {
        let cell = self.plan.cell;
        // A semaphore has room once its bystander has lost its slots.
        let has_room = matches!(cell.kind, Kind::Slots3 | Kind::Slots16)
            && (cell.event == Event::LongOutage || cell.loses_all_data());
        let waiters_share = cell.kind == Kind::Reader || has_room;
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
        if self.has(&except::JOBS_HAVE_NO_MINIMUM_HOLD) {
            terms.at_least = 0;
        }
        terms
    }

    fn closed(&self, trace: &Trace) -> Option<Closed> {
        let (plan, Range { start: from, end }) = (&self.plan, trace.worked.clone()?);
        if self.has(&except::FORCING_ADMITS_A_RIVAL) && !trace.is_waiter() {
            let at = plan.event_at;
            return Some(Closed {
                from,
                work_until: at,
                at_least: at,
                at_most: at,
            });
        }

        let ending = match trace.outcome {
            Err(ErrorKind::Lost) => Ending::Lost,
            Err(_) => Ending::Cancelled,
            Ok(()) => Ending::Released,
        };
        let at_least = self.terms(trace).closed_until(&(from..end), ending);
        let ends_in_outage = plan
            .outage()
            .is_some_and(|it| (it.start..=it.end).contains(&end));
        let margin = match ending {
            // The drift allowance: the holder stops before its lease ends.
            Ending::Lost => plan.expiry / 100,
            Ending::Cancelled if plan.lock_delay > 0 => 0,
            _ if ends_in_outage && self.has(&except::UNLOCK_GIVES_UP_IN_AN_OUTAGE) => {
                plan.expiry + plan.lock_delay
            }
            _ => 0,
        };
        Some(Closed {
            from,
            work_until: end,
            at_least,
            at_most: at_least + margin,
        })
    }

    /// Returns what the rivals have closed before the work of `trace` began, if it has any.
    fn closed_before(&self, trace: &Trace) -> impl Iterator<Item = Closed> {
        let closed = self.rivals(trace).filter_map(|other| self.closed(other));
        closed.filter(|closed| {
            trace
                .worked
                .as_ref()
                .is_some_and(|it| closed.from <= it.start)
        })
    }

    /// Returns the times in which `trace` cannot expect to get the lock.
    fn obstacles(&self, trace: &Trace) -> Vec<Range<Millis>> {
        let plan = &self.plan;
        let closed = self.rivals(trace).filter_map(|other| self.closed(other));
        let mut obstacles: Vec<_> = closed.map(|it| it.from..it.at_most).collect();
        // After an outage, a client may take a second to try again.
        obstacles.extend(plan.outage().map(|it| it.start..it.end + 1_000));
        obstacles.extend(self.quarantine());
        if let Some(ignored) = Some(plan.ignored(&trace.caller)).filter(|it| !it.is_empty()) {
            let pause = if self.campaigns_again(trace) {
                1_000
            } else {
                0
            };
            obstacles.push(ignored.start..ignored.end + pause);
        }
        if self.has(&except::RESTARTS_LEAVE_JOBS_IN_DOUBT) && trace.failure().is_some() {
            obstacles.push(plan.event_at..trace.returned);
        }

        if self.has(&except::CRASHES_DELAY_OTHERS) && trace.caller.role == Role::Second {
            // The first waiter's turn comes when the holder's lock ends.
            let turn = self.closed(&self.traces[0]).map_or(0, |it| it.at_most);
            let expiries = if self.has(&except::IGNORED_CALLS_KEEP_THEIR_LOCKS) {
                2
            } else {
                1
            };
            let lapse = turn + plan.expiry * expiries + plan.lock_delay;
            let returns = match plan.cell.event {
                Event::PolledLate => self.traces[1].caller.ignored_until,
                _ => NEVER,
            };
            obstacles.push(plan.event_at..lapse.min(returns));
        }
        obstacles
    }

    /// Returns when the only node does not vote, because it may have forgotten a lease.
    fn quarantine(&self) -> Option<Range<Millis>> {
        let plan = &self.plan;
        let quarantine = plan.event_at..plan.event_at + plan.terms().quarantine();
        self.has(&except::LOCKS_PAUSE_AFTER_A_RESTART)
            .then_some(quarantine)
    }

    /// Returns when `trace` gives up if it does not get the lock.
    fn gives_up(&self, trace: &Trace) -> Range<Millis> {
        let (plan, called) = (&self.plan, trace.caller.calls_at);
        if !trace.is_waiter() {
            return NEVER..NEVER;
        }

        let mut by_limit = plan.limit.map_or(NEVER..NEVER, |limit| {
            (called + limit).saturating_sub(EARLY)..called + limit + self.soon()
        });
        if self.campaigns_again(trace) {
            return by_limit.start..NEVER;
        }
        if self.has(&except::EACH_NAME_HAS_ITS_TRIES) {
            by_limit.end += plan.limit.unwrap_or(0) * u64::from(PARTS);
        }
        if plan.cell.way == Way::Tries {
            // No tries are used up while the node has just restarted, or the call is not polled.
            let breaks = self
                .quarantine()
                .into_iter()
                .chain([plan.ignored(&trace.caller)]);
            by_limit.end += breaks
                .filter(|it| !it.is_empty())
                .map(|it| it.end - it.start + plan.pause)
                .sum::<Millis>();
        }

        // A wait without a limit of its own ends after an outage of one expiry.
        let has_own_limit = plan.limit.is_some() && plan.cell.way != Way::Unless;
        let outage = plan
            .outage()
            .filter(|it| !has_own_limit && it.end > it.start + plan.expiry);
        let Some(outage) = outage else {
            return by_limit;
        };
        let earliest = outage.start + plan.expiry;
        let mut latest = earliest + self.slack() + plan.pause;
        if self.has(&except::OUTAGES_COUNT_TWICE) {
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
        let is_disturbed =
            self.plan.outage().is_some() || self.quarantine().is_some() || self.has_lapsed(trace);
        self.has(&except::LEAD_OUTLASTS_AN_OUTAGE) && trace.caller.uses_run && is_disturbed
    }

    fn meets_shutdown(&self, trace: &Trace) -> bool {
        let is_waiting = trace.wait_end() >= self.plan.event_at;
        self.plan.cell.has_shutdown() && trace.caller.role == Role::First && is_waiting
    }

    /// Returns true if the call was ignored for so long that what it had got may have expired. For
    /// a semaphore, that is its place at the front, which lasts 3 s.
    fn has_lapsed(&self, trace: &Trace) -> bool {
        let lasts = self.plan.cell.slots().map_or(self.plan.expiry, |_| 3_000);
        self.has(&except::IGNORED_CALLS_LOSE_THEIR_TURN)
            && trace.caller.ignored_until > self.plan.event_at + lasts / 2
    }

    /// Returns how long a waiter may take to notice a free lock.
    fn slack(&self) -> Millis {
        self.soon()
            + if self.plan.cell.polls() {
                self.plan.pause
            } else {
                0
            }
    }

    fn soon(&self) -> Millis {
        // A caller that polls asks for one name after the other.
        let requests = if self.plan.cell.kind == Kind::LockAll {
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
        match self.has(&except::CALLS_WAIT_FOR_ALL_NODES) {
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
        self.outcome == Err(ErrorKind::Lost)
    }

    /// Returns when the work began, or else when the call returned.
    fn wait_end(&self) -> Millis {
        self.worked.as_ref().map_or(self.returned, |it| it.start)
    }

    /// Returns why the caller did not get the lock.
    fn failure(&self) -> Option<ErrorKind> {
        self.outcome.err().filter(|_| self.worked.is_none())
    }
}
