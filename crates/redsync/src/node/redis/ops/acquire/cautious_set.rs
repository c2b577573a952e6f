//! Sets a lease on a server that is not known to support `SET NX GET`.
//!
//! The client sends `SET NX`, and a second command in the same round trip to read the holder. The first
//! request on a connection also uses that command as a probe, so that later requests need only one.
//!
//! Some servers run scripts in database 0, whichever one the client has selected. `SET` is unsafe
//! there, so this file also detects them behind the program's own client.

use std::pin::pin;

use super::set::{SetOutcome, set_command, set_for_millis};
use crate::node::redis::connection::capabilities::{Probe, ProbedCapability};
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::is_command_refusal;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::replies::unexpected;
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::node::{Applied, Claim, NodeFault};

/// Does what [`set_and_read`] does, unless the server may run scripts in another database.
///
/// SAFETY RULE (protocol §5): a script would not see the lease that `SET` wrote, and would grant the
/// lock again. So the acquire script decides on such a server.
pub(super) async fn set_cautiously(
    route: &Route,
    claim: &Claim,
    is_probe: bool,
) -> Result<SetOutcome, NodeFault> {
    if let Some(shares_database) = route.own_client_shares_database() {
        return set_on_own_client(route, claim, shares_database).await;
    }

    set_and_read(route, claim, is_probe).await
}

/// Does what `set::set_if_free` does, with two commands. Only the first decides the result. If
/// `is_probe` is true, the second tests whether the server supports `SET NX GET`: the key exists by
/// then, so it must return a value.
async fn set_and_read(
    route: &Route,
    claim: &Claim,
    is_probe: bool,
) -> Result<SetOutcome, NodeFault> {
    let read = if is_probe {
        // If a release comes between the two commands, this one writes a lease that nobody ends.
        set_for_millis(claim, 1).arg("GET")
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

    let read = Ledger::Unneeded.call(&scripts::HOLDERS, &[Keys::new(&claim.name).lease()], true);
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
    } else if route.first_attempts.is_released(claim) {
        // The release may have ended the lease. The acquire script would then grant one that nobody ends.
        Err(NodeFault::nonsense(
            "the lock was released during its attempt",
        ))
    } else {
        Ok(SetOutcome::Unclear)
    }
}
