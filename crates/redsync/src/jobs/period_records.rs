//! Manages the records of a job that runs once in each period (protocol §12).
//!
//! A run record is a lease whose remaining time shows how long ago the run began. `redsync-proto`
//! calls it a *mark*. Only the next run releases it.

use std::sync::Arc;
use std::time::Duration;

use super::orders::{StoredOrder, time_left};
use super::query::NodeAnswer;
use super::recording::{NewRecord, Permit, recorded_by_another};
use super::run_records::{
    Arrival, Due, Guess, JobStatus, Rule, RunRecords, SkipReason, Undecided, node_clock,
    or_name_fault,
};
use crate::engine::broadcast::NodeResult;
use crate::error::{Error, NodeError};
use crate::events::RequestKind;
use crate::node::{Acquired, Claim, Holder, Node, NodeFault, Succession, Uptime};
use crate::protocol::{
    Expiry, Instant, JobVote, KnownRun, LockName, Occasion, Order, Period, Reading, RecordedRun,
    RunRecord, Token, token_id,
};
use crate::sync::join_all;

impl RunRecords {
    /// Reads the records on all nodes, until a majority decides.
    pub(super) async fn query_period(
        &self,
        period: Period,
        arrival: Option<Arrival>,
    ) -> Result<JobStatus, Undecided> {
        let quorum = self.engine.quorum;
        let rule = self.config.settings.pause_rule;
        let avoids_doubt = self.at_most_once || self.runs_if_unknown == Some(false);
        let waited = || {
            arrival.map_or_default(|arrival| self.engine.clock.now().saturating_since(arrival.at))
        };

        let (engine, timeout) = (&self.engine, self.query_timeout());
        let replies = engine.ask_all(RequestKind::Look, timeout, |node| {
            let job = self.job.clone();
            let waited = waited();
            async move {
                let (stored, order) = tokio::join!(
                    NodeRecords::read(&*node, &job, period),
                    StoredOrder::read(&*node, &job)
                );
                let (mut stored, order) = (stored?, order?);
                stored.heed(&order.order);

                // SAFETY RULE (protocol §12): read the uptime after the records. A restart in
                // between then shows in the uptime.
                let uptime = effective_uptime(&*node, &job, period, stored.micros, waited);
                if rule.is_guard() {
                    stored.run.uptime = uptime.await?;
                } else if rule.mode().is_default() && stored.may_be_due(period, waited) {
                    let uptime = uptime.await.ok().filter(|it| *it != Uptime::Unknown);
                    let uptime = uptime.unwrap_or(Uptime::Unbroken);
                    stored
                        .judge_by_default(&*node, period, uptime, avoids_doubt)
                        .await?;
                }
                Ok(stored.into_answer(order))
            }
        });
        let occasion = || Occasion::Period {
            period,
            waited: waited(),
            was_called: arrival.and_then(|arrival| arrival.is_called),
        };
        let mut query = self.collect(occasion, replies).await;

        let mut errors = std::mem::take(&mut query.errors);
        let mut due = Due {
            time: Duration::ZERO,
            is_called: false,
            missed_since: None,
            place: 0,
            // An old record proves nothing here, because it may come from a snapshot.
            guess: query.has_young_server(true).then_some(Guess::YoungServer),
            basis: Arc::clone(&query.basis),
        };
        let mut is_uptime_hidden = false;

        for ((index, answer), vote) in query.answers.iter().zip(&query.decision.votes) {
            let reading = &answer.reading;
            let micros = u64::try_from(reading.clock.as_micros()).unwrap_or(u64::MAX);
            due.is_called |= reading.is_called;
            due.time = due.time.max(period.time_of(period.number_at(micros)));

            if let Some(JobVote::Unknown { wait }) = *vote {
                // Waiting does not help if the node does not report its uptime.
                let wait = (reading.uptime != Uptime::Unknown).then_some(wait);
                is_uptime_hidden |= wait.is_none();
                errors.push(NodeError::withheld(self.engine.node_name(*index), wait));
            }
        }

        if let Some(status) = query.status(self, &due) {
            return Ok(status);
        }
        let votes = query.votes();

        // No majority has decided. Unlike with a schedule, `run_if_unknown` does not override a
        // presumed run.
        if JobVote::is_presumed_due(&votes, quorum) {
            return Ok(JobStatus::Due(Due {
                guess: Some(Guess::NewPeriod),
                ..due
            }));
        }

        let wait = JobVote::wait_for_majority(&votes, quorum);
        match self.runs_if_unknown.filter(|_| wait.is_some()) {
            Some(true) => Ok(JobStatus::Due(Due {
                guess: Some(Guess::RunIfUnknown),
                ..due
            })),
            Some(false) => Ok(query.skipped_in_doubt()),
            None => Err(self.undecided(errors, wait.filter(|_| !is_uptime_hidden))),
        }
    }

    /// Returns when nodes that lost their data can decide again, which takes `wait`. Returns `None`
    /// if the caller should not wait for that.
    ///
    /// A caller waits for two expiries at most: one that the restart guard costs anyway, and one
    /// more. A longer wait would hold the lock without visible progress, and move the run far from
    /// its scheduled time.
    pub(super) fn decidable_at(&self, wait: Duration) -> Option<Instant> {
        let now = self.engine.clock.now();
        let latest = now + self.expiry() * 2;
        let wait_end = self.config.options().wait.end(now);
        let limit = wait_end.map_or(latest, |end| end.min(latest));

        // SAFETY RULE (protocol §12): an at-most-once job never gets a turn by waiting. It may have
        // run just before the caller arrived. The extra second is there because servers report
        // their uptime in whole seconds.
        (!self.at_most_once && now + wait <= limit).then(|| now + wait + Duration::from_secs(1))
    }

    /// Records a call that found `status`. Skips it if the last or the current run began less than
    /// a third of a period ago, because callers that arrive together count as one call.
    pub(super) async fn record_call(&self, status: &JobStatus) -> Result<(), Error> {
        let Rule::Period(period) = self.rule else {
            return Ok(());
        };

        let age = match status {
            JobStatus::Done(done) => match &done.reason {
                SkipReason::Ran(last) => Some(period.length() - last.due_in),
                _ => None,
            },
            JobStatus::Due(_) => self.holder_age().await,
        };
        if age.is_none_or(|age| age < period.third()) {
            return Ok(());
        }

        // All callers renew the same lease, so they share one token.
        let name = period.call_of(&self.job)?;
        let token = Token::from_text("@callers")?;
        let claim = Claim::new(name, token, Expiry::new(period.silence())?).for_record();

        let answers = self.engine.send_record(&claim, self.timeout());
        let vote = |_, result: NodeResult<_>| result.map(drop);
        self.engine.await_majority(&self.job, answers, vote).await
    }

    /// Returns how long ago the holder of the job's lock requested it, according to the first node
    /// that replies.
    async fn holder_age(&self) -> Option<Duration> {
        let mut replies = self
            .engine
            .inspect(&self.job, self.engine.all_nodes(), self.timeout());
        let snapshot = loop {
            if let (_, Ok(snapshot)) = replies.next().await? {
                break snapshot;
            }
        };
        self.engine.finish_soon(replies.finish());

        let now = Duration::from_micros(snapshot.micros?);
        let requested_at = Duration::from_millis(snapshot.holder?.since()?);
        Some(now.saturating_sub(requested_at))
    }
}

/// One node's records of a job.
struct NodeRecords {
    run: KnownRun,
    /// The uptime of a plain server under the default settings. It only causes a warning.
    advisory_uptime: Uptime,
    /// The node's clock.
    micros: u64,
    /// All run records on the node, the latest first.
    records: Vec<Mark>,
}

struct Mark {
    name: LockName,
    holder: Holder,
    /// How long ago its run began.
    ago: Duration,
    /// True if it identifies only a period, not the start of a run. The job is then never due early.
    needs_whole_period: bool,
}

impl NodeRecords {
    /// Reads all records. Sets the uptime to `Unbroken`; a caller that needs the real one fills it
    /// in.
    async fn read(node: &dyn Node, job: &LockName, period: Period) -> Result<Self, NodeFault> {
        let calls = node.inspect(&or_name_fault(period.call_of(job))?).await?;
        let micros = node_clock(&calls)?;

        let read = |number| async move {
            let name = or_name_fault(period.mark_of(job, number))?;
            let Some(holder) = node.inspect(&name).await?.holder else {
                return Ok::<_, NodeFault>(None);
            };

            let (ago, needs_whole_period) = period.read_mark(number, time_left(&holder), micros);
            Ok(Some(Mark {
                name,
                holder,
                ago,
                needs_whole_period,
            }))
        };

        // Sends all requests concurrently, so that they cost one round trip.
        let results = join_all(period.numbers_of_marks(micros).map(read)).await;
        let mut records = results
            .into_iter()
            .filter_map(Result::transpose)
            .collect::<Result<Vec<_>, _>>()?;
        records.sort_by_key(|mark| mark.ago);

        let ago = records.first().map(|mark| mark.ago);
        let is_called = calls.holder.is_some();
        let present = period.since_its_start(micros);

        Ok(Self {
            run: KnownRun {
                ago,
                is_called,
                uptime: Uptime::Unbroken,
                present,
            },
            advisory_uptime: Uptime::Unbroken,
            micros,
            records,
        })
    }

    /// Takes the last run from the latest record that `order` leaves valid, and returns that record.
    fn heed(&mut self, order: &Order) -> Option<&Mark> {
        let mut records = self.records.iter();
        let last = records.find(|mark| !order.voids(token_id(mark.holder.token())));
        self.run.ago = last.map(|mark| mark.ago);
        last
    }

    fn may_be_due(&self, period: Period, waited: Duration) -> bool {
        let uncalled = KnownRun {
            is_called: false,
            ..self.run
        };
        period.vote(uncalled, waited, false) == JobVote::Due
    }

    /// Records the `uptime` of a plain server under the default settings.
    ///
    /// A first start looks like a loss of data, and a refusal would hold up a new job for most of a
    /// period. So only a job that `avoids_doubt` is refused, and only after a start without the data of an
    /// append-only file. A promotion only causes a warning, because its date may be far too late.
    async fn judge_by_default(
        &mut self,
        node: &dyn Node,
        period: Period,
        uptime: Uptime,
        avoids_doubt: bool,
    ) -> Result<(), NodeFault> {
        let run = node.server_run();
        let promoted = run.and_then(|run| run.since_promotion);
        self.advisory_uptime = match (uptime, promoted) {
            (Uptime::AtLeast(uptime), Some(promoted)) => Uptime::AtLeast(uptime.min(promoted)),
            _ => uptime,
        };

        let Some(run) = run.filter(|run| avoids_doubt && !run.is_first && self.run.ago.is_none())
        else {
            return Ok(());
        };
        // `uptime` counts from a promotion that the client has seen.
        let since_start = match run.since_start {
            Some(since_start) if promoted.is_some() => Uptime::AtLeast(since_start),
            _ => uptime,
        };
        let is_young = matches!(since_start, Uptime::AtLeast(it) if it < period.length());
        self.run.uptime = match node.has_kept_data().filter(|_| is_young) {
            Some(asking) => match asking.await? {
                true => Uptime::Unbroken,
                false => since_start,
            },
            None => since_start,
        };
        Ok(())
    }

    fn into_answer(self, order: StoredOrder) -> NodeAnswer {
        let record = |mark: &Mark| RunRecord {
            id: token_id(mark.holder.token()),
            run: RecordedRun::Mark(mark.ago, mark.needs_whole_period),
        };
        let reading = Reading {
            clock: Duration::from_micros(self.micros),
            uptime: self.run.uptime,
            records: self.records.iter().map(record).collect(),
            is_called: self.run.is_called,
            order: order.order,
        };

        let leases = self.records.into_iter().map(|it| (it.name, it.holder));
        NodeAnswer {
            reading,
            leases: leases.collect(),
            order,
            advisory_uptime: self.advisory_uptime,
        }
    }
}

/// Returns for how long `node` has kept every record that matters to a caller that has `waited`.
/// `micros` is the node's clock.
///
/// SAFETY RULE (protocol §12): in a cluster, each record may be on a different server. So this
/// reads the uptime of each record's server, not that of the lock's.
async fn effective_uptime(
    node: &dyn Node,
    job: &LockName,
    period: Period,
    micros: u64,
    waited: Duration,
) -> Result<Uptime, NodeFault> {
    let mut shortest = None;
    for number in period
        .numbers_of_marks(micros)
        .filter(|number| *number <= period.number_at(micros))
    {
        // A run with this record's number began at least this long ago.
        let min_age = period.since_start_of(number + 1, micros);
        if min_age >= period.length() + waited {
            break;
        }

        let uptime = match node
            .uptime(&or_name_fault(period.mark_of(job, number))?)
            .await?
        {
            Uptime::Unbroken => continue,
            Uptime::Unknown => return Ok(Uptime::Unknown),
            Uptime::Contested(_) => min_age,
            Uptime::AtLeast(uptime) => uptime.max(min_age),
        };
        shortest = Some(uptime.min(shortest.unwrap_or(uptime)));
    }

    Ok(shortest.map_or(Uptime::Unbroken, Uptime::AtLeast))
}

/// Writes `record` to one node. If the node already has the record of a
/// later run, it keeps that one. Returns the record's name.
pub(super) async fn write_record(
    node: &dyn Node,
    period: Period,
    record: NewRecord,
    early: Option<Permit<'_>>,
) -> Result<LockName, NodeFault> {
    let (job, order, ago, mut claim) = (&record.job, &record.order, record.ago, record.claim);
    let permit = early.unwrap_or(&|_| Ok(()));
    let mut stored = NodeRecords::read(node, job, period).await?;
    let later = stored.heed(order).filter(|last| last.ago < ago);
    let later = later.map(|last| last.name.clone());
    let was_due = |last: Duration| period.wait(last.saturating_sub(ago), false).is_zero();
    if early.is_some() && !stored.run.ago.is_none_or(was_due) {
        return Err(recorded_by_another());
    }

    if let Some(name) = later {
        return Ok(name);
    }
    claim.name = or_name_fault(period.mark_of(job, period.number_at(stored.micros)))?;

    // The job was due, so earlier records are obsolete. In a cluster, one that remained would hide
    // the loss of the new record.
    for Mark { name, holder, .. } in stored
        .records
        .iter()
        .filter(|mark| mark.holder.token() != claim.token.as_str())
    {
        if let Ok(token) = Token::from_text(holder.token()) {
            permit(&claim.name)?;
            node.release(name, &token, Succession::HandOver).await?;
        }
    }

    permit(&claim.name)?;
    match node.acquire(&claim).await? {
        Acquired::Taken(_) if early.is_some() => Err(recorded_by_another()),
        _ => Ok(claim.name),
    }
}
