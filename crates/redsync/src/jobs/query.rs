//! Collects the nodes' readings for one query, and lets `Question::decide` judge them with the machine's copy
//! (protocol §12).

use std::sync::Arc;
use std::time::Duration;

use super::orders::StoredOrder;
use super::run_records::{Basis, Due, JobStatus, LastRun, RunRecords, SkipReason};
use crate::engine::broadcast::Answers;
use crate::error::NodeError;
use crate::node::{Holder, Node, Uptime};
use crate::protocol::{
    Decision, JobVerdict, JobVote, LocalRecord, LockName, Occasion, PauseMode, Question, Reading,
    RecordedRun, RunRecord, token_id,
};

/// What one node has answered.
pub(super) struct NodeAnswer {
    pub(super) reading: Reading,
    /// The name and the holder of each of its records.
    pub(super) leases: Vec<(LockName, Holder)>,
    pub(super) order: StoredOrder,
    /// An uptime that may be far too short, and so only causes a warning.
    pub(super) advisory_uptime: Uptime,
}

/// A query whose nodes have answered.
pub(super) struct Query {
    pub(super) question: Question,
    pub(super) decision: Decision,
    /// With the index of each node, in the order of the decision's votes.
    pub(super) answers: Vec<(usize, NodeAnswer)>,
    pub(super) errors: Vec<NodeError>,
    pub(super) basis: Arc<Basis>,
}

impl RunRecords {
    /// Takes `replies` until a majority has decided, or none is left.
    pub(super) async fn collect(
        &self,
        occasion: impl Fn() -> Occasion,
        replies: Answers<NodeAnswer>,
    ) -> Query {
        let mut question = Question {
            occasion: occasion(),
            at_most_once: self.at_most_once,
            quorum: self.engine.quorum,
        };
        // Before the replies, so that a run which ends meanwhile is not taken for a lost one.
        let copy = self.load_copy();

        let mut replies = replies.with_patience(self.patience());
        let (mut answers, mut readings, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        let (mut counted, mut decision) = (copy, question.decide(&readings, copy));
        while readings.len() < question.quorum.majority() || decision.verdict == JobVerdict::Open {
            match replies.next().await {
                Some((index, Ok(answer))) => {
                    readings.push(answer.reading.clone());
                    answers.push((index, answer));
                    // A caller's wait goes on while the replies travel.
                    question.occasion = occasion();
                    counted = self.counted(copy, &answers);
                    decision = question.decide(&readings, counted);
                }
                Some((_, Err(error))) => errors.push(error),
                None => break,
            }
        }

        // A run that was not judged stays as it is.
        let run = counted.run.map_or(copy.run, |_| decision.copy.run);
        let kept = LocalRecord {
            run,
            ..decision.copy
        };
        let basis = Arc::new(Basis {
            order: decision.order,
            clock: decision.clock,
            read_at: self.engine.clock.now(),
            has_read_order: answers.iter().all(|(_, it)| !it.order.is_denied),
            copy: (readings.len() >= question.quorum.majority()).then_some((copy.run, kept)),
        });
        Query {
            question,
            decision,
            answers,
            errors,
            basis,
        }
    }

    /// Returns the part of `copy` that counts for this call.
    fn counted(&self, copy: LocalRecord, answers: &[(usize, NodeAnswer)]) -> LocalRecord {
        // Tests empty their server, and expect the job to run again.
        let is_local = |node: &dyn Node| node.server_run().is_some_and(|run| run.is_local);
        let is_for_tests = || {
            let mut nodes = answers.iter().map(|(index, _)| &*self.engine.nodes[*index]);
            self.engine.defaults.pause_mode == PauseMode::Off || nodes.all(is_local)
        };

        if !self.at_most_once && is_for_tests() {
            return LocalRecord::default();
        }
        let run = copy.run.filter(|_| self.runs_if_unknown != Some(true));
        LocalRecord { run, ..copy }
    }
}

impl Query {
    /// Returns the votes that were cast.
    pub(super) fn votes(&self) -> Vec<JobVote> {
        self.decision.votes.iter().flatten().copied().collect()
    }

    /// Returns true if a node would be in doubt by its advisory uptime, for a job that runs `at_most_once`.
    pub(super) fn has_young_server(&self, at_most_once: bool) -> bool {
        let question = Question {
            at_most_once,
            ..self.question
        };
        self.answers.iter().any(|(_, answer)| {
            let reading = Reading {
                uptime: answer.advisory_uptime,
                ..answer.reading.clone()
            };
            let (vote, _) = question.vote(&reading, &self.decision.order);
            matches!(vote, Some(JobVote::Unknown { .. }))
        })
    }

    /// Returns the job's status, unless the verdict is open. `due` has the details for a job that is due.
    pub(super) fn status(&self, records: &RunRecords, due: &Due) -> Option<JobStatus> {
        let Decision { clock, order, .. } = self.decision;
        let mut seen = None;

        let reason = match self.decision.verdict {
            JobVerdict::Open => return None,
            JobVerdict::Due => return Some(JobStatus::Due(due.clone())),
            JobVerdict::Ran(index, record) => {
                let leases = &self.answers[index].1.leases;
                let is_it = |(_, holder): &&(_, Holder)| token_id(holder.token()) == record.id;
                let (name, holder) = leases.iter().find(is_it)?;
                seen = Some((name.clone(), record.id, self.start_of(record)));
                SkipReason::Ran(self.last_run(records, record, holder))
            }
            JobVerdict::Remembered(run) => SkipReason::Remembered {
                has_read_orders: self.basis.has_read_order,
                due_in: match self.question.occasion {
                    Occasion::Time(call) => records.time_until(call.until),
                    Occasion::Period { period, .. } => {
                        period.wait(clock.saturating_sub(run.began), true)
                    }
                },
            },
            JobVerdict::CalledOff { is_remembered } => match self.question.occasion {
                Occasion::Time(call) if !order.pauses(call) => {
                    SkipReason::CalledOff { is_remembered }
                }
                _ => SkipReason::Paused {
                    until: Duration::from_millis(order.pause?.value),
                    by: StoredOrder::merged(self.answers.iter().map(|(_, it)| it.order.clone()))
                        .paused_by
                        .filter(|_| !is_remembered),
                    is_remembered,
                },
            },
        };
        Some(JobStatus::Done(Box::new(Done {
            reason,
            seen,
            basis: Arc::clone(&self.basis),
        })))
    }

    /// Returns the status of a job that is skipped because the nodes are in doubt.
    pub(super) fn skipped_in_doubt(&self) -> JobStatus {
        JobStatus::Done(Box::new(Done {
            reason: SkipReason::InDoubt,
            seen: None,
            basis: Arc::clone(&self.basis),
        }))
    }

    /// Returns what a copy of `record` has as the start of its run.
    fn start_of(&self, record: RunRecord) -> Duration {
        match (record.run, self.question.occasion) {
            (RecordedRun::Mark(ago, _), _) => self.decision.clock.saturating_sub(ago),
            // A machine in another time zone may have a later time for the same run.
            (RecordedRun::Time(last), Occasion::Time(call)) => {
                Duration::from_secs(last.time.max(call.time))
            }
            (RecordedRun::Time(last), _) => Duration::from_secs(last.time),
        }
    }

    fn last_run(&self, records: &RunRecords, record: RunRecord, holder: &Holder) -> LastRun {
        let (due_in, has_other_schedule) = match (record.run, self.question.occasion) {
            (RecordedRun::Time(last), Occasion::Time(call)) if last.schedule == call.schedule => {
                (records.time_until(last.until.max(call.until)), false)
            }
            (RecordedRun::Time(last), Occasion::Time(call)) => (
                records.time_until(call.until),
                (last.time, last.until) != (call.time, call.until),
            ),
            (RecordedRun::Mark(ago, _), Occasion::Period { period, .. }) => {
                (period.wait(ago, true), false)
            }
            _ => (Duration::ZERO, false),
        };
        let Decision { clock, order, .. } = self.decision;
        let is_next_called_off = match self.question.occasion {
            Occasion::Time(call) => call.until < order.for_schedule(call.schedule).end(),
            Occasion::Period { .. } => order.paused_until(clock + due_in).is_some(),
        };
        LastRun {
            holder: holder.clone(),
            due_in,
            has_other_schedule,
            is_next_called_off,
        }
    }
}

/// What the nodes report about a job that must not run.
pub(super) struct Done {
    pub(super) reason: SkipReason,
    /// The name and the id of the record that says so, and when its run began.
    pub(super) seen: Option<(LockName, u32, Duration)>,
    pub(super) basis: Arc<Basis>,
}
