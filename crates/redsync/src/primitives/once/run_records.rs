//! Reading and writing the records of a job's runs and calls (protocol §12).
//!
//! A run record is a lease whose time left shows how long ago the run began. `redsync-proto` calls it a *mark*. Only the next run
//! releases it. Each node's records yield a vote, and `JobVote` decides from the votes whether the job is due.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::until;
use crate::engine::Engine;
use crate::engine::broadcast::{Returned, uptime_if};
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::lock::mutex::Mutex;
use crate::node::{Claim, Holder, Node, NodeFault, Succession, TimeLeft, Uptime};
use crate::protocol::{
    Expiry, Instant, InvalidOption, JobVote, KnownRun, LockName, Period, RequestTimeout, Token,
};
use crate::settings::AttemptConfig;
use crate::sync::join_all;
use crate::wait::TryLimit;

/// Access to the run records of one job.
#[derive(Debug)]
pub(super) struct RunRecords {
    pub(super) engine: Arc<Engine>,
    pub(super) job: LockName,
    period: Period,
    /// The template for writing a record. The record's name and expiry depend on the time, and are set for each write.
    config: AttemptConfig,
    at_most_once: bool,
    /// What to do if no node can say whether the job has run. `None` for an error.
    runs_if_unknown: Option<bool>,
    /// The limit for queries. It never cuts the write of a run short.
    pub(super) limit: TryLimit,
}

/// Whether a job is due.
pub(super) enum JobStatus {
    /// The job must run.
    Due(Due),
    /// The job must not run. `None` if its last run is unknown.
    Done(Option<LastRun>),
}

/// A job that is to be done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Due {
    /// The scheduled time of the current period.
    pub(super) time: Duration,
    /// True if a node knows of a call within the last [`Period::silence`].
    pub(super) is_called: bool,
    pub(super) guess: Option<Guess>,
}

/// Why a job runs although the nodes cannot say whether it already has, because they are new or lost their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Guess {
    /// The nodes have been up since the current period began, by their clocks. The last run may have been just before that.
    NewPeriod,
    /// [`Once::run_if_unknown`](crate::Once::run_if_unknown) says so.
    RunIfUnknown,
    /// The nodes could not decide when the caller arrived. The caller waited a few seconds, until the job was due in any case.
    Waited,
}

/// When a caller arrived. It gets a turn only if the job was due then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Instant,
    /// Whether the nodes had a recent call on record at that time. `None` if they could not decide. This is saved because later
    /// queries also see the caller's own call.
    pub(super) is_called: Option<bool>,
    /// True if the nodes could not decide at the real arrival. `at` is then the later time at which they can.
    pub(super) has_waited_out_doubt: bool,
}

/// Too few nodes know whether a job is due.
pub(super) struct Undecided {
    pub(super) error: Error,
    /// How long until they know, if a majority has answered and the cause is lost data.
    pub(super) wait: Option<Duration>,
}

/// The run that keeps a job from being due.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LastRun {
    /// Who ran the job. [`Holder::since`] is when, by the clock of that machine.
    pub holder: Holder,
    /// The latest that the job is due again, counted from now.
    pub due_in: Duration,
}

impl RunRecords {
    /// The records of the job that runs under `mutex`.
    pub(super) fn of(
        mutex: &Mutex,
        period: Duration,
        at_most_once: bool,
        runs_if_unknown: Option<bool>,
    ) -> Result<Self, Error> {
        let period = Period::new(period)?;
        let engine = Arc::clone(&mutex.redsync.engine);
        let settings = mutex.clone().renew(false).settings()?;
        // A record has no fence, so the ticket is not used.
        let config = settings.config(engine.clock.wall_micros(), || {
            engine.node_clocks.time(&engine.clock, engine.clock.now())
        })?;
        // Fails if the job's name is too long to derive the names of its records.
        period.mark_of(&settings.name, u64::MAX)?;
        let (job, limit) = (settings.name.clone(), settings.options.wait.first_try(engine.clock.now()));
        Ok(Self { engine, job, period, config, at_most_once, runs_if_unknown, limit })
    }

    /// Returns whether the job is due. A caller that holds the lock passes its `arrival`, and learns whether the job was due then.
    ///
    /// While the nodes cannot decide, a holder retries for one expiry. Any other caller retries until its wait's deadline, if it has one.
    pub(super) async fn query(&self, arrival: Option<Arrival>) -> Result<JobStatus, Error> {
        let began = self.engine.begin_call()?;
        let end = match arrival {
            Some(arrival) => began.max(arrival.at) + self.expiry(),
            None => self.config.options().wait.end(began).unwrap_or(began),
        };
        let query = || async { self.query_connected(arrival).await.map_err(|undecided| undecided.error) };
        let end = self.limit.end().map_or(end, |limit| limit.min(end));
        self.engine.with_retries(&self.config.settings, self.limit, end, query).await
    }

    /// As [`query`](Self::query), without a retry.
    pub(super) async fn query_once(&self, arrival: Option<Arrival>) -> Result<JobStatus, Undecided> {
        let connected = self.engine.connect_within(&self.config.settings, self.limit).await;
        connected.map_err(|error| Undecided { error, wait: None })?;
        self.query_connected(arrival).await
    }

    /// Runs `query`, unless the limit comes first.
    pub(super) async fn in_time<T>(&self, query: impl Future<Output = T>) -> Option<T> {
        let clock = &*self.engine.clock;
        until(clock, self.limit.end().map(|_| clock.now() + self.query_timeout()), query).await
    }

    async fn query_connected(&self, arrival: Option<Arrival>) -> Result<JobStatus, Undecided> {
        let (mut votes, mut errors, mut due) = (Vec::new(), Vec::new(), Due::default());
        let (period, quorum, is_guarded) =
            (self.period, self.engine.quorum, self.config.settings.restart_guard);
        let waited =
            || arrival.map_or(Duration::ZERO, |arrival| self.engine.clock.now().saturating_since(arrival.at));
        let mut answers =
            self.engine.broadcast(RequestKind::Look, self.engine.everyone(), self.query_timeout(), |node| {
                let (job, waited) = (self.job.clone(), waited());
                async move {
                    let mut stored = NodeRecords::read(&*node, &job, period).await?;
                    // SAFETY RULE (protocol §12): read the uptime after the records. A restart in between then shows in the uptime.
                    if is_guarded {
                        stored.run.uptime =
                            effective_uptime(&*node, &job, period, stored.micros, waited).await?;
                    }
                    Ok(stored)
                }
            });
        let mut is_uptime_hidden = false;
        while let Some((index, returned)) = answers.next().await {
            let Ok(mut stored) = returned.map_err(|error| errors.push(error)) else { continue };
            due.is_called |= stored.run.is_called;
            due.time = due.time.max(period.time_of(period.number_at(stored.micros)));
            stored.run.is_called = stored.needs_whole_period
                || arrival.and_then(|arrival| arrival.is_called).unwrap_or(stored.run.is_called);
            let vote = period.vote(stored.run, waited(), self.at_most_once);
            if let JobVote::Unknown { wait } = vote {
                // Waiting does not help if the node does not report its uptime.
                let wait = (stored.run.uptime != Uptime::Unknown).then_some(wait);
                is_uptime_hidden |= wait.is_none();
                errors.push(NodeError::Withheld { node: self.node_name(index), wait });
            }
            votes.push(vote);
            match JobVote::decide(&votes, quorum) {
                Some(JobVote::Ran) => return Ok(JobStatus::Done(stored.last_run(period))),
                Some(_) => return Ok(JobStatus::Due(due)),
                None => {}
            }
        }
        if JobVote::is_presumed_due(&votes, quorum) {
            return Ok(JobStatus::Due(Due { guess: Some(Guess::NewPeriod), ..due }));
        }
        let wait = JobVote::wait_for_majority(&votes, quorum);
        match self.runs_if_unknown.filter(|_| wait.is_some()) {
            Some(true) => Ok(JobStatus::Due(Due { guess: Some(Guess::RunIfUnknown), ..due })),
            Some(false) => Ok(JobStatus::Done(None)),
            None => Err(Undecided {
                error: self.engine.no_quorum(Some(self.job.clone()), Operation::Lock, errors),
                wait: wait.filter(|_| !is_uptime_hidden),
            }),
        }
    }

    /// Returns when nodes that lost their data can decide again, which takes `wait`. `None` if the caller should not wait for that.
    ///
    /// A caller waits for two expiries at most: one that the restart guard costs anyway, and one more. A longer wait would hold
    /// the lock without visible progress, and move the run far from its scheduled time.
    pub(super) fn end_of_doubt(&self, wait: Duration) -> Option<Instant> {
        let now = self.engine.clock.now();
        let most = now + self.expiry() * 2;
        let limit = self.config.options().wait.end(now).map_or(most, |end| end.min(most));
        // SAFETY RULE (protocol §12): an at-most-once job never gets a turn by waiting. It may have run just before the caller arrived.
        // The extra second is there because servers report their uptime in whole seconds.
        (!self.at_most_once && now + wait <= limit).then(|| now + wait + Duration::from_secs(1))
    }

    /// Records a call that found `status`. Skips it if the last or the current run began less than a third of a period ago,
    /// because callers that arrive together count as one call.
    pub(super) async fn record_call(&self, status: &JobStatus) -> Result<(), Error> {
        let age = match status {
            JobStatus::Done(last) => last.as_ref().map(|last| self.period.length() - last.due_in),
            JobStatus::Due(_) => self.age_of_work().await,
        };
        if age.is_none_or(|age| age < self.period.third()) {
            return Ok(());
        }
        // All callers renew one lease, so they have one token.
        let (name, token) = (self.period.call_of(&self.job)?, Token::from_text("@callers")?);
        let claim = Claim::new(name, token, Expiry::new(self.period.silence())?);
        self.engine
            .await_majority(
                &self.job,
                self.engine.send_record(&claim, self.timeout()),
                |_, returned: Returned<_>| returned.map(drop),
            )
            .await
    }

    /// How long ago the holder of the job's lock requested it, according to the first node that replies.
    async fn age_of_work(&self) -> Option<Duration> {
        let mut replies = self.engine.look(&self.job, self.engine.everyone(), self.timeout());
        let snapshot = loop {
            if let (_, Ok(snapshot)) = replies.next().await? {
                break snapshot;
            }
        };
        self.engine.finish_in_background(false, replies.finish());
        Some(
            Duration::from_micros(snapshot.micros?)
                .saturating_sub(Duration::from_millis(snapshot.holder?.since()?)),
        )
    }

    /// Writes the record of a run that started at `began` to a majority of nodes. Retries for one expiry.
    pub(super) async fn write(&self, began: Instant) -> Result<(), Error> {
        let end = self.engine.begin_call()? + self.expiry();
        loop {
            let ago = self.engine.clock.now().saturating_since(began);
            let (job, period, mut claim) = (self.job.clone(), self.period, self.config.claim.clone());
            claim.expiry = Expiry::new(period.mark_expiry(ago))?;
            let answers =
                self.engine.broadcast(RequestKind::Acquire, self.engine.everyone(), self.timeout(), |node| {
                    let (job, claim) = (job.clone(), claim.clone());
                    async move { write_on(&*node, &job, period, claim, ago).await }
                });
            let engine = Arc::clone(&self.engine);
            // SAFETY RULE (protocol §12): a write does not count during a failover, while another server may answer for the node
            // without the record.
            let on_reply = move |index: usize, returned| {
                let wait = match returned? {
                    Uptime::Unbroken | Uptime::AtLeast(_) => return Ok(()),
                    Uptime::Contested(left) => Some(left),
                    Uptime::Unknown => None,
                };
                Err(NodeError::Withheld { node: engine.nodes[index].to_string(), wait })
            };
            let Err(error) = self.engine.await_majority(&job, answers, on_reply).await else { return Ok(()) };
            self.engine.pause_before_retry(error, end).await?;
        }
    }

    fn expiry(&self) -> Duration {
        self.config.timing.expiry.as_duration()
    }

    fn timeout(&self) -> Duration {
        self.config.timing.timeout * SEQUENTIAL_REQUESTS
    }

    /// A query takes two round trips. It gets some time even at the limit, because the caller may have the lock.
    fn query_timeout(&self) -> Duration {
        let least = (self.engine.patience(&self.config.settings, self.limit) * 2).max(RequestTimeout::LEAST);
        self.timeout().min(self.engine.time_until(self.limit.end()).max(least))
    }

    fn node_name(&self, index: usize) -> String {
        self.engine.nodes[index].to_string()
    }
}

/// One node's records of a job.
struct NodeRecords {
    run: KnownRun,
    /// The node's clock.
    micros: u64,
    /// All run records on the node, the latest first.
    records: Vec<(LockName, Holder)>,
    /// True if the latest record identifies only a period, not the start of a run. The job is then never due early.
    needs_whole_period: bool,
}

impl NodeRecords {
    /// Reads all records. Sets the uptime to `Unbroken`; a caller that needs the real one fills it in.
    async fn read(node: &dyn Node, job: &LockName, period: Period) -> Result<Self, NodeFault> {
        let calls = node.inspect(&named(period.call_of(job))?).await?;
        let micros = calls.micros.ok_or_else(|| NodeFault::refused("CLOCK", "it does not tell its clock"))?;
        let read = |number| async move {
            let name = named(period.mark_of(job, number))?;
            let Some(holder) = node.inspect(&name).await?.holder else { return Ok::<_, NodeFault>(None) };
            let left = if let TimeLeft::For(left) = holder.time_left() { left } else { Duration::ZERO };
            Ok(Some((period.read_mark(number, left, micros), (name, holder))))
        };
        // Sends all requests concurrently, so that they cost one round trip.
        let results = join_all(period.numbers_of_marks(micros).map(read)).await;
        let mut records = results.into_iter().filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?;
        records.sort_by_key(|((ago, _), _)| *ago);
        let (ago, needs_whole_period) = records.first().map(|(read, _)| *read).unzip();
        let (is_called, present) = (calls.holder.is_some(), period.since_its_start(micros));
        Ok(Self {
            run: KnownRun { ago, is_called, uptime: Uptime::Unbroken, present },
            micros,
            records: records.into_iter().map(|(_, record)| record).collect(),
            needs_whole_period: needs_whole_period.unwrap_or(false),
        })
    }

    fn last_run(mut self, period: Period) -> Option<LastRun> {
        let due_in = period.wait(self.run.ago?, true);
        Some(LastRun { holder: self.records.swap_remove(0).1, due_in })
    }
}

/// Returns for how long `node` has lost no record that matters to a caller that has `waited`. `micros` is the node's clock.
///
/// SAFETY RULE (protocol §12): in a cluster, each record may be on a different server. So this reads the uptime of each record's
/// server, not that of the lock's.
async fn effective_uptime(
    node: &dyn Node,
    job: &LockName,
    period: Period,
    micros: u64,
    waited: Duration,
) -> Result<Uptime, NodeFault> {
    let mut least = None;
    for number in period.numbers_of_marks(micros).filter(|number| *number <= period.number_at(micros)) {
        // A run with this record's number began at least this long ago.
        let over_for = period.since_start_of(number + 1, micros);
        if over_for >= period.length() + waited {
            break;
        }
        let uptime = match node.uptime(&named(period.mark_of(job, number))?).await? {
            Uptime::Unbroken => continue,
            Uptime::Unknown => return Ok(Uptime::Unknown),
            Uptime::Contested(_) => over_for,
            Uptime::AtLeast(uptime) => uptime.max(over_for),
        };
        least = Some(uptime.min(least.unwrap_or(uptime)));
    }
    Ok(least.map_or(Uptime::Unbroken, Uptime::AtLeast))
}

/// Writes the record of a run that began `ago` to one node. A node that has the record of a later run keeps that one.
async fn write_on(
    node: &dyn Node,
    job: &LockName,
    period: Period,
    mut claim: Claim,
    ago: Duration,
) -> Result<Uptime, NodeFault> {
    let stored = NodeRecords::read(node, job, period).await?;
    let later = stored.records.first().filter(|_| stored.run.ago.is_some_and(|stored_ago| stored_ago < ago));
    if let Some((name, _)) = later {
        return uptime_if(node.may_fail_over(), node, name).await;
    }
    // The job was due, so earlier records are obsolete. In a cluster, one that remained would hide the loss of the new record.
    for (name, holder) in stored.records.iter().filter(|(_, holder)| holder.token() != claim.token.as_str()) {
        if let Ok(token) = Token::from_text(holder.token()) {
            node.release(name, &token, Succession::HandOver).await?;
        }
    }
    claim.name = named(period.mark_of(job, period.number_of_new_mark(stored.micros, ago)))?;
    node.acquire(&claim).await?;
    uptime_if(node.may_fail_over(), node, &claim.name).await
}

fn named(name: Result<LockName, InvalidOption>) -> Result<LockName, NodeFault> {
    name.map_err(|error| NodeFault::refused("NAME", error.to_string()))
}

/// How many requests a query or write sends to a node in sequence. Its time-out is this multiple of a request's.
const SEQUENTIAL_REQUESTS: u32 = 6;
