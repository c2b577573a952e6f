//! Keeps callers from writing a lock's key while its server pauses (protocol §10). Such a key would not count,
//! but it would keep the real holder from putting its own back, and look like a holder to everyone else.
//!
//! The node decides this, because the request itself may be what reconnects and finds the restart.

use std::cmp::Reverse;
use std::time::Duration;

use super::eval::run_script;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replies::{parse_inspection, unexpected};
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::node::watch::{PUT_BACK_TIME, vacancy};
use crate::node::{Claim, Entered, Holder, Look, NodeFault, Place, Placed, Purpose};
use crate::protocol::timetable::CLOCK_MARGIN;
use crate::protocol::{LockName, Pause, Token, Uptime};

/// Returns for how long the connected server's pause still holds `claim` back, if it does.
#[inline]
pub(super) fn held_back_for(route: &Route, claim: &Claim) -> Option<Duration> {
    let rule = claim.pause_rule?;
    let is_caller = matches!(
        claim.purpose,
        Purpose::Work | Purpose::Requeue | Purpose::Rejoin
    );
    route.single().filter(|_| is_caller)?.held_back_for(rule)
}

/// Returns who is in the way of `claim` while so much of the pause is `left`: a real holder, or else the
/// [`vacancy`]. `None` if the token has the lease already.
pub(super) async fn look_instead(route: &Route, claim: &Claim, left: Duration) -> Option<Holder> {
    // A user that was set up for another library may lock, and yet not inspect.
    let look = inspect(route, &claim.name).await.unwrap_or_default();
    obstacle(look, &[claim], left)
}

fn obstacle(look: Look, claims: &[&Claim], left: Duration) -> Option<Holder> {
    let mut holders = look.holder.iter().chain(&look.readers);
    if holders.any(|holder| claims.iter().any(|it| it.token.as_str() == holder.token())) {
        return None;
    }
    let are_readers = claims.iter().all(|claim| claim.token.is_shared());
    let holder = look
        .holder
        .filter(|it| !(are_readers && it.token() == Token::READERS));
    Some(holder.unwrap_or_else(|| vacancy(left)))
}

/// What a pause leaves of a request to enter the queue.
pub(super) enum Entry {
    Usual,
    /// The waiters take their places, but nobody gets the lease. They ask again after the first time. The
    /// second is what is left of the pause.
    WithoutGrant(Duration, Duration),
    /// Nothing is written.
    Answered(Entered),
}

/// Decides on `places`, of which there is at least one.
///
/// Waiters join the queue only at the end of the pause, which keeps their order. Each may find that end a
/// second later than another, because a server counts its uptime in whole seconds. So they join 1.4 s before, which
/// leaves some time for one that is late.
pub(super) async fn entry(route: &Route, places: &[Place]) -> Entry {
    let claims: Vec<&Claim> = places.iter().map(|place| &place.claim).collect();
    // The others get a grant that does not count, and ask again as usual.
    let left = claims.iter().map(|claim| held_back_for(route, claim)).min();
    let Some(left) = left.flatten() else {
        return if claims.iter().any(|claim| claim.purpose == Purpose::Rejoin) {
            Entry::WithoutGrant(ASK_AGAIN, PUT_BACK_TIME)
        } else if let Some(left) = claims.iter().map(|it| settling(route, it)).min().flatten() {
            Entry::WithoutGrant(left + CLOCK_MARGIN, left)
        } else {
            Entry::Usual
        };
    };

    if let Some(until_joining) = left.checked_sub(Duration::from_millis(1_400))
        && let Ok(look) = Box::pin(inspect(route, &places[0].claim.name)).await
        && let Some(micros) = look.micros
        && let Some(holder) = obstacle(look, &claims, left)
    {
        let mut entered = Entered::new(vec![Placed::Queued(1); places.len()], holder, micros);
        entered.held_back_for = Some(until_joining);
        return Entry::Answered(entered);
    }
    Entry::WithoutGrant(left + CLOCK_MARGIN, left)
}

/// Returns for how long a waiter with a fence still asks for no grant, although the pause is over.
///
/// A pushed grant has no valid fence if the waiter's last request was sent in the pause, so that waiter would
/// lose its turn. Each one therefore renews its entry once after the pause, before any asks for the lease.
fn settling(route: &Route, claim: &Claim) -> Option<Duration> {
    if claim.purpose != Purpose::Requeue || claim.fence.is_none() {
        return None;
    }
    let server = route.single()?;
    let Pause::Over(Reverse(ago)) = claim
        .pause_rule?
        .pause(server.server_run(), Uptime::Unbroken)
    else {
        return None;
    };
    (server.known_info()?.head_start() + ASK_AGAIN).checked_sub(ago)
}

/// When a waiter that has asked for no grant asks again.
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// Implements [`Node::inspect`](crate::node::Node::inspect).
pub(crate) async fn inspect(route: &Route, name: &LockName) -> Result<Look, NodeFault> {
    let keys = Keys::new(name).all();
    let arguments = |command: Command| command.number(Look::SHOWN as u64);
    let reply = run_script(route, name, &scripts::INSPECT, &keys, &arguments).await?;
    parse_inspection(&reply).ok_or_else(|| unexpected("the inspect script", &reply))
}
