//! Computes what the manual lets each caller of a test case expect: who its rivals are, when they
//! keep it out, and when it must give up. [`promises`](crate::promises) describes a case, and
//! compares these times with what has happened.

use std::ops::Range;

use redsync::ErrorKind;
use redsync_simulation::Millis;
use redsync_simulation::rules::{EARLY, Ending, SOON, Terms};

use crate::case::{Event, Kind, PARTS, WaitMode};
use crate::exceptions::{self as except, Exception};
use crate::plan::{NEVER, Role};
use crate::runner::{Outcome, Trace};

/// The period in which one caller keeps its rivals out.
pub(crate) struct Hold {
    from: Millis,
    pub(crate) work_until: Millis,
    /// The earliest time at which the lock may be free, given the minimum hold and the lock delay.
    pub(crate) earliest_end: Millis,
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
        // A slow node may still owe a grant, its release, and a repetition of that.
        let slow_node = if plan.case.event == Event::SlowNode {
            self.slow_round_trip() * 3
        } else {
            0
        };
        ends.fold(now, Millis::max) + SOON + slow_node
    }

    /// Returns true if this documented exception applies to the case.
    pub(crate) fn allows(&self, exception: &Exception) -> bool {
        exception.applies_to(self.plan.case)
    }

    /// Returns the callers that must not hold the lock at the same time as this one.
    pub(crate) fn rivals(&self, trace: &Trace) -> impl Iterator<Item = &Trace> {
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
    pub(crate) fn terms(&self, trace: &Trace) -> Terms {
        let mut terms = self.plan.terms();
        if !trace.uses_option() {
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
    pub(crate) fn earlier_rival_holds(&self, trace: &Trace) -> impl Iterator<Item = Hold> {
        let holds = self.rivals(trace).filter_map(|other| self.hold_of(other));
        holds.filter(|hold| {
            trace
                .work_period
                .as_ref()
                .is_some_and(|it| hold.from <= it.start)
        })
    }

    /// Returns the periods in which this caller cannot expect to get the lock.
    pub(crate) fn blocked_periods(&self, trace: &Trace) -> Vec<Range<Millis>> {
        let plan = &self.plan;
        let holds = self.rivals(trace).filter_map(|other| self.hold_of(other));
        let mut blocked_periods: Vec<_> = holds.map(|it| it.from..it.latest_end).collect();
        blocked_periods.extend(plan.outage().map(|it| it.start..it.end + BACKOFF));
        blocked_periods.extend(self.quarantine());
        let unpolled_period = plan.unpolled_period(&trace.caller);
        if !unpolled_period.is_empty() {
            let retry_delay = if self.campaigns_again(trace) {
                BACKOFF
            } else {
                0
            };
            blocked_periods.push(unpolled_period.start..unpolled_period.end + retry_delay);
        }
        if self.allows(&except::RESTARTS_LEAVE_JOBS_IN_DOUBT) && trace.failure().is_some() {
            blocked_periods.push(plan.event_at..trace.returned_at);
        }

        if self.allows(&except::CRASHES_DELAY_OTHERS) && trace.caller.role == Role::Second {
            blocked_periods.push(self.blocked_by_absent_waiter());
        }
        blocked_periods
    }

    /// Returns the period in which a first waiter that has crashed, or is not polled, may keep the
    /// second one out. It ends when its unused grant expires, or when it is polled again.
    fn blocked_by_absent_waiter(&self) -> Range<Millis> {
        let plan = &self.plan;
        let (holder, first_waiter) = (&self.traces[0], &self.traces[1]);
        let granted = self.hold_of(holder).map_or(0, |it| it.latest_end);
        let expiries = if self.allows(&except::IGNORED_CALLS_KEEP_THEIR_LOCKS) {
            2
        } else {
            1
        };
        let expires = granted + plan.expiry * expiries + plan.lock_delay;
        let is_polled_at = match plan.case.event {
            Event::PolledLate => first_waiter.caller.unpolled_until,
            _ => NEVER,
        };
        plan.event_at..expires.min(is_polled_at)
    }

    /// Returns the period after a restart in which the only node does not vote, because it may have
    /// forgotten a lease.
    pub(crate) fn quarantine(&self) -> Option<Range<Millis>> {
        let plan = &self.plan;
        let quarantine = plan.event_at..plan.event_at + plan.terms().quarantine();
        self.allows(&except::LOCKS_PAUSE_AFTER_A_RESTART)
            .then_some(quarantine)
    }

    /// Returns the window in which this caller must give up if it does not get the lock.
    pub(crate) fn give_up_window(&self, trace: &Trace) -> Range<Millis> {
        if !trace.is_waiter() {
            return NEVER..NEVER;
        }

        let by_limit = self.end_by_limit(trace);
        if self.campaigns_again(trace) {
            return by_limit.start..NEVER;
        }
        match self.end_by_outage() {
            Some(by_outage) => by_limit.start.min(by_outage.start)..by_limit.end.min(by_outage.end),
            None => by_limit,
        }
    }

    /// Returns the window in which this waiter reaches its wait limit.
    fn end_by_limit(&self, trace: &Trace) -> Range<Millis> {
        let plan = &self.plan;
        let Some(limit) = plan.limit else {
            return NEVER..NEVER;
        };

        let due = trace.caller.calls_at + limit;
        let mut latest = due + self.max_response_time();
        if self.allows(&except::EACH_NAME_HAS_ITS_TRIES) {
            latest += limit * u64::from(PARTS);
        }
        if plan.case.wait_mode == WaitMode::Tries {
            // No tries are used up while the node has just restarted, or the call is not polled.
            let breaks = [self.quarantine(), Some(plan.unpolled_period(&trace.caller))];
            for period in breaks.into_iter().flatten().filter(|it| !it.is_empty()) {
                latest += period.end - period.start + plan.retry_delay;
            }
        }
        due.saturating_sub(EARLY)..latest
    }

    /// Returns the window in which an outage ends the wait. It does so after one expiry, and only
    /// if the wait has no limit of its own.
    fn end_by_outage(&self) -> Option<Range<Millis>> {
        let plan = &self.plan;
        let outage = plan.outage()?;
        let due = outage.start + plan.expiry;
        let has_own_limit = plan.limit.is_some() && plan.case.wait_mode != WaitMode::Unless;
        if has_own_limit || outage.end <= due {
            return None;
        }

        let mut latest = due + self.max_start_delay() + plan.retry_delay;
        if self.allows(&except::OUTAGES_COUNT_TWICE) {
            latest += plan.expiry;
            if outage.end < latest {
                // The wait may outlast the outage.
                latest = NEVER;
            }
        }
        Some(due - EARLY..latest)
    }

    /// Returns true if `trace` is a call of `lead` that may start over, with a new limit.
    pub(crate) fn campaigns_again(&self, trace: &Trace) -> bool {
        let is_disturbed = self.plan.outage().is_some()
            || self.quarantine().is_some()
            || self.may_have_lost_turn(trace);
        self.allows(&except::LEAD_OUTLASTS_AN_OUTAGE) && trace.caller.uses_run && is_disturbed
    }

    pub(crate) fn waits_during_shutdown(&self, trace: &Trace) -> bool {
        let is_waiting = trace.wait_end() >= self.plan.event_at;
        self.plan.case.has_shutdown() && trace.caller.role == Role::First && is_waiting
    }

    /// Returns true if the call was not polled for so long that its grant may have expired. For a
    /// semaphore, what expires is its place at the front of the queue, after 3 s.
    pub(crate) fn may_have_lost_turn(&self, trace: &Trace) -> bool {
        let lasts = self.plan.case.slots().map_or(self.plan.expiry, |_| 3_000);
        self.allows(&except::IGNORED_CALLS_LOSE_THEIR_TURN)
            && trace.caller.unpolled_until > self.plan.event_at + lasts / 2
    }

    /// Returns how long a waiter may take to notice a free lock.
    pub(crate) fn max_start_delay(&self) -> Millis {
        self.max_response_time()
            + if self.plan.case.polls() {
                self.plan.retry_delay
            } else {
                0
            }
    }

    /// Returns how long the requests of one attempt may take.
    fn max_response_time(&self) -> Millis {
        // A caller that polls asks for one name after the other, and releases each. For the other
        // kinds, six is a generous bound.
        let requests = if self.plan.case.kind == Kind::LockAll {
            2 * PARTS
        } else {
            6
        };
        SOON + self.wait_for_slow_node() * u64::from(requests)
    }

    pub(crate) fn grant_time(&self) -> Millis {
        GRANT_TIME + self.wait_for_slow_node()
    }

    /// Returns how long each request of a caller waits for a slow node.
    fn wait_for_slow_node(&self) -> Millis {
        match self.allows(&except::CALLS_WAIT_FOR_ALL_NODES) {
            true => self.slow_round_trip(),
            false => 0,
        }
    }

    pub(crate) fn slow_round_trip(&self) -> Millis {
        self.plan.slow_delay * 2
    }
}

impl Trace {
    pub(crate) fn is_waiter(&self) -> bool {
        self.caller.role != Role::Holder
    }

    /// Returns false for a holder of only one of the locks or permits, which has the default options.
    pub(crate) fn uses_option(&self) -> bool {
        self.caller.part.is_none()
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.result == Err(ErrorKind::Lost)
    }

    /// Returns when the work began, or else when the call returned.
    pub(crate) fn wait_end(&self) -> Millis {
        self.work_period
            .as_ref()
            .map_or(self.returned_at, |it| it.start)
    }

    /// Returns why the caller did not get the lock.
    pub(crate) fn failure(&self) -> Option<ErrorKind> {
        self.result.err().filter(|_| self.work_period.is_none())
    }
}

/// How much earlier than its work a lease may begin.
const GRANT_TIME: Millis = 5;

/// How long a client may take to try again after an outage, or `lead` after a failure.
const BACKOFF: Millis = 1_000;
