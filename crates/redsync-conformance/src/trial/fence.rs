//! Fences in requests and answers, and what clauses expect of them.

use std::time::Duration;

use redsync::Fence;
use redsync::node::{Acquired, Extended, IfFree, Placed, Proposal};

use super::{Breach, LONG, Lock, Owner, Trial, Verdict, Waiter};

/// The largest fence.
pub(crate) const HIGHEST: u64 = Fence::MAX.as_u64();

/// In microseconds, the unit of fences and of the nodes' clocks.
pub(crate) const SECOND: u64 = 1_000_000;
pub(crate) const HALF_A_SECOND: u64 = SECOND / 2;

/// The default retention of counters. Longer than a clause takes.
pub(crate) const RETENTION: Duration = Duration::from_secs(60);

/// Returns a proposal of `number`, or of the nearest valid fence.
pub(crate) fn proposal(number: u64, retention: Duration) -> Proposal {
    let fence = Fence::new(number.clamp(1, HIGHEST)).expect("the number is a valid fence");
    Proposal::new(fence, retention)
}

impl Trial {
    /// Returns the time by the node's clock, in microseconds since 1970.
    pub(crate) async fn node_micros(&self) -> Result<u64, Breach> {
        Ok(self
            .client()
            .waiter(&self.lock(), "clock", 10)
            .enter(LONG)
            .await?
            .micros)
    }
}

impl Lock {
    /// Expects this value of the fence counter, or no counter.
    pub(crate) async fn is_counted_to(&self, expected: Option<u64>) -> Verdict {
        let fence = self.look().await?.fence.map(Fence::as_u64);
        if fence == expected {
            return Ok(());
        }
        Err(Breach::answered(
            format!("inspect of {self} returns the counter {expected:?}"),
            fence,
        ))
    }
}

/// Owners that request a fence.
impl Owner {
    pub(crate) fn proposing(&self, number: u64) -> Self {
        self.asking_for(proposal(number, RETENTION))
    }

    /// Expects that `acquire` is granted and returns the same counter as `inspect`.
    pub(crate) async fn is_fenced(&self) -> Result<u64, Breach> {
        self.is_fenced_for(LONG).await
    }

    pub(crate) async fn is_fenced_for(&self, lasting: Duration) -> Result<u64, Breach> {
        match self.acquire(lasting).await? {
            Acquired::Granted(Some(fence)) => {
                self.lock().is_counted_to(Some(fence.as_u64())).await?;
                Ok(fence.as_u64())
            }
            other => {
                let expected = format!(
                    "acquire of {} by {} is Granted with a fence",
                    self.lock(),
                    self.label()
                );
                Err(Breach::answered(expected, other))
            }
        }
    }

    /// Expects that `extend` by the holder returns the counter `expected`, as `inspect` does.
    pub(crate) async fn extends_at(&self, expected: u64) -> Verdict {
        match self.extend(LONG, IfFree::Leave).await? {
            Extended::Extended(Some(fence)) if fence.as_u64() == expected => {
                self.lock().is_counted_to(Some(expected)).await
            }
            other => {
                let expected = format!(
                    "extend by {} returns Extended with the fence {expected}",
                    self.label()
                );
                Err(Breach::answered(expected, other))
            }
        }
    }
}

/// Waiters that request a fence.
impl Waiter {
    pub(crate) fn proposing(&self, number: u64) -> Self {
        self.asking_for(proposal(number, RETENTION))
    }

    /// Expects that `enter` is granted at once and returns the same counter as `inspect`.
    pub(crate) async fn is_fenced(&self) -> Result<u64, Breach> {
        let entered = self.enter(LONG).await?;
        match entered.places[..] {
            [Placed::Granted(Some(fence))] => {
                self.lock().is_counted_to(Some(fence.as_u64())).await?;
                Ok(fence.as_u64())
            }
            _ => {
                let label = self.owner().label();
                let expected = format!(
                    "enter of {} by {label} is Granted with a fence",
                    self.lock()
                );
                Err(Breach::answered(expected, entered))
            }
        }
    }

    /// Expects that the waiter learns of a handover with the fence that `inspect` returns. `enter`
    /// must then return the same fence.
    pub(crate) async fn is_handed_a_fence(&self) -> Result<u64, Breach> {
        let Some(fence) = self.learns_its_fence(LONG).await?.map(Fence::as_u64) else {
            return Err(Breach::new(
                format!("{} is granted with a fence", self.owner().label()),
                "none",
            ));
        };
        self.lock().is_counted_to(Some(fence)).await?;
        let again = self.is_fenced().await?;
        if again == fence {
            return Ok(fence);
        }
        Err(Breach::answered(
            format!("the holder gets the fence {fence} again"),
            again,
        ))
    }
}

/// Returns the fence if it is larger than the last.
pub(crate) fn beyond(last: u64, fence: u64) -> Result<u64, Breach> {
    if fence > last {
        return Ok(fence);
    }
    Err(Breach::answered(
        format!("a fence that is larger than the one before it, {last}"),
        fence,
    ))
}

/// Expects this fence.
pub(crate) fn exactly(expected: u64, fence: u64) -> Verdict {
    if fence == expected {
        return Ok(());
    }
    Err(Breach::answered(format!("the fence {expected}"), fence))
}
