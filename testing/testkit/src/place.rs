//! The place of temporary directories, and the common prefix of those of servers.

use std::path::PathBuf;

use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};
use tempfile::TempDir;

/// Creates a directory for a test whose subject is not the disk. It is in memory if there is room
/// and programs may run there, because a local store answers nobody while it waits for a busy disk.
///
/// # Panics
///
/// If the directory cannot be created.
#[track_caller]
pub fn temporary_directory() -> TempDir {
    let (parent, no_programs) = (parent(), StatVfsMountFlags::NOEXEC);
    let created = match statvfs(&parent) {
        Ok(system) if !system.f_flag.contains(no_programs) => TempDir::new_in(parent),
        _ => TempDir::new(),
    };
    created.unwrap_or_else(|error| panic!("cannot make a temporary directory: {error}"))
}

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
