//! Detects a command that runs as another user, which redsync may not be able to signal. It finds
//! the program in PATH, and checks the file's owner and setuid bit.

use std::ffi::{OsStr, OsString};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::fs::{Access, access};
use rustix::process::geteuid;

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
        "command {program:?} runs as {user} (setuid): redsync may be unable to end it if the lock \
         is lost; run redsync itself as {user} instead"
    );
    report.note("other_rights", &message);
}

/// Returns the user that a setuid program becomes, or `None` if redsync may signal that user's
/// processes.
fn foreign_owner(program: &OsStr) -> Option<u32> {
    let user = geteuid();
    let file = fs::metadata(find_in_path(program)?).ok()?;
    let is_setuid = file.mode() & 0o4000 != 0;
    if user.is_root() || !is_setuid || file.uid() == user.as_raw() {
        return None;
    }

    sys::may_setuid_hinder_signals().then(|| file.uid())
}

/// Searches PATH as execvp(3) does.
pub(crate) fn find_in_path(program: &OsStr) -> Option<PathBuf> {
    if program.as_encoded_bytes().contains(&b'/') {
        return Some(Path::new(program).to_owned());
    }

    let is_program = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    env::split_paths(&env::var_os("PATH")?)
        .map(|directory| directory.join(program))
        .find(is_program)
}
