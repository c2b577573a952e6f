//! A waiter in the queue, and the answers that it expects.
//!
//! In a *handover*, a node grants a released lease to the first waiter. A *push* is the message
//! that tells the waiter so. A waiter *yields* when it gives its lease back and queues again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use redsync::Fence;
use redsync::inspect::QueueEntry;
use redsync::node::{
    Answer, Applied, Entered, Grant, NodeFault, Place, Placed, Proposal, Round, Ticket,
};
use tokio::time::sleep;

use super::owner::abandon;
use super::{Breach, Client, LONG, LONGER, Lease, Lock, Owner, Push, Trial, Verdict, answered};

/// An owner that may wait in the queue. Each of its requests has a new *round*: a sequence number,
/// which the node stores with the queue entry and repeats in a push.
#[derive(Clone)]
pub(crate) struct Waiter {
    owner: Owner,
    client: Client,
    ticket: Ticket,
    round: Arc<AtomicU32>,
}

impl Waiter {
    /// Returns this waiter with another ticket from now on.
    pub(crate) fn at(&self, ticket: u64) -> Self {
        Self {
            ticket: Ticket::from_micros(ticket),
            ..self.clone()
        }
    }

    /// Returns this waiter, requesting a fence from now on.
    pub(crate) fn asking_for(&self, proposal: Proposal) -> Self {
        Self {
            owner: self.owner.asking_for(proposal),
            ..self.clone()
        }
    }

    /// Returns this waiter, requesting no fence.
    pub(crate) fn asking_for_none(&self) -> Self {
        Self {
            owner: self.owner.asking_for_none(),
            ..self.clone()
        }
    }

    /// Sets the round of the next request.
    pub(crate) fn set_next_round(&self, round: u32) {
        self.round.store(round.wrapping_sub(1), Ordering::Relaxed);
    }

    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn lock(&self) -> &Lock {
        self.owner.lock()
    }

    /// Returns the queue entry that `inspect` must contain.
    pub(crate) fn in_queue(&self) -> QueueEntry {
        QueueEntry::new(self.owner.token().as_str(), self.ticket)
    }

    /// Returns the push that this waiter gets with a handover.
    pub(crate) fn grant(&self) -> Push {
        Push::Granted(Grant::new(
            self.lock().name().clone(),
            self.owner.token().clone(),
            self.round(),
        ))
    }

    /// Returns the round of the last request.
    fn round(&self) -> Round {
        Round::new(self.round.load(Ordering::Relaxed))
    }

    /// Returns the place for the next request.
    fn place(&self, expiry: Duration) -> Place {
        let round = self.round.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        Place::new(self.owner.claim(expiry), self.ticket, Round::new(round))
    }
}

/// Requests. A fault or a timeout is a *breach*: the node fails the check.
impl Waiter {
    async fn yield_lease(&self, expiry: Duration) -> Result<Entered, Breach> {
        self.client
            .yield_for(self.owner.label(), &self.place(expiry))
            .await
    }

    pub(crate) async fn enter(&self, expiry: Duration) -> Result<Entered, Breach> {
        self.client.enter(&[(self, expiry)]).await
    }

    /// Returns true if the node queues the place. A fault is no breach if it says that the node
    /// applied nothing.
    pub(crate) async fn may_be_queued(&self, expiry: Duration) -> Result<bool, Breach> {
        let places = [self.place(expiry)];
        let enter = self.owner.node().enter(self.client.id(), &places);
        let outcome: Answer<'_, Result<Entered, NodeFault>> = Box::pin(enter.map(Ok));
        match answered(format!("enter by {}", self.owner.label()), outcome).await? {
            Ok(_) => Ok(true),
            Err(fault) if fault.applied() == Applied::No => Ok(false),
            Err(fault) => {
                let expected =
                    format!("enter for {expiry:?} is Queued, or a fault with Applied::No");
                Err(Breach::answered(expected, fault))
            }
        }
    }

    pub(crate) async fn abandons_enter(&self, expiry: Duration, patience: Duration) {
        let places = [self.place(expiry)];
        abandon(self.owner.node().enter(self.client.id(), &places), patience).await;
    }

    pub(crate) async fn abandons_yield(&self, expiry: Duration, patience: Duration) {
        let place = self.place(expiry);
        abandon(
            self.owner.node().yield_lease(self.client.id(), &place),
            patience,
        )
        .await;
    }
}

/// Expected answers.
impl Waiter {
    /// Expects a place at this position behind `lease`.
    pub(crate) async fn is_queued(
        &self,
        expiry: Duration,
        position: u64,
        lease: &Lease,
    ) -> Verdict {
        let asked = Instant::now();
        let entered = self.enter(expiry).await?;
        self.is_behind("enter", &entered, position, lease, asked)
    }

    /// Expects that `enter` is granted at once.
    pub(crate) async fn enters_and_holds(&self, expiry: Duration) -> Result<Lease, Breach> {
        let asked = Instant::now();
        let entered = self.enter(expiry).await?;
        self.has("enter", &entered, expiry, asked)
    }

    /// Expects that a yield hands the lease to `next`, which requested it with `next_expiry`.
    pub(crate) async fn yields_to(
        &self,
        next: &Self,
        next_expiry: Duration,
        expiry: Duration,
        position: u64,
    ) -> Result<Lease, Breach> {
        let asked = Instant::now();
        let entered = self.yield_lease(expiry).await?;
        let lease = next.owner.lease(next_expiry, asked);
        self.is_behind("yield", &entered, position, &lease, asked)?;
        Ok(lease)
    }

    /// Expects that a yield without a lease only returns this position behind `lease`.
    pub(crate) async fn has_nothing_to_yield(
        &self,
        expiry: Duration,
        position: u64,
        lease: &Lease,
    ) -> Verdict {
        let asked = Instant::now();
        let entered = self.yield_lease(expiry).await?;
        self.is_behind("yield", &entered, position, lease, asked)
    }

    /// Expects that a yield leaves the lease with this waiter.
    pub(crate) async fn keeps_its_lease_on_yield(&self, expiry: Duration) -> Result<Lease, Breach> {
        let asked = Instant::now();
        let entered = self.yield_lease(expiry).await?;
        self.has("yield", &entered, expiry, asked)
    }

    /// Expects that this waiter has the lease, handed over by a request sent at `asked`.
    pub(crate) async fn holds_after_hand_over(
        &self,
        expiry: Duration,
        asked: Instant,
    ) -> Result<Lease, Breach> {
        let lease = self.owner.lease(expiry, asked);
        lease.is_running().await?;
        Ok(lease)
    }

    /// Expects that the waiter learns of its grant by a push, or by polling if the node does not
    /// push.
    pub(crate) async fn learns_of_its_grant(&self, expiry: Duration) -> Verdict {
        let fence = self.learns_its_fence(expiry).await?;
        if self.owner.is_answer(fence) {
            return Ok(());
        }
        let expected = format!(
            "{} is {}",
            self.owner.label(),
            self.owner.with_fence("granted")
        );
        Err(Breach::answered(expected, fence))
    }

    /// Same as [`learns_of_its_grant`](Self::learns_of_its_grant). Returns the fence, if there is
    /// one.
    pub(crate) async fn learns_its_fence(&self, expiry: Duration) -> Result<Option<Fence>, Breach> {
        let (grant, round) = (self.grant(), self.round());
        let own = |pushes: &Push| match pushes {
            Push::Granted(grant) if grant.name == *self.lock().name() => {
                Some(grant.clone()).filter(|grant| grant.token == *self.owner.token())
            }
            _ => None,
        };
        if self.client.poll_interval().is_none() {
            let has_push = self
                .client
                .waits_for_push(|pushes| own(pushes).is_some())
                .await;
            let pushes = self.client.pushes();
            let latest = pushes
                .iter()
                .filter_map(own)
                .find(|grant| grant.round == round);
            if let Some(grant) = latest.filter(|_| has_push) {
                return Ok(grant.fence);
            }
            if !pushes.contains(&Push::Interrupted) {
                let expected = format!("{} receives {grant:?}", self.owner.label());
                return Err(Breach::answered(expected, pushes));
            }
        }
        let deadline = Client::push_deadline();
        loop {
            let entered = self.enter(expiry).await?;
            if let [Placed::Granted(fence)] = entered.places[..] {
                return Ok(fence);
            }
            if Instant::now() > deadline {
                let expected = format!(
                    "{} is granted {} when it polls",
                    self.owner.label(),
                    self.lock()
                );
                return Err(Breach::answered(expected, entered));
            }
            sleep(self.client.poll_interval().unwrap_or_default()).await;
        }
    }

    fn is_behind(
        &self,
        request: &str,
        entered: &Entered,
        position: u64,
        lease: &Lease,
        asked: Instant,
    ) -> Verdict {
        if entered.places == [Placed::Queued(position)]
            && lease.is_described_with_time_by(&entered.holder, asked)
        {
            return Ok(());
        }
        let expected = format!(
            "{request} for {} by {} is Queued({position}) while {lease} holds",
            self.lock(),
            self.owner.label()
        );
        Err(Breach::answered(expected, entered))
    }

    fn has(
        &self,
        request: &str,
        entered: &Entered,
        expiry: Duration,
        asked: Instant,
    ) -> Result<Lease, Breach> {
        let lease = self.owner.lease(expiry, asked);
        if let [Placed::Granted(fence)] = entered.places[..]
            && self.owner.is_answer(fence)
            && lease.is_described_with_time_by(&entered.holder, asked)
        {
            return Ok(lease);
        }
        let (granted, label) = (self.owner.with_fence("Granted"), self.owner.label());
        let expected = format!(
            "{request} for {} by {label} is {granted} while {lease} holds",
            self.lock()
        );
        Err(Breach::answered(expected, entered))
    }
}

impl Client {
    /// Returns a waiter for `lock` with a new token and this ticket. `label` must be one word.
    pub(crate) fn waiter(&self, lock: &Lock, label: &'static str, ticket: u64) -> Waiter {
        self.waiter_as(lock.owner(label), Ticket::from_micros(ticket))
    }

    /// Returns a waiter for `owner` with this ticket.
    pub(crate) fn waiter_as(&self, owner: Owner, ticket: Ticket) -> Waiter {
        Waiter {
            owner,
            client: self.clone(),
            ticket,
            round: Arc::default(),
        }
    }

    /// Enters several places of one lock with one request.
    pub(crate) async fn enter(&self, places: &[(&Waiter, Duration)]) -> Result<Entered, Breach> {
        let label: Vec<&str> = places
            .iter()
            .map(|(waiter, _)| waiter.owner().label())
            .collect();
        let places: Vec<Place> = places
            .iter()
            .map(|(waiter, lasting)| waiter.place(*lasting))
            .collect();
        self.enter_for(&label.join(", "), &places).await
    }
}

impl Lock {
    /// Expects exactly these waiters, in this order.
    pub(crate) async fn has_waiters(&self, waiters: &[&Waiter]) -> Verdict {
        let look = self.look().await?;
        let queue: Vec<QueueEntry> = waiters.iter().map(|waiter| waiter.in_queue()).collect();
        if look.queue == queue && look.waiting == queue.len() as u64 {
            return Ok(());
        }
        let expected = format!(
            "inspect of {self} returns {} waiters: {queue:?}",
            queue.len()
        );
        Err(Breach::answered(expected, look))
    }

    /// Expects no holder and no waiter.
    pub(crate) async fn is_free_without_waiters(&self) -> Verdict {
        self.is_free().await?;
        self.has_waiters(&[]).await
    }
}

impl Trial {
    /// Returns a lock that is held for [`LONGER`], and `N` waiters with the expiry [`LONG`]. They
    /// share one client and have the tickets 10, 20, 30, …
    pub(crate) async fn held_with_queue<const N: usize>(
        &self,
    ) -> Result<(Lease, [Waiter; N]), Breach> {
        const LABELS: [&str; 4] = ["first", "second", "third", "fourth"];
        let (lock, client) = (self.lock(), self.client());
        let lease = lock.owner("holder").is_granted(LONGER).await?;
        let queue = std::array::from_fn(|index| {
            client.waiter(&lock, LABELS[index], 10 * (index as u64 + 1))
        });
        for (waiter, position) in queue.iter().zip(1..) {
            waiter.is_queued(LONG, position, &lease).await?;
        }
        Ok((lease, queue))
    }
}
