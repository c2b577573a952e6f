//! Derives the state of a scheduled job from its run record, its notes and its lock (protocol §12).
//!
//! Any note may be missing. The clocks of machines differ, so attempts are ordered by their scheduled
//! times, and then by the record and the last start.

use std::time::Duration;

use crate::jobs::notes::{CRASH_REASON, Note};
use crate::jobs::orders::StoredOrder;
use crate::node::Holder;
use crate::protocol::{LockName, ScheduledTime, token_id};

/// What the nodes know about a job with a schedule: the result of
/// [`Redsync::job`](crate::Redsync::job).
///
/// Points in time count from 1970.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Job {
    /// The job's name, which is that of its lock.
    pub name: LockName,
    /// The text of its schedule. `None` if the nodes have only its run record.
    pub schedule: Option<String>,
    /// The first scheduled time that has not started, and is not called off.
    pub next: Duration,
    /// The first scheduled time since the last success. It does not advance while the job fails,
    /// hangs or is not called, so one alert on it covers all three. Zero if the job has failed and
    /// never succeeded.
    pub due: Duration,
    /// Who holds the job's lock.
    pub running: Option<Holder>,
    /// How long that holder has been running the job, if that is known.
    pub running_for: Option<Duration>,
    /// The last attempt that succeeded, or whose outcome is [unknown](JobOutcome::Unknown).
    pub last_success: Option<JobAttempt>,
    /// The last attempt that failed, even if a later one has succeeded.
    pub last_failure: Option<JobAttempt>,
    /// The end of its [pause](crate::Redsync::pause_job), if it is paused.
    pub paused_until: Option<Duration>,
    /// The owner label of who has paused it.
    pub paused_by: Option<String>,
    is_failing: bool,
    /// How long ago the next time should have started.
    late_by: Duration,
}

impl Job {
    /// Returns the job's state when it was read, if a run may start as late as `grace` after its
    /// time.
    ///
    /// Runs never overlap, so `grace` must be longer than the longest run, plus any random delay.
    pub fn state(&self, grace: Duration) -> JobState {
        if self.paused_until.is_some() {
            JobState::Paused
        } else if self.is_failing {
            JobState::Failed
        } else if self.late_by > grace {
            JobState::Overdue
        } else if self.running.is_some() {
            JobState::Running
        } else {
            JobState::Ok
        }
    }
}

/// The state of a [`Job`]. The first one that applies counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// An attempt has failed or crashed, and none has succeeded since.
    Failed,
    /// The next time has not started within the grace period.
    Overdue,
    /// The job's lock is held.
    Running,
    /// The job's lock is free, and nothing is missing.
    Ok,
    /// An operator has paused the job. This goes before all others.
    Paused,
}

/// One attempt to run a scheduled time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobAttempt {
    /// The scheduled time, counted from 1970.
    pub scheduled: Duration,
    /// Who made the attempt. [`Holder::since`] is when, by the clock of that machine.
    pub holder: Holder,
    /// How it ended.
    pub outcome: JobOutcome,
    /// How long it took, if that is known.
    pub took: Option<Duration>,
    /// The exit code of a command that failed.
    pub exit_code: Option<i32>,
    /// Why it failed, in a few fixed words. This is never the text of the job's error.
    pub reason: Option<String>,
}

/// How a [`JobAttempt`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobOutcome {
    /// It succeeded.
    Succeeded,
    /// It failed.
    Failed,
    /// It started, and then its lock ended without an outcome. Its process was probably killed.
    Crashed,
    /// Only its run record exists. A job that runs at most once may have failed.
    Unknown,
}

/// Everything that the nodes store about one job.
pub(crate) struct JobNotes {
    pub(super) name: LockName,
    /// The wall clock when they were read.
    pub(super) now: Duration,
    /// Who holds the job's lock.
    pub(super) holder: Option<Holder>,
    /// The later of the two run records.
    pub(super) record: Option<Note>,
    /// True if both run records exist, so the last run was not the first.
    pub(super) has_earlier_record: bool,
    pub(super) planned: Option<Note>,
    pub(super) started: Option<Note>,
    pub(super) succeeded: Option<Note>,
    pub(super) failed: Option<Note>,
    pub(super) order: StoredOrder,
}

impl JobNotes {
    pub(super) fn empty(name: &LockName) -> Self {
        Self {
            name: name.clone(),
            now: Duration::ZERO,
            holder: None,
            record: None,
            has_earlier_record: false,
            planned: None,
            started: None,
            succeeded: None,
            failed: None,
            order: StoredOrder::default(),
        }
    }

    /// Returns true if the job has ever made an attempt, or has missed a time for which it was planned. Any
    /// plan counts, because two machines may spell one schedule differently.
    pub(super) fn has_trace(&self) -> bool {
        let has_passed = |plan: &Note| Duration::from_secs(plan.scheduled.until) <= self.now;
        self.last_attempt().is_some() || self.planned.as_ref().is_some_and(has_passed)
    }

    pub(super) fn plan_with_schedule_of(&self, time: ScheduledTime) -> Option<&Note> {
        let plan = self.planned.as_ref();
        plan.filter(|plan| plan.scheduled.schedule == time.schedule)
    }

    /// Returns the job, or `None` if it is unknown or was taken off the list.
    pub(crate) fn to_job(&self) -> Option<Job> {
        let plan = self.current_plan()?;
        let success = self.last_success();
        let failure = self.last_failure();
        let open_failure = failure.filter(|failure| {
            !self.has_succeeded_after(failure) && !self.is_called_off(failure.scheduled)
        });
        let paused_until = self.order.order.paused_until(self.now);

        let mut job = Job {
            name: self.name.clone(),
            schedule: self.schedule().map(str::to_owned),
            next: Duration::from_secs(plan.scheduled.until),
            due: Duration::from_secs(self.due(plan, open_failure)),
            running: self.holder.clone(),
            running_for: self.running_for(),
            last_success: success.map(|(note, outcome)| attempt(note, outcome)),
            last_failure: failure.map(|note| attempt(note, JobOutcome::Failed)),
            paused_until,
            paused_by: paused_until.and(self.order.paused_by.clone()),
            is_failing: open_failure.is_some(),
            late_by: self.late_by(plan.scheduled),
        };

        // A time that is called off needs no call.
        let next = Duration::from_secs(self.next_after(plan.scheduled));
        let is_put_off = next > job.next;
        if is_put_off {
            (job.next, job.late_by) = (next, self.now.saturating_sub(next));
        }
        if paused_until.is_some()
            || open_failure.is_none() && (is_put_off || self.is_called_off(plan.scheduled))
        {
            job.due = next;
        }

        if let Some(start) = self
            .crashed_start()
            .or(failure.filter(|note| note.is_crash()))
        {
            let reason = Some(CRASH_REASON.to_owned());
            job.last_failure = Some(JobAttempt {
                reason,
                ..attempt(start, JobOutcome::Crashed)
            });
        }

        if let Some(record) = self
            .record
            .as_ref()
            .filter(|record| is_in_future(record, self.now))
        {
            // All calls fail until that time, and none of them leaves a note.
            let reason =
                Some("its run record is for a future time, so a clock is or was wrong".to_owned());
            job.last_failure = Some(JobAttempt {
                reason,
                ..attempt(record, JobOutcome::Failed)
            });
            job.is_failing = true;
            job.due = Duration::ZERO;
        }

        Some(job)
    }

    /// Returns the text of the job's current schedule.
    pub(super) fn schedule(&self) -> Option<&str> {
        let hash = self.current_plan()?.scheduled.schedule;
        let notes = [&self.planned, &self.started].into_iter().flatten();
        let mut notes = notes.filter(|note| note.scheduled.schedule == hash);
        notes.find_map(Note::text)
    }

    pub(super) fn last_failure(&self) -> Option<&Note> {
        self.crashed_start().or_else(|| self.noted_failure())
    }

    /// Returns the start note of an attempt that has left no outcome and no longer holds the lock.
    pub(crate) fn crashed_start(&self) -> Option<&Note> {
        let running = self.holder.as_ref().map(|holder| token_id(holder.token()));
        self.unfinished_start()
            .filter(|start| start.attempt() != running)
    }

    /// As [`crashed_start`](Self::crashed_start), for a reader that took the lock to run `time`.
    pub(crate) fn crash_before(&mut self, time: ScheduledTime) -> Option<&Note> {
        // An earlier attempt has lost the lock, even if some node still has its lease.
        if self.started.as_ref()?.scheduled.time <= time.time {
            self.holder = None;
        }
        self.crashed_start()
    }

    /// Returns true if the job is failed because of a crash, which a late outcome would disprove.
    pub(super) fn lacks_outcome(&self) -> bool {
        let is_open_crash = |note: &Note| note.is_crash() && !self.has_succeeded_after(note);
        self.crashed_start().is_some() || self.noted_failure().is_some_and(is_open_crash)
    }

    /// Returns the failure note, unless it reports the crash of an attempt that has succeeded.
    fn noted_failure(&self) -> Option<&Note> {
        let failed = self.failed.as_ref()?;
        let has_succeeded = self
            .succeeded
            .as_ref()
            .is_some_and(|success| is_same_attempt(success, failed));
        (!failed.is_crash() || !has_succeeded).then_some(failed)
    }

    /// Returns the time and the words for a `Planned` note that takes the job off the list until it
    /// next starts.
    pub(super) fn tombstone(&self) -> Option<(ScheduledTime, String)> {
        let mut time = self.last_attempt().or(self.planned.as_ref())?.scheduled;

        // The note must outlast all others.
        let all = [
            &self.record,
            &self.planned,
            &self.started,
            &self.succeeded,
            &self.failed,
        ];

        time.until = all
            .into_iter()
            .flatten()
            .map(|note| note.scheduled.until)
            .max()?;

        Some((time, format!("forgotten={}", self.last_attempt_id())))
    }

    /// Returns the note with the job's current schedule and its next time.
    pub(super) fn current_plan(&self) -> Option<&Note> {
        let Some(planned) = &self.planned else {
            return self.last_attempt();
        };

        if let Some(attempt_id) = planned.value::<u32>("forgotten") {
            let is_new = |last: &&Note| {
                last.scheduled.time > planned.scheduled.time || self.last_attempt_id() != attempt_id
            };
            return self.last_attempt().filter(is_new);
        }

        let Some(last) = self.last_attempt() else {
            return Some(planned);
        };

        let is_plan_newer = if planned.scheduled.schedule == last.scheduled.schedule {
            planned.scheduled.until > last.scheduled.until
        } else {
            planned.holder.since() > last.holder.since()
        };
        Some(if is_plan_newer { planned } else { last })
    }

    /// Returns a note for the latest time that has started. If there are several, prefers the start
    /// note.
    pub(super) fn last_attempt(&self) -> Option<&Note> {
        let notes = [&self.record, &self.failed, &self.succeeded, &self.started];
        notes
            .into_iter()
            .flatten()
            .max_by_key(|note| note.scheduled.time)
    }

    fn last_attempt_id(&self) -> u32 {
        self.started
            .as_ref()
            .and_then(Note::attempt)
            .unwrap_or_default()
    }

    pub(super) fn last_success(&self) -> Option<(&Note, JobOutcome)> {
        let noted = self.succeeded.as_ref();
        let is_later =
            |record: &&Note| noted.is_none_or(|noted| record.scheduled.time > noted.scheduled.time);
        let Some(record) = self.success_record().filter(is_later) else {
            return Some((noted?, JobOutcome::Succeeded));
        };

        // Without a start note, the job may be one that writes its record before the work.
        let has_start = self
            .started
            .as_ref()
            .is_some_and(|start| start.scheduled.time == record.scheduled.time);
        let outcome = if has_start {
            JobOutcome::Succeeded
        } else {
            JobOutcome::Unknown
        };
        Some((record, outcome))
    }

    /// Returns the run record, unless it is for a future time or a note says that it was written
    /// before the work.
    fn success_record(&self) -> Option<&Note> {
        let record = self
            .record
            .as_ref()
            .filter(|record| !is_in_future(record, self.now))?;

        let mut notes = self.started.iter().chain(&self.failed);
        let is_early = notes.any(|note| {
            note.scheduled.time >= record.scheduled.time && note.value("at_most_once") == Some(true)
        });
        (!is_early).then_some(record)
    }

    pub(super) fn has_succeeded_after(&self, failure: &Note) -> bool {
        let Some((success, _)) = self.last_success() else {
            return false;
        };

        if success.scheduled.time != failure.scheduled.time {
            return success.scheduled.time > failure.scheduled.time;
        }

        // Both were for the same time, so the later one decides. No attempt begins while a record
        // exists.
        if self
            .success_record()
            .is_some_and(|record| record.scheduled.time == success.scheduled.time)
        {
            return true;
        }

        match &self.started {
            Some(start) if is_same_attempt(start, success) => true,
            Some(start) if is_same_attempt(start, failure) => false,
            _ => success.holder.since() > failure.holder.since(),
        }
    }

    /// Returns the last start note, if its attempt has left no outcome.
    pub(super) fn unfinished_start(&self) -> Option<&Note> {
        let start = self.started.as_ref()?;
        let mut outcomes = self.succeeded.iter().chain(&self.failed);
        let has_outcome = outcomes.any(|outcome| {
            outcome.scheduled.time > start.scheduled.time || is_same_attempt(outcome, start)
        });
        let is_recorded = self
            .success_record()
            .is_some_and(|record| record.scheduled.time >= start.scheduled.time);

        (!has_outcome && !is_recorded).then_some(start)
    }

    /// Returns the first scheduled time since the last success.
    fn due(&self, plan: &Note, open_failure: Option<&Note>) -> u64 {
        let success = self.last_success().map(|(note, _)| note.scheduled);

        if let Some(failure) = open_failure {
            // This must not move while the job keeps failing, or an alert would never fire.
            return match success {
                Some(success) if success.time == failure.scheduled.time => success.time,
                Some(success) if success.schedule == failure.scheduled.schedule => success.until,
                Some(success) => success.time,
                None => 0,
            };
        }

        let Some(start) = self.unfinished_start() else {
            return plan.scheduled.until;
        };

        // A first run may come after planned times that were missed. A tombstone has no text.
        let first_plan = self
            .planned
            .as_ref()
            .filter(|note| !self.has_earlier_record && note.text().is_some());

        match success.or(first_plan.map(|note| note.scheduled)) {
            Some(before) if before.schedule == start.scheduled.schedule => {
                before.until.min(start.scheduled.time)
            }
            _ => start.scheduled.time,
        }
    }

    /// Returns how long ago the run that follows `plan` should have started, or zero if it is not
    /// due yet.
    fn late_by(&self, plan: ScheduledTime) -> Duration {
        let late_by = self.now.saturating_sub(Duration::from_secs(plan.until));

        // A client may be unable to write its start note. If such a client holds the lock, and
        // requested it when the next run was due, then that run has started. The job is only late
        // for the run after it, which we assume follows after the same interval.
        let asked_at = self
            .holder
            .as_ref()
            .and_then(Holder::since)
            .map(Duration::from_millis);
        let is_held_for_next_run = asked_at.is_some_and(|at| plan.is_early_for_next(at));
        if is_held_for_next_run && self.unfinished_start().is_none() {
            let interval = Duration::from_secs(plan.until.saturating_sub(plan.time));
            return late_by.saturating_sub(interval);
        }

        late_by
    }

    fn running_for(&self) -> Option<Duration> {
        let holder = self.holder.as_ref()?;

        // The lock's token records when its holder began to wait. The note records the real start.
        let start = self
            .started
            .as_ref()
            .filter(|start| start.attempt() == Some(token_id(holder.token())));
        let since = start.map_or(holder, |start| &start.holder).since()?;
        Some(self.now.saturating_sub(Duration::from_millis(since)))
    }
}

/// Returns true if the note was written under a clock that was far ahead of `now`.
pub(super) fn is_in_future(note: &Note, now: Duration) -> bool {
    Duration::from_secs(note.scheduled.time) > now + ScheduledTime::TOLERANCE
}

fn is_same_attempt(one: &Note, other: &Note) -> bool {
    one.scheduled.time == other.scheduled.time && one.attempt() == other.attempt()
}

fn attempt(note: &Note, outcome: JobOutcome) -> JobAttempt {
    JobAttempt {
        scheduled: Duration::from_secs(note.scheduled.time),
        holder: note.holder.clone(),
        outcome,
        took: note.value("took").map(Duration::from_millis),
        exit_code: note.value("code"),
        reason: note.text().map(str::to_owned),
    }
}
