//! Releases a lease, and hands the lock over to the first waiter.
//!
//! Two fast paths serve a lock without waiters: the server's own compare-and-delete command, and a
//! batch. The release script handles every other case.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::batch::add_to_batch;
use super::compare_delete::{Remaining, compare_delete};
use super::eval::{evaluate, explain, run_on_primary, run_script};
use super::hints::Hints;
use super::queue::RepeatedCalls;
use crate::node::fault::Origin;
use crate::node::redis::connection::open::Preloaded;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::{is_denied, origin};
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replies::{holder_with_time, unexpected};
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Effect};
use crate::node::{Answer, NodeFault, Released, Succession};
use crate::protocol::{LockName, Token};

pub(crate) async fn release_lease(
    route: &Route,
    hints: &Hints,
    name: &LockName,
    token: &Token,
    succession: Succession,
) -> Result<Released, NodeFault> {
    if route.is_own_client() {
        route.first_attempts.record_release(name, token);
    }

    // The fast paths refuse a lock with waiters. Trying them would cost a round trip, and let
    // releases overtake each other.
    if token.is_shared() || hints.recently_queued.contains(name) {
        return release_by_script(route, name, token, succession).await;
    }

    // `Remaining` is the work left after the compare-and-delete fast path: nothing, only the
    // handover to the first waiter, or the whole release.
    match compare_delete(route, hints, name, token).await? {
        Remaining::Nothing => {}
        Remaining::HandOver => {
            // The lease is gone. If this fails, the first waiter finds the lock free at its next
            // request.
            _ = release_by_script(route, name, token, succession).await;
        }
        Remaining::Everything => {
            // "r" tells `batch.lua` that this request is a release. The script deletes the
            // lease only if the token matches and nobody is waiting.
            let add = |keys: Command, arguments: Command| {
                (
                    keys.arg(name.as_str()).joined(&Keys::new(name).queue()),
                    arguments.arg("r").arg(token.as_str()),
                )
            };
            let is_done = match add_to_batch(route, name, Effect::None, add) {
                Some(batch) => batch.await? == Reply::Int(RELEASED),
                None => false,
            };
            if !is_done {
                return release_by_script(route, name, token, succession).await;
            }
        }
    }

    Ok(Released::Released)
}

pub(crate) async fn release_by_script(
    route: &Route,
    name: &LockName,
    token: &Token,
    succession: Succession,
) -> Result<Released, NodeFault> {
    let keys = &Keys::new(name).all();
    let script = if token.is_shared() {
        // An unanswered request may be the attempt that this release undoes.
        if let Some(connection) = route.open_connection(name)
            && connection.wire.awaits_replies()
        {
            connection.preload(Preloaded::ReleaseShared);
        }
        &scripts::RELEASE_SHARED
    } else {
        &scripts::RELEASE
    };
    let arguments = |command| with_arguments(command, token, succession);

    let mut reply = if route.is_own_client() && !token.is_shared() {
        release_on_own_client(route, name, token, succession).await?
    } else {
        run_on_primary(route, name, script, keys, &arguments).await?
    };
    // One call removes a limited number of dead waiters. If more are left, the script adds
    // `UNFINISHED` to its reply and must be called again. Only the first call's reply, minus
    // `UNFINISHED`, shows whether the token held the lease.
    let mut first = None;
    let mut repeated_calls = RepeatedCalls::default();
    while let Reply::Int(unfinished @ UNFINISHED..) = reply {
        // Boxed, to keep the future small for the usual release.
        Box::pin(repeated_calls.pause()).await;
        first.get_or_insert(Reply::Int(unfinished - UNFINISHED));
        let further = Box::pin(run_script(route, name, script, keys, &arguments)).await;
        reply = further.map_err(NodeFault::perhaps_applied)?;
    }

    let reply = first
        .filter(|first| *first != Reply::Int(NOT_HELD))
        .unwrap_or(reply);
    match reply {
        Reply::Int(LEFT_QUEUE) => Ok(Released::Left),
        Reply::Int(RELEASED) => Ok(Released::Released),
        Reply::Int(NOT_HELD) => Ok(Released::NotHeld),
        Reply::Array(holder) => Ok(Released::HeldByAnother(holder_with_time(&holder)?)),
        reply => Err(unexpected("the release script", &reply)),
    }
}

/// Runs the release script, and returns its reply. If the server denies it, only deletes the lease.
///
/// redsync does not know the user of a program's own client, so it has checked no permissions before the
/// grant. A user that was set up for another library may have access to no other key than the lease.
#[inline(never)]
fn release_on_own_client<'a>(
    route: &'a Route,
    name: &'a LockName,
    token: &'a Token,
    succession: Succession,
) -> Answer<'a, Reply> {
    Box::pin(async move {
        let keys = Keys::new(name).all();
        let arguments = |command| with_arguments(command, token, succession);
        let fault = match evaluate(route, name, &scripts::RELEASE, &keys, &arguments).await {
            Err(fault) => fault,
            reply => return reply,
        };

        if is_denied(&fault) {
            let delete = route
                .ledger(name)
                .await?
                .call(&scripts::DELETE, &keys[..1], true);
            // A script that is denied midway may have ended the lease itself.
            let has_run = origin(&fault) != Origin::Command;
            match route.execute(delete.arg(token.as_str())).await {
                Ok(Reply::Int(1)) => return Ok(Reply::Int(RELEASED)),
                Ok(Reply::Int(0)) if !has_run => return Ok(Reply::Int(NOT_HELD)),
                Ok(_) | Err(_) => {}
            }
        }
        Err(explain(route, name, &scripts::RELEASE, &keys, fault).await)
    })
}

/// See [`Node::recall`](crate::node::Node::recall).
pub(crate) fn recall(
    route: &Route,
    name: &LockName,
    token: &Token,
    succession: Succession,
    age: Duration,
) {
    let Some(connection) = route.silent_connection(name, age) else {
        return;
    };

    // Few packets arrive from a client that has exited, so the short call by hash comes first. The
    // handshake has loaded this script, which also releases readers. But the server may have lost it,
    // and nobody would follow NOSCRIPT up. So the source follows, once for each connection.
    let keys = Keys::new(name).all();
    let send = |by_source| {
        let call = connection
            .capabilities
            .ledger
            .call(&scripts::RELEASE, &keys, by_source);
        let release = with_arguments(call, token, succession);
        drop(connection.wire.send(&release));
    };
    let needs_source = connection.capabilities.needs_sources;
    if !needs_source {
        send(false);
    }
    if needs_source || !connection.has_recalled.swap(true, Relaxed) {
        send(true);
    }
}

#[inline]
fn with_arguments(call: Command, token: &Token, succession: Succession) -> Command {
    let call = call.arg(token.as_str());
    match succession {
        Succession::HandOver => call,
        Succession::Barging => call.arg("barging"),
    }
}

/// The replies of the release script.
const NOT_HELD: i64 = 0;
const RELEASED: i64 = 1;
const LEFT_QUEUE: i64 = 2;

/// The release script adds this to its reply if more dead waiters are left.
const UNFINISHED: i64 = 10;
