//! Offers of a semaphore's slots. A node that takes no offers keeps all these claims.

use std::time::Instant;

use redsync::Fence;
use redsync::node::{ClientId, Grant, Offer, Offered, OwnerLabel, Round, Ticket};

use crate::trial::{
    Breach, Client, LESS_LONG, LONG, LONGER, Lease, Lock, Push, Trial, Verdict, Waiter,
};

pub(crate) async fn an_offer_reserves_free_slots_in_order_and_hands_the_door_over(
    trial: &Trial,
) -> Verdict {
    let Some(semaphore) = Semaphore::new(trial).await? else {
        return Ok(());
    };
    let (client, slots) = (&semaphore.client, &semaphore.slots);
    let [first, second, third] = [10, 20, 30].map(|at| semaphore.caller(Some(client.id()), at));
    let reservations = [(&slots[0], &first), (&slots[2], &second)]
        .map(|(slot, caller)| slot.owner_with(caller.owner().token().clone()));

    let taken = slots[1].owner("worker").is_granted(LONG).await?;
    let asked = Instant::now();
    let door = first.enters_and_holds(LESS_LONG).await?;
    second.is_queued(LONGER, 1, &door).await?;
    third.is_queued(LONG, 2, &door).await?;
    if !semaphore.answers(reserved(2, true)).await? {
        return Ok(());
    }

    let mut pushes = vec![second.grant(), third.grant()];
    for (owner, expiry) in reservations.iter().zip([LESS_LONG, LONGER]) {
        owner.lease(expiry, asked).is_running().await?;
        let (name, token) = (owner.lock().name().clone(), owner.token().clone());
        pushes.push(Push::Granted(Grant::new(name, token, Round::new(0))));
    }
    taken.is_running().await?;
    third.holds_after_hand_over(LONG, asked).await?;
    semaphore.door.has_waiters(&[]).await?;
    client.received_only(&pushes).await
}

pub(crate) async fn an_offer_with_another_epoch_is_declined_and_changes_nothing(
    trial: &Trial,
) -> Verdict {
    let Some(mut semaphore) = Semaphore::new(trial).await? else {
        return Ok(());
    };
    let caller = semaphore.caller(Some(semaphore.client.id()), 10);
    let door = caller.enters_and_holds(LONG).await?;
    for epoch in [Fence::MIN, Fence::MAX] {
        semaphore.offer.epoch = epoch;
        semaphore.answers(Offered::Declined).await?;
    }
    semaphore.is_unchanged(&door).await
}

pub(crate) async fn an_offer_stops_at_a_holder_that_names_no_reachable_client(
    trial: &Trial,
) -> Verdict {
    for recipient in [None, Some(ClientId::random())] {
        let Some(semaphore) = Semaphore::new(trial).await? else {
            return Ok(());
        };
        let first = semaphore.caller(recipient.as_ref(), 10);
        let second = semaphore.caller(Some(semaphore.client.id()), 20);
        let door = first.enters_and_holds(LONG).await?;
        second.is_queued(LONG, 1, &door).await?;

        semaphore.answers(reserved(0, false)).await?;
        semaphore.is_unchanged(&door).await?;
        semaphore.door.has_waiters(&[&second]).await?;
    }
    Ok(())
}

/// A semaphore with three slots, and the offer of all of them.
struct Semaphore {
    client: Client,
    door: Lock,
    slots: [Lock; 3],
    offer: Offer,
}

impl Semaphore {
    /// Returns `None` if the node takes no offers.
    async fn new(trial: &Trial) -> Result<Option<Self>, Breach> {
        let (client, door) = (trial.client(), trial.lock());
        let mut offer =
            Offer::new(door.name().clone(), Fence::MIN, 1..=3).expect("the name is short");

        // A node may take offers only once it has connected.
        door.look().await?;
        if client.offer(&offer).await?.is_none() {
            return Ok(None);
        }

        let capacity = trial.lock_named(offer.capacity.as_str()).owner("capacity");
        let epoch = capacity.proposing(1).is_fenced().await?;
        offer.epoch = Fence::new(epoch).expect("the node returned it as a fence");
        let slots = std::array::from_fn(|index| trial.lock_named(offer.slots[index].as_str()));
        Ok(Some(Self {
            client,
            door,
            slots,
            offer,
        }))
    }

    /// Returns a waiter for the door whose token names `recipient`.
    fn caller(&self, recipient: Option<&ClientId>, ticket: u32) -> Waiter {
        let label = OwnerLabel::new("caller").expect("the label is one word");
        let mut token = redsync::node::drawn_token(&label, 0, true);
        if let Some(client) = recipient {
            let addressed = token.with_recipient(client.as_str(), ticket);
            token = addressed.expect("redsync made the token and the id");
        }
        let ticket = Ticket::from_micros(ticket.into());
        self.client.waiter_as(self.door.owner_with(token), ticket)
    }

    /// Expects this answer to the offer. Returns false if the node no longer takes offers, or
    /// declines because it cannot push.
    async fn answers(&self, expected: Offered) -> Result<bool, Breach> {
        match self.client.offer(&self.offer).await? {
            Some(answer) if answer == expected => Ok(true),
            Some(Offered::Declined) if self.client.poll_interval().is_some() => Ok(false),
            None => Ok(false),
            Some(other) => {
                let expected = format!("an offer for {} returns {expected:?}", self.door);
                Err(Breach::answered(expected, other))
            }
        }
    }

    /// Expects this lease on the door, free slots and no push.
    async fn is_unchanged(&self, door: &Lease) -> Verdict {
        door.is_running().await?;
        for slot in &self.slots {
            slot.is_free().await?;
        }
        self.client.received_only(&[]).await
    }
}

const fn reserved(slots: usize, wants_more: bool) -> Offered {
    Offered::Reserved { slots, wants_more }
}
