//! Reads and writes the records of a job that runs once in each period (protocol §12).
//!
//! A run record is a lease whose remaining time shows how long ago the run began. Its name contains the period and
//! its number. A call record is a lease which says that a caller has recently skipped the job.

use std::time::Duration;

use super::lease::{self, WriteCheck, node_clock, time_left};
use super::order::StoredOrder;
use super::records::{NewRecord, recorded_by_another};
use super::{JobStore, NodeAnswer};
use crate::admin::list::Listing;
use crate::engine::broadcast::NodeResult;
use crate::error::Error;
use crate::node::{Claim, Holder, Node, NodeFault, Uptime};
use crate::protocol::{
    Cycle, Expiry, LocalRecord, LockName, Losses, Order, PastRun, Period, QuarantineRule, Reading,
    RecordedRun, RunRecord, Token, token_id,
};
use crate::redsync::Redsync;
use crate::sync::join_all;

/// The query of a call, for one node.
#[derive(Clone, Copy)]
pub(crate) struct PeriodicQuery {
    pub(crate) period: Period,
    /// How long ago the caller arrived.
    pub(crate) waited: Duration,
    /// How the job's lock treats a server that has restarted.
    pub(crate) rule: QuarantineRule,
    /// True if the job would rather not run than run twice.
    pub(crate) avoids_doubt: bool,
}

impl PeriodicQuery {
    /// Reads the records, and how far the node can be trusted to have kept them:
    ///
    /// | the restart guard | the job is in doubt | it runs with a warning |
    /// | --- | --- | --- |
    /// | is on | after a restart or a promotion | never |
    /// | has its default, on a single server | after an empty start, if it `avoids_doubt` | otherwise, after a restart or a promotion |
    /// | is off | never | never |
    pub(crate) async fn ask(
        self,
        node: &dyn Node,
        store: &JobStore,
    ) -> Result<NodeAnswer, NodeFault> {
        let (reading, order) = tokio::join!(
            read(node, &store.job, self.period),
            StoredOrder::read(node, store)
        );
        let (mut reading, order) = (reading?, order?);
        reading.order = order.order;
        let last_run = last_run(&reading, &order.order).map(|(_, ago)| ago);
        let may_be_due =
            last_run.is_none_or(|ago| !PastRun::uncalled(self.period, ago).blocks(self.waited));

        // SAFETY RULE (protocol §12): read the uptime after the records. A restart in between then shows in the
        // uptime.
        let uptime = self.uptime(node, &store.job, reading.clock);
        let mut advisory_uptime = Uptime::Unbroken;
        if self.rule.is_guard() {
            reading.uptime = uptime.await?;
        } else if self.rule.mode().is_default() && may_be_due {
            let uptime = match uptime.await {
                Ok(Uptime::Unknown) | Err(_) => Uptime::Unbroken,
                Ok(uptime) => uptime,
            };
            // A first start looks like a loss of data, and a refusal would hold up a new job for most of a period.
            // So most jobs only get a warning.
            advisory_uptime = match (uptime, node.server_run().and_then(|it| it.since_promotion)) {
                (Uptime::AtLeast(uptime), Some(promoted)) => Uptime::AtLeast(uptime.min(promoted)),
                _ => uptime,
            };
            if self.avoids_doubt && last_run.is_none() {
                reading.uptime = self.since_empty_start(node, uptime).await?;
            }
        }
        Ok(NodeAnswer {
            reading,
            order,
            advisory_uptime,
        })
    }

    /// Returns for how long `node` has kept every record that matters to this caller. `clock` is the node's.
    ///
    /// SAFETY RULE (protocol §12): in a cluster, each record may be on a different server. So this reads the uptime
    /// of each record's server, not that of the lock's.
    async fn uptime(
        self,
        node: &dyn Node,
        job: &LockName,
        clock: Duration,
    ) -> Result<Uptime, NodeFault> {
        let (period, micros) = (self.period, micros(clock));
        let numbers = period.numbers_of_records(micros);
        let mut shortest = None;
        for number in numbers.filter(|number| *number <= period.number_at(micros)) {
            // A run with this record's number began at least this long ago. So even a server that has just restarted
            // has lost no younger run under this name.
            let min_age = period.since_start_of(number + 1, micros);
            if min_age >= period.length() + self.waited {
                break;
            }

            let name = period.record_of(job, number).map_err(lease::invalid)?;
            let uptime = match node.uptime(&name).await? {
                Uptime::Unbroken => continue,
                Uptime::Unknown => return Ok(Uptime::Unknown),
                Uptime::Contested(_) => min_age,
                Uptime::AtLeast(uptime) => uptime.max(min_age),
            };
            shortest = Some(uptime.min(shortest.unwrap_or(uptime)));
        }
        Ok(shortest.map_or(Uptime::Unbroken, Uptime::AtLeast))
    }

    /// Returns how long ago a single server with this `uptime` started without its data. A promotion does not
    /// count, because its date may be far too late. Neither does a start from an append-only file, or the first
    /// start of a local server.
    async fn since_empty_start(self, node: &dyn Node, uptime: Uptime) -> Result<Uptime, NodeFault> {
        let Some(run) = node.server_run().filter(|run| !run.is_first) else {
            return Ok(Uptime::Unbroken);
        };
        let since_start = match (run.since_start, run.since_promotion) {
            (Some(since_start), Some(_)) => Uptime::AtLeast(since_start),
            _ => uptime,
        };

        if matches!(since_start, Uptime::AtLeast(it) if it < self.period.length())
            && let Some(has_kept_data) = node.has_kept_data()
            && has_kept_data.await?
        {
            return Ok(Uptime::Unbroken);
        }
        Ok(since_start)
    }
}

/// Writes `record` to one node, unless that has the record of a later run. Returns the name of the latest.
pub(super) async fn write(
    node: &dyn Node,
    period: Period,
    record: NewRecord,
    check: WriteCheck<'_>,
) -> Result<LockName, NodeFault> {
    let reading = read(node, &record.job, period).await?;
    if let Some((last, ago)) = last_run(&reading, &record.order) {
        if record.precedes_work && PastRun::uncalled(period, ago).blocks(record.ago) {
            return Err(recorded_by_another());
        }
        if ago < record.ago {
            return Ok(last.name.clone());
        }
    }

    let mut claim = record.claim;
    let number = period.number_at(micros(reading.clock));
    claim.name = period
        .record_of(&record.job, number)
        .map_err(lease::invalid)?;
    claim.expiry = Expiry::new(period.record_expiry(record.ago)).map_err(lease::invalid)?;

    // The job was due, so earlier records are obsolete. In a cluster, one that remained would hide the loss of the
    // new record.
    for earlier in &reading.records {
        let token = earlier.holder.token();
        if token != claim.token.as_str() && Token::from_text(token).is_ok() {
            check(&claim.name)?;
            lease::release(node, &earlier.name, &earlier.holder).await?;
        }
    }

    let is_stored = lease::replace(node, None, &claim, check).await?;
    if record.precedes_work && !is_stored {
        return Err(recorded_by_another());
    }
    Ok(claim.name)
}

impl JobStore {
    /// Stores that a caller has skipped the job.
    pub(crate) async fn record_call(&self, period: Period, timeout: Duration) -> Result<(), Error> {
        // All callers renew the same lease, so they share one token.
        let (name, token) = (period.call_of(&self.job)?, Token::from_text("@callers")?);
        let claim = Claim::new(name, token, Expiry::new(period.silence())?).for_record();

        let answers = self.engine.send_record(&claim, timeout);
        let vote = |_, result: NodeResult<_>| result.map(drop);
        self.engine.await_majority(&self.job, answers, vote).await
    }

    /// Returns how long ago the holder of the job's lock requested it, according to the first node that replies.
    pub(crate) async fn holder_age(&self, timeout: Duration) -> Option<Duration> {
        let engine = &self.engine;
        let mut replies = engine.inspect(&self.job, engine.all_nodes(), timeout);
        let look = loop {
            if let (_, Ok(look)) = replies.next().await? {
                break look;
            }
        };
        engine.finish_soon(replies.finish());

        let now = Duration::from_micros(look.micros?);
        Some(now.saturating_sub(Duration::from_millis(look.holder?.since()?)))
    }
}

/// The records of a job whose period the reader does not know, as a scan has found them.
#[derive(Default)]
pub(crate) struct ListedRuns {
    /// The period and the holder of each run record.
    pub(crate) records: Vec<(Period, Holder)>,
    is_called: bool,
}

impl ListedRuns {
    /// Returns the records of `job` that were written after `since`, in milliseconds since 1970.
    pub(crate) fn in_listing(listing: &Listing, job: &LockName, since: u64) -> Self {
        let mut runs = Self::default();
        for lock in &listing.locks {
            if let Some((name, period, true)) = Period::job_of(&lock.name)
                && name == job.as_str()
            {
                let is_recent = |it: &&Holder| it.since().is_none_or(|it| it > since);
                let holders = lock.holders.iter().filter(is_recent);
                runs.records.extend(holders.map(|it| (period, it.clone())));
            }
        }
        runs
    }

    /// Reads the call record of `job`. No listing shows that, because its token is not one that redsync has drawn.
    pub(crate) async fn read_calls(
        &mut self,
        redsync: &Redsync,
        job: &LockName,
    ) -> Result<(), Error> {
        if let Some(period) = self.period() {
            let calls = redsync.inspect(&period.call_of(job)?).await?;
            let mut answers = calls.nodes().iter().flat_map(|node| &node.answer);
            self.is_called = answers.any(Option::is_some);
        }
        Ok(())
    }

    /// Returns the longest period that the job has a record for.
    pub(crate) fn period(&self) -> Option<Period> {
        let periods = self.records.iter().map(|(period, _)| *period);
        periods.max_by_key(|period| period.length())
    }

    /// Returns the job's status when the nodes' `clock` shows this time.
    pub(crate) fn cycle(&self, stored: Order, local: LocalRecord, clock: Duration) -> Cycle {
        let run = |(period, holder): &(Period, Holder)| {
            let run = PastRun {
                period: *period,
                ago: period.began(time_left(holder))?,
                is_called: self.is_called,
            };
            Some((token_id(holder.token()), run))
        };
        let records: Vec<_> = self.records.iter().filter_map(run).collect();
        Cycle::new(None, &records, stored, local, clock, Duration::ZERO)
    }
}

/// Reads one node's records, in two round trips. The uptime and the order are left for the caller to fill in.
async fn read(node: &dyn Node, job: &LockName, period: Period) -> Result<Reading, NodeFault> {
    let calls = period.call_of(job).map_err(lease::invalid)?;
    let calls = node.inspect(&calls).await?;
    let clock = node_clock(&calls)?;

    let read_one = |number| async move {
        let name = period.record_of(job, number).map_err(lease::invalid)?;
        let Some(holder) = node.inspect(&name).await?.holder else {
            return Ok(None);
        };
        let (ago, needs_whole_period) =
            period.read_record(number, time_left(&holder), micros(clock));
        let run = RecordedRun::Periodic {
            ago,
            needs_whole_period,
        };
        Ok(Some(RunRecord {
            name,
            holder,
            run,
            is_in_ledger: false,
        }))
    };
    let records = join_all(period.numbers_of_records(micros(clock)).map(read_one)).await;
    let records = records.into_iter().filter_map(Result::transpose);

    Ok(Reading {
        clock,
        uptime: Uptime::Unbroken,
        records: records.collect::<Result<_, NodeFault>>()?,
        is_called: calls.holder.is_some(),
        order: Order::default(),
        losses: Losses::default(),
        registration: None,
    })
}

/// Returns the latest record that `order` leaves valid, and how long ago its run began.
fn last_run<'a>(reading: &'a Reading, order: &Order) -> Option<(&'a RunRecord, Duration)> {
    let record = reading.last_record(order)?;
    Some((record, reading.clock - record.began(reading.clock)))
}

pub(crate) fn micros(clock: Duration) -> u64 {
    u64::try_from(clock.as_micros()).unwrap_or(u64::MAX)
}
