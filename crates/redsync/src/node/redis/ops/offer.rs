//! Offers a semaphore's slots to its waiters, by `offer.lua`. The waiters queue for the *door*, the
//! lock of the semaphore's own name. The script reserves a free slot for the door's holder, and
//! tells it by a *push*, a Pub/Sub message.
//!
//! The script derives a waiter's channel from its token, and needs the keys of many locks. So only
//! the node's own connection to a genuine Redis or Valkey takes offers, and only with pushes.

use std::sync::atomic::Ordering;

use super::eval::evaluate;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replies::unexpected;
use crate::node::redis::dialect::slots::lock_slot;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::node::{Answer, ClientId, NodeFault, Offer, Offered};
use crate::protocol::{LockName, Token};

/// Returns `None` unless the open connection may take offers.
pub(crate) fn begin_offer<'a>(
    route: &'a Route,
    client: &'a ClientId,
    offer: &'a Offer,
) -> Option<Answer<'a, Offered>> {
    let door = &offer.door;
    let connection = route.open_connection(door)?;
    let capabilities = &connection.capabilities;
    let channel = if capabilities.is_cluster {
        keys::channel_in_slot(client, lock_slot(door))
    } else {
        keys::channel(client)
    };

    let is_subscribed = connection.channels.is_subscribed(&channel);
    let lacks_pushes = is_subscribed.is_some_and(|is| !is || !delivers_reservations(route, door));
    if !capabilities.is_genuine || !capabilities.has_pushes || lacks_pushes {
        return None;
    }

    Some(Box::pin(async move {
        // A refused subscription enters the ACL log, so subscribe only if the door's holder accepts
        // offers.
        if is_subscribed.is_none() && !has_recipient(route, door).await? {
            return Ok(Offered::Reserved {
                slots: 0,
                wants_more: false,
            });
        }
        offer_slots(route, client, offer).await
    }))
}

/// Returns true if pushes are reliable enough for offers. A user whose rules name single keys
/// cannot run the test for pushes. An offer does without that proof, because no lease depends on a
/// reservation.
fn delivers_reservations(route: &Route, door: &LockName) -> bool {
    !route.may_lose_pushes(door)
        || route.capabilities(door, |it| it.is_echo_denied.load(Ordering::Relaxed))
}

async fn has_recipient(route: &Route, door: &LockName) -> Result<bool, NodeFault> {
    let Reply::Text(holder) = route
        .execute(Command::new("GET").arg(door.as_str()))
        .await?
    else {
        return Ok(false);
    };
    let holder = Token::from_text(String::from_utf8_lossy(&holder));
    Ok(holder.is_ok_and(|token| token.recipient().is_some()))
}

async fn offer_slots(
    route: &Route,
    client: &ClientId,
    offer: &Offer,
) -> Result<Offered, NodeFault> {
    // A user that may not subscribe may not publish either.
    let contact = route.push_channel(client, &offer.door).await?;
    let contact = contact.strip_suffix(client.as_str());
    let Some(contact) = contact.filter(|_| delivers_reservations(route, &offer.door)) else {
        return Ok(Offered::Declined);
    };

    let mut keys = Keys::new(&offer.door).all().to_vec();
    keys.push(Keys::new(&offer.capacity).fence());
    keys.extend(offer.slots.iter().map(|slot| Keys::new(slot).lease()));
    let arguments = |command: Command| command.arg(offer.epoch.to_string()).arg(contact);

    match &evaluate(route, &offer.door, &scripts::OFFER, &keys, &arguments).await? {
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
