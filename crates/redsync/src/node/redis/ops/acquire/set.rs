//! Acquires a plain lease by one command, `SET name token NX PX expiry GET`. It replies nil if the name was
//! free, and otherwise with the holder's token. Where that reply does not decide, the acquire script follows.

use std::sync::atomic::Ordering;

use super::cautious_set::set_cautiously;
use super::scripted::acquire_by_script;
use crate::node::redis::connection::capabilities::Probe;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::replies::unexpected;
use crate::node::redis::ops::hints::Hints;
use crate::node::redis::ops::permissions::with_missing_permissions;
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Effect};
use crate::node::{Acquired, Answer, Claim, Holder, NodeFault, Purpose, TimeLeft};

/// Acquires a plain lease on a server without a ledger.
pub(super) fn acquire_by_set<'a>(
    route: &'a Route,
    hints: &'a Hints,
    claim: &'a Claim,
) -> Answer<'a, Acquired> {
    Box::pin(async move {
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
pub(super) fn set_command(claim: &Claim) -> Command {
    set_for_millis(claim, claim.expiry.as_millis())
}

pub(super) fn set_for_millis(claim: &Claim, millis: u64) -> Command {
    const OPTION_BYTES: usize = 20;

    let (name, token) = (claim.name.as_str(), claim.token.as_str());
    Command::with_room("SET", 5, name.len() + token.len() + OPTION_BYTES)
        .arg(name)
        .arg(token)
        .arg("NX")
        .arg("PX")
        .number(millis)
        .with_effect(Effect::Grants)
}

/// What `SET NX` has found under the lock's name.
pub(super) enum SetOutcome {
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
