//! Delivers the slots that a semaphore's dispatcher reserves (protocol §15). Callers queue for the
//! *door*, the lock of the semaphore's own name. The *dispatcher* is the one node that matches them
//! with free slots.
//!
//! A reservation is a slot's lease on one node, under the token with which a caller waited at the
//! door. That token contains the number of the caller's [`Inbox`].
//!
//! SAFETY RULE (protocol §15): a reservation is no permit. It is only ever released, and the caller
//! acquires the slot with a new token.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use crate::engine::lock_order::Ordered;
use crate::engine::queue::visit::Visit;
use crate::engine::role::SharedByRoles;
use crate::engine::role::offers::Offers;
use crate::engine::state::TokenState;
use crate::events;
use crate::node::Grant;
use crate::protocol::{Instant, Token};

/// Receives the reservation for one caller. It lives as long as the caller's tokens for the door,
/// so that it also sees the reservations that come too late.
#[derive(Debug)]
pub(crate) struct Inbox {
    offers: Arc<Offers>,
    number: u32,
    sender: Ordered<Option<oneshot::Sender<Reservation>>>,
    is_served: AtomicBool,
}

impl Inbox {
    pub(crate) fn open(offers: &Arc<Offers>) -> (Arc<Self>, oneshot::Receiver<Reservation>) {
        let shared = &offers.waiters.roles;

        let (sender, receiver) = oneshot::channel();
        let inbox = Arc::new(Self {
            offers: Arc::clone(offers),
            number: shared.next_inbox.fetch_add(1, Ordering::Relaxed),
            sender: Ordered::new(Some(sender)),
            is_served: AtomicBool::new(false),
        });
        shared
            .inboxes
            .lock()
            .insert(inbox.number, Arc::downgrade(&inbox));
        offers.inboxes.fetch_add(1, Ordering::Relaxed);
        (inbox, receiver)
    }

    /// Returns the inbox for `grant`, if that is a reservation for a known caller.
    pub(super) fn of(shared: &SharedByRoles, grant: &Grant) -> Option<Arc<Self>> {
        let (_, number) = grant.token.recipient()?;
        let inbox = shared.inboxes.lock().get(&number).and_then(Weak::upgrade)?;

        // Any program can publish a grant.
        let Offers { door, slots, .. } = &*inbox.offers;
        let slot = grant
            .name
            .slot_number()
            .filter(|slot| *slot < slots.number())?;
        (door.slot(slot).ok()? == grant.name).then_some(inbox)
    }

    /// Writes this inbox's address into a token for the door, if its form allows that.
    pub(super) fn address(&self, token: Token) -> Token {
        let client = self.offers.waiters.engine.client.as_str();
        token.with_recipient(client, self.number).unwrap_or(token)
    }

    /// Passes the first reservation, by node `index`, to the caller. Any other is offered again.
    pub(super) fn deliver(&self, index: usize, grant: Grant) {
        let reservation = Reservation {
            offers: Arc::clone(&self.offers),
            index,
            grant,
            is_released: false,
            is_wasted: !self.is_served.swap(true, Ordering::Relaxed),
        };

        let sender = self.sender.lock().take();
        if let Some(sender) = sender {
            drop(sender.send(reservation));
        }
    }

    /// Records that the caller has found a slot by itself.
    pub(crate) fn record_permit(&self) {
        self.is_served.store(true, Ordering::Relaxed);
    }

    /// Returns true if the caller no longer needs the door: it has a reservation or a permit.
    pub(crate) fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Relaxed)
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let inboxes = &self.offers.waiters.roles.inboxes;
        inboxes.lock().remove(&self.number);
        self.offers.inboxes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A slot that node `index` has reserved.
#[derive(Debug)]
pub(crate) struct Reservation {
    offers: Arc<Offers>,
    index: usize,
    pub(crate) grant: Grant,
    is_released: bool,
    /// True if dropping it now is a missed handover: a grant that its waiter never used, which is
    /// a sign of overload.
    is_wasted: bool,
}

impl Reservation {
    /// Hands the slot to its first waiter. Call this once the caller has entered the slot's queue.
    pub(crate) fn release(&mut self) {
        self.is_released = true;
        let waiters = &self.offers.waiters;
        let release = waiters.release_grant(self.index, self.grant.clone());
        waiters.engine.tasks.run_cold(release);
    }

    /// Records that the caller holds a permit. `arrived` is when its call began.
    pub(crate) fn record_permit(mut self, state: &TokenState, arrived: Instant) {
        self.is_wasted = false;
        let Offers { waiters, door, .. } = &*self.offers;
        waiters.record_grant(door, arrived);
        if let Some(queue) = waiters.queue(door) {
            state.record_queue_visit(&queue, arrived, Visit::Served);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Offers { waiters, door, .. } = &*self.offers;
        if self.is_wasted {
            let now = waiters.engine.clock.now();
            events::missed_hand_over();
            waiters.record_load(door, now, |monitor| monitor.record_missed_hand_over(now));
        }

        if self.is_wasted || !self.is_released {
            let (offers, slot) = (Arc::clone(&self.offers), self.grant.name.slot_number());
            let release = waiters.release_grant(self.index, self.grant.clone());
            waiters.engine.tasks.run_cold(async move {
                tokio::join!(biased; release, async { offers.offer_released(slot) });
            });
        }
    }
}
