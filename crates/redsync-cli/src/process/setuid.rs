//! Detects a command that runs as another user, which redsync may not be able to signal. It finds
//! the program in PATH, and checks the file's owner and setuid bit.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::process::geteuid;

use redsync_proto::words::quoted;

use crate::process::search_path;
use crate::report::Report;
use crate::sys;

/// Warns before the start of a setuid command, such as sudo(8). redsync cannot know about the
/// programs that a command starts.
pub(crate) fn warn_if_setuid(command: &[OsString], report: &Report) {
    let Some(program) = command.first() else {
        return;
    };
    let Some(owner) = foreign_owner(program) else {
        return;
    };

    let user = if owner == 0 {
        "root".to_owned()
    } else {
        format!("user {owner}")
    };
    let message = format!(
        "command {} runs as {user} (setuid): redsync may be unable to end it if the lock \
         is lost; run redsync itself as {user} instead",
        quoted(&program.to_string_lossy())
    );
    report.note("other_rights", &message);
}

/// Returns the user that a setuid program becomes, or `None` if redsync may signal that user's
/// processes.
fn foreign_owner(program: &OsStr) -> Option<u32> {
    let user = geteuid();
    let file = fs::metadata(search_path::find(program)?).ok()?;
    let is_setuid = file.mode() & 0o4000 != 0;
    if user.is_root() || !is_setuid || file.uid() == user.as_raw() {
        return None;
    }

    sys::may_setuid_hinder_signals().then(|| file.uid())
}
