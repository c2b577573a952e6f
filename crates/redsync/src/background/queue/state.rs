//! Which callers wait, and what is due when.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use crate::error::NodeError;
use crate::leases::{LeaseSet, RequestNumber};
use crate::node::Holder;
use crate::protocol::{Instant, Ticket, Token};

#[derive(Debug, Default)]
pub(super) struct State {
    /// The tokens that nodes may push grants for: of waiters, of holders, and of callers that are releasing.
    pub(super) waiters: HashMap<Token, Entry>,
    /// The waiters, in the order of their tickets.
    pub(super) order: BTreeSet<(Ticket, Token)>,
    pub(super) views: Box<[View]>,
    /// When each waiter with a minority of the leases yields them.
    pub(super) claims: BTreeMap<Due, Token>,
    /// When a node last queued a waiter.
    pub(super) queued_at: Instant,
    /// Since when there is no waiter.
    pub(super) empty_since: Instant,
    pub(super) keys: u64,
}

/// When something is due, and a number that makes the key unique.
pub(super) type Due = (Instant, u64);

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) waiting: Arc<Waiting>,
    pub(super) ticket: Ticket,
    /// When the ticket was drawn.
    pub(super) drawn: Instant,
    pub(super) is_in_queue: bool,
    /// When the client renews the place, on each node.
    pub(super) due: Box<[Option<Due>]>,
    /// How often the client did so lately, on each node.
    paces: Box<[Pace]>,
    pub(super) claim: Option<Due>,
    /// How many times in a row a node granted at once what the waiter had yielded.
    pub(super) yields: u32,
}

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) leases: Arc<LeaseSet>,
    pub(super) changed: Notify,
}

/// One waiter's part in a request.
pub(super) struct PlaceRequest {
    pub(super) waiting: Arc<Waiting>,
    pub(super) ticket: Ticket,
    pub(super) number: RequestNumber,
    pub(super) sent: Instant,
}

impl PlaceRequest {
    pub(super) fn token(&self) -> &Token {
        &self.waiting.leases.config.claim.token
    }
}

/// One node's queue, as the client knows it.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) due: BTreeMap<Due, Token>,
    pub(super) holder: Option<Holder>,
    /// The position of this client's first waiter.
    pub(super) position: u64,
    /// When this client's first waiter asks again, because the holder's lease ends.
    pub(super) look_at: Option<Instant>,
    pub(super) is_asking: bool,
    /// Why the node does not answer, or why its answers do not count, and since when.
    pub(super) failing: Option<(NodeError, Instant)>,
    /// Why a lease that it granted does not count yet.
    pub(super) doubt: Option<NodeError>,
    pub(super) failures: u32,
    pub(super) retry_at: Instant,
}

impl State {
    pub(super) fn new(nodes: usize) -> Self {
        Self { views: (0..nodes).map(|_| View::default()).collect(), ..Self::default() }
    }

    /// Adds a waiter, with a ticket that the client drew at `drawn`.
    pub(super) fn admit(
        &mut self,
        leases: &Arc<LeaseSet>,
        ticket: Ticket,
        drawn: Instant,
        now: Instant,
    ) -> Arc<Waiting> {
        let token = leases.config.claim.token.clone();
        let waiting = Arc::new(Waiting { leases: Arc::clone(leases), changed: Notify::new() });
        let entry = Entry {
            waiting: Arc::clone(&waiting),
            ticket,
            drawn,
            is_in_queue: true,
            due: vec![None; self.views.len()].into(),
            paces: vec![Pace::default(); self.views.len()].into(),
            claim: None,
            yields: 0,
        };
        self.waiters.insert(token.clone(), entry);
        self.order.insert((ticket, token.clone()));
        // The caller sends the first requests itself.
        (0..self.views.len()).for_each(|index| self.schedule(&token, index, now + leases.refresh()));
        waiting
    }

    /// Replaces the ticket of `token`.
    pub(super) fn exchange(&mut self, token: &Token, ticket: Ticket) {
        if let Some(entry) = self.waiters.get_mut(token).filter(|entry| entry.is_in_queue) {
            self.order.remove(&(entry.ticket, token.clone()));
            self.order.insert((ticket, token.clone()));
            entry.ticket = ticket;
        }
    }

    /// Takes the places that are due for renewal on node `index`, unless a request to it is in flight.
    pub(super) fn take_due(&mut self, index: usize, now: Instant) -> Vec<PlaceRequest> {
        if self.views[index].look_at.is_some_and(|at| at <= now) {
            self.views[index].look_at = None;
            self.schedule_first(index, now);
        }
        let view = &mut self.views[index];
        let mut asked = Vec::new();
        if view.is_asking || now < view.retry_at {
            return asked;
        }
        let mut until = now;
        let mut too_soon = Vec::new();
        while asked.len() < BATCH
            && let Some(first) = view.due.first_entry()
            && first.key().0 <= until
        {
            let token = first.remove();
            let Some(entry) = self.waiters.get_mut(&token) else { continue };
            entry.due[index] = None;
            let waiting = Arc::clone(&entry.waiting);
            if let Err(later) = entry.paces[index].take(now, waiting.leases.refresh()) {
                too_soon.push((token, later));
                continue;
            }
            // Places that are due soon come along.
            until = until.max(now + waiting.leases.refresh() / 8);
            let (number, sent) = waiting.leases.enter(&[index]);
            asked.push(PlaceRequest { waiting, ticket: entry.ticket, number, sent });
        }
        view.is_asking = !asked.is_empty();
        for (token, later) in too_soon {
            self.schedule(&token, index, later);
        }
        asked
    }

    /// Takes the yields that are due, each with its node.
    pub(super) fn take_claims(&mut self, now: Instant) -> Vec<(usize, PlaceRequest)> {
        let mut yielded = Vec::new();
        while let Some(first) = self.claims.first_entry()
            && first.key().0 <= now
        {
            let token = first.remove();
            let Some(entry) = self.waiters.get_mut(&token) else { continue };
            entry.claim = None;
            let Some((number, minority)) = entry.waiting.leases.yield_minority() else { continue };
            let (waiting, ticket) = (&entry.waiting, entry.ticket);
            yielded.extend(minority.into_iter().map(|index| {
                (index, PlaceRequest { waiting: Arc::clone(waiting), ticket, number, sent: now })
            }));
        }
        yielded
    }

    /// Returns a number that no [`Due`] has yet.
    pub(super) fn next_number(&mut self) -> u64 {
        self.keys += 1;
        self.keys
    }

    /// Plans to renew the place of `token` on node `index` at `at`.
    pub(super) fn schedule(&mut self, token: &Token, index: usize, at: Instant) {
        let key = (at, self.next_number());
        let Some(entry) = self.waiters.get_mut(token).filter(|entry| entry.is_in_queue) else { return };
        if let Some(former) = entry.due[index].replace(key) {
            self.views[index].due.remove(&former);
        }
        self.views[index].due.insert(key, token.clone());
    }

    /// Plans to renew all places on node `index` at `at`.
    pub(super) fn schedule_all(&mut self, index: usize, at: Instant) {
        let tokens: Vec<Token> = self.order.iter().map(|(_, token)| token.clone()).collect();
        tokens.iter().for_each(|token| self.schedule(token, index, at));
    }

    /// Plans to renew the first waiter's place on node `index` at `at`.
    pub(super) fn schedule_first(&mut self, index: usize, at: Instant) {
        if let Some((_, token)) = self.order.first().cloned() {
            self.schedule(&token, index, at);
        }
    }

    /// Takes `token` out of the queue, because its caller has the lock or has given up.
    pub(super) fn dequeue(&mut self, token: &Token, now: Instant) {
        let Some(entry) = self.waiters.get_mut(token).filter(|entry| entry.is_in_queue) else { return };
        entry.is_in_queue = false;
        self.order.remove(&(entry.ticket, token.clone()));
        for (view, key) in self.views.iter_mut().zip(&mut entry.due) {
            key.take().map(|key| view.due.remove(&key));
        }
        entry.claim.take().map(|key| self.claims.remove(&key));
        if self.order.is_empty() {
            self.empty_since = now;
        }
    }

    /// When the driver has something to do next.
    pub(super) fn next_look(&self, now: Instant) -> Instant {
        if self.order.is_empty() {
            return self.empty_since + LINGER;
        }
        let idle = self.views.iter().filter(|view| !view.is_asking);
        let due = idle.filter_map(|view| {
            let first = view.due.keys().next().map(|key| key.0);
            let next = first.into_iter().chain(view.look_at).min();
            next.map(|next| next.max(view.retry_at))
        });
        let claim = self.claims.keys().next().map(|key| key.0);
        let next = due.chain(claim).min();
        next.unwrap_or(now + IDLE)
    }
}

/// Limits how often the client renews one place on one node. Without it, each answer of a node that lies, or whose clock is wrong,
/// could be a reason to ask again.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    /// When the client may send a full burst again.
    idle_at: Instant,
}

impl Pace {
    /// Records a renewal at `now`. Fails with the instant from which it is allowed. `refresh` is the usual time between two.
    fn take(&mut self, now: Instant, refresh: Duration) -> Result<(), Instant> {
        let every = PACE.min(refresh / 4);
        let idle_at = self.idle_at.max(now) + every;
        let burst = every * PACE_BURST;
        if idle_at.saturating_since(now) > burst {
            return Err(now + (idle_at.saturating_since(now) - burst));
        }
        self.idle_at = idle_at;
        Ok(())
    }
}

impl View {
    pub(super) fn failed(&mut self, error: NodeError, since: Instant) {
        let since = self.failing.take().map_or(since, |(_, former)| former);
        self.failing = Some((error, since));
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) fn recovered(&mut self) {
        self.failing = None;
        self.doubt = None;
        self.failures = 0;
    }

    /// Records that the node's vote is withheld. A node that never says how long it has been up is treated like one that fails.
    pub(super) fn unconfirmed(&mut self, doubt: NodeError, since: Instant) {
        match doubt {
            NodeError::Withheld { wait: Some(_), .. } => self.doubt = Some(doubt),
            _ => self.failed(doubt, since),
        }
    }
}

/// How many places one request renews. A script with so many keeps a server busy for a millisecond.
const BATCH: usize = 256;

/// The shortest time between two renewals of a place in the long run. It is shorter if `refresh` / 4 is.
const PACE: Duration = Duration::from_millis(20);

/// How many renewals may follow each other at once.
const PACE_BURST: u32 = 32;

/// How long the client keeps a queue without waiters. For so long after a caller had to wait, the next one asks for a place at
/// once.
pub(super) const LINGER: Duration = Duration::from_secs(1);

/// How long the driver sleeps if nothing is planned.
pub(super) const IDLE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_renewed_at_once_some_times_and_then_at_a_steady_pace() {
        let (mut pace, refresh) = (Pace::default(), Duration::from_secs(1));
        let began = Instant::default() + Duration::from_secs(100);
        let (mut now, mut renewals) = (began, 0);
        while now < began + Duration::from_secs(10) {
            match pace.take(now, refresh) {
                Ok(()) => renewals += 1,
                Err(later) => {
                    assert!(later > now, "time goes on");
                    now = later;
                }
            }
        }
        assert!((500..=540).contains(&renewals), "{renewals} in 10 s");
        now = now + Duration::from_secs(10);
        assert!((0..PACE_BURST).all(|_| pace.take(now, refresh).is_ok()), "what was long ago is forgotten");
        assert!(pace.take(now, refresh).is_err());
    }

    #[test]
    fn a_place_that_is_renewed_often_anyway_is_not_held_up() {
        let (mut pace, refresh) = (Pace::default(), Duration::from_millis(8));
        let mut now = Instant::default();
        for _ in 0..1_000 {
            now = now + refresh / 2;
            assert!(pace.take(now, refresh).is_ok());
        }
    }
}
