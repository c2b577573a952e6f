//! The place of server directories, and their common prefix.

use std::path::PathBuf;

use rustix::fs::{Access, access, statvfs};

/// The common prefix of all server directories.
pub(crate) fn prefix() -> PathBuf {
    parent().join(NAME_PREFIX)
}

/// A directory in memory if there is room, because a server answers nobody while it waits for a
/// busy disk. Otherwise the system's temporary directory, or `/tmp` if a unix socket's path would
/// be too long there.
pub(crate) fn parent() -> PathBuf {
    if statvfs(MEMORY).is_ok_and(|memory| memory.f_blocks * memory.f_frsize >= ROOM)
        && access(MEMORY, Access::WRITE_OK).is_ok()
    {
        return MEMORY.into();
    }
    let configured = std::env::temp_dir();
    if configured.is_absolute() && configured.as_os_str().len() <= LONGEST_PARENT {
        configured
    } else {
        PathBuf::from("/tmp")
    }
}

pub(crate) const NAME_PREFIX: &str = "redsync-testkit-";

const MEMORY: &str = "/dev/shm";

/// Enough for many PostgreSQL servers at once. Containers often have only 64 MiB.
const ROOM: u64 = 2 << 30;

/// macOS allows 103 bytes for the path of a unix socket, of which the names below the parent need
/// about 35.
const LONGEST_PARENT: usize = 64;
