//! Defects in offers. A node with any other defect takes no offers.

use redsync::node::{Answer, ClientId, Node, Offer, Offered, Succession};

use super::{Defect, WrongNode, token_of};

impl WrongNode {
    pub(super) fn offer_wrongly<'a>(
        &'a self,
        client: &'a ClientId,
        mut offer: Offer,
    ) -> Option<Answer<'a, Offered>> {
        let inner = &self.inner;
        Some(match self.defect {
            Defect::ReservesTheLastSlotFirst => Box::pin(async move {
                offer.slots.reverse();
                inner.offer(client, &offer).unwrap().await
            }),
            Defect::IgnoresTheEpoch => Box::pin(async move {
                let counter = inner.inspect(&offer.capacity).await?.fence;
                offer.epoch = counter.unwrap_or(offer.epoch);
                inner.offer(client, &offer).unwrap().await
            }),
            Defect::OffersPassPlainHolders => Box::pin(async move {
                let holder = inner.inspect(&offer.door).await?.holder;
                let token = holder.as_ref().map(token_of);
                if let Some(token) = token.filter(|token| token.recipient().is_none()) {
                    inner
                        .release(&offer.door, &token, Succession::HandOver)
                        .await?;
                }
                inner.offer(client, &offer).unwrap().await
            }),
            _ => return None,
        })
    }
}
