//! Risks that last, such as a server's setting. With `--quiet`, redsync names each the first time, and again when it changes.
//!
//! cron mails all output, and a warning that comes every minute is not read. For each subject that has a risk, a file beside the user's
//! store has hashes of what redsync has said. If redsync cannot write there, it names the risk each time.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;

use crate::report::Report;
use crate::store::local_store::LocalStore;
use crate::store::origin::hash;

/// Reports all present risks of one `kind` that `subject` has. There may be none.
pub(crate) fn report(kind: &str, subject: &str, risks: &[String], report: &Report) {
    let said = if report.quiet { record(&format!("{kind} {subject}"), risks) } else { None };
    let is_new = |risk: &&String| said.as_ref().is_none_or(|said| !said.contains(&line_of(risk)));
    risks.iter().filter(is_new).for_each(|risk| report.warning(kind, risk));
}

/// Records `risks`, and returns the last record.
fn record(subject: &str, risks: &[String]) -> Option<String> {
    let name = format!("risks/{:08x}", hash(subject));
    if risks.is_empty() {
        let _ = fs::remove_file(LocalStore::directory_of_this_user()?.join(name));
        return None;
    }
    let path = LocalStore::of_this_user(&Report::new(false, true)).ok()?.directory().join(name);
    let (last, present) = (fs::read_to_string(&path).ok(), risks.iter().map(|risk| line_of(risk)).collect());
    if last.as_ref() != Some(&present) {
        let _ = DirBuilder::new().mode(0o700).create(path.parent()?);
        let _ = fs::write(path, present);
    }
    last
}

fn line_of(risk: &str) -> String {
    format!("{:08x}\n", hash(risk))
}
