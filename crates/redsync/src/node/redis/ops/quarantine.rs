//! Keeps callers from writing a lock's key while its server is in quarantine (protocol §10). Such a key would not count,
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
use crate::node::watch::{Obstacle, PUT_BACK_TIME};
use crate::node::{Claim, Entered, Look, NodeFault, Place, Placed, Purpose, QueueEntry};
use crate::protocol::timetable::CLOCK_MARGIN;
use crate::protocol::{LockName, Quarantine, Token, Uptime};

/// Returns for how long the connected server's quarantine still holds `claim` back, if it does.
#[inline]
pub(super) fn held_back_for(route: &Route, claim: &Claim) -> Option<Duration> {
    let rule = claim.quarantine_rule?;
    let is_caller = matches!(
        claim.purpose,
        Purpose::Work | Purpose::Requeue | Purpose::EnterAfterFlush
    );
    route.single().filter(|_| is_caller)?.held_back_for(rule)
}

/// Returns what is in the way of `claim` while so much of the quarantine is `left`. `None` if the token
/// has the lease already.
pub(super) async fn look_instead(route: &Route, claim: &Claim, left: Duration) -> Option<Obstacle> {
    // A user that was set up for another library may lock, and yet not inspect.
    let look = inspect(route, &claim.name).await.unwrap_or_default();
    obstacle(look, &[claim], left)
}

fn obstacle(look: Look, claims: &[&Claim], left: Duration) -> Option<Obstacle> {
    let mut holders = look.holder.iter().chain(&look.readers);
    if holders.any(|holder| claims.iter().any(|it| it.token.as_str() == holder.token())) {
        return None;
    }
    let are_readers = claims.iter().all(|claim| claim.token.is_shared());
    let holder = look
        .holder
        .filter(|it| !(are_readers && it.token() == Token::READERS));
    Some(holder.map_or(Obstacle::Quarantine(left), Obstacle::Holder))
}

/// What a quarantine leaves of a request to enter the queue.
pub(super) enum Entry {
    Usual,
    /// The waiters join the queue, but the server grants no lease.
    WithoutGrant {
        /// When they ask again.
        again: Duration,
        /// What is left of the quarantine.
        left: Duration,
    },
    /// Nothing is written.
    Answered(Entered),
}

impl Entry {
    fn without_grant_for(left: Duration) -> Self {
        let again = left + CLOCK_MARGIN;
        Self::WithoutGrant { again, left }
    }
}

/// Decides on `places`, of which there is at least one.
pub(super) async fn entry(route: &Route, places: &[Place]) -> Entry {
    let claims: Vec<&Claim> = places.iter().map(|place| &place.claim).collect();
    // `None` is the least, so a request is held back only if all its waiters are.
    let shortest = claims.iter().map(|it| held_back_for(route, it)).min();

    if let Some(left) = shortest.flatten() {
        // The server is in quarantine.
        let answer = Box::pin(answer_without_entry(route, &claims, left)).await;
        answer.map_or(Entry::without_grant_for(left), Entry::Answered)
    } else if claims
        .iter()
        .any(|claim| claim.purpose == Purpose::EnterAfterFlush)
    {
        // A holder may be about to put its lease back.
        Entry::WithoutGrant {
            again: ASK_AGAIN,
            left: PUT_BACK_TIME,
        }
    } else if let Some((ago, head_start)) = just_ended(route, claims[0]) {
        // The quarantine is over for this client, but perhaps not for the other waiters.
        let delay = Box::pin(wait_for_others(route, &claims, head_start)).await;
        delay
            .checked_sub(ago)
            .map_or(Entry::Usual, Entry::without_grant_for)
    } else {
        Entry::Usual
    }
}

/// Answers waiters from a look at the lock, unless it is time for them to join the queue.
async fn answer_without_entry(route: &Route, claims: &[&Claim], left: Duration) -> Option<Entered> {
    /// How long before the quarantine's end waiters join. Their estimates of that end differ by up to a second, and
    /// all must be queued before the earliest.
    const JOINING: Duration = Duration::from_millis(1_400);

    let until_joining = left.checked_sub(JOINING)?;
    let look = inspect(route, &claims[0].name).await.ok()?;
    let micros = look.micros?;
    let holder = obstacle(look, claims, left)?.into_reply();
    let mut entered = Entered::new(vec![Placed::Queued(1); claims.len()], holder, micros);
    entered.held_back_for = Some(until_joining);
    Some(entered)
}

/// If the quarantine has just ended for a queued waiter with a fence, returns how long ago, and the waiter's *head start*.
///
/// Clients estimate the server's start, so the quarantine may end that much later for the others.
fn just_ended(route: &Route, claim: &Claim) -> Option<(Duration, Duration)> {
    if claim.purpose != Purpose::Requeue || claim.fence.is_none() {
        return None;
    }
    let server = route.single()?;
    let Quarantine::Over(Reverse(ago)) = claim
        .quarantine_rule?
        .quarantine(server.server_run(), Uptime::Unbroken)
    else {
        return None;
    };
    // A client that has met the server in its first second knows an earlier start, so its quarantine ends sooner.
    let agreed_start = server.known_info()?.agreed_start;
    let own_start = server.with_run(|run| run.facts.started)?;
    let starts = agreed_start.zip(own_start);
    let head_start = starts.map_or_default(|(agreed, own)| agreed.saturating_since(own));
    (ago < head_start + ASK_AGAIN).then_some((ago, head_start))
}

/// Returns for how long after their quarantine these waiters ask for no grant, so that all keep their order.
///
/// A pushed grant has no valid fence if its waiter's last request was sent in the quarantine, and that waiter loses
/// its turn. So the first one waits until the quarantine has ended for all. The others then renew their entries, and
/// leave it to the first to ask for the lease.
async fn wait_for_others(route: &Route, claims: &[&Claim], head_start: Duration) -> Duration {
    let look = inspect(route, &claims[0].name).await.unwrap_or_default();
    let is_own = |entry: &QueueEntry| claims.iter().any(|it| it.token.as_str() == entry.token());
    if look.queue.iter().all(is_own) {
        Duration::ZERO
    } else if is_own(&look.queue[0]) {
        head_start
    } else {
        head_start + ASK_AGAIN
    }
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
