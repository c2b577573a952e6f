//! Checks the user's permissions before a grant, so that the node can release the lease again.
//!
//! A user may be allowed to set a key and not to delete it. So for a user that the URL names, each
//! prefix of lock names, such as `orders:` for `orders:42`, is checked in one of three ways:
//!
//! 1. The client tries all commands and keys that a lock needs, which costs a round trip. If the
//!    server denies something later, the same check finds the missing permissions.
//! 2. Once that has passed, the script that grants the lease checks a new name.
//! 3. If new names keep coming, the client learns which patterns of names the server permits. A name
//!    that matches one needs no check, and takes the default user's fast paths.

use std::sync::Arc;

use super::batch::prove_unsharded;
use crate::node::redis::config::acl;
use crate::node::redis::config::lookups::Lookups;
use crate::node::redis::connection::capabilities::{PermittedNames, Probe};
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::{is_denied, is_denied_command, is_denied_without_reason};
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::route::checked_prefixes::CheckedPrefixes;
use crate::node::redis::wire::{Command, Value};
use crate::node::{Applied, CONNECT_TIMEOUT, NodeFault, Remedy};
use crate::protocol::{LockName, Pattern};
use crate::runtime::cold;
use crate::runtime::cold::Cold;
use crate::sync::join_all;

/// Something that an ACL rule permits.
pub(crate) enum Permission {
    /// A command, in lower case.
    Command(String),
    Key(String),
}

/// Returns true if the user's permissions for `name` have to be checked before a grant.
pub(crate) fn needs_permission_check(route: &Route, name: &LockName) -> bool {
    route.account().names_a_user()
        && !route.permitted.lock().contains(name)
        && !matches_permitted_pattern(route, name)
}

fn matches_permitted_pattern(route: &Route, name: &LockName) -> bool {
    route.capabilities(name, |capabilities| {
        let names = capabilities.permitted_names.lock();
        let patterns = &names.patterns[usize::from(name.has_hash_tag())];
        patterns
            .iter()
            .any(|pattern| pattern.matches(name.as_str()))
    })
}

/// Returns true if the granting script can do the check. It covers only the release, so a full
/// check must have passed. A cluster would refuse its keys while their slot moves.
pub(crate) fn can_check_in_grant(route: &Route) -> bool {
    route.is_standalone() && !route.permitted.lock().is_empty()
}

/// Fails if the user lacks a permission that the lock needs.
///
/// Cancel safe: it changes nothing on the server.
pub(crate) async fn check_permissions(route: &Route, name: &LockName) -> Result<(), NodeFault> {
    let missing = all_missing(route, name).await?;
    if !missing.is_empty() {
        return Err(permission_fault(route, name, &missing));
    }

    record_permitted(route, name);
    Ok(())
}

/// Records that `name` has passed a check.
pub(crate) fn record_permitted(route: &Route, name: &LockName) {
    if let Some(connection) = route.open_connection(name)
        && !matches_permitted_pattern(route, name)
    {
        learn_pattern(route, &connection, name);
    }

    route.permitted.lock().insert(name);
}

/// Asks the server in the background for a pattern that covers `name`, if that is worthwhile.
fn learn_pattern(route: &Route, connection: &Arc<Connection>, name: &LockName) {
    let capabilities = &connection.capabilities;
    let is_tagged = name.has_hash_tag();
    let enough = if capabilities.is_cluster {
        CHECKS_IN_CLUSTER
    } else {
        CHECKS
    };

    let mut names = capabilities.permitted_names.lock();
    names.checks += 1;
    let is_due = names.checks >= enough && !names.is_querying && names.queries < MAX_QUERIES;
    if !is_due || !capabilities.is_genuine || name.as_str().len() > MAX_LEARNED_BYTES {
        return;
    }

    // Behind a proxy, another shard may have other rules.
    if !capabilities.is_cluster && capabilities.unsharded.probe.get() != Probe::Passed {
        // The keys of the proof resemble only a name without a tag.
        if !is_tagged {
            drop(names);
            prove_unsharded(route, connection, name);
        }
        return;
    }
    names.queries += 1;
    names.is_querying = true;
    drop(names);

    let [lease, [opening, _, queue], [.., fence], [.., readers]] = Keys::new(name).all();
    let query = scripts::PERMITTED_NAMES.by_source(&[lease]);
    let reply = connection
        .wire
        .send(&query.arg(opening).arg(queue).arg(fence).arg(readers));

    let weak = Arc::downgrade(connection);
    cold::spawn_in(&connection.runtime, async move {
        let reply = reply.await;
        let Some(connection) = weak.upgrade() else {
            return;
        };

        let mut names = connection.capabilities.permitted_names.lock();
        names.is_querying = false;
        match reply {
            Ok(Value::Text(text)) => {
                let pattern = String::from_utf8(text)
                    .ok()
                    .and_then(|text| Pattern::new(text).ok());
                names.patterns[usize::from(is_tagged)].extend(pattern);
            }
            Ok(Value::Nil) => names.queries = MAX_QUERIES,
            _ => {}
        }
    });
}

/// Returns `fault`, or if the server denied something, a fault that names the missing permissions.
#[inline(never)]
pub(crate) fn with_missing_permissions<'a>(
    route: &'a Route,
    name: &'a LockName,
    fault: NodeFault,
) -> Cold<'a, NodeFault> {
    Box::pin(async move {
        if !is_denied(&fault) {
            return fault;
        }

        *route.permitted.lock() = CheckedPrefixes::default();
        if matches_permitted_pattern(route, name) {
            route.capabilities(name, |capabilities| {
                *capabilities.permitted_names.lock() = PermittedNames::default();
            });
        }

        match all_missing(route, name).await {
            Ok(missing) if !missing.is_empty() => {
                let denied = permission_fault(route, name, &missing);
                if fault.applied() == Applied::Unknown {
                    denied.perhaps_applied()
                } else {
                    denied
                }
            }
            _ => fault,
        }
    })
}

/// Returns the permissions for the lock `name` that the user lacks.
async fn all_missing(route: &Route, name: &LockName) -> Result<Vec<Permission>, NodeFault> {
    // Connects first, or a denied handshake would be mistaken for the reply to each probe.
    route.connection(name).await?;

    let (missing, by_key) =
        tokio::join!(biased; missing_permissions(route, name), missing_by_key(route, name));
    // The first list is more precise: it tells a missing command from a missing key.
    let missing = missing?;
    if missing.is_empty() {
        by_key
    } else {
        Ok(missing)
    }
}

/// Returns the commands and keys that the user may not combine, because of selectors or read-only
/// key patterns.
async fn missing_by_key(route: &Route, name: &LockName) -> Result<Vec<Permission>, NodeFault> {
    let [lease, queue, fence, readers] = Keys::new(name).all();
    let query = scripts::DENIALS.by_source(&[lease]);
    let denials = match route
        .execute(query.joined(&queue).joined(&fence).joined(&readers))
        .await
    {
        Ok(Reply::Array(denials)) => denials,
        Err(fault) if fault.code().is_none() || fault.is_transient() => return Err(fault),
        Err(fault) if is_denied(&fault) => {
            return Ok(vec![
                Permission::Command("eval".to_owned()),
                Permission::Key(lease.concat()),
            ]);
        }
        _ => Vec::new(),
    };

    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let pairs = denials.chunks(2).filter_map(|denial| match denial {
        [Reply::Text(verb), Reply::Text(key)] if verb.iter().all(u8::is_ascii_lowercase) => {
            Some([Permission::Command(text(verb)), Permission::Key(text(key))])
        }
        _ => None,
    });
    Ok(pairs.flatten().collect())
}

/// Returns the commands, and the keys of the lock `name`, that the user may not use at all.
pub(crate) async fn missing_permissions(
    route: &Route,
    name: &LockName,
) -> Result<Vec<Permission>, NodeFault> {
    let keys = Keys::new(name);
    let server = route.server(name).await?;

    // Each command is tried on a key that does not exist, so it has no effect. Then each of the
    // lock's keys is accessed without changing it.
    let none = keys.none();
    let commands = PROBES.iter().map(|(verb, arguments)| {
        arguments
            .iter()
            .fold(Command::new(verb).joined(&none), Command::arg)
    });
    let commands = commands.chain([
        scripts::PROBE.by_source(&[none]),
        scripts::PROBE.by_hash(&[none]),
    ]);
    let commands = commands.map(|command| (None, command));
    let reads =
        [keys.lease(), keys.fence()].map(|key| (Some(key), Command::new("PTTL").joined(&key)));
    let writes = [keys.queue(), keys.readers()]
        .map(|key| (Some(key), Command::new("ZREM").joined(&key).arg("")));

    let tried = commands.chain(reads).chain(writes).map(|(key, command)| {
        let verb =
            String::from_utf8_lossy(command.parts().next().unwrap_or_default()).to_lowercase();
        let reply = match &server {
            Some(server) => server.execute(command),
            None => route.execute(command),
        };

        async move {
            let denial = match reply.await {
                Err(fault) if is_denied(&fault) => Some(fault),
                // The connection or the login failed, which says nothing about permissions.
                Err(fault) if fault.code().is_none() || fault.remedy() == Some(Remedy::Access) => {
                    return Err(fault);
                }
                _ => None,
            };
            Ok(ProbeResult {
                verb,
                key: key.map(|key| key.concat()),
                denial,
            })
        }
    });

    let tried: Vec<_> = tried.collect();
    let results: Result<Vec<_>, _> = join_all(tried).await.into_iter().collect();
    Ok(missing_in(&results?))
}

/// Returns the fault that names the ACL rules to add.
fn permission_fault(route: &Route, name: &LockName, missing: &[Permission]) -> NodeFault {
    // One wildcard rule covers all of the lock's keys other than the lease.
    let queue = Keys::new(name).queue().concat();
    let shared_prefix = queue.trim_suffix("line");

    let mut rules: Vec<String> = Vec::new();
    for permission in missing {
        let rule = match permission {
            Permission::Key(key) if key.starts_with(shared_prefix) => {
                format!("~{}*", acl::key_pattern(shared_prefix))
            }
            Permission::Key(key) => format!("~{}", acl::key_pattern(key)),
            Permission::Command(verb) => format!("+{verb}"),
        };
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }

    let rules = rules.join(" ");
    let (user, subject) = (route.account().acl_user(), route.account().subject());
    let message = format!("{subject} lacks permissions to take and release this lock (NOPERM)");
    let fault = NodeFault::refused("NOPERM", message)
        .with_fix(format!("add: ACL SETUSER {user} {rules}"))
        .with_remedy(Remedy::Access)
        .with_acl_command(true);

    // Each member of a cluster has its own rules.
    route.name_server(name, fault)
}

/// Connects to the server that keeps the lock `name`, and checks the user's permissions for it.
pub(crate) async fn connect(route: &Route, name: Option<&LockName>) -> Result<(), NodeFault> {
    route.connect(name).await?;
    if let Some(name) = name
        && needs_permission_check(route, name)
    {
        // If this fails, the request checks again and reports it.
        Lookups::default()
            .timeout(CONNECT_TIMEOUT, check_permissions(route, name))
            .await;
    }
    Ok(())
}

/// The outcome of one command of the check.
struct ProbeResult {
    verb: String,
    /// The lock's key that it has tested. `None` if it has tested the command.
    key: Option<String>,
    denial: Option<NodeFault>,
}

/// Returns the permissions whose lack explains the denials in `results`.
fn missing_in(results: &[ProbeResult]) -> Vec<Permission> {
    // If the user may write the commands' key, a denial without a reason is about the command.
    let writes_key = results
        .iter()
        .any(|it| it.key.is_none() && it.denial.is_none() && ["set", "del"].contains(&&*it.verb));
    let lacks_command = |result: &ProbeResult| {
        result.key.is_none()
            && result.denial.as_ref().is_some_and(|denial| {
                is_denied_command(denial) || (writes_key && is_denied_without_reason(denial))
            })
    };

    let missing = results.iter().filter_map(|result| match &result.key {
        None => lacks_command(result).then(|| Permission::Command(result.verb.clone())),
        Some(key) => {
            let is_explained = is_denied_command(result.denial.as_ref()?)
                || results
                    .iter()
                    .any(|it| it.verb == result.verb && lacks_command(it));
            (!is_explained).then(|| Permission::Key(key.clone()))
        }
    });
    missing.collect()
}

/// The commands that scripts use, each with the arguments that follow its key.
const PROBES: [(&str, &[&str]); 13] = [
    ("GET", &[]),
    ("PTTL", &[]),
    ("SET", &["", "XX"]),
    ("DEL", &[]),
    ("PEXPIRE", &["1"]),
    ("ZADD", &["XX", "0", "x"]),
    ("ZREM", &["x"]),
    ("ZRANK", &["x"]),
    ("ZSCORE", &["x"]),
    ("ZCARD", &[]),
    ("ZRANGE", &["0", "0"]),
    ("ZRANGEBYSCORE", &["0", "0"]),
    ("ZREMRANGEBYRANK", &["0", "0"]),
];

/// After how many checks a connection starts to learn patterns. That costs the server about as much
/// as these checks did, and a short-lived process never gets there.
const CHECKS: u64 = 100;

/// The same in a cluster, where each check costs a round trip.
const CHECKS_IN_CLUSTER: u64 = 2;

/// Finding the pattern for a longer name would block the server for too long.
const MAX_LEARNED_BYTES: usize = 128;

/// How often a connection asks for a pattern. The user's rules may have no wildcards.
const MAX_QUERIES: u32 = 64;
