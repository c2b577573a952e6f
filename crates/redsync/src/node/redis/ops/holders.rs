//! Reads the holders of a semaphore's slots, by `holders.lua`.
//!
//! Behind a proxy, the slots may be on several shards, and the script would report some as free. So
//! it needs a cluster, or a proof that one server has them all. That proof only reads, because a
//! dashboard that counts permits may have no right to write.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::eval::evaluate;
use crate::node::fault::is_transient;
use crate::node::redis::connection::capabilities::{Capabilities, DeferredProbe, Probe};
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::replies::unexpected;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::route::Route;
use crate::node::redis::wire::{Command, Value};
use crate::node::{Answer, Holder, NodeFault, TimeLeft};
use crate::protocol::{LockName, RequestTimeout};
use crate::runtime::cold;
use crate::sync::join_all;

pub(crate) fn read_holders<'a>(
    route: &'a Route,
    names: &'a [LockName],
) -> Option<Answer<'a, Vec<Option<Holder>>>> {
    let connection = route.open_connection(names.first()?)?;
    let capabilities = &connection.capabilities;

    // The proof begins once reading slots one by one would cost more than it does.
    let DeferredProbe { probe, fallbacks } = &capabilities.keeps_hash_tags;
    let is_proof_due = probe.get() == Probe::Untested
        && fallbacks.load(Ordering::Relaxed) + names.len() > PROOF_KEYS;
    if !reaches_all(capabilities) && !is_proof_due {
        fallbacks.fetch_add(names.len(), Ordering::Relaxed);
        return None;
    }
    Some(Box::pin(run_holders_script(route, connection, names)))
}

/// Returns keys with different hash tags, which expose any sharding. A named user's keys keep the
/// tag of `slot`, because each denied key would enter the ACL log.
fn proof_keys(route: &Route, slot: &LockName) -> Vec<String> {
    if route.account().names_a_user() {
        return (0..PROOF_KEYS)
            .map(|number| format!("{slot}{number}"))
            .collect();
    }
    keys::spread(slot, PROOF_KEYS)
}

/// Reads all holders in one call. Fails unless the server proves in time that it has all keys, and
/// while a cluster's hash slot migrates.
async fn run_holders_script(
    route: &Route,
    connection: Arc<Connection>,
    names: &[LockName],
) -> Result<Vec<Option<Holder>>, NodeFault> {
    if !reaches_all(&connection.capabilities)
        && connection.capabilities.keeps_hash_tags.probe.begin()
    {
        let proof = test_hash_tags(&connection, &proof_keys(route, &names[0]));
        // The caller's timeout must leave time to read the slots one by one.
        _ = tokio::time::timeout(
            RequestTimeout::LEAST,
            cold::spawn_in(&connection.runtime, proof),
        )
        .await;
    }
    if !reaches_all(&connection.capabilities) {
        return Err(NodeFault::nonsense("the server may be sharded"));
    }

    let keys: Vec<_> = names.iter().map(|name| Keys::new(name).lease()).collect();
    let holder = |reply| match reply {
        Reply::Text(token) => Ok(Some(Holder::from_bytes(&token, TimeLeft::Unknown))),
        Reply::Nil => Ok(None),
        reply => Err(unexpected("the holders script", &reply)),
    };
    let reply = evaluate(
        route,
        &names[0],
        &scripts::HOLDERS,
        &keys,
        &Command::failing_while_slot_moves,
    );
    match reply.await? {
        Reply::Array(holders) => holders.into_iter().map(holder).collect(),
        reply => Err(unexpected("the holders script", &reply)),
    }
}

/// Asks for the run id behind each of `keys`. The future records whether all lead to one server.
fn test_hash_tags(
    connection: &Arc<Connection>,
    keys: &[String],
) -> impl Future<Output = ()> + use<> {
    let ask = |key: &String| {
        connection
            .wire
            .send(&scripts::RUN_ID.by_source(&[[key, "", ""]]))
    };
    let replies: Vec<_> = keys.iter().map(ask).collect();
    let connection = Arc::downgrade(connection);

    async move {
        let run_ids = join_all(replies).await;
        let Some(connection) = connection.upgrade() else {
            return;
        };

        let DeferredProbe { probe, fallbacks } = &connection.capabilities.keeps_hash_tags;
        if run_ids
            .iter()
            .any(|reply| matches!(reply, Ok(Value::Error(error)) if is_transient(error.code())))
        {
            fallbacks.store(0, Ordering::Relaxed);
            return probe.reopen();
        }
        let is_same =
            |pair: &[_]| matches!(pair, [Ok(Value::Text(a)), Ok(Value::Text(b))] if a == b);
        probe.settle(run_ids.windows(2).all(is_same));
    }
}

/// Returns true if one script reaches all keys that share a hash tag.
fn reaches_all(capabilities: &Capabilities) -> bool {
    (capabilities.is_genuine && capabilities.is_cluster)
        || capabilities.unsharded.probe.get() == Probe::Passed
        || capabilities.keeps_hash_tags.probe.get() == Probe::Passed
}

/// If a proxy spreads these keys over two shards, the chance that all are on one is 2⁻³¹.
const PROOF_KEYS: usize = 32;
