//! Lists held locks: `SCAN` finds a few keys at a time, and `list.lua` picks the locks among them.
//! `SCAN` misses evicted keys, so the names in the ledger follow.

use super::eval::evaluate;
use crate::node::redis::connection::capabilities::Capabilities;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::{is_denied, is_denied_command, is_lasting_refusal};
use crate::node::redis::dialect::keys::{Key, Keys, MARKER_AMONG_LEDGERS};
use crate::node::redis::dialect::ledger::{DATABASE_KEY, KEY_PATTERN, Ledger, Scope};
use crate::node::redis::dialect::replies::{holder_with_time, parse_fence, unexpected};
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::node::{Listed, NodeFault, Page, Search};
use crate::protocol::words::Message;
use crate::protocol::{LockName, Token};
use crate::sync::join_all;

/// Takes one step of a `SCAN` and reads the keys. No step blocks the server for longer than a few
/// milliseconds.
pub(crate) async fn list_page(
    route: &Route,
    search: &Search,
    from: &str,
) -> Result<Page, NodeFault> {
    if let Some(cluster) = route.cluster().filter(|_| from.is_empty()) {
        // This is a page of its own, so that it does not use up the timeout of the first scan.
        cluster.check_primaries().await;
        return Ok(Page::new(Vec::new(), Some(BEGINNING.to_owned())));
    }

    let (next, names) = match find_names(route, search, from).await {
        // The locks that have their keys are listed by now.
        Err(fault) if from.starts_with(IN_LEDGER) && is_denied(&fault) => {
            return Ok(without_ledger(route, &fault));
        }
        found => found.map_err(|fault| with_listing_rights(route, fault))?,
    };
    let mut page = Page::new(Vec::new(), next);

    // A server may return more keys than requested. In a cluster or behind a proxy, a script
    // reaches only one shard.
    let has_all_keys = names
        .first()
        .is_some_and(|name| route.capabilities(name, Capabilities::has_all_keys));
    let keys_per_call = if has_all_keys { KEYS_PER_CALL } else { 1 };

    for names in names.chunks(KEYS_IN_FLIGHT) {
        let calls = names
            .chunks(keys_per_call)
            .map(|names| read_locks(route, search, names));
        for found in join_all(calls).await {
            page.locks
                .extend(found.map_err(|fault| with_listing_rights(route, fault))?);
        }
    }

    Ok(page)
}

/// Returns the locks among `names`, by one call of the script.
async fn read_locks(
    route: &Route,
    search: &Search,
    names: &[LockName],
) -> Result<Vec<Listed>, NodeFault> {
    let keys: Vec<Key<'_>> = names
        .iter()
        .map(Keys::new)
        .flat_map(|keys| [keys.lease(), keys.queue(), keys.fence()])
        .collect();
    let arguments = |command: Command| {
        command
            .number(Token::MAX_BYTES as u64)
            .number(search.others.into())
    };
    let reply = evaluate(route, &names[0], &scripts::LIST, &keys, &arguments);

    let reply = reply.await?;
    parse_listing(&reply, names).ok_or_else(|| unexpected("the list script", &reply))
}

/// Returns the next names that may be locks, and the cursor after them.
async fn find_names(
    route: &Route,
    search: &Search,
    from: &str,
) -> Result<Step<LockName>, NodeFault> {
    let Some(cursor) = from.strip_prefix(IN_LEDGER) else {
        let (mut next, keys) = scan_step(route, search.pattern.as_str(), "string", from).await?;
        if next.is_none() && route.find_ledger(None).await?.scope().is_some() {
            next = Some(format!("{IN_LEDGER}{BEGINNING}"));
        }
        return Ok((next, lock_names(keys)));
    };

    let (next, mut names) = match route.find_ledger(None).await? {
        ledger if ledger.scope() == Some(Scope::Slot) => slot_ledgers_page(route, cursor).await?,
        ledger => match ledger_page(route, DATABASE_KEY, cursor, MEMBERS).await {
            Err(fault)
                if ledger == Ledger::Untested
                    && is_lasting_refusal(&fault)
                    && !is_denied_command(&fault) =>
            {
                (None, Vec::new())
            }
            page => page?,
        },
    };
    names.retain(|name| search.pattern.matches(name));
    Ok((
        next.map(|next| format!("{IN_LEDGER}{next}")),
        lock_names(names),
    ))
}

/// Returns the next names in the ledgers of a cluster's slots. The first line of `from` is the cursor of
/// the scan for ledgers, or empty at its end. Each further line has the cursor and the key of an unfinished one.
async fn slot_ledgers_page(route: &Route, from: &str) -> Result<Step<String>, NodeFault> {
    let (scan, unfinished) = from.split_once('\n').unwrap_or((from, ""));
    let lines = unfinished.lines();
    let mut ledgers: Vec<_> = lines.filter_map(|line| line.split_once(' ')).collect();
    let (scan, mut found) = if ledgers.is_empty() {
        scan_step(route, KEY_PATTERN, "zset", scan).await?
    } else {
        (Some(scan.to_owned()), Vec::new())
    };
    // The scan of a cluster returns keys of any type.
    found.retain(|key| !MARKER_AMONG_LEDGERS.contains(&key.as_str()));
    ledgers.extend(found.iter().map(|key| (BEGINNING, key.as_str())));

    // The ledgers share the members of one page, however many and however large they are.
    let (now, later) = ledgers.split_at(ledgers.len().min(LEDGERS_PER_PAGE));
    let members = MEMBERS / now.len().max(1) as u64;
    let pages = now
        .iter()
        .map(|(cursor, key)| ledger_page(route, key, cursor, members));

    let (mut next, mut names) = (scan.unwrap_or_default(), Vec::new());
    for ((_, key), page) in now.iter().zip(join_all(pages).await) {
        let (cursor, more) = page?;
        next.extend(cursor.map(|cursor| format!("\n{cursor} {key}")));
        names.extend(more);
    }
    next.extend(
        later
            .iter()
            .map(|(cursor, key)| format!("\n{cursor} {key}")),
    );
    Ok(((!next.is_empty()).then_some(next), names))
}

/// Returns the names among about so many more `members` of the ledger at `key`.
async fn ledger_page(
    route: &Route,
    key: &str,
    cursor: &str,
    members: u64,
) -> Result<Step<String>, NodeFault> {
    let script = scripts::LEDGER_NAMES.by_source(&[[key, "", ""]]);
    let reply = route.execute(script.arg(cursor).number(members)).await?;
    let (next, names) = parse_scan(&reply).ok_or_else(|| unexpected("the ledger", &reply))?;
    Ok(((next != BEGINNING).then_some(next), names))
}

/// Returns the last page for a user who may not scan the ledger.
fn without_ledger(route: &Route, denial: &NodeFault) -> Page {
    let user = route.account().acl_user();
    let right = if is_denied_command(denial) {
        "+zscan".to_owned()
    } else {
        format!("'~{KEY_PATTERN}'")
    };
    let omission = Some(format!(
        "{} may not list locks whose keys were evicted; run on every server: ACL SETUSER {user} {right}",
        route.account().subject()
    ));
    Page {
        omission,
        ..Page::default()
    }
}

/// Takes one step of a `SCAN` for keys of the type `kind`. A cluster's servers are scanned one after
/// the other, so there `from` is a server's index, a space and its cursor.
pub(crate) async fn scan_step(
    route: &Route,
    pattern: &str,
    kind: &str,
    from: &str,
) -> Result<Step<String>, NodeFault> {
    let (number, cursor) = from.split_once(' ').unwrap_or(("0", from));
    let cursor = if cursor.is_empty() { BEGINNING } else { cursor };
    let scan = Command::new("SCAN").arg(cursor).arg("MATCH").arg(pattern);
    let scan = scan.arg("COUNT").number(COUNT);

    // Not all compatible servers know TYPE. The script ignores keys of other types anyway.
    let scan = if route.is_one_genuine_server() {
        scan.arg("TYPE").arg(kind)
    } else {
        scan
    };

    let parse_scan = |reply: &Reply| parse_scan(reply).ok_or_else(|| unexpected("SCAN", reply));
    let Some(servers) = route.shards().await? else {
        let (next, names) = parse_scan(&route.execute(scan).await.map_err(explain_scan_fault)?)?;
        return Ok(((next != BEGINNING).then_some(next), names));
    };

    let number = number.parse::<usize>().unwrap_or_default();

    let Some((_, server)) = servers.get(number) else {
        return Ok((None, Vec::new()));
    };

    let (next, names) = parse_scan(&server.execute(scan).await.map_err(explain_scan_fault)?)?;
    let next = if next == BEGINNING {
        // This server is done, so continue with the next one, if any.
        (number + 1 < servers.len()).then(|| format!("{} {BEGINNING}", number + 1))
    } else {
        Some(format!("{number} {next}"))
    };
    Ok((next, names))
}

/// If the user may not run a command, advises all commands that a listing needs. Before Redis 7.2, a
/// script's error does not name the missing one.
fn with_listing_rights(route: &Route, fault: NodeFault) -> NodeFault {
    if !is_denied_command(&fault) {
        return fault;
    }

    let user = route.account().acl_user();
    let fix = format!(
        "to list locks, run on every server: ACL SETUSER {user} +scan +zscan +getrange +exists +pttl +get +zcard +eval +evalsha"
    );
    fault
        .reworded(|message| Message::new(message.cause()).with_fix(fix))
        .with_acl_command(true)
}

/// Rewords the fault so that it names SCAN, because a proxy's own error may not.
fn explain_scan_fault(fault: NodeFault) -> NodeFault {
    match fault.code() {
        Some(code) if is_lasting_refusal(&fault) && !is_denied(&fault) => NodeFault::refused(
            code,
            format!("it does not support SCAN, so its locks cannot be listed ({code})"),
        ),
        _ => fault,
    }
}

/// Reads `{cursor, {key, …}}`. Leaves out keys that are not UTF-8.
fn parse_scan(reply: &Reply) -> Option<(String, Vec<String>)> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let [Reply::Text(cursor), Reply::Array(keys)] = parts.as_slice() else {
        return None;
    };

    let name = |key: &Reply| match key {
        Reply::Text(key) => String::from_utf8(key.clone()).ok(),
        _ => None,
    };
    Some((
        String::from_utf8(cursor.clone()).ok()?,
        keys.iter().filter_map(name).collect(),
    ))
}

/// Leaves out keys that cannot be a lock's name.
fn lock_names(keys: Vec<String>) -> Vec<LockName> {
    keys.into_iter()
        .filter_map(|key| LockName::new(key).ok())
        .collect()
}

/// Reads `{number, holder, milliseconds left, number of waiters, counter, …}`.
fn parse_listing(reply: &Reply, names: &[LockName]) -> Option<Vec<Listed>> {
    let Reply::Array(parts) = reply else {
        return None;
    };

    let parse_listing = |parts: &[Reply]| match parts {
        [
            Reply::Int(number),
            holder @ Reply::Text(_),
            left,
            Reply::Int(waiting),
            Reply::Int(counter),
        ] => {
            let name = names.get(usize::try_from(*number).ok()?.checked_sub(1)?)?;
            let holder = holder_with_time(&[holder.clone(), left.clone()]).ok()?;
            let lock = Listed::new(name.clone(), holder, u64::try_from(*waiting).ok()?);
            Some(lock.fenced(parse_fence(*counter)))
        }
        _ => None,
    };
    parts.chunks(5).map(parse_listing).collect()
}

/// The cursor for the next step, if there is one, and what this step has found.
type Step<T> = (Option<String>, Vec<T>);

/// Precedes a cursor once the scan of the locks' own keys is complete.
const IN_LEDGER: &str = "ledger:";

/// The first cursor of a scan. In a reply, it means that the scan is complete.
const BEGINNING: &str = "0";

/// About how many keys one step of a scan visits.
const COUNT: u64 = 500;

/// About how many members of ledgers one page visits. A lock has two.
const MEMBERS: u64 = 2 * COUNT;

/// How many ledgers of a cluster one page reads.
const LEDGERS_PER_PAGE: usize = 50;

/// How many of the matching keys one script call reads.
const KEYS_PER_CALL: usize = 100;

/// How many keys are read concurrently. A page then takes few round trips even with one call per
/// key, and a lock's request never queues behind more calls than this.
const KEYS_IN_FLIGHT: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_cannot_be_lock_names_are_left_out() {
        let keys = [
            b"a".as_slice(),
            b"{a}:redsync:fence",
            b"{a}b:redsync:tagged:line",
            b"\xff",
            b"",
            &[b'n'; 1025],
        ];
        let keys = keys.iter().map(|key| Reply::Text(key.to_vec())).collect();
        let reply = Reply::Array(vec![
            Reply::Text(b"18446744073709551615".to_vec()),
            Reply::Array(keys),
        ]);
        let (cursor, names) = parse_scan(&reply).unwrap();
        assert_eq!(cursor, "18446744073709551615");
        assert_eq!(lock_names(names), [LockName::new("a").unwrap()]);
    }
}
