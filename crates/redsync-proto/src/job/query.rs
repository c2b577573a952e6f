//! Decides from the nodes' readings whether one call runs the job (protocol §12).
//!
//! First it looks for an [`Obstacle`]: for a scheduled time in the job's [`Timeline`], and for a period in its
//! [`Cycle`]. If there is none, each node votes on whether it has been up for long enough to know every run that would
//! count, and has dropped no record since. The job is due if a majority has.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    Calendar, Entry, Holder, JobVote, KnownRun, LocalRecord, LockName, Obstacle, StoredRuns,
};
use crate::{Cycle, Order, PastRun, Period, Quorum, ScheduledTime, Timeline, Uptime, token_id};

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
    /// True if the caller has waited while another client held the job's lock.
    pub has_waited_for_lock: bool,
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
    /// What the node may have dropped. Filled in only if the query [needs](JobQuery::needs_losses) that.
    pub losses: Losses,
    /// The job's registration. Filled in only if the node has [dropped](Losses::has_dropped_keys) keys.
    pub registration: Option<Witness>,
}

/// A key of the job that shows what its node cannot have dropped.
#[derive(Clone, Copy, Debug)]
pub struct Witness {
    /// For how long the node has had it, at least.
    pub age: Duration,
    /// True if the node's ledger has it too.
    pub is_in_ledger: bool,
}

/// What a server's statistics say about keys that it has dropped since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// True if any of its databases has been flushed.
    pub was_flushed: bool,
    /// True if it has evicted keys, and the client keeps no ledger there, or the policy can evict that too.
    pub has_evicted: bool,
    /// True if it is a member of a cluster, where each name has a ledger of its own.
    pub is_sharded: bool,
}

impl Losses {
    /// Returns true if it may have dropped any key.
    pub const fn has_dropped_keys(self) -> bool {
        self.was_flushed || self.has_evicted
    }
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
    /// True if the node's ledger has it too, which no `volatile-*` policy evicts.
    pub is_in_ledger: bool,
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
    /// Why the nodes that vote [`JobVote::Unknown`] do so.
    pub doubt: Doubt,
    /// The record of the last run.
    pub record: Option<RunRecord>,
    /// The nodes' clock.
    pub clock: Duration,
    /// The order on the nodes.
    pub stored: Order,
    /// What the machine should remember.
    pub local: LocalRecord,
    /// All that the call knows.
    pub standing: Standing,
}

/// Why a job may have run, although no record covers the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The nodes may have lost that record.
    LostRecord,
    /// The last record is of another schedule, and an edit may have moved its run to the call's time.
    MovedRun,
}

/// What a call knows about the run that it is for.
#[derive(Clone, Debug)]
pub enum Standing {
    /// The call's scheduled time, among the others.
    Scheduled(ScheduledTime, Box<Timeline>),
    /// The status of a job with a period.
    Periodic(Box<Cycle>),
}

impl JobQuery {
    /// Decides from the `readings` of the nodes that have answered, and from the machine's `local` record.
    ///
    /// Only a majority is sure to have the order. So with fewer readings, wait for more while any can come.
    pub fn decide(&self, readings: &[Reading], local: LocalRecord) -> Decision {
        let clock = median(readings.iter().map(|reading| reading.clock));
        let orders = readings.iter().map(|reading| reading.order);
        let stored = orders.fold(Order::default(), Order::merge);
        let mut votes: Vec<_> = readings.iter().map(|it| self.vote(it, &stored)).collect();
        let mut doubt = Doubt::LostRecord;

        let (standing, mut obstacle, record, local) = match self.run {
            Run::Scheduled(time) => {
                let timeline = self.timeline(time, readings, stored, local, clock);
                doubt = self.raise_doubts(time, &timeline, readings, &mut votes);
                let (obstacle, local) = (timeline.obstacle(time), timeline.local_record(time));
                let record = timeline.runs().record().map(Entry::id);
                (
                    Standing::Scheduled(time, Box::new(timeline)),
                    obstacle,
                    record,
                    local,
                )
            }
            Run::Periodic(period) => {
                let cycle = self.cycle(period, readings, stored, local, clock);
                let standing = Standing::Periodic(Box::new(cycle));
                (
                    standing,
                    cycle.obstacle(),
                    cycle.record(),
                    cycle.local_record(),
                )
            }
        };

        let has_majority = readings.len() >= self.quorum.majority();
        if !has_majority && obstacle != Some(Obstacle::Record) {
            obstacle = None;
        }
        let cast: Vec<_> = votes.iter().flatten().copied().collect();
        let is_due = JobVote::decide(&cast, self.quorum) == Some(JobVote::Due);
        let mut records = readings.iter().flat_map(|reading| &reading.records);
        Decision {
            obstacle,
            is_final: has_majority && (obstacle.is_some() || is_due),
            votes,
            doubt,
            record: records.find(|it| Some(it.id()) == record).cloned(),
            clock,
            stored,
            local,
            standing,
        }
    }

    /// Returns true if the node of `reading` must be asked for its [`Losses`], because it may have dropped the record
    /// of a payment that another caller has made.
    ///
    /// That takes a caller which is late, or has waited for another. The record's name would now be free, because
    /// a writer releases the older record before it stores its own.
    pub fn needs_losses(&self, reading: &Reading) -> bool {
        let Run::Scheduled(time) = self.run else {
            return false;
        };
        let is_late = reading.clock > Duration::from_secs(time.time) + ScheduledTime::TOLERANCE;
        let is_on_record = |record: &RunRecord| match record.run {
            RecordedRun::Scheduled(last) => last.covers(time),
            RecordedRun::Periodic { .. } => false,
        };
        self.at_most_once
            && (is_late || self.has_waited_for_lock)
            && reading.records.len() < 2
            && !reading.records.iter().any(is_on_record)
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
        let last = self.last_run(period, reading, order).map(|(_, run)| run);
        let known = KnownRun {
            ago: last.map(|run| run.ago),
            is_called: last.map_or(self.is_called(reading), |run| run.is_called),
            uptime: uptime_for(0),
            present: period.since_its_start(u64::try_from(clock.as_micros()).unwrap_or(u64::MAX)),
        };
        Some(period.vote(known, self.waited, self.at_most_once))
    }

    fn timeline(
        &self,
        time: ScheduledTime,
        readings: &[Reading],
        stored: Order,
        local: LocalRecord,
        clock: Duration,
    ) -> Timeline {
        let records = readings.iter().flat_map(|reading| &reading.records);
        let runs = StoredRuns {
            now: clock.max(Duration::from_secs(time.time)),
            records: (records.filter_map(|it| Entry::parse(it.holder.clone()))).collect(),
            ..StoredRuns::default()
        };
        Timeline::new(runs, stored, local, clock, self.calendar.clone())
    }

    /// Corrects the `votes` of the `readings` on `time`, and returns the reason.
    ///
    /// SAFETY RULE (protocol §12): a node that may have dropped the record is in doubt, like one that has restarted. So
    /// are all nodes about a payment that may have moved. A retry says that an operator has looked.
    fn raise_doubts(
        &self,
        time: ScheduledTime,
        timeline: &Timeline,
        readings: &[Reading],
        votes: &mut [Option<JobVote>],
    ) -> Doubt {
        if timeline.order().retries(time) {
            return Doubt::LostRecord;
        }
        let has_moved = self.at_most_once && timeline.may_have_moved_to(time);
        for (vote, reading) in votes.iter_mut().zip(readings) {
            if vote.is_some() && (has_moved || reading.may_have_dropped_record(time)) {
                *vote = Some(JobVote::Unknown {
                    wait: Duration::MAX,
                });
            }
        }
        if has_moved {
            Doubt::MovedRun
        } else {
            Doubt::LostRecord
        }
    }

    fn cycle(
        &self,
        period: Period,
        readings: &[Reading],
        stored: Order,
        local: LocalRecord,
        clock: Duration,
    ) -> Cycle {
        let last_run = |reading| self.last_run(period, reading, &stored);
        let records: Vec<_> = readings.iter().filter_map(last_run).collect();
        Cycle::new(Some(period), &records, stored, local, clock, self.waited)
    }

    /// Returns the last run that one node has of a job with a `period`, and the id of its record.
    fn last_run(&self, period: Period, reading: &Reading, order: &Order) -> Option<(u32, PastRun)> {
        let record = reading.last_record(order)?;
        let RecordedRun::Periodic {
            ago,
            needs_whole_period,
        } = record.run
        else {
            return None;
        };
        let is_called = needs_whole_period || self.is_called(reading);
        Some((
            record.id(),
            PastRun {
                period,
                ago,
                is_called,
            },
        ))
    }

    fn is_called(&self, reading: &Reading) -> bool {
        self.was_called.unwrap_or(reading.is_called)
    }
}

impl Reading {
    /// A flush leaves no key from before the `time`. An eviction may take a single key, but a ledger that has an earlier
    /// one would have a later one too.
    fn may_have_dropped_record(&self, time: ScheduledTime) -> bool {
        let before = Duration::from_secs(time.time).saturating_sub(ScheduledTime::TOLERANCE);
        // In a cluster, the registration may be on another server, and each name has a ledger of its own.
        let registration = match self.registration {
            Some(it) if !self.losses.is_sharded && self.clock.saturating_sub(it.age) < before => {
                Some(it)
            }
            _ => None,
        };
        let has_earlier_key = !self.records.is_empty()
            || self
                .order
                .changed
                .is_some_and(|at| at.since_epoch() < before)
            || registration.is_some();
        let has_ledger = !self.losses.is_sharded && self.records.iter().any(|it| it.is_in_ledger)
            || registration.is_some_and(|it| it.is_in_ledger);

        self.losses.was_flushed && !has_earlier_key || self.losses.has_evicted && !has_ledger
    }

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{OwnerLabel, Payload, TimeLeft, Token};

    const DAY: u64 = 86_400;
    const FLUSHED: Losses = Losses {
        was_flushed: true,
        has_evicted: false,
        is_sharded: false,
    };
    const EVICTED: Losses = Losses {
        was_flushed: false,
        has_evicted: true,
        is_sharded: false,
    };
    const SHARD: Losses = Losses {
        is_sharded: true,
        ..EVICTED
    };

    const fn night(day: u64) -> ScheduledTime {
        ScheduledTime {
            time: day * DAY,
            until: (day + 1) * DAY,
            schedule: 7,
            offsets: None,
        }
    }

    fn record(day: u64, is_in_ledger: bool) -> RunRecord {
        let token = Token::new(
            [day as u8; Token::RANDOM_BYTES],
            &OwnerLabel::new("a").unwrap(),
        );
        let token = token.with_payload(&Payload::new(night(day).payload()).unwrap());
        RunRecord {
            name: LockName::new("job").unwrap(),
            holder: Holder::new(token.as_str(), TimeLeft::Unknown),
            run: RecordedRun::Scheduled(night(day)),
            is_in_ledger,
        }
    }

    /// Returns true if a payment for night 10 runs, whose call comes `late` seconds after its time.
    fn pays(
        late: u64,
        has_waited_for_lock: bool,
        order: Order,
        nodes: &[(Losses, &[RunRecord])],
    ) -> bool {
        let query = JobQuery {
            run: Run::Scheduled(night(10)),
            calendar: None,
            at_most_once: true,
            quorum: Quorum::of(nodes.len()).unwrap(),
            waited: Duration::ZERO,
            was_called: None,
            has_waited_for_lock,
        };
        let read = |(losses, records): &(Losses, &[RunRecord])| {
            let mut reading = Reading {
                clock: Duration::from_secs(night(10).time + late),
                uptime: Uptime::Unbroken,
                records: records.to_vec(),
                is_called: false,
                order,
                losses: Losses::default(),
                registration: None,
            };
            if query.needs_losses(&reading) {
                reading.losses = *losses;
            }
            reading
        };
        let decision = query.decide(
            &nodes.iter().map(read).collect::<Vec<_>>(),
            LocalRecord::default(),
        );
        decision.is_final && decision.obstacle.is_none()
    }

    #[test]
    fn only_a_caller_that_is_late_or_has_waited_doubts_a_flushed_node_until_a_retry() {
        let (none, flushed) = (Order::default(), [(FLUSHED, &[][..])]);
        assert!(pays(300, false, none, &flushed));
        assert!(!pays(301, false, none, &flushed) && !pays(0, true, none, &flushed));

        let mut retry = none;
        retry.retry(
            Duration::from_secs(night(10).time + 400),
            Some(night(10).time),
        );
        assert!(pays(500, true, retry, &flushed));
    }

    #[test]
    fn an_order_from_before_the_time_shows_that_no_flush_has_come_since() {
        let pays_after = |given: u64| {
            let mut order = Order::default();
            order.resume(Duration::from_secs(given), None);
            pays(900, false, order, &[(FLUSHED, &[])])
        };
        assert!(pays_after(night(9).time) && !pays_after(night(10).time + 600));
    }

    #[test]
    fn earlier_records_show_what_a_node_cannot_have_dropped() {
        for (losses, records, expected) in [
            (Losses::default(), &[][..], true),
            (FLUSHED, &[record(9, false)], true),
            (EVICTED, &[], false),
            (EVICTED, &[record(9, false)], false),
            (EVICTED, &[record(9, true)], true),
            (SHARD, &[record(9, true)], false),
            (SHARD, &[record(8, false), record(9, false)], true),
        ] {
            let pays = pays(900, false, Order::default(), &[(losses, records)]);
            assert_eq!(pays, expected, "{losses:?} {records:?}");
        }
    }

    #[test]
    fn a_registration_from_before_the_time_shows_what_a_node_cannot_have_dropped() {
        let flushed_shard = Losses {
            is_sharded: true,
            ..FLUSHED
        };
        for (losses, age, is_in_ledger, expected) in [
            (FLUSHED, 1_201, false, false),
            (FLUSHED, 1_200, false, true),
            (flushed_shard, DAY, false, true),
            (EVICTED, DAY, true, false),
            (EVICTED, DAY, false, true),
            (EVICTED, 1_200, true, true),
            (SHARD, DAY, true, true),
        ] {
            let age = Duration::from_secs(age);
            let reading = Reading {
                clock: Duration::from_secs(night(10).time + 900),
                uptime: Uptime::Unbroken,
                records: Vec::new(),
                is_called: false,
                order: Order::default(),
                losses,
                registration: Some(Witness { age, is_in_ledger }),
            };
            assert_eq!(
                reading.may_have_dropped_record(night(10)),
                expected,
                "{reading:?}"
            );
        }
    }

    #[test]
    fn a_majority_that_has_dropped_nothing_outvotes_the_rest() {
        let (sound, flushed) = ((Losses::default(), &[][..]), (FLUSHED, &[][..]));
        assert!(pays(900, false, Order::default(), &[sound, flushed, sound]));
        assert!(!pays(
            900,
            false,
            Order::default(),
            &[sound, flushed, flushed]
        ));
    }
}
