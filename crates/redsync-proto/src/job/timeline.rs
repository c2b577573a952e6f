//! Gives each scheduled time of a job one [`Status`] (protocol §12).
//!
//! A [`Timeline`] combines the job's stored runs, its order, the machine's local record and the schedule. Two methods
//! hold the rules: [`obstacle`](Timeline::obstacle) says what keeps a call from running a time, and
//! [`status`](Timeline::status) adds how its attempts went. The answers for the job list, for orders and for the
//! loop are all derived from those two.
//!
//! * A *run record* keeps a time from running again. The *local record* is what this machine remembers.
//! * The *order* is what operators have decided: a retry, a skip or a pause.
//! * *Entries* store the job's last start, success and failure, for the job list.
//! * A *registration* is an entry which says that the times after its own are expected to run.
//! * The *baseline* is the last attempt, or the registration if that is newer.
//!
//! SAFETY RULE (protocol §12): a missing run record counts as lost, unless the order says that it was removed. So once
//! a node or this machine has recorded a run, only an order can make its time due again.

use alloc::sync::Arc;
use core::fmt::Debug;
use core::time::Duration;

use crate::{
    Entry, Evidence, LocalRecord, LostRuns, Order, Registration, ScheduledTime, StoredRuns,
    Timestamp,
};

/// The times of a schedule.
pub trait Calendar: Debug + Send + Sync {
    /// Returns the latest time that is not after `moment`, in seconds since 1970.
    fn time_at(&self, moment: u64) -> Option<ScheduledTime>;
}

/// All that a reader knows about a scheduled job. A call may leave out the lock and the entries, because they
/// are never an [`Obstacle`].
#[derive(Clone, Debug)]
pub struct Timeline {
    runs: StoredRuns,
    /// The order on the nodes.
    stored: Order,
    /// The order that holds: the stored one, and what only the machine remembers.
    order: Order,
    local: LocalRecord,
    calendar: Option<Arc<dyn Calendar>>,
}

/// What has become of a scheduled time. A run, a skip or a pause also stands for all earlier times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It has yet to come.
    Upcoming,
    /// It has come, and has not started, or an operator has made it due again.
    Due,
    /// An attempt has started, and holds the lock.
    Running,
    /// Its last attempt has succeeded.
    Succeeded,
    /// Its last attempt has failed or crashed. It is still to be run, unless it has an [`Obstacle`].
    Failed,
    /// It has run, but the outcome of its attempt is not stored.
    Recorded,
    /// An order has called it off, or the job did not have this schedule yet.
    Skipped,
    /// It has not started, and the next time has come.
    Missed,
    /// The nodes have lost their data, so it may have succeeded, failed or not run at all.
    Unknown,
}

impl Status {
    /// Returns true if the time has run, and is not known to have failed.
    pub const fn is_success(self) -> bool {
        matches!(self, Self::Succeeded | Self::Recorded)
    }
}

/// Why a call does not run the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The nodes have the record of the run.
    Record,
    /// The nodes have a pause or a skip.
    Order,
    /// Only the machine remembers a pause or a skip.
    LocalOrder,
    /// Only the machine remembers the run.
    LocalRun,
}

/// What the job list says about a job. Times are in seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// The first time that has not started, and is not called off.
    pub next: u64,
    /// The first time since the last success. It does not advance while the job fails, or an alert on it would
    /// never fire. Zero if the job has only failed.
    pub due: u64,
    /// How long ago a run should have started.
    pub late_by: Duration,
    /// True if an attempt has failed, and neither a success nor an order has followed.
    pub is_failing: bool,
    /// True if the last time that has come is [unknown](Status::Unknown), or was followed only by missed ones.
    pub is_unknown: bool,
}

/// # The status of a time
impl Timeline {
    /// Creates the timeline of a job whose nodes have the `stored` order, and whose clock shows `clock`. Without a
    /// `calendar`, the interval between the job's last two times repeats.
    pub fn new(
        mut runs: StoredRuns,
        stored: Order,
        mut local: LocalRecord,
        clock: Duration,
        calendar: Option<Arc<dyn Calendar>>,
    ) -> Self {
        // Nobody can skip a time beyond the next one, so such a skip is damaged. It would stop the job until then.
        if let (Some(skip), Some(calendar)) = (local.order.skip, &calendar)
            && let Some(current) = calendar.time_at((clock + ScheduledTime::TOLERANCE).as_secs())
            && calendar
                .time_at(current.until)
                .is_some_and(|next| skip.value.time >= next.until)
        {
            local.order.skip = None;
        }
        let local = local.reconcile(&stored, clock, ScheduledTime::TOLERANCE);
        runs.apply(&stored);

        let [stored, order] = [stored, local.order].map(|mut order| {
            if let Some(calendar) = &calendar {
                order.follow_edit(&**calendar);
                order.complete_retry(&**calendar, &stored);
            }
            if let Some(record) = runs.record() {
                order.end_retry_at(record.scheduled);
            }
            order
        });
        Self {
            runs,
            stored,
            order,
            local,
            calendar,
        }
    }

    /// Returns what keeps a call from running `time`.
    pub fn obstacle(&self, time: ScheduledTime) -> Option<Obstacle> {
        if self
            .runs
            .record()
            .is_some_and(|record| record.scheduled.covers(time))
        {
            Some(Obstacle::Record)
        } else if !self.order.calls_off(time) {
            self.remembers_run(time).then_some(Obstacle::LocalRun)
        } else if self.stored.calls_off(time) {
            Some(Obstacle::Order)
        } else {
            Some(Obstacle::LocalOrder)
        }
    }

    /// Returns the obstacle to tell a caller of. A pause that has ended, or a later skip, also calls off a time that has
    /// run. An operator who heard only of that would repeat the run.
    pub fn reason(&self, time: ScheduledTime) -> Option<Obstacle> {
        match self.obstacle(time) {
            Some(Obstacle::Order | Obstacle::LocalOrder)
                if self.remembers_run(time) && !self.is_paused() =>
            {
                Some(Obstacle::LocalRun)
            }
            obstacle => obstacle,
        }
    }

    /// Returns true if only the machine remembers a run that stands for `time`.
    fn remembers_run(&self, time: ScheduledTime) -> bool {
        self.local.run.is_some_and(|run| {
            let is_lost = self
                .runs
                .record()
                .is_none_or(|record| record.id() != run.id);
            is_lost && time.time <= run.began.as_secs()
        })
    }

    /// Returns true if an edit of the schedule may have moved the last run to `time`: the two are less than half as far
    /// apart as each is from its neighbours. So neither an added time nor the next night's counts.
    pub fn may_have_moved_to(&self, time: ScheduledTime) -> bool {
        let Some(last) = self.runs.record().map(|record| record.scheduled) else {
            return false;
        };
        if last.schedule == time.schedule || last.time >= time.time {
            return false;
        }
        let shift = Duration::from_secs(time.time - last.time);
        let mut neighbours = [last, time].into_iter().chain(self.previous(time));
        neighbours.all(|it| shift * 2 < it.gap())
    }

    /// Returns the status of `time`.
    pub fn status(&self, time: ScheduledTime) -> Status {
        let obstacle = self.obstacle(time);
        let is_retried = obstacle.is_none() && self.order.retries(time);

        match self.status_of_attempt(time) {
            Some(status @ (Status::Running | Status::Failed)) => return status,
            _ if is_retried => return Status::Due,
            Some(status) => return status,
            None => {}
        }
        if let Some(status) = self.status_of_lost_run(time) {
            return status;
        }

        let now = self.runs.now.as_secs();
        match obstacle {
            Some(Obstacle::Record) => Status::Recorded,
            Some(Obstacle::LocalRun) => Status::Unknown,
            Some(Obstacle::Order | Obstacle::LocalOrder) => Status::Skipped,
            None if !self.is_expected(time) => Status::Skipped,
            None if now < time.time => Status::Upcoming,
            None if now < time.until => Status::Due,
            None => Status::Missed,
        }
    }

    /// Returns true if `time` is still to be run: a call would run it, or wait for the attempt that is running.
    pub fn is_open(&self, time: ScheduledTime) -> bool {
        let status = self.status(time);
        self.obstacle(time).is_none()
            && matches!(status, Status::Due | Status::Running | Status::Failed)
    }

    /// Returns the status that the last attempt gives `time`, if that has started.
    fn status_of_attempt(&self, time: ScheduledTime) -> Option<Status> {
        let runs = &self.runs;
        let covers = |entry: &Entry| entry.scheduled.covers(time);
        if !runs.last_attempt().is_some_and(covers) {
            return None;
        }

        let is_running =
            runs.unfinished_start().is_some_and(covers) && runs.crashed_start().is_none();
        let failure = runs.open_failure().filter(|failure| covers(failure));
        Some(match (failure, runs.last_success()) {
            _ if is_running => Status::Running,
            (Some(failure), _) if self.is_dismissed(failure) => Status::Skipped,
            (Some(_), _) => Status::Failed,
            (None, Some((success, Evidence::Certain))) if covers(success) => Status::Succeeded,
            (None, _) => Status::Recorded,
        })
    }

    /// Returns the status that a registration gives `time`, after the nodes have lost their data.
    fn status_of_lost_run(&self, time: ScheduledTime) -> Option<Status> {
        let registration = Registration::in_entry(self.runs.registration.as_ref()?);
        match registration.lost? {
            LostRuns::Succeeded if registration.after.covers(time) => Some(Status::Recorded),
            // An operator who calls the time off afterwards has seen the alarm.
            LostRuns::Unknown { noticed, .. } if time.time <= noticed.second() => {
                let is_dismissed = self.order.since(noticed).calls_off(time);
                (!is_dismissed).then_some(Status::Unknown)
            }
            _ => None,
        }
    }

    /// Returns true if an operator has called off the run that has failed. A pause silences only a failure that
    /// precedes it.
    fn is_dismissed(&self, failure: &Entry) -> bool {
        let time = failure.scheduled;
        let is_called_off = matches!(
            self.obstacle(time),
            Some(Obstacle::Order | Obstacle::LocalOrder)
        );
        is_called_off && (self.order.skips(time) || self.precedes_pause(failure))
    }

    fn precedes_pause(&self, failure: &Entry) -> bool {
        // A crash has no date until somebody stores it as a failure. Whoever gives a pause does that.
        let has_date = self.runs.crashed_start().is_none();
        match (failure.ended(), self.order.pause) {
            (Some(ended), Some(pause)) => has_date && ended <= pause.at,
            _ => false,
        }
    }

    /// Returns true if the job already had the schedule of `time` at an earlier time.
    fn is_expected(&self, time: ScheduledTime) -> bool {
        let mut earlier = self.runs.baseline().into_iter().chain(self.runs.record());
        earlier.any(|it| it.scheduled.schedule == time.schedule && !it.scheduled.covers(time))
    }
}

/// # For the job list
impl Timeline {
    /// Returns the job's stored runs, without the records that its order has voided.
    pub const fn runs(&self) -> &StoredRuns {
        &self.runs
    }

    /// Returns the order that holds.
    pub const fn order(&self) -> &Order {
        &self.order
    }

    /// Returns `None` if the job is not listed.
    pub fn summary(&self) -> Option<Summary> {
        let (runs, current) = (&self.runs, self.current()?);
        let unknown = self.unknown_times();

        // The latest time that needs no further start, and the first one that does.
        let baseline = runs.baseline()?.scheduled;
        let last = match unknown {
            Some((_, last)) if last.time > baseline.time => last,
            _ => baseline,
        };
        let mut next = self.first_to_run_after(last);
        let mut late_by = self.late_by(last, next);
        let mut due = self.first_without_success(last);

        // A retry makes a time due that would otherwise count as done or called off.
        if self.is_open(current) && runs.holder.is_none() {
            late_by = late_by.max(runs.now.saturating_sub(Duration::from_secs(current.time)));
            due = due.min(current.time);
            if self.status_of_attempt(current).is_none() {
                next = next.min(current.time);
            }
        }
        Some(Summary {
            next,
            due,
            late_by,
            // All calls fail until the time of a future record, and none of them stores a failure.
            is_failing: self.alarming_failure().is_some() || runs.future_record().is_some(),
            is_unknown: unknown.is_some(),
        })
    }

    /// Returns the last failure, unless a success has followed, or an order silences it.
    fn alarming_failure(&self) -> Option<&Entry> {
        let failure = self.runs.open_failure()?;
        let is_silenced =
            self.is_dismissed(failure) || self.is_paused() && self.precedes_pause(failure);
        if is_silenced { None } else { Some(failure) }
    }

    fn is_paused(&self) -> bool {
        self.order.paused_until(self.runs.now).is_some()
    }

    /// Returns [`Summary::due`], if `last` is the latest time that needs no further start.
    fn first_without_success(&self, last: ScheduledTime) -> u64 {
        let next = self.first_to_run_after(last);
        let is_next_called_off = next > last.until;
        let is_called_off =
            self.is_paused() || is_next_called_off || self.status(last) == Status::Skipped;
        let first = match self.alarming_failure() {
            _ if self.runs.future_record().is_some() => 0,
            Some(failure) => self.first_failed_time(failure),
            None if is_called_off => next,
            None => self.first_unfinished_time().unwrap_or(next),
        };
        self.unknown_times()
            .map_or(first, |(since, _)| first.min(since))
    }

    /// Returns the first and the last of the times that are still unknown.
    fn unknown_times(&self) -> Option<(u64, ScheduledTime)> {
        let registration = Registration::in_entry(self.runs.registration.as_ref()?);
        let LostRuns::Unknown { since, noticed } = registration.lost? else {
            return None;
        };
        let last = self.time_at(registration.after, noticed.second());
        (self.status(last) == Status::Unknown).then_some((since, last))
    }

    /// Returns the first time since the last success, for a job whose last attempt is `failure`.
    fn first_failed_time(&self, failure: &Entry) -> u64 {
        let Some((success, _)) = self.runs.last_success() else {
            return 0;
        };
        let (success, failure) = (success.scheduled, failure.scheduled);
        if success.schedule == failure.schedule && success.time != failure.time {
            success.until
        } else {
            // The time that has succeeded was retried, or the schedule has changed, so its `until` does not apply.
            success.time
        }
    }

    /// Returns the first time since the last success, if an attempt is running.
    fn first_unfinished_time(&self) -> Option<u64> {
        let runs = &self.runs;
        let start = runs.unfinished_start()?.scheduled;
        // During the job's first run, count from its registration, because times since then may have been missed. A
        // registration without text does not count: it is a tombstone, which took the job off the list.
        let is_first = runs
            .records
            .iter()
            .all(|it| it.scheduled.time == start.time);
        let before = match (runs.last_success(), &runs.registration) {
            (Some((success, _)), _) => success.scheduled,
            (None, Some(it)) if is_first && it.text().is_some() => it.scheduled,
            (None, _) => return Some(start.time),
        };
        if before.schedule == start.schedule {
            Some(before.until.min(start.time))
        } else {
            Some(start.time)
        }
    }

    /// Returns how long ago the run at `next` should have started, which follows the time `last`.
    fn late_by(&self, last: ScheduledTime, next: u64) -> Duration {
        let runs = &self.runs;
        let late_by = runs.now.saturating_sub(Duration::from_secs(next));

        // A client may be unable to store its start. If it holds the lock, and requested that when the run was due,
        // then the run has started. The job is only late for the run after it, which we assume follows after the
        // same interval.
        let asked_at = runs.holder.as_ref().and_then(|holder| holder.since());
        let is_held_for_next = next == last.until
            && asked_at.is_some_and(|at| last.is_early_for_next(Duration::from_millis(at)));
        if is_held_for_next && runs.unfinished_start().is_none() {
            late_by.saturating_sub(last.gap())
        } else {
            late_by
        }
    }
}

/// # For orders
impl Timeline {
    /// Returns the latest time that has come. `None` if the job is not listed.
    pub fn current(&self) -> Option<ScheduledTime> {
        let baseline = self.runs.baseline()?.scheduled;
        Some(self.time_at(baseline, self.runs.now.as_secs()))
    }

    /// Returns the time that runs next. It is in the past if the next call runs the job.
    pub fn next_run(&self) -> Option<u64> {
        let current = self.current()?;
        if self.is_open(current) && self.runs.holder.is_none() {
            Some(current.time)
        } else {
            Some(self.first_to_run_after(current))
        }
    }

    /// Returns the time that a skip calls off: the current one if it is running or may be due, or else the next.
    pub fn time_to_skip(&self) -> Option<ScheduledTime> {
        let current = self.current()?;
        let is_to_run = match self.status(current) {
            Status::Running => true,
            Status::Unknown => self.is_expected(current) && self.obstacle(current).is_none(),
            _ => self.is_open(current),
        };
        if is_to_run {
            Some(current)
        } else {
            Some(self.time_at(current, current.until))
        }
    }

    /// Returns true if a retry would repeat a run that has succeeded, and is on record.
    pub fn has_succeeded(&self) -> bool {
        let Some(record) = self.runs.record().map(|record| record.scheduled) else {
            return false;
        };
        // After an edit of the schedule, the last run may be for an earlier time than the attempts before it.
        if let (Some(success), Some(failure)) = (&self.runs.success, self.runs.open_failure())
            && success.scheduled == record
            && record.schedule != failure.scheduled.schedule
            && self.runs.now.as_secs() < record.until
            && self.current() == Some(failure.scheduled)
            && let (Some(succeeded), Some(failed)) =
                (success.holder.since(), failure.holder.since())
            && succeeded > failed
        {
            return true;
        }

        let time = match self.current() {
            Some(current) if self.is_expected(current) || record.covers(current) => current,
            // The job was taken off the list, or its new schedule has not had a time yet.
            _ if self.runs.now.as_secs() < record.until => record,
            _ => return false,
        };
        record.covers(time) && self.status(time) == Status::Succeeded
    }

    /// Returns true if the job seems to run at most once: its last start says so, or a machine has left its run unknown.
    pub fn seems_at_most_once(&self) -> bool {
        let start = self.runs.start.as_ref();
        start.is_some_and(Entry::is_at_most_once) || self.summary().is_some_and(|it| it.is_unknown)
    }

    /// Returns true if a machine has missed the end of the pause in its `local` record: the nodes have no pause, and the
    /// job has run in the middle of that one.
    pub fn outdates(&self, local: &LocalRecord) -> bool {
        let (Some(pause), Some(last)) = (local.order.pause, self.runs.last_attempt()) else {
            return false;
        };
        let time = Timestamp::from_second(last.scheduled.time);
        self.stored.pause.is_none() && (pause.at..pause.value).contains(&time)
    }

    /// Returns the first time after `last` that is not called off.
    pub fn first_to_run_after(&self, last: ScheduledTime) -> u64 {
        let order = self.order.for_schedule(last.schedule);
        let skipped = order.skip.map_or_default(|skip| skip.value.until);
        let end = order.end().unwrap_or_default();
        if end.max(skipped) <= last.until {
            return last.until;
        }

        let last_called_off = self.time_at(last, end.saturating_sub(1));
        // In another time zone, the skipped run may be later than the order's end.
        let next = self.time_at(last, last_called_off.until);
        if order.calls_off(next) {
            next.until
        } else {
            next.time
        }
    }

    /// Returns the latest time that is not after `moment`, or the `known` time if that is later.
    fn time_at(&self, known: ScheduledTime, moment: u64) -> ScheduledTime {
        if moment < known.until {
            return known;
        }
        if let Some(time) = self.calendar.as_ref().and_then(|it| it.time_at(moment))
            && time.schedule == known.schedule
        {
            return time;
        }

        let gap = known.gap().as_secs().max(1);
        let time = moment - (moment - known.until) % gap;
        ScheduledTime {
            time,
            until: time.saturating_add(gap),
            ..known
        }
    }
}

/// # For callers
impl Timeline {
    /// Returns what the machine should remember, after it has asked about `time`.
    pub fn local_record(&self, time: ScheduledTime) -> LocalRecord {
        let mut local = self.local;
        // The local record stores a skip without its schedule or time zone. So move the skip forward to the time that
        // it stands for in this machine's schedule.
        if let (Some(kept), Some(skip)) = (&mut local.order.skip, self.order.skip) {
            kept.value.time = kept.value.time.max(skip.value.time);
            if skip.value.covers(time) {
                kept.value.time = kept.value.time.max(time.time);
            }
        }
        local
    }

    /// Returns the time before `time`, if it was missed.
    pub fn missed_before(&self, time: ScheduledTime) -> Option<ScheduledTime> {
        let previous = self.previous(time)?;
        (self.status(previous) == Status::Missed).then_some(previous)
    }

    /// Returns true if the job is too new to catch up `time`: it has never started, and was not expected to.
    pub fn is_new_at(&self, time: ScheduledTime) -> bool {
        self.runs.is_new() && !self.is_open(time)
    }

    /// Returns true if a loop must register the schedule of `time`. One that `is_starting` lists a new schedule at once.
    /// Later, it must not fight a newer deployment, and only lists a job that the nodes have lost.
    pub fn lacks_schedule(&self, time: ScheduledTime, is_starting: bool) -> bool {
        let runs = &self.runs;
        if !is_starting {
            return runs.registration.is_none() && runs.last_attempt().is_none();
        }
        let listed = runs.baseline().map(|baseline| baseline.scheduled.schedule);
        let is_listed = listed == Some(time.schedule) && runs.schedule().is_some();
        !is_listed && !self.is_open(time)
    }

    /// Returns the registration that tells the nodes what only this machine knows about `time`, because they have
    /// lost their data. Without it, they would take the job for a new one, which has missed nothing.
    ///
    /// `seen` is the status that the machine last saw, and `due` the first time since the last success that it knows.
    /// A registration makes the times after its own expected. So it names `time` if no call should run that, and
    /// the previous time if one may.
    ///
    /// | the machine knows | the registration names | `time` is then |
    /// | --- | --- | --- |
    /// | that the next time is called off | `time` | unknown |
    /// | that it has succeeded | `time` | recorded |
    /// | that it has started at most once, or was called off | `time` | unknown |
    /// | that an earlier schedule's run has not succeeded | `time` | unknown |
    /// | that its call was refused as in doubt | the previous time | unknown |
    /// | only that it was to run, at most once | the previous time | unknown |
    /// | only that it was to run | the previous time | due |
    pub fn lost_runs(
        &self,
        time: ScheduledTime,
        at_most_once: bool,
        seen: Option<Status>,
        due: u64,
    ) -> Option<Registration> {
        let runs = &self.runs;
        // A success must not make the list promise a next run that this machine will leave out.
        let has_lost_order = self.has_lost_order_after(time);
        let registered = match self.status_of_lost_run(time) {
            Some(Status::Recorded) if has_lost_order => None,
            registered => registered,
        };
        let do_nodes_know = self.status_of_attempt(time).is_some()
            || self.order.retries(time)
            || registered == Some(Status::Recorded);
        // Off the list, a retry would be about the old schedule's run.
        let was_refused = seen == Some(Status::Unknown);
        let needs_new_schedule = was_refused && self.may_have_moved_to(time);
        if do_nodes_know || runs.is_forgotten() && !needs_new_schedule {
            return None;
        }
        let register = |after, lost| Some(Registration { after, lost });

        // The record of a job that runs at most once precedes the work, so it shows no success.
        let has_run = self
            .local
            .run
            .is_some_and(|run| run.began.as_secs() >= time.time);
        let has_succeeded = seen.is_some_and(Status::is_success) || has_run && !at_most_once;
        if has_succeeded && !has_lost_order {
            return register(time, Some(LostRuns::Succeeded));
        }
        // Only a success is better than what the nodes have in these cases.
        if registered.is_some() || self.stored.calls_off(time) {
            return None;
        }

        let listed_due = self.summary().map_or(due, |summary| summary.due);
        let unknown = Some(LostRuns::Unknown {
            since: due.min(listed_due).min(time.time),
            noticed: Timestamp::new(runs.now).max(Timestamp::from_second(time.time)),
        });
        // After an edit of the schedule, the job may be behind although `time` was never expected.
        let was_behind =
            seen == Some(Status::Skipped) && due <= time.time && runs.baseline().is_none();
        if has_run || was_behind || self.order.calls_off(time) {
            return register(time, unknown);
        }

        // SAFETY RULE (protocol §12): another machine may have run it, so a payment waits for a retry.
        let has_lost_runs = self.has_lost_runs(time, seen);
        if was_refused || at_most_once && (has_lost_runs || self.may_have_lost_attempts(time, seen))
        {
            register(self.previous(time)?, unknown)
        } else if has_lost_runs {
            register(self.previous(time)?, None)
        } else {
            None
        }
    }

    /// Returns true if only the machine remembers a pause or a skip of the time after `time`, and no operator has
    /// given an order since.
    fn has_lost_order_after(&self, time: ScheduledTime) -> bool {
        self.order.end() > Some(time.until) && self.order.called_off_at() > self.stored.changed
    }

    /// Returns true if the machine knows that `time` was to run, and the nodes no longer expect it.
    fn has_lost_runs(&self, time: ScheduledTime, seen: Option<Status>) -> bool {
        let was_to_run = match seen {
            Some(status) => status != Status::Skipped,
            // The machine remembers an earlier run, and the nodes have none.
            None => self.local.run.is_some() && self.runs.last_attempt().is_none(),
        };
        was_to_run && !self.is_expected(time)
    }

    /// Returns true if `time` may look due only because the nodes have evicted the job's attempts.
    ///
    /// An order prolongs the registration, which can then survive an eviction that takes all attempts. This returns
    /// false if the machine has `seen` a status of `time`, because that is better evidence.
    fn may_have_lost_attempts(&self, time: ScheduledTime, seen: Option<Status>) -> bool {
        let has_order = self.stored != Order::default();
        seen.is_none() && has_order && self.runs.last_attempt().is_none() && self.is_expected(time)
    }

    fn previous(&self, time: ScheduledTime) -> Option<ScheduledTime> {
        self.calendar.as_ref()?.time_at(time.time.checked_sub(1)?)
    }
}

#[cfg(test)]
mod tests;
