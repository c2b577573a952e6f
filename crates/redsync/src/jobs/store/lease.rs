//! Replaces a lease on one node. A node has no request for that, so the old lease is released, and then the new
//! one is acquired. Another writer may take the name in between.

use std::time::Duration;

use crate::node::{Acquired, Claim, Holder, Look, Node, NodeFault, Succession, TimeLeft};
use crate::protocol::{InvalidOption, LockName, Token};

/// What a writer asks before each change to a node, with the name of its new lease. An error stops the write.
pub(crate) type WriteCheck<'a> = &'a (dyn Fn(&LockName) -> Result<(), NodeFault> + Sync);

/// Allows each change.
pub(super) const ALWAYS: WriteCheck<'static> = &|_| Ok(());

/// Puts `claim` in the place of the `old` holder of its name. Returns false if another lease has that name.
pub(super) async fn replace(
    node: &dyn Node,
    old: Option<&Holder>,
    claim: &Claim,
    check: WriteCheck<'_>,
) -> Result<bool, NodeFault> {
    if let Some(old) = old {
        check(&claim.name)?;
        release(node, &claim.name, old).await?;
    }
    check(&claim.name)?;
    Ok(matches!(node.acquire(claim).await?, Acquired::Granted(_)))
}

/// Releases the lease `name`, if `holder` still has it.
pub(super) async fn release(
    node: &dyn Node,
    name: &LockName,
    holder: &Holder,
) -> Result<(), NodeFault> {
    let token = Token::from_text(holder.token()).map_err(|_| in_use(name))?;
    node.release(name, &token, Succession::HandOver).await?;
    Ok(())
}

/// Returns the fault for a key that holds something other than what the job would store there.
pub(super) fn in_use(name: &LockName) -> NodeFault {
    let message = format!("the key {name:?} is already used for other data");
    NodeFault::refused("TAKEN", message)
}

/// Returns the fault for a name, a token or an expiry that a lease cannot have.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn invalid(error: InvalidOption) -> NodeFault {
    NodeFault::refused("INVALID", error.to_string())
}

/// Returns the clock of the node that has answered with `look`.
pub(super) fn node_clock(look: &Look) -> Result<Duration, NodeFault> {
    let no_clock = || NodeFault::refused("CLOCK", "it does not report its time");
    look.micros.map(Duration::from_micros).ok_or_else(no_clock)
}

/// Returns how long the lease of `holder` lasts, or zero if it does not say.
pub(super) const fn time_left(holder: &Holder) -> Duration {
    match holder.time_left() {
        TimeLeft::For(left) => left,
        TimeLeft::Forever | TimeLeft::Unknown => Duration::ZERO,
    }
}
