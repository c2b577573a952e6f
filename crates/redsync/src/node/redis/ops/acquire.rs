//! Acquires leases.
//!
//! An exclusive lease without a fence is a plain `SET NX PX`. Fences and readers need a script. On a
//! busy connection, a fenced acquisition first tries to join a batch; see `batch`.

use std::pin::pin;
use std::sync::atomic::Ordering;

use super::batch::{add_to_batch, is_unsharded};
use super::eval::{preload, run_on_primary};
use super::hints::Hints;
use super::permissions::{
    can_check_in_grant, check_permissions, needs_permission_check, record_permitted,
    with_missing_permissions,
};
use super::queue::RepeatedCalls;
use crate::node::redis::connection::capabilities::{Probe, ProbedCapability};
use crate::node::redis::connection::open::Preloaded;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_command_refusal;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replies::{
    fence_arguments, holder_with_time, millis, parse_fence, unexpected,
};
use crate::node::redis::dialect::scripts::Script;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Effect};
use crate::node::{Acquired, Answer, Applied, Claim, Holder, NodeFault, Purpose, TimeLeft};
use crate::protocol::{Fence, Proposal};
use crate::runtime::cold::Cold;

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

/// Does what [`set_and_read`] does, unless the server may run scripts in another database.
///
/// SAFETY RULE (protocol §5): a script would not see the lease that `SET` wrote, and would grant the
/// lock again. So the acquire script decides on such a server.
async fn set_cautiously(
    route: &Route,
    claim: &Claim,
    is_probe: bool,
) -> Result<SetOutcome, NodeFault> {
    if let Some(shares_database) = route.own_client_shares_database() {
        return set_on_own_client(route, claim, shares_database).await;
    }

    if route.account().database != 0
        && let Some(connection) = route.connection(&claim.name).await?
        && connection.capabilities.has_left_database
    {
        return Ok(SetOutcome::Unclear);
    }
    set_and_read(route, claim, is_probe).await
}

/// The client's database is the program's to choose. Until a `SET` has granted a lease, a script
/// follows it in the same round trip, and tests whether it sees that lease. It also reads the holder,
/// because a client that sends one command at a time may have no time for a third.
async fn set_on_own_client(
    route: &Route,
    claim: &Claim,
    shares_database: &ProbedCapability,
) -> Result<SetOutcome, NodeFault> {
    match shares_database.get() {
        Probe::Passed => return set_and_read(route, claim, false).await,
        Probe::Failed => return Ok(SetOutcome::Unclear),
        Probe::Untested | Probe::Running => {}
    }

    let read = scripts::HOLDERS.by_source(&[Keys::new(&claim.name).lease()]);
    let (set, seen) = tokio::join!(biased; route.execute(set_command(claim)), route.execute(read));
    match set? {
        Reply::Text(done) if done == b"OK" => {}
        Reply::Nil => {
            if let Ok(Reply::Array(holders)) = &seen
                && let [Reply::Text(holder)] = holders.as_slice()
            {
                return Ok(SetOutcome::Value(holder.clone()));
            }
            // The script has failed, or has not seen the key. Only a plain read names the holder.
            return Ok(
                match route
                    .execute(Command::new("GET").arg(claim.name.as_str()))
                    .await
                {
                    Ok(Reply::Text(holder)) => SetOutcome::Value(holder),
                    Err(fault) if fault.code().is_none() => return Err(fault),
                    _ => SetOutcome::Unclear,
                },
            );
        }
        reply => return Err(unexpected("SET", &reply)),
    }

    let is_seen = match seen {
        Ok(seen) => seen == Reply::Array(vec![Reply::Text(claim.token.as_str().into())]),
        // Where no script runs, none grants the lock again.
        Err(fault) if is_command_refusal(&fault) => true,
        Err(fault) => return Err(fault.perhaps_applied()),
    };
    shares_database.settle(is_seen);
    if is_seen {
        Ok(SetOutcome::Free)
    } else {
        Ok(SetOutcome::Unclear)
    }
}

/// Does what [`set_if_free`] does, with two commands. Only the first decides the result. If
/// `is_probe` is true, the second tests whether the server supports `SET NX GET`: the key exists by
/// then, so it must return a value.
async fn set_and_read(
    route: &Route,
    claim: &Claim,
    is_probe: bool,
) -> Result<SetOutcome, NodeFault> {
    let read = if is_probe {
        set_command(claim).arg("GET")
    } else {
        Command::new("GET").arg(claim.name.as_str())
    };
    let (set, read) = (route.execute(set_command(claim)), route.execute(read));
    let requests = pin!(async { tokio::join!(biased; set, read) });
    let (set, read) = match route.open_connection(&claim.name) {
        Some(connection) => connection.wire.in_one_write(requests).await,
        None => requests.await,
    };

    let works = match &read {
        Ok(Reply::Text(_)) => Some(true),
        Ok(_) => Some(false),
        Err(fault) => (fault.code() == Some("ERR")).then_some(false),
    };
    if is_probe
        && set.is_ok()
        && let Some(works) = works
    {
        route.capabilities(&claim.name, |capabilities| {
            capabilities.set_get.settle(works);
        });
    }

    match (set, read) {
        (Ok(Reply::Text(done)), _) if done == b"OK" => Ok(SetOutcome::Free),
        (Ok(Reply::Nil), Ok(Reply::Text(holder))) => Ok(SetOutcome::Value(holder)),
        (Ok(Reply::Nil), Err(fault)) if fault.code().is_none() => Err(fault),
        (Ok(Reply::Nil), _) => Ok(SetOutcome::Unclear),
        (Ok(reply), _) => Err(unexpected("SET", &reply)),
        // The second command may have set the lease.
        (Err(fault), read)
            if is_probe
                && !read
                    .as_ref()
                    .is_err_and(|fault| fault.applied() == Applied::No) =>
        {
            Err(fault.perhaps_applied())
        }
        (Err(fault), _) => Err(fault),
    }
}

#[inline(never)]
fn acquire_by_script<'a>(
    route: &'a Route,
    claim: &'a Claim,
) -> Cold<'a, Result<Acquired, NodeFault>> {
    Box::pin(async move {
        if let Some(search) = route.older_holder(claim)
            && let Some(holder) = search.await?
        {
            return Ok(Acquired::Taken(holder));
        }

        let keys = [Keys::new(&claim.name).lease()];
        let arguments = |command: Command| {
            let command = command
                .arg(claim.token.as_str())
                .number(claim.expiry.as_millis());
            with_record_flag(command, claim)
        };
        let reply = run_on_primary(route, &claim.name, &scripts::ACQUIRE, &keys, &arguments);

        match reply.await? {
            Reply::Nil => Ok(Acquired::Granted(None)),
            Reply::Array(holder) => Ok(Acquired::Taken(holder_with_time(&holder)?)),
            reply => Err(unexpected("the acquire script", &reply)),
        }
    })
}

/// Adds the last argument of `acquire.lua`.
fn with_record_flag(command: Command, claim: &Claim) -> Command {
    if claim.purpose == Purpose::Record {
        command.arg("record")
    } else {
        command
    }
}

/// Acquires the lease with a fence in a batch. Returns `None` if the request must be sent
/// individually.
async fn acquire_in_batch(
    route: &Route,
    claim: &Claim,
    proposal: Proposal,
) -> Result<Option<Acquired>, NodeFault> {
    // A batch grants only free names. A semaphore's capacity lease, which proposes the lowest fence,
    // usually exists already.
    if proposal.fence == Fence::MIN || !is_unsharded(route, &claim.name) {
        return Ok(None);
    }

    let batch = add_to_batch(route, &claim.name, Effect::Grants, |keys, arguments| {
        let lock_keys = Keys::new(&claim.name);
        let arguments = arguments
            .arg("f")
            .arg(claim.token.as_str())
            .number(claim.expiry.as_millis())
            .number(proposal.fence.as_u64())
            .number(millis(proposal.retention));
        let keys = keys.joined(&lock_keys.lease()).joined(&lock_keys.fence());
        (keys, arguments)
    });

    let Some(batch) = batch else { return Ok(None) };
    match batch.await? {
        Reply::Nil => Ok(None),
        Reply::Int(counter) => Ok(Some(Acquired::Granted(parse_fence(counter)))),
        Reply::Array(holder) => Ok(Some(Acquired::Taken(holder_with_time(&holder)?))),
        reply => Err(unexpected("the batch script", &reply)),
    }
}

async fn acquire_fenced(
    route: &Route,
    claim: &Claim,
    proposal: Proposal,
) -> Result<Acquired, NodeFault> {
    if let Some(acquired) = acquire_in_batch(route, claim, proposal).await? {
        return Ok(acquired);
    }

    preload(route, &claim.name, Preloaded::AcquireFenced);
    let keys = Keys::new(&claim.name);
    let keys = [keys.lease(), keys.fence()];
    let arguments = |command: Command| {
        command
            .arg(claim.token.as_str())
            .number(claim.expiry.as_millis())
            .number(proposal.fence.as_u64())
            .number(millis(proposal.retention))
    };
    let reply = run_on_primary(
        route,
        &claim.name,
        &scripts::ACQUIRE_FENCED,
        &keys,
        &arguments,
    );

    match reply.await? {
        Reply::Int(counter) => match parse_fence(counter) {
            fence @ Some(_) => Ok(Acquired::Granted(fence)),
            None => Err(unexpected(
                "the fenced acquire script",
                &Reply::Int(counter),
            )),
        },
        Reply::Array(holder) => Ok(Acquired::Taken(holder_with_time(&holder)?)),
        reply => Err(unexpected("the fenced acquire script", &reply)),
    }
}

/// Acquires the lease by a script that first checks the user's permissions for this lock.
pub(crate) async fn acquire_checked(
    route: &Route,
    hints: &Hints,
    claim: &Claim,
) -> Result<Acquired, NodeFault> {
    preload(route, &claim.name, Preloaded::AcquireChecked);
    let acquired = acquire_with_all_keys(route, claim, &scripts::ACQUIRE_CHECKED).await?;

    record_permitted(route, &claim.name);
    if !claim.token.is_shared() {
        hints.record_attempt(&claim.name, matches!(acquired, Acquired::Granted(_)));
    }
    Ok(acquired)
}

async fn acquire_with_all_keys(
    route: &Route,
    claim: &Claim,
    script: &'static Script,
) -> Result<Acquired, NodeFault> {
    if let Some(search) = route.older_holder(claim)
        && let Some(holder) = search.await?
    {
        return Ok(Acquired::Taken(holder));
    }

    let keys = Keys::new(&claim.name).all();
    let (fence, retention) = fence_arguments(claim.fence);
    let arguments = |command: Command| {
        let command = command
            .arg(claim.token.as_str())
            .number(claim.expiry.as_millis())
            .number(fence)
            .number(retention);
        if claim.token.is_shared() {
            command
        } else {
            with_record_flag(command.arg("exclusive"), claim)
        }
    };

    // The reply 0 means that the script must be called again.
    let mut repeated_calls = RepeatedCalls::default();
    let mut reply = run_on_primary(route, &claim.name, script, &keys, &arguments).await?;
    while reply == Reply::Int(0) {
        repeated_calls.pause().await;
        reply = run_on_primary(route, &claim.name, script, &keys, &arguments).await?;
    }

    match reply {
        Reply::Nil => Ok(Acquired::Granted(None)),
        Reply::Int(counter) => Ok(Acquired::Granted(parse_fence(counter))),
        Reply::Array(holder) => Ok(Acquired::Taken(holder_with_time(&holder)?)),
        reply if claim.token.is_shared() => Err(unexpected("the shared acquire script", &reply)),
        reply => Err(unexpected("the acquire script", &reply)),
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
