//! A request to one node for places in the queue, or for a yield.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::state::PlaceRequest;
use crate::ask::uptime_if;
use crate::clock::until;
use crate::error::NodeError;
use crate::events::RequestKind;
use crate::leases::Core;
use crate::node::{Entered, NodeFault, Place, Placed, Uptime};

/// A node's answer, and how long it has been up.
pub(super) type Returned = Result<(Entered, Uptime), NodeError>;

/// A request on its way to one node.
pub(super) struct Request {
    pub(super) index: usize,
    pub(super) what: RequestKind,
    pub(super) asked: Vec<PlaceRequest>,
    returned: Pin<Box<dyn Future<Output = Returned> + Send>>,
    is_answered: bool,
}

impl Request {
    pub(super) fn new(core: &Core, index: usize, what: RequestKind, asked: Vec<PlaceRequest>) -> Self {
        let place = |asked: &PlaceRequest| asked.waiting.leases.place(asked.ticket, asked.number);
        let places: Vec<Place> = asked.iter().map(place).collect();
        let timeout = asked.iter().map(|asked| asked.waiting.leases.config.timing.timeout);
        let timeout = timeout.max().unwrap_or_default();
        let is_guarded = asked.iter().any(|asked| asked.waiting.leases.config.settings.restart_guard);
        let (node, client) = (Arc::clone(&core.nodes[index]), core.client.clone());
        let (clock, deadline) = (Arc::clone(&core.clock), core.clock.now() + timeout);
        let returned = async move {
            let answer = async {
                let entered = match what {
                    RequestKind::Yield => node.yield_lease(&client, &places[0]).await?,
                    _ => node.enter(&client, &places).await?,
                };
                if entered.places.len() != places.len() {
                    return Err(NodeFault::nonsense("the node answered for another number of places"));
                }
                let has_granted = entered.places.iter().any(|placed| matches!(placed, Placed::Granted(_)));
                Ok((entered, uptime_if(is_guarded && has_granted, &*node, &places[0].claim.name).await))
            };
            until(&*clock, Some(deadline), answer)
                .await
                .ok_or_else(|| NodeError::Timeout { node: node.to_string(), after: timeout })?
                .map_err(|source| NodeError::Failed { node: node.to_string(), source })
        };
        Self { index, what, asked, returned: Box::pin(returned), is_answered: false }
    }

    pub(super) const fn is_yielding(&self) -> bool {
        matches!(self.what, RequestKind::Yield)
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Returned> {
        let returned = self.returned.as_mut().poll(context);
        self.is_answered |= returned.is_ready();
        returned
    }
}

/// If the runtime ends, the client never sees the answer. A waiter whose yield is lost must know.
impl Drop for Request {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        for asked in &self.asked {
            asked.waiting.leases.lost_answer(self.index, asked.number);
            if self.is_yielding() {
                asked.waiting.changed.notify_one();
            }
        }
    }
}
