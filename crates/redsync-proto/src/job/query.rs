//! Decides whether a run is due: from the nodes' records, the job's order, and the machine's copy (protocol §12).
//!
//! SAFETY RULE (protocol §12): a record that is missing was lost, unless the order says that it was
//! removed. So only an order makes a run due that any node or the machine remembers.

use alloc::vec::Vec;
use core::time::Duration;

use crate::job::order::millis;
use crate::{JobVote, KnownRun, LocalRecord, LocalRun, Order, Period, Quorum};
use crate::{ScheduledTime, Uptime};

/// What a call asks the nodes.
#[derive(Clone, Copy, Debug)]
pub struct Question {
    /// Which run it is about.
    pub occasion: Occasion,
    /// True if the job is recorded before it starts.
    pub at_most_once: bool,
    /// How many nodes decide.
    pub quorum: Quorum,
}

/// The run that a call is for.
#[derive(Clone, Copy, Debug)]
pub enum Occasion {
    /// That of a scheduled time.
    Time(ScheduledTime),
    /// That of the period in which the caller arrived.
    Period {
        /// The job's period.
        period: Period,
        /// How long ago the caller arrived.
        waited: Duration,
        /// [`Reading::is_called`] at that time, if it is known. By now, the nodes have also recorded this call.
        was_called: Option<bool>,
    },
}

/// What one node stores about a job.
#[derive(Clone, Debug)]
pub struct Reading {
    /// The node's clock.
    pub clock: Duration,
    /// How long it has run without losing data.
    pub uptime: Uptime,
    /// The job's run records.
    pub records: Vec<RunRecord>,
    /// True if a caller has skipped the job within the last [`Period::silence`].
    pub is_called: bool,
    /// The job's order.
    pub order: Order,
}

/// A run record on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunRecord {
    /// Its [id](crate::token_id).
    pub id: u32,
    /// The run that it records.
    pub run: RecordedRun,
}

/// What a [`RunRecord`] says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordedRun {
    /// This scheduled time has run.
    Time(ScheduledTime),
    /// What [`Period::read_mark`] returns.
    Mark(Duration, bool),
}

/// The result of [`Question::decide`].
#[derive(Clone, Debug)]
pub struct Decision {
    /// Whether the run is due.
    pub verdict: JobVerdict,
    /// The vote of each reading. `None` if the call is [too early](ScheduledTime::too_early_by) for its node.
    pub votes: Vec<Option<JobVote>>,
    /// The nodes' clock.
    pub clock: Duration,
    /// The order, as the nodes and the machine know it together.
    pub order: Order,
    /// What the machine keeps of its copy.
    pub copy: LocalRecord,
}

/// Whether a run is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobVerdict {
    /// It is.
    Due,
    /// The reading with this index has a record of it.
    Ran(usize, RunRecord),
    /// Only the machine remembers that it has taken place.
    Remembered(LocalRun),
    /// An order has called it off.
    CalledOff {
        /// True if only the machine remembers that order.
        is_remembered: bool,
    },
    /// Too few nodes have answered, or know it.
    Open,
}

impl Question {
    /// Decides from the `readings` of the nodes that have answered, and from the machine's `copy`.
    ///
    /// Only a majority is sure to have the order. So with fewer readings, wait for more while any can come.
    pub fn decide(&self, readings: &[Reading], copy: LocalRecord) -> Decision {
        let clock = median(readings.iter().map(|reading| reading.clock));
        let orders = readings.iter().map(|reading| reading.order);
        let on_nodes = orders.fold(Order::default(), Order::merge);

        let mut copy = self.without_future(copy, clock, &on_nodes);
        let order = on_nodes.merge(copy.order);
        copy.order = order;
        // The copy has no room for time zones, so it keeps the skipped time as this machine has it.
        if let (Some(skip), Occasion::Time(call)) = (&mut copy.order.skip, self.occasion)
            && skip.value.covers(call)
        {
            skip.value.time = skip.value.time.max(call.time);
        }
        // SAFETY RULE (protocol §12): an order outvotes a copy by its number, and not by a clock.
        copy.run = (copy.run).filter(|run| order.retried() <= run.retried && !order.voids(run.id));

        let (votes, records): (Vec<_>, Vec<_>) =
            readings.iter().map(|it| self.vote(it, &order)).unzip();
        let ran = votes.iter().position(|vote| *vote == Some(JobVote::Ran));
        let cast: Vec<_> = votes.iter().flatten().copied().collect();
        let is_lost = |run: &LocalRun| !records.iter().flatten().any(|it| it.id == run.id);

        let verdict = if let Some((index, record)) = ran.and_then(|it| Some((it, records[it]?))) {
            JobVerdict::Ran(index, record)
        } else if readings.len() < self.quorum.majority() {
            JobVerdict::Open
        } else if self.is_called_off(&order, clock) {
            let is_remembered = !self.is_called_off(&on_nodes, clock);
            JobVerdict::CalledOff { is_remembered }
        } else if let Some(run) = copy.run.filter(|it| is_lost(it) && self.is_done(it, clock)) {
            JobVerdict::Remembered(run)
        } else if JobVote::decide(&cast, self.quorum) == Some(JobVote::Due) {
            JobVerdict::Due
        } else {
            JobVerdict::Open
        };

        Decision {
            verdict,
            votes,
            clock,
            order,
            copy,
        }
    }

    /// Returns one node's vote, and its last record that `order` leaves valid.
    pub fn vote(&self, reading: &Reading, order: &Order) -> (Option<JobVote>, Option<RunRecord>) {
        let Reading { clock, uptime, .. } = *reading;
        let valid = reading.records.iter().filter(|it| !order.voids(it.id));
        let last = valid.copied().max_by_key(|record| match record.run {
            RecordedRun::Time(time) => Duration::from_secs(time.time),
            RecordedRun::Mark(ago, _) => clock.saturating_sub(ago),
        });
        let uptime_for = |time| match order.ends_doubt(time, clock, uptime) {
            true => Uptime::Unbroken,
            false => uptime,
        };

        let (time, mark) = match last.map(|record| record.run) {
            Some(RecordedRun::Time(time)) => (Some(time), None),
            Some(RecordedRun::Mark(ago, needs_whole)) => (None, Some((ago, needs_whole))),
            None => (None, None),
        };
        let vote = match self.occasion {
            Occasion::Time(call) => {
                let uptime = uptime_for(call.time);
                call.vote([time, None], clock, uptime, self.at_most_once)
            }
            Occasion::Period {
                period,
                waited,
                was_called,
            } => {
                let needs_whole = mark.is_some_and(|(_, needs_whole)| needs_whole);
                let micros = u64::try_from(clock.as_micros()).unwrap_or(u64::MAX);
                let known = KnownRun {
                    ago: mark.map(|(ago, _)| ago),
                    is_called: needs_whole || was_called.unwrap_or(reading.is_called),
                    uptime: uptime_for(0),
                    present: period.since_its_start(micros),
                };
                Some(period.vote(known, waited, self.at_most_once))
            }
        };
        (vote, last)
    }

    fn is_called_off(&self, order: &Order, clock: Duration) -> bool {
        match self.occasion {
            Occasion::Time(time) => order.calls_off(time),
            Occasion::Period { .. } => order.paused_until(clock).is_some(),
        }
    }

    /// Applies the rule for records to a copy.
    fn is_done(&self, run: &LocalRun, clock: Duration) -> bool {
        match self.occasion {
            Occasion::Time(time) => time.time <= run.began.as_secs(),
            Occasion::Period { period, waited, .. } => {
                let arrival = clock.saturating_sub(waited);
                let is_called = run.called.saturating_sub(run.began) >= period.third()
                    && arrival.saturating_sub(run.called) < period.silence();
                let wait = period.wait(arrival.saturating_sub(run.began), is_called);
                !wait.is_zero()
            }
        }
    }

    /// SAFETY RULE (protocol §12): a copy from a clock that was ahead does not count. It would stop
    /// the job until that time, and no order could outvote it.
    fn without_future(&self, copy: LocalRecord, clock: Duration, on_nodes: &Order) -> LocalRecord {
        let LocalRecord { run, mut order } = copy;
        let lead = match self.occasion {
            Occasion::Time(_) => ScheduledTime::TOLERANCE,
            Occasion::Period { period, .. } => period.third().min(ScheduledTime::TOLERANCE),
        };
        let latest = millis(clock + ScheduledTime::TOLERANCE).max(on_nodes.number);

        order.pause = order.pause.filter(|pause| pause.number <= latest);
        order.skip = order.skip.filter(|skip| skip.number <= latest);
        let run = run.filter(|run| run.began <= clock + lead && run.retried <= latest);
        LocalRecord { run, order }
    }
}

/// Returns the middle one of the nodes' `clocks`, so that one wrong clock of three decides nothing.
pub fn median(clocks: impl Iterator<Item = Duration>) -> Duration {
    let mut clocks: Vec<_> = clocks.collect();
    clocks.sort_unstable();
    clocks.get(clocks.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_its_copy_only_a_job_that_is_called_often_waits_for_its_whole_period() {
        let period = Period::new(Duration::from_hours(24)).unwrap();
        let question = Question {
            occasion: Occasion::Period {
                period,
                waited: Duration::ZERO,
                was_called: None,
            },
            at_most_once: false,
            quorum: Quorum::of(1).unwrap(),
        };
        // The run began at hour 0, and this call comes at hour 23.
        let is_done = [0, 9, 22].map(|last_call| {
            let called = Duration::from_hours(last_call);
            let run = LocalRun {
                began: Duration::ZERO,
                called,
                retried: 0,
                id: 1,
            };
            question.is_done(&run, Duration::from_hours(23))
        });
        assert_eq!(is_done, [false, false, true]);
    }
}
