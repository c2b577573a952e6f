//! Provides substitutes for Linux's timer descriptors, `/proc` and `fallocate` on other Unixes.
//!
//! The timer waits in slices, and a process counts as ended only if its id is unused. No disk space
//! is reserved.

use std::fs::Metadata;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Mode, RawMode};

#[cfg(feature = "redis")]
pub(crate) use crate::sys::now as coarse_now;
pub(crate) use crate::sys::sliced_timer::Timer;

pub(crate) fn start_of_this_process() -> Option<i64> {
    None
}

pub(crate) fn has_ended(pid: i64, _start: Option<i64>) -> bool {
    super::is_unused(pid)
}

#[cfg(feature = "redis")]
pub(crate) fn limit_unacknowledged(_: &socket2::Socket, _: std::time::Duration) -> io::Result<()> {
    Ok(())
}

pub(crate) fn reserve(_: &Path, _length: u64) -> io::Result<()> {
    Ok(())
}

pub(crate) fn is_mount_point(_: &Path) -> bool {
    false
}

pub(crate) fn change_mode(file: &Path, _: &Metadata, mode: u32) -> io::Result<()> {
    Ok(rustix::fs::chmodat(
        CWD,
        file,
        Mode::from_bits_truncate(mode as RawMode),
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

#[cfg(target_vendor = "apple")]
pub(crate) fn rename_exclusively(from: &Path, to: &Path) -> io::Result<()> {
    Ok(rustix::fs::renameat_with(
        CWD,
        from,
        CWD,
        to,
        rustix::fs::RenameFlags::NOREPLACE,
    )?)
}

/// Moves a file by linking and unlinking it, because a link never replaces a file. A directory is
/// renamed, which never replaces one that contains files.
///
/// Between the link and the unlink, the file has two names. redsync rejects files with several hard
/// links (see `other_names`), so another process that checks the file just then fails its current
/// request. After the unlink, the check passes.
#[cfg(not(target_vendor = "apple"))]
pub(crate) fn rename_exclusively(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        return std::fs::rename(from, to);
    }

    std::fs::hard_link(from, to)?;
    std::fs::remove_file(from)
}
