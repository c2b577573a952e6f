//! Asks one Redis server for a lease. This file makes the checks around a grant, and chooses the request.
//!
//! * [`set`] has the usual one, a single `SET`.
//! * [`cautious_set`] has the first `SET` on a connection, and servers without `SET NX GET`.
//! * [`scripted`] has those that need a Lua script.

mod cautious_set;
mod scripted;
mod set;

use std::sync::atomic::Ordering;

use self::scripted::{
    acquire_by_script, acquire_checked, acquire_fenced, acquire_with_all_keys, acquire_with_ledger,
};
use self::set::acquire_by_set;
use super::eval::preload;
use super::hints::Hints;
use super::permissions::{can_check_in_grant, check_permissions, needs_permission_check};
use super::quarantine::{held_back_for, look_instead};
use crate::node::redis::connection::capabilities::Probe;
use crate::node::redis::connection::open::Preloaded;
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::route::Route;
use crate::node::{Acquired, Answer, Claim, NodeFault};

/// Acquires the lease that `claim` describes.
///
/// Each case returns a boxed future of its own, so that the plain one stays small.
pub(crate) fn acquire<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
) -> Answer<'a, Acquired> {
    let shares_database = route.own_client_shares_database();
    if shares_database.is_some_and(|it| it.get() == Probe::Untested) {
        return Box::pin(async move {
            let _listed = route.first_attempts.list(claim);
            let ledger = route.known_ledger(&claim.name);
            check_and_acquire(route, hints, claim, ledger).await
        });
    }

    let ledger = route.known_ledger(&claim.name);
    let may_connect =
        ledger.is_none() && claim.quarantine_rule.is_some() && route.single().is_some();
    if may_connect || held_back_for(route, claim).is_some() {
        return Box::pin(acquire_unless_in_quarantine(route, hints, claim));
    }
    check_and_acquire(route, hints, claim, ledger)
}

async fn acquire_unless_in_quarantine(
    route: &Route,
    hints: &Hints,
    claim: &Claim,
) -> Result<Acquired, NodeFault> {
    let ledger = route.ledger(&claim.name).await?;
    if let Some(left) = held_back_for(route, claim)
        && let Some(obstacle) = look_instead(route, claim, left).await
    {
        return Ok(Acquired::Taken(obstacle.into_reply()));
    }
    check_and_acquire(route, hints, claim, Some(ledger)).await
}

#[inline]
fn check_and_acquire<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
    ledger: Option<Ledger>,
) -> Answer<'a, Acquired> {
    let checks = Checks {
        permissions: needs_permission_check(route, &claim.name),
        split_name: keys::is_split(&claim.name),
    };
    // Most requests need none of this. Permissions are checked only if the URL names an ACL user, and only
    // until they are known for this name or its pattern.
    if checks.permissions || checks.split_name || route.needs_replicas() {
        return Box::pin(acquire_with_checks(route, hints, claim, checks));
    }
    acquire_lease(route, hints, claim, ledger, false)
}

/// Chooses the request for this lease. With `checks_user`, it also checks the user's permissions. `hints`
/// remembers whether the lock was free, so that the release can guess whether it has waiters.
fn acquire_lease<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
    ledger: Option<Ledger>,
    checks_user: bool,
) -> Answer<'a, Acquired> {
    let is_reader = claim.token.is_shared();
    let record = move |acquired: &Result<Acquired, NodeFault>| {
        if !is_reader {
            hints.record_attempt(&claim.name, matches!(acquired, Ok(Acquired::Granted(_))));
        }
    };

    match (claim.fence, ledger) {
        _ if checks_user => Box::pin(async move {
            let acquired = acquire_checked(route, claim).await;
            record(&acquired);
            acquired
        }),
        _ if is_reader => Box::pin(acquire_with_all_keys(
            route,
            claim,
            &scripts::ACQUIRE_SHARED,
        )),
        (Some(proposal), _) => Box::pin(async move {
            let acquired = acquire_fenced(route, claim, proposal).await;
            record(&acquired);
            acquired
        }),
        (None, Some(ledger)) if ledger.is_kept() => Box::pin(async move {
            match acquire_with_ledger(route, claim).await {
                // A user that was set up for another library may lack EVALSHA, and Redis 6 cannot say so before.
                Err(fault) if route.is_own_client() && is_denied(&fault) => {
                    acquire_by_set(route, hints, claim).await
                }
                acquired => acquired,
            }
        }),
        (None, Some(_)) if hints.has_large_values.load(Ordering::Relaxed) => {
            acquire_by_script(route, claim)
        }
        (None, Some(_)) => acquire_by_set(route, hints, claim),
        // Not connected yet, so the choice follows that.
        (None, None) => Box::pin(async move {
            let ledger = route.ledger(&claim.name).await?;
            acquire_lease(route, hints, claim, Some(ledger), false).await
        }),
    }
}

/// What must be checked before a grant, because the server might grant a lease and refuse its release.
#[derive(Clone, Copy)]
struct Checks {
    /// The user's ACL rules for this name are not known yet.
    permissions: bool,
    /// A cluster would keep the lock's keys in different slots.
    split_name: bool,
}

/// Makes the `checks`, acquires the lease, and then waits for the replicas if the URL asks for that.
async fn acquire_with_checks(
    route: &Route,
    hints: &Hints,
    claim: &Claim,
    checks: Checks,
) -> Result<Acquired, NodeFault> {
    // Where it can, one script checks the permissions and grants, which saves a round trip.
    let checks_in_grant = checks.permissions && can_check_in_grant(route);
    if checks.permissions && !checks_in_grant {
        check_permissions(route, &claim.name).await?;
    }
    if checks.split_name {
        route.reject_split_name(&claim.name).await?;
    }

    let ledger = route.known_ledger(&claim.name);
    let acquired = acquire_lease(route, hints, claim, ledger, checks_in_grant).await?;
    // Asked again, because the check above may have made it possible.
    if checks.permissions && can_check_in_grant(route) {
        // Loads that script for the next new name. Sent only now, so that it does not delay this request.
        preload(route, &claim.name, Preloaded::AcquireChecked);
    }

    if matches!(acquired, Acquired::Granted(_)) {
        route.confirm_replicas(&claim.name).await?;
    }
    Ok(acquired)
}
