//! One acquisition, from its first byte to the verdict, with its undo.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use crate::ask::{Ballot, Hear, Returned, uptime_if};
use crate::clock::until;
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::leases::{Core, LeaseSet, RequestNumber};
use crate::lock::guard::Guard;
use crate::node::{Acquired, FaultKind, Uptime};
use crate::protocol::course::{Course, Setback, Step};
use crate::protocol::{Instant, Ticket, Verdict};
use crate::settings::{AttemptConfig, Settings};

/// Tries once to acquire the lock, until `end`. `ticket` proposes the fence.
///
/// Connecting does not use up the try, and neither does a connection that turns out to be dead.
pub(crate) async fn attempt(
    core: &Arc<Core>,
    settings: &Arc<Settings>,
    ticket: impl Fn() -> Ticket,
    end: Option<Instant>,
) -> Result<Guard, Error> {
    core.attend_caller()?;
    let mut may_be_stale = core.is_connected(Some(&settings.name));
    if !may_be_stale {
        Box::pin(until(&*core.clock, end, core.connect(Some(&settings.name)))).await;
        // An old connection may only have waited for its sentinels.
        may_be_stale = core.may_fail_over() && core.is_connected(Some(&settings.name));
    }
    loop {
        let config = settings.config(core.clock.wall_micros(), &ticket)?;
        wait_for_releases(core, settings, end).await;
        let mut attempt = Attempt::begin(core, config, false, end)?;
        attempt.ask().await;
        if take(&mut may_be_stale) && attempt.has_reconnected().await {
            continue;
        }
        let step = attempt.step();
        return attempt.finish(step).await.map_err(|(error, _)| error);
    }
}

/// Waits until the background has sent this client's releases of the lock. Otherwise the lock would look taken.
pub(crate) async fn wait_for_releases(core: &Core, settings: &Settings, end: Option<Instant>) {
    if let Some(sent) = core.leaving.sent(&settings.name) {
        let limit = core.clock.now() + settings.timeout().min(core.time_until(end) / 2);
        if until(&*core.clock, Some(limit), sent).await.is_none() {
            core.leaving.forget(&settings.name);
        }
    }
}

/// One token on its way to the lock. It takes the steps that its [`Course`] names.
///
/// If it is dropped, the client releases in the background what nodes may have granted.
pub(crate) struct Attempt {
    /// Made before the client sends the first byte.
    guard: Guard,
    course: Course,
    /// The result of the last request to all nodes, if there was one.
    pub(crate) result: Option<Result<(), Error>>,
    end: Option<Instant>,
}

/// The error of an attempt, and its setback if a new token may do better.
pub(crate) type Failed = (Error, Option<Setback>);

impl Attempt {
    pub(crate) fn begin(
        core: &Arc<Core>,
        config: AttemptConfig,
        waits: bool,
        end: Option<Instant>,
    ) -> Result<Self, Error> {
        if core.keeper.is_shut() {
            return Err(Error::ShutDown);
        }
        let course = Course::new(core.quorum, waits, config.claim.fence.is_some());
        Ok(Self { guard: Guard::new(LeaseSet::new(Arc::clone(core), config)), course, result: None, end })
    }

    pub(crate) const fn leases(&self) -> &Arc<LeaseSet> {
        &self.guard.leases
    }

    /// Asks every node for the lease.
    pub(crate) async fn ask(&mut self) {
        self.result = Some(ask(self.leases(), self.time_left()).await);
    }

    /// True if the request has missed the quorum because connections were dead, and new ones are open now. The caller may then drop
    /// this attempt, and try again with a new token.
    pub(crate) async fn has_reconnected(&self) -> bool {
        let Some(Err(Error::NoQuorum { name, nodes, .. })) = &self.result else { return false };
        let (core, name) = (&self.leases().core, name.as_ref());
        let has_broken = |node: &NodeError| matches!(node, NodeError::Failed { source, .. } if source.kind() == FaultKind::Disconnected);
        if core.is_connected(name) {
            // Another caller has been faster.
            return nodes.iter().any(has_broken);
        }
        Box::pin(until(&*core.clock, self.end, core.connect(name))).await;
        core.is_connected(name)
    }

    /// Lets the attempt end at `end`.
    pub(crate) const fn limit(&mut self, end: Option<Instant>) {
        self.end = end;
    }

    pub(crate) fn step(&mut self) -> Step {
        let verdict = if let Some(Ok(())) = self.result { Verdict::Reached } else { Verdict::OutOfReach };
        self.guard.leases.step(&mut self.course, verdict)
    }

    /// Takes `step` and those after it. Call this when the client has nothing to wait for in a queue.
    pub(crate) async fn finish(mut self, mut step: Step) -> Result<Guard, Failed> {
        if let Step::Raise(_) = step {
            // Boxed, because the counters rarely differ.
            step = Box::pin(self.agree_on_fence()).await;
        }
        let leases = &self.guard.leases;
        let (error, setback) = match (step, self.result.take()) {
            (Step::Hold(fence), _) => {
                leases.keep_fence(fence);
                leases.begin_keeping();
                // A shutdown may have begun meanwhile.
                if !leases.core.keeper.is_shut() {
                    return Ok(self.guard);
                }
                (Error::ShutDown, None)
            }
            (Step::GiveUp(Setback::Refused), Some(Err(error))) => (error, Some(Setback::Refused)),
            (Step::GiveUp(Setback::Uncounted), _) => leases.uncounted(),
            (Step::GiveUp(setback), _) => (leases.exhausted(), Some(setback)),
            (Step::Wait | Step::Enter | Step::Raise(_), _) => (leases.exhausted(), None),
        };
        Err((self.give_up(error).await, setback))
    }

    /// Releases what nodes have granted, and returns `error`.
    pub(crate) async fn give_up(self, error: Error) -> Error {
        let left = self.time_left();
        self.guard.give_back(left).await;
        error
    }

    async fn agree_on_fence(&mut self) -> Step {
        self.leases().wait_for_lower(self.time_left()).await;
        self.result = Some(Ok(()));
        loop {
            let (step, left) = (self.step(), self.time_left());
            let Step::Raise(number) = step else { return step };
            self.result = Some(self.guard.leases.raise(&mut self.course, number, left).await);
        }
    }

    fn time_left(&self) -> Duration {
        self.leases().core.time_until(self.end)
    }
}

async fn ask(leases: &Arc<LeaseSet>, at_most: Duration) -> Result<(), Error> {
    let (core, config) = (&leases.core, &leases.config);
    let timeout = config.timing.timeout.min(at_most);
    let number = leases.acquire();
    let answers = core.ask(RequestKind::Acquire, core.everyone(), timeout, |node| {
        let leases = Arc::clone(leases);
        async move {
            let acquired = node.acquire(&leases.config.claim).await?;
            let is_asked = matches!(acquired, Acquired::Granted(_)) && leases.config.settings.restart_guard;
            Ok((acquired, uptime_if(is_asked, &*node, &leases.config.claim.name).await?))
        }
    });
    let shared = Arc::clone(leases);
    let hear = move |index, returned| heard(&shared, index, number, returned);
    let mut asking = Asking { leases, ballot: None };
    let ballot = asking.ballot.insert(answers.ballot(Operation::Lock, hear));
    ballot.decide(config.options().fail_fast).await;
    ballot.result(&config.claim.name)
}

/// A node's answer, and how long it has remembered its leases. That is asked only after a grant, and with the restart guard.
type Vote = (Acquired, Uptime);

/// Leaves the missing answers to the background when it is dropped, also if the caller cancels.
struct Asking<'a, H: Hear<Vote>> {
    leases: &'a Arc<LeaseSet>,
    ballot: Option<Ballot<Vote, H>>,
}

impl<H: Hear<Vote>> Drop for Asking<'_, H> {
    fn drop(&mut self) {
        if let Some(ballot) = self.ballot.take() {
            let is_urgent = !ballot.is_reached() || self.leases.is_to_be_fenced();
            self.leases.hear_late_grants(ballot, is_urgent);
        }
    }
}

/// Records one node's answer to request `number`.
fn heard(
    leases: &LeaseSet,
    index: usize,
    number: RequestNumber,
    returned: Returned<Vote>,
) -> Result<(), NodeError> {
    let (acquired, uptime) = returned.inspect_err(|error| leases.failed(index, number, error))?;
    leases.core.tickets.heard(index);
    match acquired {
        Acquired::Granted(fence) => leases.granted(index, number, fence, uptime),
        Acquired::Taken(holder) => {
            leases.refused(index, number);
            Err(NodeError::Taken { node: leases.core.nodes[index].to_string(), holder })
        }
    }
}
