//! Batches requests. On a busy connection, one call of `batch.lua` serves the requests of many
//! callers. This file decides when a request may join a batch. `wire::requests` collects the batch,
//! and distributes its replies.
//!
//! SAFETY RULE (protocol §5): a proxy sends a script to the shard of its first key, and may forward
//! HELLO and INFO unchanged. A batch would then grant locks that are held on another shard. So a
//! batch grants nothing until the server has proved that it is not sharded. Extensions and releases
//! need no proof: on a wrong shard they find no lease, and their callers repeat them individually.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::clock::node::NodeClock;
use crate::node::fault::is_transient;
use crate::node::overdue::Overdue;
use crate::node::redis::connection::capabilities::Probe;
use crate::node::redis::connection::data_loss::epoch::PrimaryEpoch;
use crate::node::redis::connection::exchange::{Exchange, Executing};
use crate::node::redis::connection::open::{Connection, Preloaded};
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Effect, FEW_CALLERS, Value};
use crate::node::watch::PUT_BACK_TIME;
use crate::protocol::LockName;
use crate::runtime::cold;

/// Adds a request for the lock `name` to a batch, which costs the server less than one script per
/// request. `add` appends its keys and arguments in the format of `batch.lua`. If this returns
/// `None`, or the reply is nil, the caller must send the request individually.
pub(crate) fn add_to_batch<'a>(
    route: &'a Route,
    name: &LockName,
    effect: Effect,
    add: impl FnOnce(Command, Command) -> (Command, Command),
) -> Option<Executing<'a>> {
    let (server, connection) = connection_for_batch(route, effect)?;
    if !connection.has_preloaded(Preloaded::Batch) {
        if !connection.wire.is_busy() {
            return None;
        }
        connection.preload(Preloaded::Batch);
    }

    Overdue::check_send().ok()?;
    let (ledger, needs_sources) = (
        connection.capabilities.ledger,
        connection.capabilities.needs_sources,
    );
    let begin = |is_uncached| ledger.begin_batch(is_uncached || needs_sources);
    let epoch = connection.epoch.as_ref().filter(|_| effect != Effect::None);
    let sent = epoch.map(|_| NodeClock::now());
    let read_recorder = epoch.map(PrimaryEpoch::read_command);
    let (reply, marker) =
        connection
            .wire
            .send_in_batch(name.as_str(), begin, add, read_recorder)?;

    Some(match marker.zip(sent) {
        Some((marker, sent)) => server.await_batch_with_marker(connection, [reply, marker], sent),
        None => Executing::Direct(Exchange::sent(&server.shared, connection, reply)),
    })
}

/// Returns the connection, if a request with `effect` may join a batch there. The only check that can
/// follow a batch is the read of the marker.
#[inline]
fn connection_for_batch(
    route: &Route,
    effect: Effect,
) -> Option<(&ReconnectingConnection, Arc<Connection>)> {
    let (server, connection) = route.plain_connection()?;
    let may_join = effect == Effect::None
        || !connection.checks_grants()
        || (connection.wire.is_busy() && server.may_batch_with_marker(&connection));
    may_join.then_some((server, connection))
}

/// Returns true if the server has proved that it stores all keys. Starts that proof when the
/// connection is first busy enough for batches. The first few calls do not count, because the
/// client's own permission check looks like many callers.
pub(crate) fn is_unsharded(route: &Route, name: &LockName) -> bool {
    match route.capabilities(name, |capabilities| capabilities.unsharded.probe.get()) {
        Probe::Untested => {}
        probe => return probe == Probe::Passed,
    }

    if let Some((_, connection)) = connection_for_batch(route, Effect::Grants)
        && connection
            .capabilities
            .unsharded
            .fallbacks
            .fetch_add(1, Relaxed)
            >= FEW_CALLERS
        && connection.wire.is_busy()
    {
        prove_unsharded(route, &connection, name);
    }

    false
}

/// As [`is_unsharded`], but waits a moment for a proof that is under way. After a restart, all holders come at
/// once, and on a new connection.
pub(crate) async fn await_proof(route: &Route, name: &LockName) -> bool {
    let is_running = || route.capabilities(name, |it| it.unsharded.probe.get()) == Probe::Running;
    let mut pause = PUT_BACK_TIME / 512;
    while !is_unsharded(route, name) && is_running() && pause < PUT_BACK_TIME / 8 {
        tokio::time::sleep(pause).await;
        pause *= 2;
    }
    is_unsharded(route, name)
}

/// Starts the proof that the server stores all keys, unless it has been started before.
///
/// One script sets keys in many slots, and one `DEL` per key deletes them. Behind a sharding proxy,
/// some of these `DEL`s go to another shard and find nothing.
pub(crate) fn prove_unsharded(route: &Route, connection: &Arc<Connection>, name: &LockName) {
    if !connection.capabilities.unsharded.probe.begin() {
        return;
    }

    let keys = keys::spread(name, PROOF_KEYS);
    let delete = |key: &String| Command::new("DEL").arg(key);
    // Each denied key enters the ACL log, so a named user tries one first.
    let first = route
        .account()
        .names_a_user()
        .then(|| connection.wire.send(&delete(&keys[0])));
    let send = move |connection: &Connection| {
        let parts: Vec<_> = keys.iter().map(|key| [key.as_str(), "", ""]).collect();
        let written = connection.wire.send(&scripts::SPREAD.by_source(&parts));
        let deleted = keys.iter().map(|key| connection.wire.send(&delete(key)));
        (written, deleted.collect::<Vec<_>>())
    };

    let weak = Arc::downgrade(connection);
    cold::spawn_in(&connection.runtime, async move {
        let mut is_undecided = false;
        let mut read = |reply| {
            is_undecided |= matches!(&reply, Ok(Value::Error(error)) if is_transient(error.code()));
            reply
        };

        let mut has_all = match first {
            Some(reply) => matches!(read(reply.await), Ok(Value::Int(_))),
            None => true,
        };
        let sent = weak
            .upgrade()
            .filter(|_| has_all)
            .map(|connection| send(&connection));
        if let Some((written, deleted)) = sent {
            _ = read(written.await);
            for reply in deleted {
                has_all &= matches!(read(reply.await), Ok(Value::Int(1)));
            }
        }

        if is_undecided {
            tokio::time::sleep(PROOF_RETRY_DELAY).await;
        }
        match weak.upgrade() {
            Some(connection) if is_undecided => connection.capabilities.unsharded.probe.reopen(),
            Some(connection) => connection.capabilities.unsharded.probe.settle(has_all),
            None => {}
        }
    });
}

/// How many keys the proof uses. With two shards, the chance that all are on one is 2⁻³¹.
const PROOF_KEYS: usize = 32;

/// After a transient refusal, the proof is not repeated for this long.
const PROOF_RETRY_DELAY: Duration = Duration::from_secs(1);
