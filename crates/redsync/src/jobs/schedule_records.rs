//! Manages the records of a job that runs once at each time of a schedule (protocol §12).
//!
//! A run record is a lease whose token says which scheduled time has run. Each job has two record
//! names, and a query reads both.

use std::sync::Arc;
use std::time::Duration;

use super::orders::StoredOrder;
use super::query::NodeAnswer;
use super::recording::{NewRecord, Permit, recorded_by_another};
use super::run_records::{
    Due, Guess, JobStatus, Rule, RunRecords, Undecided, node_clock, or_name_fault,
};
use crate::error::{Error, NodeError};
use crate::events::RequestKind;
use crate::node::{
    Acquired, Holder, Node, NodeFault, Succession, Uptime, drawn_token, this_process,
};
use crate::protocol::{
    Expiry, JobVote, LockName, Occasion, OwnerLabel, Payload, Reading, RecordedRun, RunRecord,
    ScheduledRuns, ScheduledTime, Token, token_id,
};

impl RunRecords {
    /// Reads the records on all nodes, until a majority decides.
    pub(super) async fn query_time(&self, time: ScheduledTime) -> Result<JobStatus, Undecided> {
        let quorum = self.engine.quorum;
        let is_guarded = self.config.settings.pause_rule.is_guard();

        let (engine, timeout) = (&self.engine, self.query_timeout());
        let replies = engine.ask_all(RequestKind::Look, timeout, |node| {
            let job = self.job.clone();
            let clock = Arc::clone(&self.engine.clock);
            async move {
                let began = clock.now();
                let (stored, order) = tokio::join!(
                    NodeRecords::read(&*node, &job),
                    StoredOrder::read(&*node, &job)
                );
                let (stored, order) = (stored?, order?);

                // SAFETY RULE (protocol §12): read the uptime after the records. A restart in
                // between then shows in the uptime. In a cluster, each name may be on another
                // server.
                let (one, other) =
                    tokio::try_join!(node.uptime(&stored.names[0]), node.uptime(&stored.names[1]))?;

                let took = clock.now().saturating_since(began);
                let promoted = node.server_run().and_then(|run| run.since_promotion);
                let uptime = shortest_uptime([one, other], took, is_guarded);
                match stored.future_record_fault(time) {
                    Some(fault) => Err(fault),
                    None => Ok(stored.into_answer(order, uptime, promoted)),
                }
            }
        });
        let mut query = self.collect(|| Occasion::Time(time), replies).await;

        let mut errors = std::mem::take(&mut query.errors);
        let mut early = Vec::new();
        let order = query.decision.order;
        let mut due = Due {
            time: Duration::from_secs(time.time),
            is_called: false,
            missed_since: order.retries(time).then_some(time.time),
            place: 0,
            guess: (query.has_young_server(self.at_most_once)).then_some(Guess::YoungServer),
            basis: Arc::clone(&query.basis),
        };
        let mut is_uptime_hidden = false;

        for ((index, answer), vote) in query.answers.iter().zip(&query.decision.votes) {
            let (node, reading) = (self.engine.node_name(*index), &answer.reading);
            match vote {
                None => {
                    early.push(time.too_early_by(reading.clock, self.at_most_once));
                    let fault = clock_behind_fault(time, reading.clock);
                    errors.push(NodeError::failed(node, fault));
                    continue;
                }
                Some(JobVote::Unknown { .. }) => {
                    let is_hidden = reading.uptime == Uptime::Unknown;
                    is_uptime_hidden |= is_hidden;
                    let wait = (!is_hidden).then(|| self.time_until(time.until));
                    errors.push(NodeError::withheld(node, wait));
                }
                Some(_) => {}
            }

            let last = query.question.vote(reading, &order).1;
            if let Some(RunRecord { id, run }) = last
                && let RecordedRun::Time(last) = run
            {
                let is_it = |(_, holder): &&(_, Holder)| token_id(holder.token()) == id;
                let name = answer.leases.iter().find(is_it).map(|(name, _)| name);
                due.place = usize::from(name.is_some_and(|it| it.as_str().ends_with('0')));
                if last.schedule == time.schedule {
                    due.missed_since = due.missed_since.max(Some(last.until));
                }
            }
        }

        if let Some(status) = query.status(self, &due) {
            return Ok(status);
        }
        let votes = query.votes();
        if votes.len() < quorum.majority() {
            // Find how long it takes until enough of the nodes whose clocks are behind can vote.
            early.sort_unstable();
            let early_by = early.get(quorum.majority() - votes.len() - 1).copied();
            return Err(Undecided {
                early_by,
                ..self.undecided(errors, None)
            });
        }

        // A majority has voted without deciding. Unlike with a period, `run_if_unknown` overrides a
        // presumed run.
        let guess = match self.runs_if_unknown {
            Some(true) => Guess::RunIfUnknown,
            Some(false) => return Ok(query.skipped_in_doubt()),
            None if JobVote::is_presumed_due(&votes, quorum) => Guess::Restarted,
            None => {
                return Err(self.undecided(errors, (!is_uptime_hidden).then_some(Duration::MAX)));
            }
        };
        Ok(JobStatus::Due(Due {
            guess: Some(guess),
            ..due
        }))
    }

    /// Waits until the nodes accept a run that is `early_by` their clocks. Fails with
    /// `error` if the clocks differ by more than the tolerance, or if the caller's wait ends first.
    pub(super) async fn wait_for_clocks(
        &self,
        early_by: Duration,
        error: Error,
    ) -> Result<(), Error> {
        let now = self.engine.clock.now();
        let Rule::Time(time) = self.rule else {
            return Err(error);
        };

        let wait_end = self.config.options().wait.end(now);
        let is_in_time = wait_end.is_none_or(|end| now + early_by < end);
        let is_tolerated = early_by + time.lead(self.at_most_once) <= ScheduledTime::TOLERANCE;
        if !is_in_time || !is_tolerated {
            return Err(error);
        }

        self.engine.pause_until(now + early_by).await
    }
}

/// One node's records of a job.
struct NodeRecords {
    names: [LockName; 2],
    holders: [Option<Holder>; 2],
    runs: ScheduledRuns,
    /// The node's clock.
    clock: Duration,
}

impl NodeRecords {
    async fn read(node: &dyn Node, job: &LockName) -> Result<Self, NodeFault> {
        let names = or_name_fault(ScheduledTime::names(job))?;
        let (one, other) = tokio::try_join!(node.inspect(&names[0]), node.inspect(&names[1]))?;

        let clock = Duration::from_micros(node_clock(&one)?.max(node_clock(&other)?));
        let holders = [one.holder, other.holder];
        let runs = holders
            .each_ref()
            .map(|holder| ScheduledTime::in_payload(holder.as_ref()?.payload()?));

        Ok(Self {
            names,
            holders,
            runs,
            clock,
        })
    }

    /// A promotion's date only causes a warning, because it may be far too late.
    fn into_answer(
        self,
        order: StoredOrder,
        uptime: Uptime,
        promoted: Option<Duration>,
    ) -> NodeAnswer {
        let (mut records, mut leases) = (Vec::new(), Vec::new());
        for ((name, holder), run) in self.names.into_iter().zip(self.holders).zip(self.runs) {
            if let Some((holder, run)) = holder.zip(run) {
                let (id, run) = (token_id(holder.token()), RecordedRun::Time(run));
                records.push(RunRecord { id, run });
                leases.push((name, holder));
            }
        }

        NodeAnswer {
            reading: Reading {
                clock: self.clock,
                uptime,
                records,
                is_called: false,
                order: order.order,
            },
            leases,
            order,
            advisory_uptime: promoted.map_or(Uptime::Unbroken, Uptime::AtLeast),
        }
    }

    /// Returns a fault if the latest record is far ahead of both the node's clock and the `call`.
    /// It was written under a wrong clock, and would make all calls silently skip the job until its
    /// time.
    fn future_record_fault(&self, call: ScheduledTime) -> Option<NodeFault> {
        let (index, last) = ScheduledTime::latest(self.runs)?;
        let limit = self.clock.max(Duration::from_secs(call.time)) + ScheduledTime::TOLERANCE;
        if Duration::from_secs(last.time) <= limit {
            return None;
        }

        let time = format_utc(last.time);
        let name = &self.names[index];
        let message = format!("it has a run on record for {time}, so a clock is or was wrong");
        Some(
            NodeFault::refused("CLOCK", message)
                .with_fix(format!("if it was, unlock {name} by force")),
        )
    }
}

/// Returns the shorter of two uptimes, as it was `ago`. Without the restart guard, an unknown
/// uptime is ignored.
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

/// Creates the token for a record of `time`, with the same owner as `lock_token`.
pub(super) fn record_token(
    time: ScheduledTime,
    lock_token: &Token,
    wall_micros: u64,
) -> Result<Token, Error> {
    let owner = lock_token
        .owner()
        .and_then(|owner| OwnerLabel::new(owner).ok())
        .unwrap_or_else(this_process);

    let token = drawn_token(&owner, wall_micros / 1_000, false);
    Ok(token.with_payload(&Payload::new(time.payload())?))
}

/// Writes the record of `time` to one node. A node that has recorded this time or a later one keeps
/// its records. Returns the name of the latest.
pub(super) async fn write_record(
    node: &dyn Node,
    time: ScheduledTime,
    record: NewRecord,
    early: Option<Permit<'_>>,
) -> Result<LockName, NodeFault> {
    let (job, order, mut claim) = (&record.job, &record.order, record.claim);
    let permit = early.unwrap_or(&|_| Ok(()));
    // Retry if another caller's late write takes the name first.
    for _ in 0..3 {
        let NodeRecords {
            names,
            holders,
            runs,
            clock,
        } = NodeRecords::read(node, job).await?;
        if !time.too_early_by(clock, record.at_most_once).is_zero() {
            return Err(clock_behind_fault(time, clock));
        }

        // A node that has missed a retry still has the record of the failed run.
        let is_void = |holder: &Holder| order.voids(token_id(holder.token()));
        let void = holders
            .iter()
            .position(|it| it.as_ref().is_some_and(is_void));
        let valid = std::array::from_fn(|index| runs[index].filter(|_| void != Some(index)));

        let Some(place) = time.place_among(valid).map(|place| void.unwrap_or(place)) else {
            if early.is_some() {
                return Err(recorded_by_another());
            }
            let latest = ScheduledTime::latest(valid).map_or_default(|(index, _)| index);
            return Ok(names[latest].clone());
        };

        if let (Some(older), Some(_)) = (&holders[place], runs[place]) {
            permit(&names[place])?;
            node.release(
                &names[place],
                &or_name_fault(Token::from_text(older.token()))?,
                Succession::HandOver,
            )
            .await?;
        }

        claim.name = names[place].clone();
        claim.expiry = or_name_fault(Expiry::new(time.record_expiry(clock)))?;
        permit(&claim.name)?;
        if let Acquired::Granted(_) = node.acquire(&claim).await? {
            return Ok(claim.name);
        }
    }

    Err(NodeFault::refused(
        "NAME",
        "the key for the job's run record is already used for other data",
    ))
}

/// Returns the fault for a node whose `clock` is too far behind `time`.
fn clock_behind_fault(time: ScheduledTime, clock: Duration) -> NodeFault {
    let time = format_utc(time.time);
    let clock = format_utc(clock.as_secs());
    let message = format!(
        "its clock shows {clock}, but this machine's clock says that the run for \
                 {time} is due"
    );
    NodeFault::refused("CLOCK", message).with_fix("correct the wrong clock")
}

fn format_utc(seconds: u64) -> String {
    #[cfg(feature = "schedule")]
    if let Ok(time) = jiff::Timestamp::from_second(seconds.cast_signed()) {
        return time.to_string();
    }
    seconds.to_string()
}
