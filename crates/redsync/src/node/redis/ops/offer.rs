//! Offers a semaphore's slots to its waiters, by `offer.lua`.
//!
//! The script derives a waiter's channel from its token, and needs the keys of many locks. So only
//! the node's own connection to a genuine Redis or Valkey takes offers, and only with pushes.

use std::sync::atomic::Ordering;

use crate::node::redis::RedisNode;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::keys::{self, Keys};
use crate::node::redis::dialect::replies::unexpected;
use crate::node::redis::dialect::scripts;
use crate::node::redis::dialect::slots::slot_of;
use crate::node::{Answer, ClientId, NodeFault, Offer, Offered};
use crate::protocol::{LockName, Token};

impl RedisNode {
    /// Returns `None` unless the open connection may take offers.
    pub(crate) fn begin_offer<'a>(
        &'a self,
        client: &'a ClientId,
        offer: &'a Offer,
    ) -> Option<Answer<'a, Offered>> {
        let door = &offer.door;
        let connection = self.open_connection(door)?;
        let capabilities = &connection.capabilities;
        let channel = if capabilities.is_cluster {
            keys::channel_in_slot(client, slot_of(door.as_str().as_bytes()))
        } else {
            keys::channel(client)
        };

        let is_subscribed = connection.channels.is_subscribed(&channel);
        let lacks_pushes = is_subscribed.is_some_and(|is| !is || !self.delivers_reservations(door));
        if !capabilities.is_genuine || !capabilities.has_pushes || lacks_pushes {
            return None;
        }

        Some(Box::pin(async move {
            // A refused subscription enters the ACL log, so it must be worth trying.
            if is_subscribed.is_none() && !self.has_recipient(door).await? {
                return Ok(Offered::Reserved {
                    slots: 0,
                    wants_more: false,
                });
            }
            self.offer_slots(client, offer).await
        }))
    }

    /// A user whose rules name single keys cannot run the test for pushes. An offer does without
    /// that proof, because no lease depends on a reservation.
    fn delivers_reservations(&self, door: &LockName) -> bool {
        !self.may_lose_pushes(door)
            || self.capabilities(door, |it| it.is_echo_denied.load(Ordering::Relaxed))
    }

    async fn has_recipient(&self, door: &LockName) -> Result<bool, NodeFault> {
        let Reply::Text(holder) = self.execute(Command::new("GET").arg(door.as_str())).await?
        else {
            return Ok(false);
        };
        let holder = Token::from_text(String::from_utf8_lossy(&holder));
        Ok(holder.is_ok_and(|token| token.recipient().is_some()))
    }

    async fn offer_slots(&self, client: &ClientId, offer: &Offer) -> Result<Offered, NodeFault> {
        // A user that may not subscribe may not publish either.
        let contact = self.push_channel(client, &offer.door).await?;
        let contact = contact.strip_suffix(client.as_str());
        let Some(contact) = contact.filter(|_| self.delivers_reservations(&offer.door)) else {
            return Ok(Offered::Declined);
        };

        let mut keys = Keys::new(&offer.door).all().to_vec();
        keys.push(Keys::new(&offer.capacity).fence());
        keys.extend(offer.slots.iter().map(|slot| Keys::new(slot).lease()));
        let arguments = |command: Command| command.arg(offer.epoch.to_string()).arg(contact);

        match &self
            .evaluate(&offer.door, &scripts::OFFER, &keys, arguments)
            .await?
        {
            Reply::Nil => Ok(Offered::Declined),
            reply @ Reply::Array(numbers) => match numbers[..] {
                [Reply::Int(slots @ 0..), Reply::Int(wants_more)] => Ok(Offered::Reserved {
                    slots: slots as usize,
                    wants_more: wants_more != 0,
                }),
                _ => Err(unexpected("the offer script", reply)),
            },
            reply => Err(unexpected("the offer script", reply)),
        }
    }
}
