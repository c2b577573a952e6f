//! One caller's part in a queue.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::Notify;

use super::Queue;
use super::request::{Request, Waiting};
use crate::ask::Count;
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::leases::{LeaseSet, RequestNumber};
use crate::node::Remedy;
use crate::protocol::timetable::{Asked, CLOCK_MARGIN};
use crate::protocol::{Instant, Ticket};
use crate::wait::Patience;

/// One caller's place in the queue. Dropping it leaves the queue.
pub(crate) struct Waiter {
    queue: Arc<Queue>,
    place: Asked<Arc<Waiting>>,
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
        let (token, now) = (&leases.config.claim.token, leases.core.clock.now());
        let waiting = Arc::new(Waiting { leases: Arc::clone(leases), changed: Notify::new() });
        let place = queue.timetable.lock().join(waiting, token, (ticket, drawn), leases.refresh(), now);
        queue.driver.look_by(now + leases.refresh());
        Self { queue: Arc::clone(queue), place, goes_on_listening: false }
    }

    /// Makes sure that a driver renews the place. False if there is no runtime for one.
    pub(crate) fn attend(&self) -> bool {
        self.queue.attend(&self.place.waiter.leases.core)
    }

    /// Records why nodes refused a lease that the client asked for at `began`, before it joined the queue.
    pub(crate) fn heard(&self, error: &Error, began: Instant) {
        let core = &self.place.waiter.leases.core;
        for (error, index) in error.nodes().iter().filter_map(|error| Some((error, core.index_of(error)?))) {
            match error {
                NodeError::Taken { holder, .. } => {
                    self.queue.views.lock()[index].holder.get_or_insert_with(|| holder.clone());
                }
                NodeError::Withheld { wait, .. } => {
                    self.queue.views.lock()[index].refused(error.clone(), began);
                    if let Some(wait) = *wait {
                        let at = core.clock.now() + wait + CLOCK_MARGIN;
                        self.queue.timetable.lock().ask_by(&self.place.token, index, at);
                    }
                }
                // A failing node fails again when the client asks for a place.
                _ => {}
            }
        }
    }

    /// Completes when the caller's [next move](LeaseSet::next_move) may have changed.
    pub(crate) async fn changed(&self) {
        self.place.waiter.changed.notified().await;
    }

    /// Returns when a caller that has waited since `began`, and goes on waiting, looks again. Fails if waiting does not help, or if a
    /// wait without a limit has reached no quorum for too long.
    pub(crate) fn look_again_at(&self, began: Instant, now: Instant) -> Result<Instant, Error> {
        let leases = &self.place.waiter.leases;
        if leases.is_valid() {
            // A majority has granted, and the answer to a yield is still missing. It arrives soon.
            return Ok(now + leases.refresh());
        }
        let (outage, quorum) = (leases.config.settings.outage, leases.core.quorum);
        let (remedy, lost_at) = {
            let views = self.queue.views.lock();
            let failing = views.iter().filter_map(|view| view.failing.as_ref());
            let remedies = failing.clone().filter_map(|(error, _)| error.remedy());
            let remedy = Remedy::of_too_many(remedies, quorum);
            let mut failing: Vec<Instant> = failing.map(|(_, since)| *since).collect();
            failing.sort_unstable();
            (remedy, failing.get(quorum.tolerated()).copied())
        };
        if remedy.is_some() {
            return Err(self.error(began, now));
        }
        let lost_at = lost_at.filter(|_| leases.config.settings.patience == Patience::Unbounded);
        match lost_at.map(|lost_at| lost_at.max(began) + outage) {
            Some(end) if end < now => Err(self.error(began, now)),
            Some(end) => Ok((end + CLOCK_MARGIN).min(now + leases.refresh())),
            None => Ok(now + leases.refresh()),
        }
    }

    /// Returns why a caller that has waited since `began` does not have the lock at `now`.
    pub(crate) fn error(&self, began: Instant, now: Instant) -> Error {
        let leases = &self.place.waiter.leases;
        let (core, claim) = (&leases.core, &leases.config.claim);
        let mut count = Count::new(Operation::Lock, core.quorum);
        let mut nodes = Vec::new();
        let after = now.saturating_since(began);
        let views = self.queue.views.lock();
        for (index, view) in views.iter().enumerate() {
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
        drop(views);
        // A majority has granted leases that do not count yet.
        let taken = Error::taken(claim.name.clone(), Operation::Lock, nodes);
        count.result(&claim.name).err().unwrap_or(taken)
    }

    /// Prepares the caller's first requests for a place. The caller polls them, because the driver may be busy.
    pub(crate) fn first_requests(&self) -> FirstRequests {
        let (leases, core) = (&self.place.waiter.leases, &self.place.waiter.leases.core);
        let nodes = leases.missing();
        let number = leases.enter(&nodes);
        let ask = |index| -> (usize, Hearing) {
            let request = Request::new(core, index, RequestKind::Enter, vec![(self.place.clone(), number)]);
            (index, Box::pin(Arc::clone(&self.queue).hear(Arc::clone(core), request)))
        };
        let asked = nodes.into_iter().map(ask).collect();
        FirstRequests { leases: Arc::clone(leases), number, asked, were_sent: false }
    }

    /// The caller's ticket. It changes if the client finds that its clock is wrong.
    pub(crate) fn ticket(&self) -> Ticket {
        self.queue.timetable.lock().get(&self.place.token).map_or(self.place.ticket, |(_, ticket)| ticket)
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
        let (token, now) = (&self.place.token, self.place.waiter.leases.core.clock.now());
        match self.goes_on_listening {
            true => self.queue.timetable.lock().leave(token, now),
            false => self.queue.forget(token, now),
        }
    }
}

/// The caller's own requests for a place, one to each node that has not granted the lease. If some have no answer when this is
/// dropped, a background task waits for them.
pub(crate) struct FirstRequests {
    leases: Arc<LeaseSet>,
    number: RequestNumber,
    asked: Vec<(usize, Hearing)>,
    were_sent: bool,
}

type Hearing = Pin<Box<dyn Future<Output = ()> + Send>>;

impl FirstRequests {
    /// Completes when a node has answered. Never completes once all have.
    pub(crate) async fn next(&mut self) {
        self.were_sent = true;
        one_answered(&mut self.asked).await;
    }
}

impl Drop for FirstRequests {
    fn drop(&mut self) {
        let mut asked = std::mem::take(&mut self.asked);
        if !self.were_sent {
            asked.iter().for_each(|(index, _)| self.leases.not_applied(*index, self.number));
            return;
        }
        if !asked.is_empty() {
            let core = &self.leases.core;
            let rest = async move {
                while !asked.is_empty() {
                    one_answered(&mut asked).await;
                }
            };
            // If the client needs these answers for the fence, it handles them at once.
            core.finish(self.leases.is_to_be_fenced(), rest);
        }
    }
}

/// Polls all requests until at least one completes, and removes those that did. Never completes if there are none.
async fn one_answered(asked: &mut Vec<(usize, Hearing)>) {
    poll_fn(|context| {
        let before = asked.len();
        asked.retain_mut(|(_, asked)| asked.as_mut().poll(context).is_pending());
        if asked.len() < before { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
