//! Reads and writes a job's order on the nodes (protocol §12). [`steering`](super::steering) decides what to order.
//!
//! An order is a lease beside the run records. A node cannot replace a lease in one step, so there are two names.

use std::sync::Arc;
use std::time::Duration;

use super::run_records::{node_clock, or_name_fault};
use crate::engine::Engine;
use crate::engine::broadcast::NodeResult;
use crate::error::{Error, Operation};
use crate::events::RequestKind;
use crate::node::{
    Acquired, Claim, Holder, Node, NodeFault, Remedy, Succession, TimeLeft, drawn_token,
};
use crate::protocol::{Expiry, LockName, Order, OwnerLabel, Payload, Token, median};

/// A job's order, with what its leases say besides.
#[derive(Clone, Debug, Default)]
pub(super) struct StoredOrder {
    pub(super) order: Order,
    /// The owner of the lease that has the order's pause.
    pub(super) paused_by: Option<String>,
    /// How long its leases last.
    pub(super) time_left: Duration,
    /// True if a node does not let this user read it.
    pub(super) is_denied: bool,
}

impl StoredOrder {
    /// Reads the order on one node, for a call of the job. A key that the user may not read, or that
    /// holds other data, stops no job.
    pub(super) async fn read(node: &dyn Node, job: &LockName) -> Result<Self, NodeFault> {
        let Ok([one, other]) = Order::names(job) else {
            return Ok(Self::default());
        };
        let read = async |name| match node.inspect(name).await {
            Ok(look) => Ok(Self::in_lease(look.holder.as_ref())),
            Err(fault) if fault.remedy() == Some(Remedy::Access) => Ok(Self {
                is_denied: true,
                ..Self::default()
            }),
            Err(fault) if matches!(fault.code(), Some("WRONGTYPE" | "NAME")) => Ok(Self::default()),
            Err(fault) => Err(fault),
        };
        let (one, other) = tokio::join!(read(&one), read(&other));
        Ok(Self::merged([one?, other?]))
    }

    pub(super) fn in_lease(holder: Option<&Holder>) -> Self {
        let parsed = holder.and_then(|it| Some((it, Order::in_payload(it.payload()?)?)));
        let Some((holder, order)) = parsed else {
            return Self::default();
        };
        Self {
            order,
            paused_by: order.pause.and(holder.owner()).map(str::to_owned),
            time_left: time_left(holder),
            is_denied: false,
        }
    }

    pub(super) fn merged(all: impl IntoIterator<Item = Self>) -> Self {
        let pause = |it: &Self| it.order.pause.map(|pause| pause.number);
        all.into_iter().fold(Self::default(), |one, other| Self {
            order: one.order.merge(other.order),
            time_left: one.time_left.max(other.time_left),
            is_denied: one.is_denied || other.is_denied,
            paused_by: match pause(&other) > pause(&one) {
                true => other.paused_by,
                false => one.paused_by,
            },
        })
    }
}

/// A job's order, as a majority of nodes has shown it before a change.
pub(super) struct Draft {
    engine: Arc<Engine>,
    job: LockName,
    pub(super) stored: StoredOrder,
    /// The nodes' clock.
    pub(super) now: Duration,
}

impl Draft {
    pub(super) async fn read(engine: &Arc<Engine>, job: &LockName) -> Result<Self, Error> {
        let names = Order::names(job)?;
        engine.defaults.check_name(&names[1])?;
        engine.enter_runtime()?;
        engine.connect(Some(&names[0])).await;

        let timeout = engine.defaults.query_timeout;
        let mut replies = engine.ask_all(RequestKind::Look, timeout, |node| {
            let names = names.clone();
            async move { read_leases(&*node, &names).await }
        });
        let (mut answers, mut errors) = (Vec::new(), Vec::new());
        while answers.len() < engine.quorum.majority() {
            match replies.next().await {
                Some((_, Ok(answer))) => answers.push(answer),
                Some((_, Err(error))) => errors.push(error),
                None => {
                    return Err(engine.no_quorum(Some(job.clone()), Operation::Inspect, errors));
                }
            }
        }
        engine.finish_soon(replies.finish());

        let holders = answers.iter().flat_map(|(holders, _)| holders);
        Ok(Self {
            engine: Arc::clone(engine),
            job: job.clone(),
            stored: StoredOrder::merged(holders.map(|it| StoredOrder::in_lease(it.as_ref()))),
            now: median(answers.iter().map(|(_, clock)| *clock)),
        })
    }

    /// Stores the order on a majority. It lasts for `gap` and 30 days after the last time that it calls off.
    pub(super) async fn write(&self, gap: Duration) -> Result<(), Error> {
        let (engine, names) = (&self.engine, Order::names(&self.job)?);
        let mut stored = self.stored.clone();
        stored.time_left = stored.time_left.max(stored.order.expiry(self.now, gap));

        // Each node gets three requests in a row.
        let timeout = engine.defaults.query_timeout * 3;
        let answers = engine.ask_all(RequestKind::Acquire, timeout, |node| {
            let (names, stored) = (names.clone(), stored.clone());
            let owner = engine.defaults.owner.clone();
            async move { add_order(&*node, &names, &stored, &owner).await }
        });
        let vote = |_, result: NodeResult<()>| result;
        engine.await_majority(&names[0], answers, vote).await
    }
}

/// Merges `new` into the order on one node.
///
/// SAFETY RULE (protocol §12): it never releases the later of the two leases. A call would find no order
/// before the new one arrives.
async fn add_order(
    node: &dyn Node,
    names: &[LockName; 2],
    new: &StoredOrder,
    owner: &OwnerLabel,
) -> Result<(), NodeFault> {
    // Retry if another operator takes the name first.
    for _ in 0..5 {
        let (holders, clock) = read_leases(node, names).await?;
        let [one, other] = holders
            .each_ref()
            .map(|it| StoredOrder::in_lease(it.as_ref()));
        let numbers = [one.order.number, other.order.number];
        let place = usize::from(numbers[0] > numbers[1]);

        let mut merged = StoredOrder::merged([new.clone(), one, other]);
        // The lease must be the later one, even if another operator's clock was ahead.
        merged.order.number = (merged.order.number).max(numbers[1 - place].saturating_add(1));

        if let Some(older) = holders[place].as_ref().filter(|_| numbers[place] > 0) {
            let token = or_name_fault(Token::from_text(older.token()))?;
            let releasing = node.release(&names[place], &token, Succession::HandOver);
            releasing.await?;
        }

        let paused_by = merged.paused_by.and_then(|it| OwnerLabel::new(it).ok());
        let since = u64::try_from(clock.as_millis()).unwrap_or(u64::MAX);
        let token = drawn_token(paused_by.as_ref().unwrap_or(owner), since, false)
            .with_payload(&or_name_fault(Payload::new(merged.order.payload()))?);
        let expiry = or_name_fault(Expiry::new(merged.time_left))?;
        let claim = Claim::new(names[place].clone(), token, expiry).for_record();
        if let Acquired::Granted(_) = node.acquire(&claim).await? {
            return Ok(());
        }
    }

    Err(NodeFault::refused(
        "NAME",
        "the key for the job's order is already used for other data",
    ))
}

/// Returns the holders of both `names`, and the node's clock.
async fn read_leases(
    node: &dyn Node,
    names: &[LockName; 2],
) -> Result<([Option<Holder>; 2], Duration), NodeFault> {
    let (one, other) = tokio::join!(node.inspect(&names[0]), node.inspect(&names[1]));
    let (one, other) = (one?, other?);
    let clock = Duration::from_micros(node_clock(&one)?);
    Ok(([one.holder, other.holder], clock))
}

/// Returns how long the lease of `holder` lasts, or zero if it does not say.
pub(super) fn time_left(holder: &Holder) -> Duration {
    match holder.time_left() {
        TimeLeft::For(left) => left,
        TimeLeft::Forever | TimeLeft::Unknown => Duration::ZERO,
    }
}
