//! What the nodes know about a job: marks, which are leases that no client releases.

use std::sync::Arc;
use std::time::Duration;

use crate::ask::{Returned, uptime_if};
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::leases::Core;
use crate::lock::mutex::Mutex;
use crate::node::{Claim, Holder, Node, NodeFault, Succession, TimeLeft, Uptime};
use crate::protocol::{Expiry, Instant, InvalidOption, JobVote, KnownRun, LockName, Period, Token};
use crate::settings::AttemptConfig;

/// The marks of one job.
#[derive(Debug)]
pub(super) struct Marks {
    pub(super) core: Arc<Core>,
    pub(super) job: LockName,
    period: Period,
    /// What a mark is asked for with. Its name and expiry depend on the time.
    config: AttemptConfig,
    at_most_once: bool,
    /// What to do if no node can say whether the job has run. `None` for an error.
    runs_if_unknown: Option<bool>,
}

/// Whether a job is to be done.
pub(super) enum Answer {
    /// It is. The present period belongs to this time.
    Due(Duration),
    /// It is not. `None` if nobody knows whether it has run.
    Done(Option<LastRun>),
}

/// The run because of which a job is not due.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LastRun {
    /// Who ran the job. [`Holder::since`] is when, by the clock of that machine.
    pub holder: Holder,
    /// In how much time the job is due again at the latest.
    pub due_in: Duration,
}

impl Marks {
    /// The marks of the job that runs under `mutex`.
    pub(super) fn of(
        mutex: &Mutex,
        period: Duration,
        at_most_once: bool,
        runs_if_unknown: Option<bool>,
    ) -> Result<Self, Error> {
        let period = Period::new(period)?;
        let core = Arc::clone(&mutex.redsync.core);
        let settings = mutex.clone().renew(false).settings()?;
        // A mark has no fence, so it needs no ticket.
        let config =
            settings.config(core.clock.wall_micros(), || core.tickets.time(&core.clock, core.clock.now()))?;
        // Refuses a name that leaves no room for the mark's.
        period.mark_of(&settings.name, u64::MAX)?;
        Ok(Self { core, job: settings.name.clone(), period, config, at_most_once, runs_if_unknown })
    }

    /// Returns whether the job is to be done; or for a caller that holds the lock, whether it was when the caller `came`. Such a caller
    /// goes on asking for the expiry if too few nodes tell. Any other caller does so until the limit of its wait, if it has one.
    pub(super) async fn ask(&self, came: Option<Instant>) -> Result<Answer, Error> {
        let began = self.core.attend_caller()?;
        let end = match came {
            Some(_) => began + self.config.timing.expiry.as_duration(),
            None => self.config.options().wait.end(began).unwrap_or(began),
        };
        loop {
            self.core.connect(Some(&self.job)).await;
            let (mut votes, mut errors, mut time) = (Vec::new(), Vec::new(), Duration::ZERO);
            let (job, period, is_guarded) =
                (self.job.clone(), self.period, self.config.settings.restart_guard);
            let mut answers =
                self.core.ask(RequestKind::Look, self.core.everyone(), self.timeout(), |node| {
                    let job = job.clone();
                    async move { Seen::on(&*node, &job, period, is_guarded).await }
                });
            while let Some((index, returned)) = answers.next().await {
                let Ok(seen) = returned.map_err(|error| errors.push(error)) else { continue };
                let waited = came.map_or(Duration::ZERO, |came| self.core.clock.now().saturating_since(came));
                let vote = period.vote(seen.run, waited, self.at_most_once);
                if let JobVote::Unknown { wait } = vote {
                    errors.push(NodeError::Withheld { node: self.node_name(index), wait: Some(wait) });
                }
                votes.push(vote);
                time = time.max(period.time_of(period.number_at(seen.micros)));
                match JobVote::decide(&votes, self.core.quorum) {
                    Some(JobVote::Ran) => return Ok(Answer::Done(seen.last_run(period))),
                    Some(_) => return Ok(Answer::Due(time)),
                    None => {}
                }
            }
            if JobVote::is_presumed_due(&votes, self.core.quorum) {
                return Ok(Answer::Due(time));
            }
            match self.runs_if_unknown.filter(|_| votes.len() >= self.core.quorum.majority()) {
                Some(true) => return Ok(Answer::Due(time)),
                Some(false) => return Ok(Answer::Done(None)),
                None => {}
            }
            self.core.pause_after(self.core.no_quorum(Some(job), Operation::Lock, errors), end).await?;
        }
    }

    /// Records a call that got `answer`, unless it is of the same group of callers as the last or the present run.
    pub(super) async fn count_call(&self, answer: &Answer) -> Result<(), Error> {
        let age = match answer {
            Answer::Done(last) => last.as_ref().map(|last| self.period.length() - last.due_in),
            Answer::Due(_) => self.age_of_work().await,
        };
        if age.is_none_or(|age| age < self.period.third()) {
            return Ok(());
        }
        // All callers renew one lease, so they have one token.
        let (name, token) = (self.period.call_of(&self.job)?, Token::from_text("@callers")?);
        let claim = Claim::new(name, token, Expiry::new(self.period.silence())?);
        self.core
            .marked(&self.job, self.core.mark(&claim, self.timeout()), |_, returned: Returned<_>| {
                returned.map(drop)
            })
            .await
    }

    /// How long ago the holder of the job's lock asked for it, by the first node that answers.
    async fn age_of_work(&self) -> Option<Duration> {
        let mut looks = self.core.look(&self.job, self.core.everyone(), self.timeout());
        let look = loop {
            if let (_, Ok(look)) = looks.next().await? {
                break look;
            }
        };
        self.core.finish(false, looks.finish());
        Some(Duration::from_micros(look.micros?).saturating_sub(Duration::from_millis(look.holder?.since()?)))
    }

    /// Records a run that `began` then: writes its mark to a majority of nodes. Tries for as long as the expiry.
    pub(super) async fn write(&self, began: Instant) -> Result<(), Error> {
        let end = self.core.attend_caller()? + self.config.timing.expiry.as_duration();
        loop {
            let ago = self.core.clock.now().saturating_since(began);
            let (job, period, mut claim) = (self.job.clone(), self.period, self.config.claim.clone());
            claim.expiry = Expiry::new(period.mark_expiry(ago))?;
            let answers = self.core.ask(RequestKind::Acquire, self.core.everyone(), self.timeout(), |node| {
                let (job, claim) = (job.clone(), claim.clone());
                async move { write_on(&*node, &job, period, claim, ago).await }
            });
            let core = Arc::clone(&self.core);
            // SAFETY RULE (protocol §12): a mark does not count where another server may still answer in the node's place without it.
            let hear = move |index: usize, returned| {
                let wait = match returned? {
                    Uptime::Unbroken | Uptime::AtLeast(_) => return Ok(()),
                    Uptime::Contested(left) => Some(left),
                    Uptime::Unknown => None,
                };
                Err(NodeError::Withheld { node: core.nodes[index].to_string(), wait })
            };
            let Err(error) = self.core.marked(&job, answers, hear).await else { return Ok(()) };
            self.core.pause_after(error, end).await?;
        }
    }

    fn timeout(&self) -> Duration {
        self.config.timing.timeout * REQUESTS
    }

    fn node_name(&self, index: usize) -> String {
        self.core.nodes[index].to_string()
    }
}

/// What a node says about a job.
struct Seen {
    run: KnownRun,
    /// The node's clock.
    micros: u64,
    /// The marks of this period and of the last one, the latest first.
    marks: Vec<(LockName, Holder)>,
}

impl Seen {
    async fn on(
        node: &dyn Node,
        job: &LockName,
        period: Period,
        is_guarded: bool,
    ) -> Result<Self, NodeFault> {
        let named = |name: Result<LockName, InvalidOption>| {
            name.map_err(|error| NodeFault::refused("NAME", error.to_string()))
        };
        let calls = node.inspect(&named(period.call_of(job))?).await?;
        let micros = calls.micros.ok_or_else(|| NodeFault::refused("CLOCK", "it does not tell its clock"))?;
        let (mut ago, mut is_called, mut marks) = (None, calls.holder.is_some(), Vec::new());
        let present = period.number_at(micros);
        for number in [present, present.saturating_sub(1)] {
            let name = named(period.mark_of(job, number))?;
            let Some(holder) = node.inspect(&name).await?.holder else { continue };
            let left = if let TimeLeft::For(left) = holder.time_left() { left } else { Duration::ZERO };
            let began = period.began(left);
            // 5d0a0db marks a period, not a run. This matters for as long as it runs beside later versions.
            if began.is_none() && ago.is_none() {
                let since = period.since_its_start(micros) + period.time_of(present - number);
                (ago, is_called) = (Some(since.saturating_sub(period.slack())), true);
            }
            ago = ago.or(began);
            marks.push((name, holder));
        }
        // SAFETY RULE (protocol §12): the client asks for the uptime after the marks. A restart in between then makes the uptime smaller.
        let uptime = uptime_if(is_guarded, node, job).await?;
        let run = KnownRun { ago, is_called, uptime, present: period.since_its_start(micros) };
        Ok(Self { run, micros, marks })
    }

    fn last_run(mut self, period: Period) -> Option<LastRun> {
        let due_in = period.wait(self.run.ago?, true);
        Some(LastRun { holder: self.marks.swap_remove(0).1, due_in })
    }
}

/// Writes the mark of a run that began `ago` to one node. A node that has the mark of a later run keeps it.
async fn write_on(
    node: &dyn Node,
    job: &LockName,
    period: Period,
    mut claim: Claim,
    ago: Duration,
) -> Result<Uptime, NodeFault> {
    let seen = Seen::on(node, job, period, node.may_fail_over()).await?;
    if seen.run.ago.is_none_or(|there| there >= ago) {
        // The job was due, so former marks are of no use.
        for (name, holder) in seen.marks.iter().filter(|(_, holder)| holder.token() != claim.token.as_str()) {
            if let Ok(token) = Token::from_text(holder.token()) {
                node.release(name, &token, Succession::HandOver).await?;
            }
        }
        // For 5d0a0db, the name says which period has had its run. After long work, waiters must still find the mark.
        let is_of_former = seen.run.present < ago && ago < period.third();
        let name = period.mark_of(job, period.number_at(seen.micros).saturating_sub(is_of_former.into()));
        claim.name = name.map_err(|error| NodeFault::refused("NAME", error.to_string()))?;
        node.acquire(&claim).await?;
    }
    uptime_if(node.may_fail_over(), node, job).await
}

/// How many requests a node answers one after the other, each in the time for one.
const REQUESTS: u32 = 6;
