//! A request to one node for places in the queue, or for a yield.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::Notify;

use crate::ask::uptime_if;
use crate::clock::until;
use crate::error::NodeError;
use crate::events::RequestKind;
use crate::leases::{Core, LeaseSet, RequestNumber};
use crate::node::{Entered, NodeFault, Place, Placed, Uptime};
use crate::protocol::timetable::Asked;

/// A waiter's leases, and what wakes its caller.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) leases: Arc<LeaseSet>,
    pub(super) changed: Notify,
}

/// One waiter's part in a request, with the number that its leases know the request by.
pub(super) type Part = (Asked<Arc<Waiting>>, RequestNumber);

/// A node's answer, and how long it has been up.
pub(super) type Returned = Result<(Entered, Uptime), NodeError>;

/// A request on its way to one node.
pub(super) struct Request {
    pub(super) index: usize,
    pub(super) what: RequestKind,
    pub(super) parts: Vec<Part>,
    returned: Pin<Box<dyn Future<Output = Returned> + Send>>,
    is_answered: bool,
}

impl Request {
    pub(super) fn new(core: &Core, index: usize, what: RequestKind, parts: Vec<Part>) -> Self {
        let place = |(asked, number): &Part| asked.waiter.leases.place(asked.ticket, *number);
        let places: Vec<Place> = parts.iter().map(place).collect();
        let mut configs = parts.iter().map(|(asked, _)| &asked.waiter.leases.config);
        let timeout = configs.clone().map(|config| config.timing.timeout).max().unwrap_or_default();
        let is_guarded = configs.any(|config| config.settings.restart_guard);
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
                Ok((entered, uptime_if(is_guarded && has_granted, &*node, &places[0].claim.name).await?))
            };
            until(&*clock, Some(deadline), answer)
                .await
                .ok_or_else(|| NodeError::Timeout { node: node.to_string(), after: timeout })?
                .map_err(|source| NodeError::Failed { node: node.to_string(), source })
        };
        Self { index, what, parts, returned: Box::pin(returned), is_answered: false }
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
        for (asked, number) in &self.parts {
            asked.waiter.leases.lost_answer(self.index, *number);
            if self.is_yielding() {
                asked.waiter.changed.notify_one();
            }
        }
    }
}
