//! Decides from the nodes' readings whether one call runs the job (protocol §12).
//!
//! First it looks for an [`Obstacle`]: for a scheduled time in the job's [`Timeline`], and for a period by the same
//! rules. If there is none, each node votes on whether it has been up for long enough to know every run that would
//! count. The job is due if a majority has.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::{Calendar, Entry, History, Holder, JobVote, KnownRun, LocalRecord, LockName, Obstacle};
use crate::{Order, Period, Quorum, ScheduledTime, Timeline, Uptime, token_id};

/// What a call asks the nodes.
#[derive(Clone, Debug)]
pub struct JobQuery {
    /// The run that the call is for.
    pub run: Run,
    /// The job's schedule.
    pub calendar: Option<Arc<dyn Calendar>>,
    /// True if the job is recorded before it starts.
    pub at_most_once: bool,
    /// How many nodes decide.
    pub quorum: Quorum,
    /// With a period, how long ago the caller arrived.
    pub waited: Duration,
    /// With a period, [`Reading::is_called`] at the arrival, if that is known. By now, the nodes have also recorded
    /// this call.
    pub was_called: Option<bool>,
}

/// The run that a call is for.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// That of a scheduled time.
    Scheduled(ScheduledTime),
    /// That of the period in which the caller arrived.
    Periodic(Period),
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
#[derive(Clone, Debug)]
pub struct RunRecord {
    /// The name of its lease.
    pub name: LockName,
    /// Who has written it.
    pub holder: Holder,
    /// The run that it records.
    pub run: RecordedRun,
}

/// What a [`RunRecord`] says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordedRun {
    /// This scheduled time has run.
    Scheduled(ScheduledTime),
    /// A job with a period has run.
    Periodic {
        /// How long ago the run began.
        ago: Duration,
        /// True if the record shows only the period of the run. The job is then never due early.
        needs_whole_period: bool,
    },
}

/// The result of [`JobQuery::decide`].
#[derive(Clone, Debug)]
pub struct Decision {
    /// What keeps the call from running the job.
    pub obstacle: Option<Obstacle>,
    /// True if a majority has answered, and either there is an obstacle, or the job is due on a majority.
    pub is_final: bool,
    /// The vote of each reading. `None` if the call is [too early](ScheduledTime::too_early_by) for its node.
    pub votes: Vec<Option<JobVote>>,
    /// The record of the last run.
    pub record: Option<RunRecord>,
    /// The nodes' clock.
    pub clock: Duration,
    /// The order on the nodes.
    pub stored: Order,
    /// What the machine should remember.
    pub local: LocalRecord,
    /// For a scheduled time, all that the call knows.
    pub timeline: Option<Timeline>,
}

impl JobQuery {
    /// Decides from the `readings` of the nodes that have answered, and from the machine's `local` record.
    ///
    /// Only a majority is sure to have the order. So with fewer readings, wait for more while any can come.
    pub fn decide(&self, readings: &[Reading], local: LocalRecord) -> Decision {
        let clock = median(readings.iter().map(|reading| reading.clock));
        let orders = readings.iter().map(|reading| reading.order);
        let stored = orders.fold(Order::default(), Order::merge);
        let votes: Vec<_> = readings.iter().map(|it| self.vote(it, &stored)).collect();

        let mut decision = Decision {
            obstacle: None,
            is_final: false,
            votes,
            record: None,
            clock,
            stored,
            local,
            timeline: None,
        };
        match self.run {
            Run::Scheduled(time) => self.check_time(time, readings, &mut decision),
            Run::Periodic(period) => self.check_period(period, readings, &mut decision),
        }

        let cast: Vec<_> = decision.votes.iter().flatten().copied().collect();
        if readings.len() >= self.quorum.majority() {
            let is_due = JobVote::decide(&cast, self.quorum) == Some(JobVote::Due);
            decision.is_final = decision.obstacle.is_some() || is_due;
        } else if decision.obstacle != Some(Obstacle::Record) {
            decision.obstacle = None;
        }
        decision
    }

    /// Returns one node's vote. For a scheduled time, that says only whether the node may have lost a record.
    pub fn vote(&self, reading: &Reading, order: &Order) -> Option<JobVote> {
        let Reading { clock, uptime, .. } = *reading;
        let uptime_for = |time| {
            if order.ends_doubt(time, clock, uptime) {
                Uptime::Unbroken
            } else {
                uptime
            }
        };

        let period = match self.run {
            Run::Periodic(period) => period,
            Run::Scheduled(time) => {
                return time.vote(clock, uptime_for(time.time), self.at_most_once);
            }
        };
        let (ago, needs_whole_period) = match reading.last_record(order).map(|it| it.run) {
            Some(RecordedRun::Periodic {
                ago,
                needs_whole_period,
            }) => (Some(ago), needs_whole_period),
            _ => (None, false),
        };
        let known = KnownRun {
            ago,
            is_called: needs_whole_period || self.was_called.unwrap_or(reading.is_called),
            uptime: uptime_for(0),
            present: period.since_its_start(u64::try_from(clock.as_micros()).unwrap_or(u64::MAX)),
        };
        Some(period.vote(known, self.waited, self.at_most_once))
    }

    /// Fills in the obstacle, the last record, the local record and the timeline for a scheduled `time`.
    fn check_time(&self, time: ScheduledTime, readings: &[Reading], decision: &mut Decision) {
        let records = || readings.iter().flat_map(|reading| &reading.records);
        let history = History {
            now: decision.clock.max(Duration::from_secs(time.time)),
            records: (records().filter_map(|it| Entry::parse(it.holder.clone()))).collect(),
            ..History::default()
        };
        let (stored, calendar) = (decision.stored, self.calendar.clone());
        let timeline = Timeline::new(history, stored, decision.local, decision.clock, calendar);

        let last = timeline.history().record().map(Entry::id);
        decision.record = records().find(|it| Some(it.id()) == last).cloned();
        decision.obstacle = timeline.obstacle(time);
        decision.local = timeline.local_record(time);
        decision.timeline = Some(timeline);
    }

    /// Fills in the obstacle, the last record and the local record for a `period`.
    fn check_period(&self, period: Period, readings: &[Reading], decision: &mut Decision) {
        let (stored, clock) = (decision.stored, decision.clock);
        let lead = period.third().min(ScheduledTime::TOLERANCE);
        decision.local = decision.local.reconcile(&stored, clock, lead);

        let records: Vec<_> = readings.iter().map(|it| it.last_record(&stored)).collect();
        let ran = decision
            .votes
            .iter()
            .position(|it| *it == Some(JobVote::Ran));
        decision.record = ran.and_then(|index| records[index]).cloned();

        let is_remembered = decision.local.run.is_some_and(|run| {
            let is_lost = !records.iter().flatten().any(|record| record.id() == run.id);
            is_lost && period.is_done_by(run, clock.saturating_sub(self.waited))
        });
        decision.obstacle = if decision.record.is_some() {
            Some(Obstacle::Record)
        } else if decision.local.order.paused_until(clock).is_none() {
            is_remembered.then_some(Obstacle::LocalRun)
        } else if stored.paused_until(clock).is_some() {
            Some(Obstacle::Order)
        } else {
            Some(Obstacle::LocalOrder)
        };
    }
}

impl Reading {
    /// Returns the latest of the node's records that `order` leaves valid.
    pub fn last_record(&self, order: &Order) -> Option<&RunRecord> {
        let valid = self.records.iter().filter(|it| !order.voids(it.id()));
        valid.max_by_key(|record| record.began(self.clock))
    }
}

impl RunRecord {
    /// Returns its [id](token_id).
    pub fn id(&self) -> u32 {
        token_id(self.holder.token())
    }

    /// Returns its scheduled time, or with a period the start of its run, given the node's `clock`.
    pub const fn began(&self, clock: Duration) -> Duration {
        match self.run {
            RecordedRun::Scheduled(time) => Duration::from_secs(time.time),
            RecordedRun::Periodic { ago, .. } => clock.saturating_sub(ago),
        }
    }
}

/// Returns the middle one of the nodes' `clocks`, so that one wrong clock of three decides nothing.
pub fn median(clocks: impl Iterator<Item = Duration>) -> Duration {
    let mut clocks: Vec<_> = clocks.collect();
    clocks.sort_unstable();
    clocks.get(clocks.len() / 2).copied().unwrap_or_default()
}
