//! Helps redsync start its own program again, as the watchdog or the terminal signal listener. It
//! finds the program's path, and names those processes.

use std::env;
use std::ffi::CStr;
use std::path::{Path, PathBuf};

/// Returns this program's file. The link in proc(5) works even if the file was replaced or deleted.
/// Returns `None` if the path is unknown, as in a chroot without /proc.
pub(crate) fn this_program() -> Option<PathBuf> {
    let link = Path::new("/proc/self/exe");
    if link.exists() {
        Some(link.to_owned())
    } else {
        env::current_exe().ok()
    }
}

/// Why [`this_program`] returns `None`, for messages.
pub(crate) const WHY_NO_PROGRAM: &str =
    "/proc is not mounted, so redsync cannot find its own program";

/// Sets the name that `ps -e` shows. Otherwise it is `exe`, after the link that the process was
/// started by.
pub(crate) fn set_process_name(name: &CStr) {
    let _ = rustix::thread::set_name(name);
}
