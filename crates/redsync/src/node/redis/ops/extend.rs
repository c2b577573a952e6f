//! Extends leases, by a script. On a busy connection, an extension first tries to join a batch; see
//! `batch`.

use super::batch::{add_to_batch, await_proof};
use super::eval::{preload, run_on_primary};
use crate::node::redis::connection::open::Preloaded;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::replies::{
    fence_arguments, holder_with_time, parse_fence, unexpected,
};
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Effect};
use crate::node::{Claim, Extended, IfFree, NodeFault, Purpose, Remedy};
use crate::protocol::server::DataLoss;

pub(crate) async fn extend_lease(
    route: &Route,
    claim: &Claim,
    if_free: IfFree,
) -> Result<Extended, NodeFault> {
    if let Some(extended) = extend_in_batch(route, claim, if_free).await? {
        return Ok(extended);
    }
    // Boxed, because after a pause thousands of renewals wait for their batches.
    Box::pin(extend_alone(route, claim, if_free)).await
}

async fn extend_alone(
    route: &Route,
    claim: &Claim,
    if_free: IfFree,
) -> Result<Extended, NodeFault> {
    let mode = match claim.purpose {
        Purpose::PutBack(DataLoss::Flush) => PUT_BACK_AFTER_FLUSH,
        Purpose::PutBack(_) => PUT_BACK,
        _ if if_free == IfFree::Retake => RETAKE,
        _ => LEAVE,
    };
    let (fence, retention) = fence_arguments(claim.fence);
    let arguments = |command: Command| {
        let command = command
            .arg(claim.token.as_str())
            .number(claim.expiry.as_millis())
            .arg(mode)
            .number(fence)
            .number(retention);
        if claim.purpose.keeps_later_end() {
            command.arg("at least")
        } else {
            command
        }
    };

    let keys = Keys::new(&claim.name);
    let exclusive = [keys.lease(), keys.fence()];
    let shared = [keys.lease(), keys.readers(), keys.fence()];
    // Only the keys in use are declared: while a slot migrates, a cluster refuses a request if one
    // of its keys does not exist.
    let (script, keys) = match (claim.token.is_shared(), fence) {
        (false, 0) => (&scripts::EXTEND, &exclusive[..1]),
        (false, _) => (&scripts::EXTEND, &exclusive[..]),
        (true, 0) => (&scripts::EXTEND_SHARED, &shared[..2]),
        (true, _) => (&scripts::EXTEND_SHARED, &shared[..]),
    };

    let preloaded = match claim.token.is_shared() {
        true => Preloaded::ExtendShared,
        false => Preloaded::Extend,
    };
    preload(route, &claim.name, preloaded);

    let name = &claim.name;
    let unless_moving = |command| arguments(command).failing_while_slot_moves();
    let run_unless_moving =
        |keys| Box::pin(run_on_primary(route, name, script, keys, &unless_moving));
    let is_moving = |fault: &NodeFault| fault.code() == Some("TRYAGAIN");

    // With the queue's keys, the script tells the first waiter when a hold ends.
    let with_queue = Keys::new(name).all();
    if claim.purpose == Purpose::Hold {
        match run_unless_moving(&with_queue).await {
            // The hold does not depend on those keys.
            Err(fault) if is_moving(&fault) || fault.remedy() == Some(Remedy::Access) => {}
            reply => return parse_extended(reply?, fence),
        }
    }

    let reply = if route.has_shards() && route.known_ledger(name).is_some_and(Ledger::is_kept) {
        match run_unless_moving(keys).await {
            // The lease and the ledger may be on two members for as long as their slot moves. The
            // holder must not lose its lock for that, so the ledger waits for a later renewal.
            Err(fault) if is_moving(&fault) => {
                let without_ledger = Ledger::Unneeded.call(script, keys, true);
                route.execute(arguments(without_ledger)).await?
            }
            reply => reply?,
        }
    } else {
        run_on_primary(route, name, script, keys, &arguments).await?
    };
    parse_extended(reply, fence)
}

fn parse_extended(reply: Reply, fence: u64) -> Result<Extended, NodeFault> {
    Ok(match reply {
        Reply::Int(2) => Extended::Retaken,
        Reply::Int(1) => Extended::Extended(None),
        // Minus the counter of fences.
        Reply::Int(counter @ ..0) if fence > 0 => {
            Extended::Extended(parse_fence(counter.saturating_neg()))
        }
        Reply::Int(0) => Extended::NotHeld,
        Reply::Array(holder) => Extended::HeldByAnother(holder_with_time(&holder)?),
        reply => return Err(unexpected("the extend script", &reply)),
    })
}

/// Extends the lease in a batch. Returns `None` if the request must be sent individually.
async fn extend_in_batch(
    route: &Route,
    claim: &Claim,
    if_free: IfFree,
) -> Result<Option<Extended>, NodeFault> {
    let may_batch = match claim.purpose {
        _ if claim.token.is_shared() => false,
        Purpose::Work => if_free == IfFree::Leave,
        // A new connection must first prove that its server is not sharded.
        Purpose::PutBack(_) => Box::pin(await_proof(route, &claim.name)).await,
        _ => false,
    };
    // An extension that a batch cannot serve takes another round trip. With the read of the marker, that
    // may be too much for a distant server, and the holder would lose its lock.
    if !may_batch || route.may_fail_over() {
        return Ok(None);
    }

    let (fence, retention) = fence_arguments(claim.fence);
    let batch = add_to_batch(route, &claim.name, Effect::Grants, |keys, arguments| {
        let lock_keys = Keys::new(&claim.name);
        let keys = keys.joined(&lock_keys.lease());
        let kind = match (claim.purpose, fence) {
            (Purpose::PutBack(_), 0) => BATCHED_PUT_BACK,
            (Purpose::PutBack(_), _) => BATCHED_FENCED_PUT_BACK,
            (_, 0) => BATCHED_RENEWAL,
            _ => BATCHED_FENCED_RENEWAL,
        };
        let arguments = arguments
            .arg(kind)
            .arg(claim.token.as_str())
            .number(claim.expiry.as_millis());
        if fence == 0 {
            return (keys, arguments);
        }

        let keys = keys.joined(&lock_keys.fence());
        (keys, arguments.number(fence).number(retention))
    });

    let Some(batch) = batch else { return Ok(None) };
    Ok(match batch.await? {
        Reply::Int(2) => Some(Extended::Retaken),
        Reply::Int(1) => Some(Extended::Extended(None)),
        Reply::Int(counter) if fence > 0 => {
            Some(Extended::Extended(parse_fence(counter.saturating_neg())))
        }
        _ => None,
    })
}

/// Returns the command that extends a lease, without a fence and on any connection.
pub(crate) fn plain_extension(claim: &Claim, ledger: Ledger) -> Command {
    let keys = Keys::new(&claim.name);
    let script = if claim.token.is_shared() {
        ledger.call(
            &scripts::EXTEND_SHARED,
            &[keys.lease(), keys.readers()],
            true,
        )
    } else {
        ledger.call(&scripts::EXTEND, &[keys.lease()], true)
    };

    // The zeros mean no fence, and no retention.
    script
        .arg(claim.token.as_str())
        .number(claim.expiry.as_millis())
        .arg(LEAVE)
        .number(0)
        .number(0)
}

// What `extend.lua` does with a free lock.
const LEAVE: &str = "0";
const RETAKE: &str = "1";
const PUT_BACK: &str = "2";
const PUT_BACK_AFTER_FLUSH: &str = "3";

// The kinds of request in `batch.lua`.
const BATCHED_RENEWAL: &str = "e";
const BATCHED_FENCED_RENEWAL: &str = "x";
const BATCHED_PUT_BACK: &str = "b";
const BATCHED_FENCED_PUT_BACK: &str = "p";
