//! Prints warnings about lasting risks, such as a server's setting. With `--quiet`, each is printed
//! only the first time, and again when it changes.
//!
//! cron mails all output, and people ignore a warning that comes every minute. For each subject
//! with a risk, a file beside the user's store holds the hashes of the warnings printed. If redsync
//! cannot write there, it warns each time.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use const_fnv1a_hash::fnv1a_hash_str_32 as hash;

use crate::report::Report;
use crate::store::local_store::LocalStore;
use crate::store::table::Table;

/// Reports all present risks of one `kind` that `subject` has. There may be none.
pub(crate) fn report(kind: &str, subject: &str, risks: &[String], report: &Report) {
    report_known(kind, subject, risks, true, report);
}

/// Works like [`report()`]. If `is_complete` is false, as while a node is down, a recorded risk
/// that is not in `risks` stays recorded.
pub(crate) fn report_known(
    kind: &str,
    subject: &str,
    risks: &[String],
    is_complete: bool,
    report: &Report,
) {
    let reported = record(kind, subject, risks, is_complete, report);
    for risk in risks {
        if is_unreported(reported.as_deref(), risk) {
            report.warning(kind, risk);
        }
    }
}

/// Returns true if a message about `risk` should be printed. `risk` is the only one of its `kind`
/// that `subject` has.
pub(crate) fn is_new(kind: &str, subject: &str, risk: &str, report: &Report) -> bool {
    let reported = record(kind, subject, &[risk.to_owned()], true, report);
    is_unreported(reported.as_deref(), risk)
}

/// As [`is_new`], for the reason why `job` is skipped. A flush gives every job such a reason, so they share one table
/// of a fixed size. If that is crowded, a message is printed again.
pub(crate) fn is_new_skip(job: &str, reason: &str, report: &Report) -> bool {
    if !report.quiet {
        return true;
    }
    let open = |directory: PathBuf| {
        _ = DirBuilder::new()
            .mode(0o700)
            .create(directory.join("risks"));
        Table::open(directory.join("risks/skips"))
    };
    let Some(table) = LocalStore::user_directory().and_then(open) else {
        return true;
    };
    let reason = hash(reason).to_le_bytes();
    let is_new = table.get(job) != Some(reason);
    table.set(job, reason);
    is_new
}

/// Returns true unless the previous record, if there is one, lists `risk`.
fn is_unreported(record: Option<&str>, risk: &str) -> bool {
    record.is_none_or(|record| !record.contains(&record_line(risk)))
}

/// With `--quiet`, records `risks`, and returns the previous record.
fn record(
    kind: &str,
    subject: &str,
    risks: &[String],
    is_complete: bool,
    report: &Report,
) -> Option<String> {
    if !report.quiet {
        return None;
    }

    let name = format!("risks/{:08x}", hash(&format!("{kind} {subject}")));
    if risks.is_empty() {
        let directory = LocalStore::existing_user_directory()?;
        if is_complete {
            let _ = fs::remove_file(directory.join(name));
        }
        return None;
    }

    let path = LocalStore::for_this_user(&Report::new(false, true))
        .ok()?
        .directory()
        .join(name);
    let last = fs::read_to_string(&path).ok();

    let kept = last
        .iter()
        .filter(|_| !is_complete)
        .flat_map(|last| last.split_inclusive('\n'))
        .map(str::to_owned);
    let lines: BTreeSet<String> = risks
        .iter()
        .map(|risk| record_line(risk))
        .chain(kept)
        .collect();
    let present = lines.into_iter().collect();

    if last.as_ref() != Some(&present) {
        let _ = DirBuilder::new().mode(0o700).create(path.parent()?);
        let _ = fs::write(path, present);
    }
    last
}

fn record_line(risk: &str) -> String {
    format!("{:08x}\n", hash(risk))
}
