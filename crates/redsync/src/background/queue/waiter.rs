//! One caller's part in a queue.

use std::sync::Arc;

use super::request::Request;
use super::state::{PlaceRequest, Waiting};
use super::{CLOCK_MARGIN, Queue};
use crate::ask::Count;
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::leases::{LeaseSet, RequestNumber};
use crate::node::Remedy;
use crate::protocol::{Instant, Ticket, Token};

/// One caller's place in the queue. Dropping it leaves the queue.
pub(crate) struct Waiter {
    queue: Arc<Queue>,
    waiting: Arc<Waiting>,
    token: Token,
    /// True if the caller got the lock: the client then remembers the token.
    goes_on_listening: bool,
}

impl Waiter {
    /// Joins `queue` with a ticket that the client drew at `drawn`.
    pub(in crate::background) fn join(
        queue: &Arc<Queue>,
        leases: &Arc<LeaseSet>,
        ticket: Ticket,
        drawn: Instant,
    ) -> Self {
        let (token, now) = (leases.config.claim.token.clone(), leases.core.clock.now());
        let waiting = queue.state.lock().admit(leases, ticket, drawn, now);
        queue.driver.look_by(now + leases.refresh());
        Self { queue: Arc::clone(queue), waiting, token, goes_on_listening: false }
    }

    /// Makes sure that a driver renews the place. False if there is no runtime for one.
    pub(crate) fn attend(&self) -> bool {
        self.queue.attend(&self.waiting.leases.core)
    }

    /// Records why nodes refused a lease that the client asked for at `began`, before it joined the queue.
    pub(crate) fn heard(&self, error: &Error, began: Instant) {
        let core = &self.waiting.leases.core;
        let now = core.clock.now();
        let mut state = self.queue.state.lock();
        for error in error.nodes() {
            let Some(index) = core.index_of(error) else {
                continue;
            };
            let view = &mut state.views[index];
            match error {
                NodeError::Taken { holder, .. } => _ = view.holder.get_or_insert_with(|| holder.clone()),
                NodeError::Withheld { wait, .. } => {
                    view.unconfirmed(error.clone(), began);
                    let at = now + wait.unwrap_or(self.waiting.leases.refresh()) + CLOCK_MARGIN;
                    state.schedule(&self.token, index, at.min(now + self.waiting.leases.refresh()));
                }
                // A failing node fails again when the client asks for a place.
                _ => {}
            }
        }
    }

    /// Completes when the caller's [next move](LeaseSet::next_move) may have changed.
    pub(crate) async fn changed(&self) {
        self.waiting.changed.notified().await;
    }

    /// Returns when a caller that has waited since `began`, and goes on waiting, looks again. Fails if no quorum of nodes was reachable
    /// for too long, or if waiting does not help.
    pub(crate) fn look_again_at(&self, began: Instant, now: Instant) -> Result<Instant, Error> {
        let leases = &self.waiting.leases;
        if leases.is_valid() {
            // A majority has granted, and the answer to a yield is still missing. It arrives soon.
            return Ok(now + leases.refresh());
        }
        let (outage, quorum) = (leases.config.settings.outage, leases.core.quorum);
        let (remedy, lost_at) = {
            let state = self.queue.state.lock();
            let failing = state.views.iter().filter_map(|view| view.failing.as_ref());
            let remedies = failing.clone().filter_map(|(error, _)| error.remedy());
            let remedy = Remedy::of_too_many(remedies, quorum);
            let mut failing: Vec<Instant> = failing.map(|(_, since)| *since).collect();
            failing.sort_unstable();
            (remedy, failing.get(quorum.tolerated()).copied())
        };
        if remedy.is_some() {
            return Err(self.error(began, now));
        }
        match lost_at.map(|lost_at| lost_at.max(began) + outage) {
            Some(end) if end < now => Err(self.error(began, now)),
            Some(end) => Ok((end + CLOCK_MARGIN).min(now + leases.refresh())),
            None => Ok(now + leases.refresh()),
        }
    }

    /// Returns why a caller that has waited since `began` does not have the lock at `now`.
    pub(crate) fn error(&self, began: Instant, now: Instant) -> Error {
        let leases = &self.waiting.leases;
        let (core, claim) = (&leases.core, &leases.config.claim);
        let mut count = Count::new(Operation::Lock, core.quorum);
        let mut nodes = Vec::new();
        let after = now.saturating_since(began);
        let state = self.queue.state.lock();
        for (index, view) in state.views.iter().enumerate() {
            let node = || core.nodes[index].to_string();
            let failure = view.failing.as_ref().map(|(error, _)| error).or(view.doubt.as_ref());
            let said = match (failure, &view.holder) {
                (Some(error), _) => Err(error.clone()),
                _ if leases.is_granted_on(index) => Ok(()),
                (None, Some(holder)) => Err(NodeError::Taken { node: node(), holder: holder.clone() }),
                (None, None) => Err(NodeError::Timeout { node: node(), after }),
            };
            nodes.extend(said.as_ref().err().cloned());
            count.add(said);
        }
        drop(state);
        // A majority has granted leases that do not count yet.
        let taken = Error::Taken { name: claim.name.clone(), operation: Operation::Lock, nodes };
        count.result(&claim.name).err().unwrap_or(taken)
    }

    /// Returns a future that sends the caller's first request for a place to node `index`, and records the answer. The caller polls
    /// it, because the driver may be busy.
    pub(crate) fn first_request(
        &self,
        index: usize,
        (number, sent): (RequestNumber, Instant),
    ) -> impl Future<Output = ()> + Send + use<> {
        let ticket = self.ticket().unwrap_or_default();
        let (queue, core) = (Arc::clone(&self.queue), Arc::clone(&self.waiting.leases.core));
        let asking = PlaceRequest { waiting: Arc::clone(&self.waiting), ticket, number, sent };
        let request = Request::new(&core, index, RequestKind::Enter, vec![asking]);
        queue.hear(core, request)
    }

    /// The caller's ticket. It changes if the client finds that its clock is wrong.
    pub(crate) fn ticket(&self) -> Option<Ticket> {
        self.queue.state.lock().waiters.get(&self.token).map(|entry| entry.ticket)
    }

    /// Records that the caller has the lock.
    ///
    /// SAFETY RULE (protocol §7): the client remembers the token while the guard lives. Otherwise a delayed push would make it
    /// release a held lock.
    pub(crate) fn acquired(mut self) {
        self.goes_on_listening = true;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let now = self.waiting.leases.core.clock.now();
        let mut state = self.queue.state.lock();
        state.dequeue(&self.token, now);
        let gone = (!self.goes_on_listening).then(|| state.waiters.remove(&self.token));
        drop(state);
        drop(gone);
    }
}
