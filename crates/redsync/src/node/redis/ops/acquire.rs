//! Asks one Redis server for a lease.
//!
//! A plain lock takes one command, `SET name token NX PX expiry GET`. It replies nil if the name was free,
//! and otherwise with the holder's token. This file has that case.
//!
//! * [`scripted`] has the leases that need a Lua script, such as those of readers and fenced locks, and all on a
//!   server that may evict keys.
//! * [`cautious_set`] has the first request on a connection, and servers without `SET NX GET`.

mod cautious_set;
mod scripted;

use std::sync::atomic::Ordering;

use self::cautious_set::set_cautiously;
use self::scripted::{
    acquire_by_script, acquire_checked, acquire_fenced, acquire_with_all_keys, acquire_with_ledger,
};
use super::eval::preload;
use super::hints::Hints;
use super::permissions::{
    can_check_in_grant, check_permissions, needs_permission_check, with_missing_permissions,
};
use crate::node::redis::connection::capabilities::Probe;
use crate::node::redis::connection::open::Preloaded;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::dialect::replies::unexpected;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Effect};
use crate::node::{Acquired, Answer, Claim, Holder, NodeFault, Purpose, TimeLeft};

/// Acquires the lease that `claim` describes.
///
/// Each case returns a boxed future of its own, so that the plain one stays small.
pub(crate) fn acquire<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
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
    acquire_lease(route, hints, claim)
}

/// Chooses the request for this kind of lease. `hints` remembers whether the lock was free, so that the
/// release can guess whether it has waiters.
fn acquire_lease<'a>(route: &'a Route, hints: &'a Hints, claim: &'a Claim) -> Answer<'a, Acquired> {
    if claim.token.is_shared() {
        return Box::pin(acquire_with_all_keys(
            route,
            claim,
            &scripts::ACQUIRE_SHARED,
        ));
    }

    if let Some(proposal) = claim.fence {
        return Box::pin(async move {
            let acquired = acquire_fenced(route, claim, proposal).await;
            hints.record_attempt(&claim.name, matches!(acquired, Ok(Acquired::Granted(_))));
            acquired
        });
    }

    match route.known_ledger(&claim.name) {
        Some(ledger) if !ledger.is_kept() => acquire_by_set(route, hints, claim),
        _ => Box::pin(async move {
            if route.ledger(&claim.name).await?.is_kept() {
                match acquire_with_ledger(route, claim).await {
                    // A user that was set up for another library may lack EVALSHA.
                    Err(fault) if route.is_own_client() && is_denied(&fault) => {}
                    acquired => return acquired,
                }
            }
            acquire_by_set(route, hints, claim).await
        }),
    }
}

/// Acquires a plain lease on a server without a ledger.
fn acquire_by_set<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
) -> Answer<'a, Acquired> {
    Box::pin(async move {
        if hints.has_large_values.load(Ordering::Relaxed) {
            return acquire_by_script(route, claim).await;
        }

        let found = match set_if_free(route, claim).await {
            // The server has become a replica, and has written nothing. The next connection may reach
            // the new primary.
            Err(fault) if route.may_reach_new_primary(&fault) => {
                Box::pin(set_if_free(route, claim)).await
            }
            found => found,
        };
        hints.record_attempt(&claim.name, matches!(found, Ok(SetOutcome::Free)));

        match found {
            Ok(SetOutcome::Free) => Ok(Acquired::Granted(None)),
            Ok(SetOutcome::Value(value)) => Box::pin(describe_holder(route, claim, &value)).await,
            Ok(SetOutcome::Unclear) => acquire_by_script(route, claim).await,
            Err(fault) => Box::pin(after_failed_set(route, hints, claim, fault)).await,
        }
    })
}

/// Sets the lease if the name is free, and reads the holder in the same round trip.
async fn set_if_free(route: &Route, claim: &Claim) -> Result<SetOutcome, NodeFault> {
    let supports_set_get = route.capabilities(&claim.name, |server| server.set_get.get());
    if supports_set_get != Probe::Passed {
        let is_probe = supports_set_get == Probe::Untested;
        return Box::pin(set_cautiously(route, claim, is_probe)).await;
    }

    match route.execute(set_command(claim).arg("GET")).await? {
        Reply::Nil => Ok(SetOutcome::Free),
        Reply::Text(holder) => Ok(SetOutcome::Value(holder)),
        reply => Err(unexpected("SET", &reply)),
    }
}

/// Returns `SET name token NX PX expiry`.
fn set_command(claim: &Claim) -> Command {
    const OPTION_BYTES: usize = 20;

    let (name, token) = (claim.name.as_str(), claim.token.as_str());
    Command::with_room("SET", 5, name.len() + token.len() + OPTION_BYTES)
        .arg(name)
        .arg(token)
        .arg("NX")
        .arg("PX")
        .number(claim.expiry.as_millis())
        .with_effect(Effect::Grants)
}

/// What `SET NX` has found under the lock's name.
enum SetOutcome {
    /// Nothing, so the token holds the lease now.
    Free,
    Value(Vec<u8>),
    /// The holder is unknown, so the acquire script has to decide.
    Unclear,
}

/// Returns the result of a `SET` that has found `value`, which is normally another holder's token.
async fn describe_holder(
    route: &Route,
    claim: &Claim,
    value: &[u8],
) -> Result<Acquired, NodeFault> {
    // If the token already holds the lease, `SET NX` did not restart its expiry. The script does.
    if value == claim.token.as_str().as_bytes() {
        return acquire_by_script(route, claim).await;
    }

    // A short or binary value may be an application's data, which errors must not quote. It counts
    // as data if its key lasts much longer than locks do, and only the script reads the key's TTL.
    let holder = Holder::from_bytes(value, TimeLeft::Unknown);
    if holder.needs_time_left() {
        return acquire_by_script(route, claim).await;
    }
    Ok(Acquired::Taken(holder))
}

/// Tries the script if it can succeed where `SET` has failed. Otherwise returns the `fault`.
async fn after_failed_set(
    route: &Route,
    hints: &Hints,
    claim: &Claim,
    fault: NodeFault,
) -> Result<Acquired, NodeFault> {
    // `once` stores the record of a job's run as a lease too. It must be written even on a full server.
    if claim.purpose == Purpose::Record && fault.code() == Some("OOM") {
        return acquire_by_script(route, claim).await;
    }
    // An operator must mend this. If it is a missing permission, the error lists all that are missing.
    if fault.remedy().is_some() {
        return Err(with_missing_permissions(route, &claim.name, fault).await);
    }
    // On Garnet, `PX` has 32 bits. The script can set a longer expiry; see `lib/expiry.lua`.
    if fault.code() == Some("ERR") && i32::try_from(claim.expiry.as_millis()).is_err() {
        return acquire_by_script(route, claim).await;
    }

    // Another program keeps a large value under this name, and the reply has cost us the connection.
    // Later attempts use the script, which truncates the value.
    if fault.is_reply_too_large() {
        hints.has_large_values.store(true, Ordering::Relaxed);
    }
    Err(fault)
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

    let acquired = if checks_in_grant {
        acquire_checked(route, hints, claim).await?
    } else {
        acquire_lease(route, hints, claim).await?
    };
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
