//! Reads and writes a job's order (protocol §12).
//!
//! A node cannot replace a lease in one step, so an order has two names. A writer replaces one and then the other,
//! and a reader merges both.

use std::time::Duration;

use super::JobStore;
use super::lease::{self, ALWAYS, node_clock, time_left};
use crate::engine::broadcast::NodeResult;
use crate::error::Error;
use crate::events::RequestKind;
use crate::node::{Claim, Holder, Node, NodeFault, Remedy, drawn_token};
use crate::protocol::{Expiry, LockName, Order, OwnerLabel, Payload, median, token_id};

/// A job's order, with what its leases say besides.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredOrder {
    pub(crate) order: Order,
    /// The owner of the lease that has the order's pause.
    pub(crate) paused_by: Option<String>,
    /// How long its leases last.
    time_left: Duration,
    /// True if a node does not let this user read it.
    pub(crate) is_denied: bool,
}

impl StoredOrder {
    /// Reads the order on one node. A key that the user may not read, or that holds other data, has no order, so
    /// that it stops no job.
    pub(super) async fn read(node: &dyn Node, store: &JobStore) -> Result<Self, NodeFault> {
        let Ok([one, other]) = store.order_names() else {
            return Ok(Self::default());
        };
        let read = async |name| match node.inspect(name).await {
            Ok(look) => Ok(Self::in_lease(look.holder.as_ref())),
            Err(fault) if fault.remedy() == Some(Remedy::Access) => Ok(Self {
                is_denied: true,
                ..Self::default()
            }),
            Err(fault) if fault.code() == Some("WRONGTYPE") => Ok(Self::default()),
            Err(fault) => Err(fault),
        };
        let (one, other) = tokio::join!(read(&one), read(&other));
        Ok(Self::merged([one?, other?]))
    }

    fn in_lease(holder: Option<&Holder>) -> Self {
        let order = holder.and_then(Holder::payload).and_then(Order::in_payload);
        let (Some(holder), Some(order)) = (holder, order) else {
            return Self::default();
        };
        Self {
            order,
            paused_by: order.pause.and(holder.owner()).map(str::to_owned),
            time_left: time_left(holder),
            is_denied: false,
        }
    }

    pub(crate) fn merged(all: impl IntoIterator<Item = Self>) -> Self {
        let pause = |it: &Self| it.order.pause.map(|pause| pause.at);
        all.into_iter().fold(Self::default(), |one, other| Self {
            order: one.order.merge(other.order),
            time_left: one.time_left.max(other.time_left),
            is_denied: one.is_denied || other.is_denied,
            paused_by: if pause(&other) > pause(&one) {
                other.paused_by
            } else {
                one.paused_by
            },
        })
    }

    /// Voids the run record of `holder`. The order must then last for as long as that record does.
    pub(crate) fn void(&mut self, now: Duration, holder: &Holder) {
        self.order.remove(now, token_id(holder.token()));
        self.time_left = self.time_left.max(time_left(holder));
    }
}

impl JobStore {
    /// Returns the order that a majority of nodes has, and their clock.
    pub(crate) async fn read_order(&self) -> Result<(StoredOrder, Duration), Error> {
        let names = self.order_names()?;
        let replies = self
            .engine
            .ask_all(RequestKind::Look, self.timeout, |node| {
                let names = names.clone();
                async move { read_leases(&*node, &names).await }
            });
        let answers = self.first_majority(replies).await?;

        let holders = answers.iter().flat_map(|(holders, _)| holders);
        let order = StoredOrder::merged(holders.map(|it| StoredOrder::in_lease(it.as_ref())));
        Ok((order, median(answers.iter().map(|(_, clock)| *clock))))
    }

    /// Merges `new` into the order on a majority. It lasts for `gap` and 30 days after the last time that it calls
    /// off. `now` is the nodes' clock.
    pub(crate) async fn write_order(
        &self,
        mut new: StoredOrder,
        now: Duration,
        gap: Duration,
    ) -> Result<(), Error> {
        let names = self.order_names()?;
        new.time_left = new.time_left.max(new.order.expiry(now, gap));

        // Each node gets three requests in a row, for each name.
        let timeout = self.timeout * 6;
        let answers = self.engine.ask_all(RequestKind::Acquire, timeout, |node| {
            let (names, new, owner) = (names.clone(), new.clone(), self.owner.clone());
            async move {
                replace_older(&*node, &names, &new, &owner).await?;
                // The order holds now. But if its lease were lost, the former order would return from the other name.
                _ = replace_older(&*node, &names, &new, &owner).await;
                Ok(())
            }
        });
        let vote = |_, result: NodeResult<()>| result;
        self.engine.await_majority(&self.job, answers, vote).await
    }

    pub(super) fn order_names(&self) -> Result<[LockName; 2], Error> {
        let names = Order::names(&self.job)?;
        self.engine.defaults.check_name(&names[1])?;
        Ok(names)
    }
}

/// Merges `new` with both leases of one node, and stores the result in the place of the older one.
///
/// SAFETY RULE (protocol §12): it never releases the later of the two leases. A call would find no order
/// before the new one arrives.
async fn replace_older(
    node: &dyn Node,
    names: &[LockName; 2],
    new: &StoredOrder,
    owner: &OwnerLabel,
) -> Result<(), NodeFault> {
    let mut place = 0;
    // Retry if another operator takes the name first.
    for _ in 0..5 {
        let (holders, clock) = read_leases(node, names).await?;
        let [one, other] = (holders.each_ref()).map(|it| StoredOrder::in_lease(it.as_ref()));
        let changed = [one.order.changed, other.order.changed];
        place = usize::from(changed[0] > changed[1]);

        let mut merged = StoredOrder::merged([new.clone(), one, other]);
        // The lease must be the later one, even if another operator's clock was ahead.
        merged.order.changed = merged.order.changed.map(|at| at.after(changed[1 - place]));

        let paused_by = merged.paused_by.and_then(|it| OwnerLabel::new(it).ok());
        let since = u64::try_from(clock.as_millis()).unwrap_or(u64::MAX);
        let token = drawn_token(paused_by.as_ref().unwrap_or(owner), since, false)
            .with_payload(&Payload::new(merged.order.payload()).map_err(lease::invalid)?);
        let expiry = Expiry::new(merged.time_left).map_err(lease::invalid)?;
        let claim = Claim::new(names[place].clone(), token, expiry).for_record();

        // A lease without an order belongs to someone else.
        let older = changed[place].and(holders[place].as_ref());
        if lease::replace(node, older, &claim, ALWAYS).await? {
            return Ok(());
        }
    }
    Err(lease::in_use(&names[place]))
}

/// Returns the holders of both `names`, and the node's clock.
async fn read_leases(
    node: &dyn Node,
    names: &[LockName; 2],
) -> Result<([Option<Holder>; 2], Duration), NodeFault> {
    let read = async |name| match node.inspect(name).await {
        Err(fault) if fault.code() == Some("WRONGTYPE") => Err(lease::in_use(name)),
        look => look,
    };
    let (one, other) = tokio::join!(read(&names[0]), read(&names[1]));
    let (one, other) = (one?, other?);
    let clock = node_clock(&one)?;
    Ok(([one.holder, other.holder], clock))
}
