//! The file from which redsync starts its own helper processes.

use std::env;
use std::path::{Path, PathBuf};

/// This program's file. The link in proc(5) works even if the file was replaced or deleted. `None` if the
/// path is unknown, as in a chroot without /proc.
pub(crate) fn this_program() -> Option<PathBuf> {
    let link = Path::new("/proc/self/exe");
    if link.exists() { Some(link.to_owned()) } else { env::current_exe().ok() }
}
