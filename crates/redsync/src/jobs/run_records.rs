//! Reads the records of a job's runs on all nodes (protocol §12).
//!
//! Each node's answer yields a reading, and a [`query`](super::query) collects those until they decide.
//! `period_records` and `schedule_records` implement the two kinds of record, and `recording` writes them.

use std::sync::Arc;
use std::time::Duration;

use super::Once;
use super::memory::JobMemory;
use super::query::Done;
use crate::engine::Engine;
use crate::engine::patience::Patience;
use crate::engine::settings::AttemptConfig;
use crate::error::{Error, NodeError, Operation};
use crate::events;
use crate::node::{Holder, Look, NodeFault};
use crate::protocol::{
    Instant, InvalidOption, LocalRecord, LocalRun, LockName, Order, Period, RequestTimeout,
    ScheduledTime,
};
use crate::wait::TryLimit;

/// What decides whether a call is due.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rule {
    Period(Period),
    /// The call is for this time of a schedule.
    Time(ScheduledTime),
}

/// Access to the run records of one job.
#[derive(Debug)]
pub(super) struct RunRecords {
    pub(super) engine: Arc<Engine>,
    pub(super) job: LockName,
    pub(super) rule: Rule,
    /// The template for writing a record. The record's name and expiry depend on the time, and are
    /// set for each write.
    pub(super) config: AttemptConfig,
    pub(super) at_most_once: bool,
    /// What to do if no node can say whether the job has run. `None` for an error.
    pub(super) runs_if_unknown: Option<bool>,
    /// The limit for queries. It never cuts the write of a run short.
    pub(super) limit: TryLimit,
    pub(super) memory: Option<Arc<dyn JobMemory>>,
    /// What the query has shown that gave the caller its turn.
    pub(super) basis: Option<Arc<Basis>>,
}

/// What a query has shown besides its verdict.
#[derive(Debug)]
pub(super) struct Basis {
    pub(super) order: Order,
    /// The nodes' clock at `read_at`.
    pub(super) clock: Duration,
    pub(super) read_at: Instant,
    pub(super) has_read_order: bool,
    /// The run in the machine's copy, and what becomes of that copy. `None` if no majority has answered.
    pub(super) copy: Option<(Option<LocalRun>, LocalRecord)>,
}

/// Whether a job is due.
pub(super) enum JobStatus {
    /// The job must run.
    Due(Due),
    /// The job must not run.
    Done(Box<Done>),
}

/// What the nodes report about a job that is due.
#[derive(Clone, Debug)]
pub(super) struct Due {
    /// The scheduled time, or that of the current period.
    pub(super) time: Duration,
    /// True if a node knows of a call within the last [`Period::silence`].
    pub(super) is_called: bool,
    /// The first time after the last run, if a node has the record of a run with the same schedule.
    pub(super) missed_since: Option<u64>,
    /// Which of a schedule's two record names the run will take.
    pub(super) place: usize,
    pub(super) guess: Option<Guess>,
    pub(super) basis: Arc<Basis>,
}

/// Why a job runs although the nodes cannot say whether it already has, because they are new or
/// lost their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Guess {
    /// The nodes have been up since the current period began, by their clocks. The last run may
    /// have been just before that.
    NewPeriod,
    /// The job was told to run by [`Once::run_if_unknown`](crate::Once::run_if_unknown).
    RunIfUnknown,
    /// The nodes could not decide when the caller arrived. The caller waited a few seconds, until
    /// the job was due in any case.
    Waited,
    /// The job has a schedule, and the nodes started after its time or less than five minutes
    /// before it.
    Restarted,
    /// The only server is too young to know the last run, or may have just been promoted. That looks
    /// like a first start, so it causes no refusal.
    YoungServer,
}

/// When a caller arrived. It gets a turn only if the job was due then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Instant,
    /// Whether the nodes had a recent call on record at that time. `None` if they could not decide.
    /// This is saved because later queries also see the caller's own call.
    pub(super) is_called: Option<bool>,
    /// True if the nodes could not decide at the real arrival. `at` is then the later time at which
    /// they can.
    pub(super) has_waited_out_doubt: bool,
}

/// Too few nodes know whether a job is due.
pub(super) struct Undecided {
    pub(super) error: Error,
    /// How long until they know, if a majority has answered and the cause is lost data.
    pub(super) wait: Option<Duration>,
    /// How long until the nodes accept a run of the scheduled time, if their clocks are the cause.
    pub(super) early_by: Option<Duration>,
}

/// Why a job is not due: the result of [`Once::skip_reason`](crate::Once::skip_reason).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SkipReason {
    /// The nodes have the record of a run.
    Ran(LastRun),
    /// The nodes lack that record, but this machine [remembers](crate::Once::memory) the run.
    #[non_exhaustive]
    Remembered {
        /// How long until the job is due again, at the latest.
        due_in: Duration,
        /// False if the user may not read the job's orders, so that no retry overrules the copy.
        has_read_orders: bool,
    },
    /// An operator has [paused](crate::Redsync::pause_job) the job.
    #[non_exhaustive]
    Paused {
        /// The end of the pause, counted from 1970. It may have passed since the call's scheduled time.
        until: Duration,
        /// The owner label of that operator.
        by: Option<String>,
        /// True if only this machine remembers the order.
        is_remembered: bool,
    },
    /// An operator has [skipped](crate::Redsync::skip_job) this run.
    #[non_exhaustive]
    CalledOff {
        /// True if only this machine remembers the order.
        is_remembered: bool,
    },
    /// The nodes cannot say whether it has run, and [`run_if_unknown`](crate::Once::run_if_unknown) is false.
    InDoubt,
}

/// The run that keeps a job from being due.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LastRun {
    /// Who ran the job. [`Holder::since`] is when, by the clock of that machine.
    pub holder: Holder,
    /// How long until the job is due again, at the latest.
    pub due_in: Duration,
    /// True if that run was under a schedule with other times. Either the schedule was edited, or
    /// two jobs have the same name by mistake.
    pub has_other_schedule: bool,
    /// True if an operator has called off the run that would be due then.
    pub is_next_called_off: bool,
}

impl RunRecords {
    /// Creates access to the records of `once`.
    pub(super) fn new(once: &Once, rule: Rule) -> Result<Self, Error> {
        let engine = Arc::clone(&once.mutex.redsync.engine);
        let settings = once.lock().renew(false).settings()?;

        // A record has no fence, so the ticket is not used.
        let config = settings.config(engine.clock.wall_micros(), || {
            engine.node_clocks.time(&engine.clock, engine.clock.now())
        })?;

        // Fails if the job's name is too long to derive the names of its records.
        match rule {
            Rule::Period(period) => _ = period.mark_of(&settings.name, u64::MAX)?,
            Rule::Time(_) => _ = ScheduledTime::names(&settings.name)?,
        }

        let job = settings.name.clone();
        let limit = settings.options.wait.first_try(engine.clock.now());
        Ok(Self {
            engine,
            job,
            rule,
            config,
            at_most_once: once.at_most_once,
            runs_if_unknown: once.runs_if_unknown,
            limit,
            memory: once.memory.clone(),
            basis: None,
        })
    }

    /// Returns whether the job is due. A caller that holds the lock passes its `arrival`, and
    /// learns whether the job was due then.
    ///
    /// While the nodes cannot decide, a holder retries for one expiry. Any other caller retries
    /// until its wait's deadline, if it has one.
    pub(super) async fn query(&self, arrival: Option<Arrival>) -> Result<JobStatus, Error> {
        let began = self.engine.enter_runtime()?;
        let end = match arrival {
            Some(arrival) => began.max(arrival.at) + self.expiry(),
            None => self.config.options().wait.end(began).unwrap_or(began),
        };

        let query = || async {
            match self.query_connected(arrival).await {
                // The doubt about a scheduled time never ends, so do not retry.
                Err(Undecided {
                    error,
                    wait: Some(Duration::MAX),
                    ..
                }) => Ok(Err(error)),
                queried => queried.map(Ok).map_err(|undecided| undecided.error),
            }
        };

        let end = self.limit.end().map_or(end, |limit| limit.min(end));
        self.engine
            .with_retries(&self.config.settings, self.limit, end, query)
            .await?
    }

    /// As [`query`](Self::query), without a retry.
    pub(super) async fn query_once(
        &self,
        arrival: Option<Arrival>,
    ) -> Result<JobStatus, Undecided> {
        let connected = self
            .engine
            .connect_within(&self.config.settings, self.limit)
            .await;
        connected.map_err(|error| Undecided {
            error,
            wait: None,
            early_by: None,
        })?;

        self.query_connected(arrival).await
    }

    /// Returns the details from `status` if the job is due. Otherwise emits an event if the skip
    /// rests on a guess, an order, or a run under another schedule.
    pub(super) fn if_due(&self, status: &JobStatus) -> Option<Due> {
        let reason = match status {
            JobStatus::Due(due) => return Some(due.clone()),
            JobStatus::Done(done) => &done.reason,
        };
        match reason {
            SkipReason::InDoubt => events::job_in_doubt(&self.job, false),
            SkipReason::Ran(last) if last.has_other_schedule => {
                events::job_has_two_schedules(&self.job);
            }
            SkipReason::Paused { .. } | SkipReason::CalledOff { .. } => {
                events::job_called_off(&self.job);
            }
            SkipReason::Ran(_) | SkipReason::Remembered { .. } => {}
        }
        None
    }

    /// Returns the order that the caller's turn rests on.
    pub(super) fn order(&self) -> Order {
        self.basis.as_ref().map_or_default(|it| it.order)
    }

    /// Returns how long until this machine's wall clock shows `time`.
    pub(super) fn time_until(&self, time: u64) -> Duration {
        Duration::from_secs(time)
            .saturating_sub(Duration::from_micros(self.engine.clock.wall_micros()))
    }

    /// Runs `query`, unless the limit comes first.
    pub(super) async fn within_limit<T>(&self, query: impl Future<Output = T>) -> Option<T> {
        match self.limit.end() {
            Some(_) => {
                let deadline = self.engine.clock.now() + self.query_timeout();
                self.engine.reply_by(deadline, query).await
            }
            None => Some(query.await),
        }
    }

    async fn query_connected(&self, arrival: Option<Arrival>) -> Result<JobStatus, Undecided> {
        match self.rule {
            Rule::Period(period) => Box::pin(self.query_period(period, arrival)).await,
            Rule::Time(time) => Box::pin(self.query_time(time)).await,
        }
    }

    /// Builds the result of a query in which these `nodes` gave no vote. `doubt` is how long lost
    /// data prevents one.
    pub(super) fn undecided(&self, nodes: Vec<NodeError>, doubt: Option<Duration>) -> Undecided {
        let mut error = self
            .engine
            .no_quorum(Some(self.job.clone()), Operation::Lock, nodes);
        if let Error::NoQuorum {
            is_job_in_doubt, ..
        } = &mut error
        {
            *is_job_in_doubt = doubt.is_some();
        }

        Undecided {
            error,
            wait: doubt,
            early_by: None,
        }
    }

    pub(super) fn expiry(&self) -> Duration {
        self.config.timing.expiry.as_duration()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.config.timing.timeout * SEQUENTIAL_REQUESTS
    }

    pub(super) fn patience(&self) -> Option<Patience> {
        let patience = self.config.settings.patience(self.limit)?;
        Some(patience.for_round_trips(SEQUENTIAL_REQUESTS))
    }

    /// Returns the timeout for a query, which takes two round trips. It gets some time even at the
    /// limit, because the caller may already hold the lock.
    pub(super) fn query_timeout(&self) -> Duration {
        let round_trip = self.engine.reply_timeout(&self.config.settings, self.limit);
        let min_timeout = (round_trip * 2).max(RequestTimeout::LEAST);
        let time_left = self.engine.time_until(self.limit.end());

        self.timeout().min(time_left.max(min_timeout))
    }
}

/// Returns the node's clock in microseconds, or a fault if the node does not report it.
pub(super) fn node_clock(snapshot: &Look) -> Result<u64, NodeFault> {
    snapshot
        .micros
        .ok_or_else(|| NodeFault::refused("CLOCK", "it does not report its time"))
}

/// Turns an invalid name, token or expiry for a record into a node fault.
pub(super) fn or_name_fault<T>(name: Result<T, InvalidOption>) -> Result<T, NodeFault> {
    name.map_err(|error| NodeFault::refused("NAME", error.to_string()))
}

/// How many requests a query or write sends to a node in sequence. Its timeout is this multiple of
/// a request's.
const SEQUENTIAL_REQUESTS: u32 = 6;
