//! Acquires leases.
//!
//! An exclusive lease without a fence is a plain `SET NX PX`. Fences and readers need a script. On a
//! busy connection, a fenced acquisition first tries to join a batch; see `batch`.

mod cautious_set;
mod scripted;

use std::sync::atomic::Ordering;

use self::cautious_set::set_cautiously;
use self::scripted::{acquire_by_script, acquire_checked, acquire_fenced, acquire_with_all_keys};
use super::eval::preload;
use super::hints::Hints;
use super::permissions::{
    can_check_in_grant, check_permissions, needs_permission_check, with_missing_permissions,
};
use crate::node::redis::connection::capabilities::Probe;
use crate::node::redis::connection::open::Preloaded;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::replies::unexpected;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Effect};
use crate::node::{Acquired, Answer, Claim, Holder, NodeFault, Purpose, TimeLeft};

/// Acquires the lease, after the checks that this user, name and server need.
pub(crate) fn acquire<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
) -> Answer<'a, Acquired> {
    let needs_permission_check = needs_permission_check(route, &claim.name);
    let is_split = keys::is_split(&claim.name);
    if !needs_permission_check && !is_split && !route.needs_replicas() {
        return acquire_lease(route, hints, claim);
    }

    Box::pin(async move {
        let checks_in_grant = needs_permission_check && can_check_in_grant(route);
        if needs_permission_check && !checks_in_grant {
            check_permissions(route, &claim.name).await?;
        }
        if is_split {
            route.reject_split_name(&claim.name).await?;
        }

        let acquired = if checks_in_grant {
            acquire_checked(route, hints, claim).await?
        } else {
            acquire_lease(route, hints, claim).await?
        };
        if needs_permission_check && can_check_in_grant(route) {
            // For the next new name. Sent only now, so that it does not delay this request.
            preload(route, &claim.name, Preloaded::AcquireChecked);
        }

        if matches!(acquired, Acquired::Granted(_)) {
            route.confirm_replicas(&claim.name).await?;
        }
        Ok(acquired)
    })
}

pub(crate) fn acquire_lease<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
) -> Answer<'a, Acquired> {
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

    Box::pin(async move {
        if hints.has_large_values.load(Ordering::Relaxed) {
            return acquire_by_script(route, claim).await;
        }

        let found = match set_if_free(route, claim).await {
            Err(fault) if route.may_reach_new_primary(&fault) => {
                Box::pin(set_if_free(route, claim)).await
            }
            found => found,
        };
        hints.record_attempt(&claim.name, matches!(found, Ok(SetOutcome::Free)));

        match found {
            Ok(SetOutcome::Free) => Ok(Acquired::Granted(None)),
            Ok(SetOutcome::Value(holder)) if holder != claim.token.as_str().as_bytes() => {
                Box::pin(resolve_holder(route, claim, &holder)).await
            }
            // If the token already holds the lease, `SET NX` did not restart its expiry. The script
            // does.
            Ok(SetOutcome::Value(_) | SetOutcome::Unclear) => acquire_by_script(route, claim).await,
            // Only a script gets a record onto a full server.
            Err(fault) if claim.purpose == Purpose::Record && fault.code() == Some("OOM") => {
                acquire_by_script(route, claim).await
            }
            Err(fault) if fault.remedy().is_some() => {
                Err(with_missing_permissions(route, &claim.name, fault).await)
            }
            // Garnet's `PX` has 32 bits. The script can set a longer expiry; see `lib/expiry.lua`.
            Err(fault)
                if fault.code() == Some("ERR")
                    && i32::try_from(claim.expiry.as_millis()).is_err() =>
            {
                acquire_by_script(route, claim).await
            }
            Err(fault) => {
                // Another program keeps a large value under this name, and the reply has cost us
                // the connection. Later attempts use the script, which truncates the value.
                hints
                    .has_large_values
                    .fetch_or(fault.is_reply_too_large(), Ordering::Relaxed);
                Err(fault)
            }
        }
    })
}

/// Returns the result of a `SET` that found `value`. `SET` does not report the key's TTL. If the
/// value is short or binary, only the TTL shows whether it is data that errors must not quote, so
/// the script reads it.
async fn resolve_holder(route: &Route, claim: &Claim, value: &[u8]) -> Result<Acquired, NodeFault> {
    let holder = Holder::from_bytes(value, TimeLeft::Unknown);
    if holder.needs_time_left() {
        return acquire_by_script(route, claim).await;
    }
    Ok(Acquired::Taken(holder))
}

/// Sets the lease if the name is free, and reads the holder in the same round trip.
async fn set_if_free(route: &Route, claim: &Claim) -> Result<SetOutcome, NodeFault> {
    match route.capabilities(&claim.name, |capabilities| capabilities.set_get.get()) {
        Probe::Passed => match route.execute(set_command(claim).arg("GET")).await? {
            Reply::Nil => Ok(SetOutcome::Free),
            Reply::Text(holder) => Ok(SetOutcome::Value(holder)),
            reply => Err(unexpected("SET", &reply)),
        },
        probe => Box::pin(set_cautiously(route, claim, probe == Probe::Untested)).await,
    }
}

/// What `SET NX` has found under the lock's name.
enum SetOutcome {
    /// Nothing, so the token holds the lease now.
    Free,
    Value(Vec<u8>),
    /// The holder is unknown, so the acquire script has to decide.
    Unclear,
}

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
