//! One acquisition, from its first byte to the verdict, with its undo.

use std::sync::Arc;
use std::time::Duration;

use crate::ask::{Ballot, Hear, Returned, uptime_if};
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::guard::Guard;
use crate::leases::{Core, LeaseSet, RequestNumber};
use crate::node::{Acquired, Uptime};
use crate::settings::AttemptConfig;

/// Asks every node at once for the lock. Decides as soon as the verdict is certain, or with `wait_for_all` after the last answer.
///
/// Cancel safe: if the caller drops this future, the client releases in the background what nodes may have granted.
pub(crate) async fn attempt(
    core: &Arc<Core>,
    config: AttemptConfig,
    at_most: Duration,
) -> Result<Guard, Error> {
    if core.keeper.is_shut() {
        return Err(Error::ShutDown);
    }
    let began = core.enter()?;
    // Made before the client sends the first byte. If the caller then drops this future, the guard releases all leases.
    let leases = LeaseSet::new(Arc::clone(core), config);
    let guard = Guard::new(Arc::clone(&leases));
    let asked = ask(&leases, at_most).await;
    let left = at_most.saturating_sub(core.clock.now().saturating_since(began));
    match asked {
        Ok(()) => acquired(guard, &leases, left).await.map_err(|unfinished| unfinished.error),
        Err(error) => {
            guard.give_back(left).await;
            Err(error)
        }
    }
}

/// Does the same as [`attempt`] for a caller that has a guard already, which releases the leases when it is dropped. If this fails,
/// some nodes may have granted leases.
pub(crate) async fn ask(leases: &Arc<LeaseSet>, at_most: Duration) -> Result<(), Error> {
    let (core, config) = (&leases.core, &leases.config);
    let timeout = config.timing.timeout.min(at_most);
    let (number, sent) = leases.acquire();
    let answers = core.ask(RequestKind::Acquire, core.everyone(), timeout, |node| {
        let leases = Arc::clone(leases);
        async move {
            let acquired = node.acquire(&leases.config.claim).await?;
            let is_asked = matches!(acquired, Acquired::Granted(_)) && leases.config.settings.restart_guard;
            Ok((acquired, uptime_if(is_asked, &*node, &leases.config.claim.name).await))
        }
    });
    let shared = Arc::clone(leases);
    let hear = move |index, returned| heard(&shared, index, number, returned);
    let mut asking = Asking { leases, ballot: None };
    let ballot = asking.ballot.insert(answers.ballot(Operation::Lock, hear));
    ballot.decide(config.options().fail_fast).await;
    ballot.result(&config.claim.name)?;
    if leases.is_valid() {
        return Ok(());
    }
    let took = core.clock.now().saturating_since(sent);
    Err(Error::ValidityExhausted { name: config.claim.name.clone(), took })
}

/// The client acquired the lock but cannot return it to the caller.
pub(crate) struct Unfinished {
    pub(crate) error: Error,
    /// True if a retry with a new token would fail too.
    pub(crate) is_final: bool,
}

/// Hands an acquired lock to its caller, with a fence if the caller asked for one. The client spends at most `at_most` on
/// finding the fence.
pub(crate) async fn acquired(
    guard: Guard,
    leases: &Arc<LeaseSet>,
    at_most: Duration,
) -> Result<Guard, Unfinished> {
    let mut left = at_most;
    if leases.is_to_be_fenced() {
        let began = leases.core.clock.now();
        let agreed = Box::pin(leases.agree_on_fence(at_most)).await;
        left = at_most.saturating_sub(leases.core.clock.now().saturating_since(began));
        if let Err(unfinished) = agreed {
            guard.give_back(left).await;
            return Err(unfinished);
        }
    }
    leases.begin_keeping();
    // Checks for a shutdown again, because one may have begun meanwhile.
    if leases.core.keeper.is_shut() {
        guard.give_back(left).await;
        return Err(Unfinished { error: Error::ShutDown, is_final: true });
    }
    Ok(guard)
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
