//! Asks the nodes whether a call's run is due (protocol §12).
//!
//! It collects their readings until [`JobQuery::decide`] has a final decision. If all nodes have replied without
//! one, they may have lost a record, and the job's options say what happens.

use std::sync::Arc;
use std::time::Duration;

use super::call::Call;
use super::verdict::{Guess, LastRun, RunStatus, SkipReason};
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::jobs::store::order::StoredOrder;
use crate::jobs::store::periodic::{PeriodicQuery, micros};
use crate::jobs::store::{NodeAnswer, scheduled};
use crate::node::Uptime;
use crate::protocol::{
    Decision, Doubt, Instant, JobQuery, JobVote, LocalRun, Obstacle, Reading, RecordedRun, Run,
    RunRecord, Standing,
};

/// The result of a query.
#[derive(Debug)]
pub(super) struct Finding {
    /// `None` if the job is due.
    pub(super) skip: Option<SkipReason>,
    /// Why the job counts as due, if the nodes are not sure of that.
    pub(super) guess: Option<Guess>,
    pub(super) decision: Decision,
    /// The scheduled time, or that of the current period.
    pub(super) time: Duration,
    /// When the nodes' clock showed `decision.clock`.
    pub(super) read_at: Instant,
    /// True if a node knows of a recent call that has skipped the job.
    pub(super) is_called: bool,
    pub(super) has_read_order: bool,
    pub(super) has_majority: bool,
    /// The run in the local record before the query.
    pub(super) local_run: Option<LocalRun>,
}

/// Too few nodes know whether a job is due.
pub(super) struct Undecided {
    pub(super) error: Error,
    pub(super) cause: Cause,
}

#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// Too few nodes have answered, or report their uptime.
    Outage,
    /// The nodes' clocks accept a run of the scheduled time only after this long.
    ClocksBehind(Duration),
    /// The nodes may have lost the record of a job with a period, which is due in any case after this long.
    DoubtFor(Duration),
    /// The nodes may have lost the record of a scheduled time, or its run may have moved.
    EndlessDoubt,
}

impl Cause {
    pub(super) const fn is_doubt(self) -> bool {
        matches!(self, Self::DoubtFor(_) | Self::EndlessDoubt)
    }
}

/// What the options make of a job that is in doubt.
enum InDoubt {
    Run(Guess),
    Skip,
}

/// When a caller arrived. It gets a turn only if the job was due then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Instant,
    /// Whether the nodes had a recent call on record at that time. `None` if they could not decide. Later queries
    /// also see the caller's own call.
    pub(super) is_called: Option<bool>,
    /// True if the nodes could not decide at the real arrival. `at` is then the later time at which they can.
    pub(super) has_waited_out_doubt: bool,
    /// True if the caller has since waited while another client held the job's lock.
    pub(super) has_waited_for_lock: bool,
}

impl Call {
    /// Returns whether the job is due. A caller that holds the lock passes its `arrival`, and learns whether the
    /// job was due then.
    ///
    /// While the nodes cannot decide, a holder retries for one expiry. Any other caller retries until its wait's
    /// deadline, if it has one.
    pub(super) async fn query(&self, arrival: Option<Arrival>) -> Result<Arc<Finding>, Error> {
        let began = self.engine().enter_runtime()?;
        let end = match arrival {
            Some(arrival) => began.max(arrival.at) + self.expiry(),
            None => self.config.options().wait.end(began).unwrap_or(began),
        };
        let end = self.limit.end().map_or(end, |limit| limit.min(end));

        // Only an outer error is retried.
        let query = || async {
            match Box::pin(self.ask_nodes(arrival)).await {
                Ok(finding) => Ok(Ok(finding)),
                Err(Undecided { error, cause }) => match cause {
                    Cause::EndlessDoubt => Ok(Err(error)),
                    _ => Err(error),
                },
            }
        };
        let settings = &self.config.settings;
        (self.engine().with_retries(settings, self.limit, end, query)).await?
    }

    /// As [`query`](Self::query), without a retry.
    pub(super) async fn query_once(
        &self,
        arrival: Option<Arrival>,
    ) -> Result<Arc<Finding>, Undecided> {
        let connecting = self
            .engine()
            .connect_within(&self.config.settings, self.limit);
        let cause = Cause::Outage;
        connecting
            .await
            .map_err(|error| Undecided { error, cause })?;
        Box::pin(self.ask_nodes(arrival)).await
    }

    async fn ask_nodes(&self, arrival: Option<Arrival>) -> Result<Arc<Finding>, Undecided> {
        let (engine, job) = (self.engine(), &self.job);
        let waited = || arrival.map_or_default(|it| engine.clock.now().saturating_since(it.at));
        let mut query = JobQuery {
            run: self.run,
            calendar: job.calendar(),
            at_most_once: job.at_most_once,
            quorum: engine.quorum,
            waited: waited(),
            was_called: arrival.and_then(|arrival| arrival.is_called),
            has_waited_for_lock: arrival.is_some_and(|arrival| arrival.has_waited_for_lock),
        };
        // Before the replies, so that a run which ends meanwhile is not taken for a lost one.
        let local = job.local.load();

        let rule = self.config.settings.quarantine_rule;
        let avoids_doubt = job.at_most_once || job.runs_if_unknown == Some(false);
        let replies = engine.ask_all(RequestKind::Look, self.query_timeout(), |node| {
            let (store, mut query) = (self.store.clone(), query.clone());
            // The node is not asked for its losses if the answer would change nothing.
            query.at_most_once &= job.runs_if_unknown != Some(true) && !self.skips_loss_check;
            async move {
                match query.run {
                    Run::Scheduled(time) => {
                        scheduled::query(&*node, &store, time, &query, rule).await
                    }
                    Run::Periodic(period) => {
                        let query = PeriodicQuery {
                            period,
                            waited: query.waited,
                            rule,
                            avoids_doubt,
                        };
                        query.ask(&*node, &store).await
                    }
                }
            }
        });
        let mut replies = replies.with_patience(self.patience());

        let (mut answers, mut readings, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        let mut decision = query.decide(&readings, local);
        while !decision.is_final {
            match replies.next().await {
                Some((index, Ok(answer))) => {
                    readings.push(answer.reading.clone());
                    answers.push((index, answer));
                    // A caller's wait goes on while the replies travel.
                    query.waited = waited();
                    decision = query.decide(&readings, self.part_that_counts(local));
                }
                Some((_, Err(error))) => errors.push(error),
                None => break,
            }
        }
        // A run that did not count stays in the local record as it is.
        if self.part_that_counts(local).run.is_none() {
            decision.local.run = local.run;
        }

        let order = StoredOrder::merged(answers.iter().map(|(_, it)| it.order.clone()));
        let (skip, guess) = match decision.obstacle {
            Some(obstacle) => (Some(self.describe(obstacle, &decision, &order)), None),
            None if decision.is_final => (None, young_server(query, &decision, &answers)),
            None => match self.resolve_doubt(&decision, &answers, errors)? {
                InDoubt::Run(guess) => (None, Some(guess)),
                InDoubt::Skip => (Some(SkipReason::InDoubt), None),
            },
        };

        let latest_clock = readings.iter().map(|it| it.clock).max().unwrap_or_default();
        Ok(Arc::new(Finding {
            skip,
            guess,
            decision,
            time: match self.run {
                Run::Scheduled(time) => Duration::from_secs(time.time),
                Run::Periodic(period) => period.time_of(period.number_at(micros(latest_clock))),
            },
            read_at: engine.clock.now(),
            is_called: readings.iter().any(|reading| reading.is_called),
            has_read_order: !order.is_denied,
            has_majority: readings.len() >= engine.quorum.majority(),
            local_run: local.run,
        }))
    }

    /// Applies the job's options when no majority has voted that it is due. `errors` are
    /// those of the nodes that have not answered.
    fn resolve_doubt(
        &self,
        decision: &Decision,
        answers: &[(usize, NodeAnswer)],
        errors: Vec<NodeError>,
    ) -> Result<InDoubt, Undecided> {
        let quorum = self.engine().quorum;
        let votes: Vec<_> = decision.votes.iter().flatten().copied().collect();
        let is_presumed_due = JobVote::is_presumed_due(&votes, quorum);

        let wait = JobVote::wait_for_majority(&votes, quorum);
        if wait.is_none() {
            // Too few nodes have voted, so no option applies.
            return Err(self.undecided(decision, answers, errors, None));
        }
        match (self.run, self.job.runs_if_unknown) {
            // A new period has begun, so the option is not needed.
            (Run::Periodic(_), _) if is_presumed_due => return Ok(InDoubt::Run(Guess::NewPeriod)),
            (_, Some(true)) => return Ok(InDoubt::Run(Guess::RunIfUnknown)),
            (_, Some(false)) => return Ok(InDoubt::Skip),
            (_, None) if is_presumed_due => return Ok(InDoubt::Run(Guess::Restarted)),
            (_, None) => {}
        }
        if decision.doubt == Doubt::MovedRun {
            // No node is to blame.
            let error = self.error(Vec::new(), Some(Doubt::MovedRun));
            let cause = Cause::EndlessDoubt;
            return Err(Undecided { error, cause });
        }
        Err(self.undecided(decision, answers, errors, wait))
    }

    /// Explains why each node has not voted that the job is due. `doubt` is how long that lasts for a majority.
    fn undecided(
        &self,
        decision: &Decision,
        answers: &[(usize, NodeAnswer)],
        mut errors: Vec<NodeError>,
        mut doubt: Option<Duration>,
    ) -> Undecided {
        let engine = self.engine();
        let mut behind = Vec::new();
        for ((index, answer), vote) in answers.iter().zip(&decision.votes) {
            let (node, clock) = (engine.node_name(*index), answer.reading.clock);
            match (*vote, self.run) {
                (None, Run::Scheduled(time)) => {
                    behind.push(time.too_early_by(clock, self.job.at_most_once));
                    errors.push(NodeError::failed(
                        node,
                        scheduled::clock_behind_fault(time, clock),
                    ));
                }
                // Waiting does not help if the node does not report its uptime.
                (Some(JobVote::Unknown { .. }), _) if answer.reading.uptime == Uptime::Unknown => {
                    doubt = None;
                    errors.push(NodeError::withheld(node, None));
                }
                (Some(JobVote::Unknown { .. }), Run::Scheduled(time)) => {
                    errors.push(NodeError::withheld(node, Some(self.time_until(time.until))));
                }
                (Some(JobVote::Unknown { wait }), _) => {
                    errors.push(NodeError::withheld(node, Some(wait)));
                }
                _ => {}
            }
        }

        // Of the nodes whose clocks are behind, this many must catch up for a majority to vote.
        let voters = answers.len() - behind.len();
        let missing = engine.quorum.majority().saturating_sub(voters);
        behind.sort_unstable();
        let cause = match (
            doubt,
            missing.checked_sub(1).and_then(|index| behind.get(index)),
        ) {
            (Some(Duration::MAX), _) => Cause::EndlessDoubt,
            (Some(wait), _) => Cause::DoubtFor(wait),
            (None, Some(by)) => Cause::ClocksBehind(*by),
            (None, None) => Cause::Outage,
        };

        let error = self.error(errors, doubt.map(|_| Doubt::LostRecord));
        Undecided { error, cause }
    }

    fn error(&self, errors: Vec<NodeError>, reason: Option<Doubt>) -> Error {
        let mut error = self.store.no_quorum(Operation::Lock, errors);
        if let Error::NoQuorum { doubt, .. } = &mut error {
            *doubt = reason;
        }
        error
    }

    /// Describes `obstacle` for the caller.
    fn describe(&self, obstacle: Obstacle, decision: &Decision, order: &StoredOrder) -> SkipReason {
        let obstacle = match &decision.standing {
            Standing::Scheduled(time, timeline) => timeline.reason(*time).unwrap_or(obstacle),
            Standing::Periodic(_) => obstacle,
        };
        if let (Obstacle::Record, Some(record)) = (obstacle, &decision.record) {
            return SkipReason::Ran(self.last_run(record, decision));
        }
        if obstacle == Obstacle::LocalRun {
            return SkipReason::Remembered {
                has_read_orders: !order.is_denied,
                due_in: match &decision.standing {
                    Standing::Scheduled(time, _) => self.time_until(time.until),
                    Standing::Periodic(cycle) => cycle.due_in(),
                },
            };
        }

        let is_remembered = obstacle == Obstacle::LocalOrder;
        match &decision.standing {
            Standing::Scheduled(time, timeline) if !timeline.order().pauses(*time) => {
                SkipReason::CalledOff { is_remembered }
            }
            _ => SkipReason::Paused {
                until: (decision.local.order.pause)
                    .map_or_default(|pause| pause.value.since_epoch()),
                by: if is_remembered {
                    None
                } else {
                    order.paused_by.clone()
                },
                is_remembered,
            },
        }
    }

    fn last_run(&self, record: &RunRecord, decision: &Decision) -> LastRun {
        let mut last_run = LastRun {
            holder: record.holder.clone(),
            status: if self.job.at_most_once {
                RunStatus::Started
            } else {
                RunStatus::Succeeded
            },
            due_in: Duration::ZERO,
            has_other_schedule: false,
            is_next_called_off: false,
        };
        match (record.run, &decision.standing) {
            (RecordedRun::Scheduled(last), &Standing::Scheduled(call, ref timeline)) => {
                if last.schedule == call.schedule {
                    last_run.due_in = self.time_until(last.until.max(call.until));
                } else {
                    last_run.due_in = self.time_until(call.until);
                    last_run.has_other_schedule =
                        (last.time, last.until) != (call.time, call.until);
                }
                last_run.is_next_called_off = timeline.first_to_run_after(call) > call.until;
            }
            (_, Standing::Periodic(cycle)) => {
                last_run.due_in = cycle.due_in();
                last_run.is_next_called_off = cycle.is_next_called_off();
            }
            _ => {}
        }
        last_run
    }
}

/// Returns a guess if a node would be in doubt by its advisory uptime.
fn young_server(
    mut query: JobQuery,
    decision: &Decision,
    answers: &[(usize, NodeAnswer)],
) -> Option<Guess> {
    // A job with a period votes by the stricter at-most-once rule, under which an old record does not remove the
    // doubt. The server may have loaded that record from a snapshot, and lost a newer one.
    query.at_most_once |= matches!(query.run, Run::Periodic(_));
    let is_young = answers.iter().any(|(_, answer)| {
        let reading = Reading {
            uptime: answer.advisory_uptime,
            ..answer.reading.clone()
        };
        matches!(
            query.vote(&reading, &decision.stored),
            Some(JobVote::Unknown { .. })
        )
    });
    is_young.then_some(Guess::YoungServer)
}
