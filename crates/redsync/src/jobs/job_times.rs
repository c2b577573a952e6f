//! Works out from a job's notes and its order which of its scheduled times come next.
//!
//! The reader has only the text of the job's schedule, and may be in another time zone than its callers.

use std::time::Duration;

use super::job_state::{JobNotes, JobOutcome};
use super::orders::StoredOrder;
use crate::protocol::{ScheduledTime, token_id};

impl JobNotes {
    /// Replaces the order, and drops a record that it voids. `now` is the clock to go by.
    pub(super) fn set_order(&mut self, stored: StoredOrder, now: Duration) {
        (self.record).take_if(|record| stored.order.voids(token_id(record.holder.token())));
        (self.order, self.now) = (stored, now);
    }

    /// Returns the first time after `plan` that is not called off.
    pub(super) fn next_after(&self, plan: ScheduledTime) -> u64 {
        let order = self.order.order.for_schedule(plan.schedule);
        let skipped = order.skip.map_or_default(|skip| skip.value.until);
        if order.end().max(skipped) <= plan.until {
            return plan.until;
        }

        let last = self.time_at(plan, order.end().saturating_sub(1));
        // In another time zone, the skipped run may be later than the order's end.
        let next = self.time_at(plan, last.until);
        match order.calls_off(next) {
            true => next.until,
            false => next.time,
        }
    }

    /// Returns true if `time` has not run, and an order says that it must not.
    pub(super) fn is_called_off(&self, time: ScheduledTime) -> bool {
        self.order.order.calls_off(time) && !self.is_on_record(time)
    }

    /// Returns the time that is due or running, or else the next one.
    pub(super) fn time_to_skip(&self) -> Option<ScheduledTime> {
        let (plan, current) = (self.current_plan()?.scheduled, self.current_time()?);
        let is_running = self.holder.is_some()
            && self.crashed_start().is_none()
            && (self.unfinished_start()).is_some_and(|start| start.scheduled.covers(current));

        Some(match is_running || self.due_time().is_some() {
            true => current,
            false => self.time_at(plan, current.until),
        })
    }

    /// Returns the time that calls belong to now, if it has started or was skipped.
    pub(super) fn time_to_retry(&self) -> Option<ScheduledTime> {
        let current = self.current_time()?;
        let order = &self.order.order;
        let is_skipped = order.calls_off(current) && !order.pauses(current);
        (self.has_started(current) || is_skipped).then_some(current)
    }

    /// Returns true if the time that calls belong to now has succeeded, and has its record.
    pub(super) fn has_succeeded_on_record(&self) -> bool {
        let recorded = self.record.as_ref().map(|record| record.scheduled);
        recorded.is_some_and(|time| self.now.as_secs() < time.until && self.has_succeeded(time))
    }

    /// Returns when the job last had a schedule, if it has since missed a time. Zero if it never had one.
    pub(super) fn abandoned_since(&self) -> Option<u64> {
        let Some(plan) = self.current_plan() else {
            return Some(0);
        };
        let is_overdue = plan.scheduled.until <= self.now.as_secs();
        is_overdue.then(|| plan.holder.since().unwrap_or_default())
    }

    /// Drops what is left of a schedule that the job no longer has.
    pub(super) fn drop_schedule(&mut self) {
        (self.record, self.planned, self.started) = (None, None, None);
        (self.succeeded, self.failed) = (None, None);
    }

    /// Returns the time that runs next, which is in the past if the job is due.
    pub(super) fn next_run(&self) -> Option<Duration> {
        let (plan, current) = (self.current_plan()?.scheduled, self.current_time()?);
        let next = match self.due_time().filter(|_| self.holder.is_none()) {
            Some(due) => due.time,
            None => self.next_after(plan).max(current.until),
        };
        Some(Duration::from_secs(next))
    }

    /// Returns the interval between two of the job's times.
    pub(super) fn gap(&self) -> Option<Duration> {
        let gap = |time: ScheduledTime| time.until.saturating_sub(time.time);
        Some(Duration::from_secs(gap(self.current_plan()?.scheduled)))
    }

    /// Returns the time that calls belong to now, if it is still to be run.
    fn due_time(&self) -> Option<ScheduledTime> {
        let (plan, current) = (self.current_plan()?.scheduled, self.current_time()?);
        let order = &self.order.order;
        let is_missing = current.time > plan.time
            || order.retries(current)
            || self.has_started(current) && !self.has_succeeded(current);
        (is_missing && !self.is_on_record(current) && !order.calls_off(current)).then_some(current)
    }

    fn current_time(&self) -> Option<ScheduledTime> {
        Some(self.time_at(self.current_plan()?.scheduled, self.now.as_secs()))
    }

    fn is_on_record(&self, time: ScheduledTime) -> bool {
        (self.record.as_ref()).is_some_and(|record| record.scheduled.covers(time))
    }

    fn has_started(&self, time: ScheduledTime) -> bool {
        (self.last_attempt()).is_some_and(|attempt| attempt.scheduled.covers(time))
    }

    fn has_succeeded(&self, time: ScheduledTime) -> bool {
        let is_last = |failure| self.has_succeeded_after(failure);
        self.last_failure().is_none_or(is_last)
            && self.last_success().is_some_and(|(success, outcome)| {
                outcome == JobOutcome::Succeeded && success.scheduled.covers(time)
            })
    }

    /// Returns the job's latest time that is not after `moment`, or `plan` if that is later. Without the
    /// schedule, the interval of `plan` is repeated.
    fn time_at(&self, plan: ScheduledTime, moment: u64) -> ScheduledTime {
        if moment < plan.until {
            return plan;
        }

        #[cfg(feature = "schedule")]
        if let Some(Ok(schedule)) = self.schedule().map(super::schedule::Schedule::parse)
            && let Ok(time) = (schedule.in_zone_of(plan)).latest(Duration::from_secs(moment))
            && time.schedule == plan.schedule
        {
            return time;
        }

        let gap = plan.until.saturating_sub(plan.time).max(1);
        let time = moment - (moment - plan.until) % gap;
        let until = time.saturating_add(gap);
        ScheduledTime {
            time,
            until,
            ..plan
        }
    }
}
