//! `ls`: lists the held locks, with their holders and waiters. It scans the nodes for a pattern,
//! and separates real locks from the records of `once` and from leases without a majority.

use redsync::Token;
use redsync::inspect::{Holder, ListedLock, Listing, LockState, Search};
use serde_json::{Value, json};

use crate::cli::LsArgs;
use crate::exit::Exit;
use crate::report::{Failure, Report, node_json, print};
use crate::show::holder;
use crate::show::run_records::RunRecord;
use crate::show::time::{elapsed, now_in_millis};
use crate::store::nodes::Client;
use crate::text::names;

pub(crate) async fn ls(client: &Client, args: &LsArgs, report: &Report) -> Result<Exit, Failure> {
    let search = match &args.pattern {
        Some(pattern) => Search::matching(pattern).map_err(redsync::Error::from)?,
        None => Search::everything(),
    };
    let search = if args.all {
        search.and_others()
    } else {
        search
    };

    let mut listing = list_with_slots(client, &search).await?;
    // The notes of jobs are for `redsync jobs`. They show here only for a pattern that asks for
    // them.
    if !search.pattern.as_str().contains(":redsync-") {
        listing
            .locks
            .retain(|lock| !RunRecord::parse(lock).is_some_and(|record| record.is_note));
    }

    let has_quorum = listing.failures.len() <= client.tolerated();
    if report.json {
        print(&to_json(
            search.pattern.as_str(),
            client.addresses(),
            &listing,
        ))?;
    } else {
        let mut lines = held_to_text(&listing);
        let pattern = search.pattern.as_str();
        let asks_for_records = pattern.contains(":done") || pattern.contains(":redsync-");
        if report.verbose || args.all || asks_for_records {
            lines.extend(
                listing
                    .locks
                    .iter()
                    .filter_map(RunRecord::parse)
                    .map(|record| record.to_text()),
            );
        }
        if report.verbose {
            lines.extend(unclear_to_text(&listing));
        }

        if !lines.is_empty() {
            report.result(lines.join("\n"), || Value::Null)?;
        }

        let none = match &args.pattern {
            Some(_) => "no held lock matches",
            None => "no lock is held",
        };
        let none = (lines.is_empty() && has_quorum)
            .then(|| format!("{none}; redsync asked {}", client.location()));
        report_summary(&listing, none.as_deref(), report);
    }

    report_omissions(&listing.omissions, report);
    if has_quorum {
        return Ok(Exit::Success);
    }
    Ok(Exit::from_remedy(listing.remedy()))
}

/// Lists the locks that match, and the slots of the semaphores that do.
async fn list_with_slots(client: &Client, search: &Search) -> Result<Listing, redsync::Error> {
    let mut listing = client.redsync.list(search).await?;
    let Some(pattern) = search.pattern.for_slots() else {
        return Ok(listing);
    };
    if listing.is_cut || listing.failures.len() > client.tolerated() {
        return Ok(listing);
    }

    let mut for_slots = search.clone();
    for_slots.pattern = pattern;
    let slots = client.redsync.list(&for_slots).await?;

    // The user's key rules need not cover semaphores.
    if slots.failures.len() > client.tolerated() {
        return Ok(listing);
    }

    let is_wanted = |slot: &ListedLock| {
        let semaphore = slot.name.semaphore_of_slot();
        semaphore.is_some_and(|name| search.pattern.matches(name))
    };
    listing.is_cut = slots.is_cut;
    listing
        .locks
        .extend(slots.locks.into_iter().filter(is_wanted));
    listing.locks.sort_by(|a, b| a.name.cmp(&b.name));
    listing.locks.dedup_by(|a, b| a.name == b.name);
    Ok(listing)
}

/// Warns of each node that has left locks out.
pub(super) fn report_omissions(omissions: &[String], report: &Report) {
    for omission in omissions {
        report.warning("cut", &format!("the list is incomplete: {omission}"));
    }
}

/// Reports what concerns the whole list. `none` is the message for an empty list.
fn report_summary(listing: &Listing, none: Option<&str>, report: &Report) {
    for error in &listing.failures {
        report.warning("node_failed", &error.to_string());
    }

    if listing.is_cut {
        let most = Listing::MOST;
        report.warning(
            "cut",
            &format!(
                "the list is incomplete: more than {most} locks match; use a narrower pattern"
            ),
        );
    }

    let unclear = unclear_locks(listing).count();
    if unclear > 0 && !report.verbose {
        let names = if unclear == 1 {
            "1 name has"
        } else {
            &format!("{unclear} names have")
        };
        report.note(
            "unclear",
            &format!("{names} leases on a minority of nodes only; -v shows them"),
        );
    } else if let Some(none) = none {
        report.outcome("none", none);
    }
}

/// Returns one line for each held lock. The columns need no headings.
fn held_to_text(listing: &Listing) -> Vec<String> {
    let now = now_in_millis();
    let locks = listing
        .held()
        .filter(|(lock, _)| RunRecord::parse(lock).is_none());
    let rows: Vec<[String; 6]> = locks.map(|(lock, holder)| row(lock, holder, now)).collect();

    let width =
        |column: usize| column_width(rows.iter().map(|row| row[column].chars().count()).collect());
    let widths: [usize; 6] = std::array::from_fn(width);

    let line = |row: &[String; 6]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Returns the width of a column with cells of these lengths. A cell that is far longer than most
/// shifts only its own line.
fn column_width(mut lengths: Vec<usize>) -> usize {
    const MAX_PADDING: usize = 24;
    lengths.sort_unstable();

    let median = lengths
        .get(lengths.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or_default();
    lengths
        .into_iter()
        .rfind(|length| *length <= median + MAX_PADDING)
        .unwrap_or_default()
}

fn row(lock: &ListedLock, holder: &Holder, now: u64) -> [String; 6] {
    // Such a lease is not a lock, but a request to release one.
    let is_request = lock.name.is_release_request() && lock.fence.is_none() && lock.waiting == 0;
    let fence = match lock.fence {
        _ if is_request => "asks to release the lock".to_owned(),
        Some(fence) => format!("fence {fence}"),
        None => "no fence".to_owned(),
    };
    let waiters = match lock.waiting {
        _ if is_request => String::new(),
        0 => "no waiters".to_owned(),
        1 => "1 waiter".to_owned(),
        waiting => format!("{waiting} waiters"),
    };

    [
        names::shown(lock.name.as_str()),
        holder::who(holder),
        match holder.since() {
            Some(since) => format!("requested {} ago", elapsed(since, now)),
            // Each reader has its own age.
            None if holder.token() == Token::READERS => "shared".to_owned(),
            None => "unknown age".to_owned(),
        },
        holder::describe_time_left(holder),
        fence,
        waiters,
    ]
}

/// Returns the locks that no client holds on a majority of nodes.
fn unclear_locks(listing: &Listing) -> impl Iterator<Item = &ListedLock> {
    listing.locks.iter().filter(|lock| {
        !matches!(lock.state, LockState::Held(_)) && RunRecord::parse(lock).is_none()
    })
}

fn unclear_to_text(listing: &Listing) -> impl Iterator<Item = String> {
    unclear_locks(listing).map(|lock| {
        let mut holders: Vec<String> = lock.holders.iter().map(ToString::to_string).collect();
        // Sorted, because nodes answer in any order.
        holders.sort();
        let name = names::shown(lock.name.as_str());
        format!("{name}  {}: {}", state(&lock.state), holders.join(", "))
    })
}

/// Names the state. `partial` means that the lock is free on a majority of nodes, but not on all.
fn state(state: &LockState) -> &'static str {
    match state {
        LockState::Held(_) => "held",
        LockState::Free => "partial",
        LockState::Unknown => "unknown",
        _ => "contended",
    }
}

/// Formats each lock separately, because one value for up to 100,000 locks would take several times
/// the memory.
fn to_json(pattern: &str, asked: &[String], listing: &Listing) -> String {
    let failed: Vec<Value> = listing.failures.iter().map(node_json).collect();
    let failed = json!(failed);
    let pattern = json!(pattern);
    let asked = json!(asked);
    let is_complete = !listing.is_cut && listing.omissions.is_empty();

    let mut text = format!(
        "{{\"pattern\":{pattern},\"asked\":{asked},\"complete\":{is_complete},\"failed\":{failed},\"locks\":["
    );
    for (number, lock) in listing.locks.iter().enumerate() {
        let separator = if number > 0 { "," } else { "" };
        text.push_str(&format!("{separator}{}", lock_to_json(lock)));
    }
    text.push_str("]}\n");
    text
}

fn lock_to_json(lock: &ListedLock) -> Value {
    let mut object = json!({ "name": lock.name.as_str(), "state": state(&lock.state) });
    let holder = match &lock.state {
        LockState::Held(holder) => Some(holder),
        _ => None,
    };
    holder::add_json_fields(&mut object, holder);

    object["holders"] = lock
        .holders
        .iter()
        .map(|holder| json!(holder.token()))
        .collect();
    object["fence"] = json!(lock.fence);
    object["waiting"] = json!(lock.waiting);
    object
}
