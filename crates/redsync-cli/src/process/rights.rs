//! Detects a command that runs as another user, which redsync may not be able to signal.

use std::ffi::{OsStr, OsString};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::fs::{Access, access};
use rustix::process::geteuid;

use crate::report::Report;

/// Warns before the start of a setuid command, such as sudo(8). redsync cannot know about the programs that a
/// command starts.
pub(crate) fn note(command: &[OsString], report: &Report) {
    let Some(program) = command.first() else { return };
    if let Some(owner) = foreign_owner(program) {
        let user = if owner == 0 { "root".to_owned() } else { format!("user {owner}") };
        report.note(
            "other_rights",
            &format!(
                "command {program:?} runs as {user} (setuid): redsync may be unable to end it if the lock is lost; run redsync itself as {user} instead"
            ),
        );
    }
}

/// The user that a setuid program becomes. `None` if redsync may signal that user's processes.
fn foreign_owner(program: &OsStr) -> Option<u32> {
    let user = geteuid();
    let file = fs::metadata(found(program)?).ok()?;
    let is_setuid = file.mode() & 0o4000 != 0;
    if user.is_root() || !is_setuid || file.uid() == user.as_raw() {
        return None;
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    (!may_signal_all(&status) && !is_setuid_ignored(&status)).then(|| file.uid())
}

/// Searches PATH as execvp(3) does.
pub(crate) fn found(program: &OsStr) -> Option<PathBuf> {
    if program.as_encoded_bytes().contains(&b'/') {
        return Some(Path::new(program).to_owned());
    }
    let is_program = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    env::split_paths(&env::var_os("PATH")?).map(|directory| directory.join(program)).find(is_program)
}

/// True if this process has CAP_KILL. proc_pid_status(5).
fn may_signal_all(status: &str) -> bool {
    const CAP_KILL: u32 = 5;
    let effective = value(status, "CapEff:").and_then(|mask| u64::from_str_radix(mask, 16).ok());
    effective.is_some_and(|mask| mask >> CAP_KILL & 1 == 1)
}

/// True if the kernel ignores setuid for this process and its children: PR_SET_NO_NEW_PRIVS, as in many
/// containers.
fn is_setuid_ignored(status: &str) -> bool {
    value(status, "NoNewPrivs:") == Some("1")
}

fn value<'a>(status: &'a str, key: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parser_reads_capabilities_and_no_new_privs() {
        let status = |capabilities: &str, no_new: &str| {
            format!("Name:\tredsync\nCapEff:\t{capabilities}\nNoNewPrivs:\t{no_new}\n")
        };
        assert!(may_signal_all(&status("0000000000000020", "0")));
        assert!(!may_signal_all(&status("000001ffffffffdf", "0")));
        assert!(!may_signal_all(""));
        assert!(is_setuid_ignored(&status("0000000000000000", "1")));
        assert!(!is_setuid_ignored(&status("0000000000000000", "0")));
    }
}
