//! Finds the last attempts of a scheduled job, and its current schedule, among its entries (protocol §12).
//!
//! Any entry may be missing. The clocks of machines differ, so attempts are ordered by their scheduled times, and
//! then by the run record and the last start.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::{Entry, Holder, Order, ScheduledTime, token_id};

/// What the nodes store about the runs of a scheduled job.
#[derive(Clone, Debug, Default)]
pub struct StoredRuns {
    /// The reader's clock.
    pub now: Duration,
    /// Who holds the job's lock.
    pub holder: Option<Holder>,
    /// The run records of all nodes that have answered.
    pub records: Vec<Entry>,
    /// The registered schedule, or a tombstone.
    pub registration: Option<Entry>,
    /// The last start.
    pub start: Option<Entry>,
    /// The last success.
    pub success: Option<Entry>,
    /// The last failure.
    pub failure: Option<Entry>,
}

/// What shows that an attempt has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// Its outcome, or a run record that is known to follow the work.
    Certain,
    /// Only a run record. The attempt may have written that before its work, and failed.
    OnlyRecord,
}

/// # The schedule
impl StoredRuns {
    /// Returns the entry that has the job's current schedule: the last attempt, or a registration that is newer.
    /// The times after its own are expected to run. `None` if the job is not listed.
    pub fn baseline(&self) -> Option<&Entry> {
        let (Some(registration), last) = (&self.registration, self.last_attempt()) else {
            return self.last_attempt();
        };
        if self.is_forgotten() {
            return None;
        }
        let Some(last) = last else {
            return Some(registration);
        };

        // Times of one schedule can be compared without a clock. Those of two schedules say nothing about which
        // came into use later, so the writers' clocks decide.
        let is_newer = if registration.forgotten_attempt().is_some() {
            false
        } else if registration.scheduled.schedule == last.scheduled.schedule {
            registration.scheduled.until > last.scheduled.until
        } else {
            registration.holder.since() > last.holder.since()
        };
        Some(if is_newer { registration } else { last })
    }

    /// Returns true if an operator has taken the job off the list, and no attempt has started since.
    pub(crate) fn is_forgotten(&self) -> bool {
        let Some(tombstone) = &self.registration else {
            return false;
        };
        let Some(forgotten) = tombstone.forgotten_attempt() else {
            return false;
        };
        self.last_attempt().is_none_or(|last| {
            last.scheduled.time <= tombstone.scheduled.time && self.last_attempt_id() == forgotten
        })
    }

    /// Drops the tombstone of a job that is off the list, so that its last attempt gives its schedule again. Returns
    /// true if it had one.
    pub fn recall(&mut self) -> bool {
        let is_forgotten = self.is_forgotten();
        if is_forgotten {
            self.registration = None;
        }
        is_forgotten
    }

    /// Returns the text of the job's current schedule, and the name of its callers' time zone.
    pub fn schedule(&self) -> Option<(&str, Option<String>)> {
        let baseline = self.baseline()?.scheduled;
        let entries = self.registration.iter().chain(&self.start);
        let entry = entries
            .filter(|entry| entry.scheduled.schedule == baseline.schedule && entry.text().is_some())
            .max_by_key(|entry| entry.scheduled.time)?;
        Some((entry.text()?, entry.value("tz")))
    }

    /// Returns the time and the attempt for a tombstone, which takes the job off the list until it next starts.
    pub fn tombstone(&self) -> Option<(ScheduledTime, u32)> {
        let last = self.last_attempt().or(self.registration.as_ref())?;
        // The tombstone must outlast all other entries.
        let all = self.attempts().chain(&self.registration);
        let until = all.map(|entry| entry.scheduled.until).max()?;
        let time = ScheduledTime {
            until,
            ..last.scheduled
        };
        Some((time, self.last_attempt_id()))
    }

    /// Returns true if the job has never made an attempt, and no registered time has passed. Any registration
    /// counts, because two machines may spell one schedule differently.
    pub(crate) fn is_new(&self) -> bool {
        let is_to_come = |entry: &Entry| self.now < Duration::from_secs(entry.scheduled.until);
        self.last_attempt().is_none() && self.registration.as_ref().is_none_or(is_to_come)
    }
}

/// # The attempts
impl StoredRuns {
    /// Drops the records that `order` has voided.
    pub fn apply(&mut self, order: &Order) {
        self.records.retain(|record| !order.voids(record.id()));
    }

    /// Returns the latest run record.
    pub fn record(&self) -> Option<&Entry> {
        let records = self.records.iter();
        records.max_by_key(|record| record.scheduled.time)
    }

    /// Returns the latest run record, if it was written under a clock that was far ahead.
    pub fn future_record(&self) -> Option<&Entry> {
        self.record()
            .filter(|record| record.scheduled.is_far_ahead_of(self.now))
    }

    /// Returns an entry or a record of the latest time that has started. Of several, prefers the start.
    pub fn last_attempt(&self) -> Option<&Entry> {
        self.attempts().max_by_key(|entry| entry.scheduled.time)
    }

    /// Returns the last success, and what shows it.
    pub fn last_success(&self) -> Option<(&Entry, Evidence)> {
        let succeeded = self.success.as_ref().map(|entry| entry.scheduled.time);
        match self.record_of_success() {
            Some(record) if Some(record.scheduled.time) > succeeded => {
                let started = self.start.as_ref().map(|start| start.scheduled.time);
                if started == Some(record.scheduled.time) {
                    Some((record, Evidence::Certain))
                } else {
                    Some((record, Evidence::OnlyRecord))
                }
            }
            _ => Some((self.success.as_ref()?, Evidence::Certain)),
        }
    }

    /// Returns the last failure, even if a later attempt has succeeded. For a crash, this may be its start.
    pub fn last_failure(&self) -> Option<&Entry> {
        self.crashed_start().or_else(|| self.stored_failure())
    }

    /// Returns the last failure, unless a later attempt has succeeded.
    pub(crate) fn open_failure(&self) -> Option<&Entry> {
        self.last_failure()
            .filter(|failure| !self.has_succeeded_after(failure))
    }

    /// Returns the start of an attempt that has left no outcome, and no longer holds the lock.
    pub fn crashed_start(&self) -> Option<&Entry> {
        let running = self.holder.as_ref().map(|holder| token_id(holder.token()));
        self.unfinished_start()
            .filter(|start| start.attempt() != running)
    }

    /// Returns true if the job seems to have crashed, which an outcome that is still on its way would disprove.
    pub fn lacks_outcome(&self) -> bool {
        self.crashed_start().is_some() || self.open_failure().is_some_and(Entry::is_crash)
    }

    /// Returns the last start, if its attempt has left no outcome.
    pub(crate) fn unfinished_start(&self) -> Option<&Entry> {
        let start = self.start.as_ref()?;
        let mut outcomes = self.success.iter().chain(&self.failure);
        let has_outcome = outcomes.any(|outcome| {
            outcome.scheduled.time > start.scheduled.time || outcome.is_same_attempt(start)
        });
        let is_recorded = self
            .record_of_success()
            .is_some_and(|record| record.scheduled.time >= start.scheduled.time);

        (!has_outcome && !is_recorded).then_some(start)
    }

    /// Returns how long the holder of the lock has been running the job.
    pub fn running_for(&self) -> Option<Duration> {
        let holder = self.holder.as_ref()?;
        // The lock's token says when its holder began to wait, and the entry when the work began.
        let since = match &self.start {
            Some(start) if start.attempt() == Some(token_id(holder.token())) => {
                start.holder.since()
            }
            _ => holder.since(),
        };
        Some(self.now.saturating_sub(Duration::from_millis(since?)))
    }

    fn attempts(&self) -> impl Iterator<Item = &Entry> {
        let entries = [&self.failure, &self.success, &self.start];
        self.record()
            .into_iter()
            .chain(entries.into_iter().flatten())
    }

    fn last_attempt_id(&self) -> u32 {
        self.start.as_ref().and_then(Entry::attempt).unwrap_or(0)
    }

    /// Returns the failure entry, unless it reports the crash of an attempt that has succeeded after all.
    fn stored_failure(&self) -> Option<&Entry> {
        let failure = self.failure.as_ref()?;
        match &self.success {
            Some(success) if failure.is_crash() && success.is_same_attempt(failure) => None,
            _ => Some(failure),
        }
    }

    /// Returns the latest run record, unless it is for a future time, or an entry says that it was written before
    /// the work.
    fn record_of_success(&self) -> Option<&Entry> {
        let record = self.record()?;
        let mut entries = self.start.iter().chain(&self.failure);
        let precedes_work = entries
            .any(|entry| entry.scheduled.time >= record.scheduled.time && entry.is_at_most_once());
        (!precedes_work && self.future_record().is_none()).then_some(record)
    }

    fn has_succeeded_after(&self, failure: &Entry) -> bool {
        let Some((success, _)) = self.last_success() else {
            return false;
        };
        if success.scheduled.time != failure.scheduled.time {
            return success.scheduled.time > failure.scheduled.time;
        }

        // Both attempts were for the same time, so the later one decides. None begins while a record exists.
        let recorded = self.record_of_success().map(|record| record.scheduled.time);
        match &self.start {
            _ if recorded == Some(success.scheduled.time) => true,
            Some(start) if start.is_same_attempt(success) => true,
            Some(start) if start.is_same_attempt(failure) => false,
            _ => success.holder.since() > failure.holder.since(),
        }
    }
}
