//! Warnings about lasting risks, such as a server's setting. With `--quiet`, each is printed only
//! the first time, and again when it changes.
//!
//! cron mails all output, and people ignore a warning that comes every minute. For each subject
//! with a risk, a file beside the user's store has the hashes of the warnings printed. If redsync
//! cannot write there, it warns each time.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;

use crate::report::Report;
use crate::store::local_store::LocalStore;
use crate::store::origin::hash;

/// Reports all present risks of one `kind` that `subject` has. There may be none.
pub(crate) fn report(kind: &str, subject: &str, risks: &[String], report: &Report) {
    report_known(kind, subject, risks, true, report);
}

/// As [`report()`]. If `are_all` is false, as while a node is down, a recorded risk that is not in
/// `risks` stays recorded.
pub(crate) fn report_known(
    kind: &str,
    subject: &str,
    risks: &[String],
    are_all: bool,
    report: &Report,
) {
    let reported = if report.quiet {
        record(&format!("{kind} {subject}"), risks, are_all)
    } else {
        None
    };
    let is_new = |risk: &&String| {
        reported
            .as_ref()
            .is_none_or(|reported| !reported.contains(&line_of(risk)))
    };
    risks
        .iter()
        .filter(is_new)
        .for_each(|risk| report.warning(kind, risk));
}

/// A warning that does not quote its cause, because that may be secret.
pub(crate) struct Warning {
    pub(crate) message: String,
    /// The text that the warning is about. It is never printed.
    pub(crate) cause: String,
}

/// As [`report()`], but a warning also counts as new if its cause has changed.
pub(crate) fn report_warnings(kind: &str, subject: &str, warnings: &[Warning], report: &Report) {
    let risks: Vec<String> = warnings
        .iter()
        .map(|warning| format!("{} {}", warning.message, warning.cause))
        .collect();
    let reported = if report.quiet {
        record(&format!("{kind} {subject}"), &risks, true)
    } else {
        None
    };

    for (warning, risk) in warnings.iter().zip(&risks) {
        if reported
            .as_ref()
            .is_none_or(|reported| !reported.contains(&line_of(risk)))
        {
            report.warning(kind, &warning.message);
        }
    }
}

/// True if a message about `risk`, the only one of its `kind` that `subject` has, is to be printed.
pub(crate) fn is_new(kind: &str, subject: &str, risk: &str, report: &Report) -> bool {
    let reported = if report.quiet {
        record(&format!("{kind} {subject}"), &[risk.to_owned()], true)
    } else {
        None
    };
    reported.is_none_or(|reported| !reported.contains(&line_of(risk)))
}

/// Records `risks`, and returns the last record.
fn record(subject: &str, risks: &[String], are_all: bool) -> Option<String> {
    let name = format!("risks/{:08x}", hash(subject));
    if risks.is_empty() {
        let _ = fs::remove_file(
            LocalStore::directory_of_this_user()
                .filter(|_| are_all)?
                .join(name),
        );
        return None;
    }
    let path = LocalStore::of_this_user(&Report::new(false, true))
        .ok()?
        .directory()
        .join(name);
    let last = fs::read_to_string(&path).ok();
    let kept = last
        .iter()
        .filter(|_| !are_all)
        .flat_map(|last| last.split_inclusive('\n'))
        .map(str::to_owned);
    let lines: BTreeSet<String> = risks.iter().map(|risk| line_of(risk)).chain(kept).collect();
    let present = lines.into_iter().collect();
    if last.as_ref() != Some(&present) {
        let _ = DirBuilder::new().mode(0o700).create(path.parent()?);
        let _ = fs::write(path, present);
    }
    last
}

fn line_of(risk: &str) -> String {
    format!("{:08x}\n", hash(risk))
}
