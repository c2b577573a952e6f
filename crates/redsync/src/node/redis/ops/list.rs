//! Lists held locks: `SCAN` finds a few keys at a time, and `list.lua` picks the locks among them.

use super::eval::evaluate;
use crate::node::redis::connection::capabilities::Capabilities;
use crate::node::redis::dialect::client::Reply;
use crate::node::redis::dialect::faults::{is_denied, is_denied_command, is_lasting_refusal};
use crate::node::redis::dialect::keys::{Key, Keys};
use crate::node::redis::dialect::replies::{holder_with_time, parse_fence, unexpected};
use crate::node::redis::dialect::scripts;
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::node::{Listed, NodeFault, Page, Search};
use crate::protocol::words::Message;
use crate::protocol::{LockName, Token};
use crate::sync::join_all;

/// Takes one step of a `SCAN` and reads the keys. No step blocks the server for longer than about a
/// millisecond.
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

    let (next, names) = scan_step(route, search, from)
        .await
        .map_err(|fault| with_listing_rights(route, fault))?;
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

/// Takes one step of a `SCAN`. A cluster's servers are scanned one after the other, so there `from`
/// is a server's index, a space and its cursor.
async fn scan_step(
    route: &Route,
    search: &Search,
    from: &str,
) -> Result<(Option<String>, Vec<LockName>), NodeFault> {
    let (number, cursor) = from.split_once(' ').unwrap_or(("0", from));
    let cursor = if cursor.is_empty() { BEGINNING } else { cursor };
    let scan = Command::new("SCAN")
        .arg(cursor)
        .arg("MATCH")
        .arg(search.pattern.as_str());
    let scan = scan.arg("COUNT").number(COUNT);

    // Not all compatible servers know TYPE. The script ignores keys of other types anyway.
    let scan = if route.is_one_genuine_server() {
        scan.arg("TYPE").arg("string")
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
        "to list locks, run on every server: ACL SETUSER {user} +scan +getrange +exists +pttl +get +zcard +eval +evalsha"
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

/// Reads `{cursor, {key, …}}`. Leaves out keys that cannot be a lock's name.
fn parse_scan(reply: &Reply) -> Option<(String, Vec<LockName>)> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let [Reply::Text(cursor), Reply::Array(keys)] = parts.as_slice() else {
        return None;
    };

    let name = |key: &Reply| match key {
        Reply::Text(key) => LockName::new(std::str::from_utf8(key).ok()?).ok(),
        _ => None,
    };
    Some((
        String::from_utf8(cursor.clone()).ok()?,
        keys.iter().filter_map(name).collect(),
    ))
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

/// The first cursor of a scan. In a reply, it means that the scan is complete.
const BEGINNING: &str = "0";

/// About how many keys one step of a scan visits.
const COUNT: u64 = 500;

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
        assert_eq!(names, [LockName::new("a").unwrap()]);
    }
}
