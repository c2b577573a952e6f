//! Reads and writes the run records of a job with a schedule (protocol §12).
//!
//! A record is a lease whose token says which scheduled time has run. Each job has two record names, and a new
//! record takes the place of the older one.

use std::time::Duration;

use super::lease::{self, WriteCheck, node_clock};
use super::order::StoredOrder;
use super::records::{NewRecord, recorded_by_another};
use super::{JobStore, NodeAnswer};
use crate::admin::inspect::Inspection;
use crate::error::{Error, Operation};
use crate::node::{Holder, Node, NodeFault, Uptime};
use crate::protocol::{
    Entry, EntryKind, Expiry, JobQuery, LockName, Losses, Order, QuarantineMode, QuarantineRule,
    Reading, RecordedRun, RunRecord, ScheduledRuns, ScheduledTime, Witness, token_id,
};

/// Answers the `query` of a call for `time`, on one node. `rule` says how the job's lock treats a server that has lost
/// its data.
pub(crate) async fn query(
    node: &dyn Node,
    store: &JobStore,
    time: ScheduledTime,
    query: &JobQuery,
    rule: QuarantineRule,
) -> Result<NodeAnswer, NodeFault> {
    let began = store.engine.clock.now();
    let (stored, order) = tokio::join!(
        NodeRecords::read(node, &store.job),
        StoredOrder::read(node, store)
    );
    let (stored, order) = (stored?, order?);

    // SAFETY RULE (protocol §12): read the uptime after the records. A restart in between then shows in the
    // uptime. In a cluster, each name may be on another server.
    let (one, other) =
        tokio::try_join!(node.uptime(&stored.names[0]), node.uptime(&stored.names[1]))?;
    let took = store.engine.clock.now().saturating_since(began);
    stored.refuse_future_record(time, &order.order)?;

    let mut reading = Reading {
        clock: stored.clock,
        uptime: shortest_uptime([one, other], took, rule.is_guard()),
        records: stored.records(),
        is_called: false,
        order: order.order,
        losses: Losses::default(),
        registration: None,
    };
    // Tests turn the restart guard off, empty their server, and expect the job to run again.
    if rule.mode() != QuarantineMode::Off && query.needs_losses(&reading) {
        reading.losses = stored.losses(node).await?;
    }
    // SAFETY RULE (protocol §12): read the registration after the records. A flush in between then takes it too.
    if reading.losses.has_dropped_keys() {
        reading.registration = read_registration(node, store).await;
    }

    let promoted = node.server_run().and_then(|run| run.since_promotion);
    Ok(NodeAnswer {
        reading,
        order,
        // The date of a promotion may be far too late.
        advisory_uptime: promoted.map_or(Uptime::Unbroken, Uptime::AtLeast),
    })
}

/// Returns `None` also if the registration cannot be read, which leaves the node in doubt.
async fn read_registration(node: &dyn Node, store: &JobStore) -> Option<Witness> {
    let name = store.entry_name(EntryKind::Registration).ok()?;
    let look = node.inspect(&name).await.ok()?;
    Some(Witness {
        is_in_ledger: look.is_in_ledger,
        age: Entry::parse(look.holder?)?.age()?,
    })
}

/// Writes the record of `time` to one node. A node that has recorded this time or a later one keeps its records.
/// Returns the name of the latest.
pub(super) async fn write(
    node: &dyn Node,
    time: ScheduledTime,
    record: NewRecord,
    check: WriteCheck<'_>,
) -> Result<LockName, NodeFault> {
    let mut claim = record.claim;
    // Retry if another caller's late write takes the name first.
    for _ in 0..3 {
        let stored = NodeRecords::read(node, &record.job).await?;
        if !time
            .too_early_by(stored.clock, record.at_most_once)
            .is_zero()
        {
            return Err(clock_behind_fault(time, stored.clock));
        }

        let valid = stored.valid_runs(&record.order);
        let Some(free) = time.place_among(valid) else {
            if record.precedes_work {
                return Err(recorded_by_another());
            }
            let latest = ScheduledTime::latest(valid).map_or_default(|(index, _)| index);
            return Ok(stored.names[latest].clone());
        };

        // A record that a retry has voided goes first, because it would count again without that order.
        let is_void = |place: &usize| stored.runs[*place].is_some() && valid[*place].is_none();
        let place = (0..2).find(is_void).unwrap_or(free);
        // A lease without a record belongs to someone else.
        let older = stored.runs[place].and(stored.holders[place].as_ref());

        claim.name = stored.names[place].clone();
        claim.expiry = Expiry::new(time.record_expiry(stored.clock)).map_err(lease::invalid)?;
        if lease::replace(node, older, &claim, check).await? {
            return Ok(claim.name);
        }
    }
    Err(lease::in_use(&claim.name))
}

/// Returns the records that these `inspections` of the two names show, on all nodes that have answered.
pub(crate) fn records_in(
    store: &JobStore,
    inspections: &[Inspection],
) -> Result<Vec<Entry>, Error> {
    let mut records = Vec::new();
    for inspection in inspections {
        let failures = inspection.failures();
        if failures.len() > store.engine.quorum.tolerated() {
            return Err(store.no_quorum(Operation::Inspect, failures));
        }
        let holders = inspection.nodes().iter().flat_map(|node| &node.answer);
        records.extend(holders.flatten().cloned().filter_map(Entry::parse));
    }
    Ok(records)
}

/// Returns the fault for a node whose `clock` is too far behind `time`.
pub(crate) fn clock_behind_fault(time: ScheduledTime, clock: Duration) -> NodeFault {
    let (time, clock) = (format_utc(time.time), format_utc(clock.as_secs()));
    let message = format!(
        "its clock shows {clock}, but this machine's clock says that the run for {time} is due"
    );
    NodeFault::refused("CLOCK", message).with_fix("correct the wrong clock")
}

/// What one node has under the two record names.
struct NodeRecords {
    names: [LockName; 2],
    holders: [Option<Holder>; 2],
    runs: ScheduledRuns,
    is_in_ledger: [bool; 2],
    /// The node's clock.
    clock: Duration,
}

impl NodeRecords {
    async fn read(node: &dyn Node, job: &LockName) -> Result<Self, NodeFault> {
        let names = ScheduledTime::names(job).map_err(lease::invalid)?;
        let (one, other) = tokio::try_join!(node.inspect(&names[0]), node.inspect(&names[1]))?;

        let clock = node_clock(&one)?.max(node_clock(&other)?);
        let is_in_ledger = [one.is_in_ledger, other.is_in_ledger];
        let holders = [one.holder, other.holder];
        let run_in =
            |holder: &Option<Holder>| ScheduledTime::in_payload(holder.as_ref()?.payload()?);
        Ok(Self {
            names,
            runs: holders.each_ref().map(run_in),
            holders,
            is_in_ledger,
            clock,
        })
    }

    /// Returns the runs whose records `order` has not voided.
    fn valid_runs(&self, order: &Order) -> ScheduledRuns {
        std::array::from_fn(|place| match &self.holders[place] {
            Some(holder) if order.voids(token_id(holder.token())) => None,
            _ => self.runs[place],
        })
    }

    /// Fails if the latest record is far ahead of both the node's clock and the `call`. It was written under a
    /// wrong clock, and would make all calls silently skip the job until its time.
    fn refuse_future_record(&self, call: ScheduledTime, order: &Order) -> Result<(), NodeFault> {
        let now = self.clock.max(Duration::from_secs(call.time));
        match ScheduledTime::latest(self.valid_runs(order)) {
            Some((place, last)) if last.is_far_ahead_of(now) => {
                let (time, name) = (format_utc(last.time), &self.names[place]);
                let cause =
                    format!("it has a run on record for {time}, so a clock is or was wrong");
                let fix = format!("if it was, unlock {name} by force");
                Err(NodeFault::refused("CLOCK", cause).with_fix(fix))
            }
            _ => Ok(()),
        }
    }

    fn records(&self) -> Vec<RunRecord> {
        let record = |place: usize| {
            Some(RunRecord {
                run: RecordedRun::Scheduled(self.runs[place]?),
                holder: self.holders[place].clone()?,
                name: self.names[place].clone(),
                is_in_ledger: self.is_in_ledger[place],
            })
        };
        (0..2).filter_map(record).collect()
    }

    /// Returns the losses of the server that would have the next record.
    async fn losses(&self, node: &dyn Node) -> Result<Losses, NodeFault> {
        // In a cluster, either name may have had it if both are free.
        let mut all = Losses::default();
        for place in (0..2).filter(|place| self.runs[*place].is_none()) {
            let Some(asking) = node.losses(&self.names[place]) else {
                break;
            };
            let losses = asking.await?;
            all.was_flushed |= losses.was_flushed;
            all.has_evicted |= losses.has_evicted;
            all.is_sharded = losses.is_sharded;
            if !losses.is_sharded {
                break;
            }
        }
        Ok(all)
    }
}

/// Returns the shorter of two uptimes, as it was `ago`. Without the restart guard, one that the node does not report
/// raises no doubt.
fn shortest_uptime(uptimes: [Uptime; 2], ago: Duration, is_guarded: bool) -> Uptime {
    let mut shortest = None;
    for uptime in uptimes {
        let uptime = match uptime {
            Uptime::Unknown if is_guarded => return Uptime::Unknown,
            Uptime::Unknown | Uptime::Unbroken => continue,
            Uptime::Contested(_) => return uptime,
            Uptime::AtLeast(uptime) => uptime.saturating_sub(ago),
        };
        shortest = Some(uptime.min(shortest.unwrap_or(uptime)));
    }
    shortest.map_or(Uptime::Unbroken, Uptime::AtLeast)
}

fn format_utc(seconds: u64) -> String {
    #[cfg(feature = "schedule")]
    if let Ok(time) = jiff::Timestamp::from_second(seconds.cast_signed()) {
        return time.to_string();
    }
    seconds.to_string()
}
