//! Gives a job with a period its one status (protocol §12).
//!
//! A [`PastRun`] holds the rule for how long a run keeps the job from being due. A [`Cycle`] combines the runs that the
//! nodes and the machine know with the job's order. Calls and orders both ask it, as they ask the
//! [`Timeline`](crate::Timeline) of a job with a schedule.

use core::time::Duration;

use crate::{LocalRecord, LocalRun, Obstacle, Order, Period};

/// All that a reader knows about a job with a period.
#[derive(Clone, Copy, Debug)]
pub struct Cycle {
    /// The nodes' clock.
    clock: Duration,
    /// The order on the nodes.
    stored: Order,
    /// The part of the local record that still counts, with that order merged in.
    local: LocalRecord,
    /// The record that keeps the job from being due, with its [id](crate::token_id).
    record: Option<(u32, PastRun)>,
    /// The run that does so, and that only the machine remembers.
    remembered: Option<PastRun>,
}

impl Cycle {
    /// Creates the status for a caller that has `waited` since its arrival. Each of the `records` comes with its id.
    /// The run in the `local` record counts only for a caller that knows its `period`.
    pub fn new(
        period: Option<Period>,
        records: &[(u32, PastRun)],
        stored: Order,
        local: LocalRecord,
        clock: Duration,
        waited: Duration,
    ) -> Self {
        let local = local.reconcile(&stored, clock, period.map_or_default(Period::lead));
        let is_lost = |run: &LocalRun| records.iter().all(|(id, _)| *id != run.id);
        let remembered = (period.zip(local.run.filter(is_lost)))
            .map(|(period, run)| PastRun::remembered(period, run, clock, waited))
            .filter(|run| run.blocks(waited));
        let record = (records.iter().copied())
            .filter(|(id, run)| !stored.voids(*id) && run.blocks(waited))
            .max_by_key(|(_, run)| run.due_in());
        Self {
            clock,
            stored,
            local,
            record,
            remembered,
        }
    }

    /// Returns what keeps a call from running the job.
    pub fn obstacle(&self) -> Option<Obstacle> {
        if self.record.is_some() {
            Some(Obstacle::Record)
        } else if self.local.order.paused_until(self.clock).is_none() {
            self.remembered.map(|_| Obstacle::LocalRun)
        } else if self.stored.paused_until(self.clock).is_some() {
            Some(Obstacle::Order)
        } else {
            Some(Obstacle::LocalOrder)
        }
    }

    /// Returns the id of the record that is the obstacle.
    pub fn record(&self) -> Option<u32> {
        self.record.map(|(id, _)| id)
    }

    /// Returns how long the last run keeps the job from being due, at most.
    pub fn due_in(&self) -> Duration {
        let last = self.record.map(|(_, run)| run).or(self.remembered);
        last.map_or_default(PastRun::due_in)
    }

    /// Returns when the job runs next, at the latest. That is the nodes' clock if the next call runs it.
    pub fn next_run(&self) -> Duration {
        let due = self.clock + self.due_in();
        self.local.order.paused_until(due).unwrap_or(due)
    }

    /// Returns true if the job is still paused when its last run no longer counts.
    pub fn is_next_called_off(&self) -> bool {
        self.next_run() > self.clock + self.due_in()
    }

    /// Returns what the machine should remember.
    pub const fn local_record(&self) -> LocalRecord {
        self.local
    }
}

/// A run of a job with a period.
#[derive(Clone, Copy, Debug)]
pub struct PastRun {
    /// The job's period.
    pub period: Period,
    /// How long ago the run began.
    pub ago: Duration,
    /// True if the job is called often, so that it is due only after its whole period.
    pub is_called: bool,
}

impl PastRun {
    /// Returns a run that began `ago`, of a job that may be called rarely. If that [blocks](Self::blocks) a caller, it
    /// does so whatever calls are on record.
    pub const fn uncalled(period: Period, ago: Duration) -> Self {
        Self {
            period,
            ago,
            is_called: false,
        }
    }

    /// Returns the `run` of a local record, in which only the machine's own calls show.
    pub(crate) fn remembered(
        period: Period,
        run: LocalRun,
        clock: Duration,
        waited: Duration,
    ) -> Self {
        let since_call = clock.saturating_sub(waited).saturating_sub(run.called);
        let called_after = run.called.saturating_sub(run.began);
        Self {
            period,
            ago: clock.saturating_sub(run.began),
            is_called: called_after >= period.third() && since_call < period.silence(),
        }
    }

    /// Returns true if the job was not yet due again when a caller arrived, who has `waited` since.
    pub fn blocks(self, waited: Duration) -> bool {
        !self.wait(waited).is_zero()
    }

    /// Returns how long until the job is due again, at the latest: a call in the meantime makes it wait for its whole
    /// period.
    pub fn due_in(self) -> Duration {
        self.period.wait(self.ago, true)
    }

    /// Returns how much too early a caller has arrived, who has `waited` since.
    pub(crate) fn wait(self, waited: Duration) -> Duration {
        self.period
            .wait(self.ago.saturating_sub(waited), self.is_called)
    }
}
