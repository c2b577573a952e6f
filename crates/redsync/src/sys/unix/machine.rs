//! Creates and checks the directory of the store that all users of this machine share. Its parent,
//! such as `/run/lock`, is writable by all users.
//!
//! The first process creates a draft of the directory under another name, with all files in it, and
//! renames it. So a directory with the right name is complete. All users may write to the files.
//! Only the directory's owner may replace them, so no other user can put a link there that makes
//! SQLite write elsewhere. Root takes the directory over; then only root may replace the files. The
//! directory is neither sticky nor writable by all, so `fs.protected_regular` does not apply to it.

use std::fs::{self, DirBuilder, File, Metadata, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Gid, Mode, OFlags, Uid};

use super::files::rename_no_replace;
use crate::node::NodeFault;
use crate::node::sqlite::faults::{fault, unusable};
use crate::protocol::Instant;
use crate::sys::{MACHINE_DIRECTORY, now};

/// Creates the store if there is none. Refuses a directory that any user could have prepared.
/// `fill` creates the three files of the store in a directory.
pub(crate) fn ensure_machine_store(
    fill: impl Fn(&Path) -> Result<(), NodeFault>,
) -> Result<(), NodeFault> {
    let directory = Path::new(MACHINE_DIRECTORY);
    let base = directory.parent().unwrap_or(directory);
    check_base(base)?;

    let mut disk_full_retries = 0;
    let deadline = now() + LOCK_TIMEOUT;
    for _ in 0..MAX_ATTEMPTS {
        match fs::symlink_metadata(directory) {
            Ok(found) => return check_directory(directory, &found),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let lock = lock_for_creation(base, directory, deadline);
                if directory.exists() {
                    continue;
                }

                match create(base, directory, &fill) {
                    // Processes that did not get the lock create their drafts at the same time,
                    // which may fill the disk. All but one are removed again.
                    Err(fault)
                        if matches!(fault.code(), Some("FULL" | "IOERR"))
                            && disk_full_retries < MAX_DISK_FULL_RETRIES =>
                    {
                        disk_full_retries += 1;
                        drop(lock);
                        std::thread::sleep(Duration::from_millis(rand::random_range(5..50)));
                    }
                    created => created?,
                }
            }
            Err(error) => {
                return Err(
                    refused(directory, &format!("cannot be used: {error}")).with_source(error)
                );
            }
        }
    }

    Err(refused(
        directory,
        "is removed each time that it is created",
    ))
}

/// Lets one process at a time make a draft: `/run/lock` often has 5 MB, which four drafts fill. Any
/// user can hold this file lock forever, so the wait ends at `end`.
fn lock_for_creation(base: &Path, directory: &Path, end: Instant) -> Option<File> {
    let lock = File::open(base).ok()?;
    while matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
        if directory.exists() || now() >= end {
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Some(lock)
}

/// Checks that the parent directory belongs to root, and that users cannot replace each other's
/// entries in it.
fn check_base(base: &Path) -> Result<(), NodeFault> {
    let found = match fs::metadata(base) {
        Ok(found) if found.is_dir() => found,
        _ => {
            let shown = base.display();
            return Err(unusable(
                "CANTOPEN",
                format!("there is no directory {shown} for the store of all users"),
            )
            .with_fix(format!(
                "create it as root (install -d -m 1777 {shown}), or name a shared file: \
                 --node 'sqlite:///PATH?mode=0660'"
            )));
        }
    };

    let may_others_replace = found.mode() & 0o022 != 0 && found.mode() & 0o1000 == 0;
    if found.uid() != 0 || may_others_replace {
        return Err(refused(
            base,
            "must belong to root, and be sticky if others may write to it (mode 1777)",
        ));
    }
    Ok(())
}

/// Accepts a directory that only its owner can change. Corrects this user's own directory. Root
/// takes over a directory of another user.
fn check_directory(directory: &Path, found: &Metadata) -> Result<(), NodeFault> {
    if !found.is_dir() {
        return Err(refused(directory, "is not a directory").with_fix("remove it as root"));
    }

    let euid = rustix::process::geteuid();
    let has_safe_mode = found.mode() & 0o7777 == DIRECTORY_MODE;
    if has_safe_mode && (found.uid() == euid.as_raw() || !euid.is_root()) {
        return Ok(());
    }

    if euid.is_root() || found.uid() == euid.as_raw() {
        return take_over(directory, found).map_err(|error| {
            let message =
                |error: &io::Error| format!("{} cannot be made safe: {error}", directory.display());
            fault(error, message)
        });
    }

    Err(refused(directory, "may be changed by other users")
        .with_fix("to correct that, run as root: redsync status --machine NAME"))
}

/// Makes the directory writable only by its owner. Root also takes ownership of it.
fn take_over(directory: &Path, found: &Metadata) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = rustix::fs::open(directory, flags, Mode::empty()).map(File::from)?;
    let opened = handle.metadata()?;
    if (opened.dev(), opened.ino()) != (found.dev(), found.ino()) {
        return Err(io::Error::other("another directory took its place"));
    }

    if rustix::process::geteuid().is_root() {
        rustix::fs::fchown(&handle, Some(Uid::ROOT), Some(Gid::ROOT))?;
    }
    handle.set_permissions(Permissions::from_mode(DIRECTORY_MODE))?;

    // Its former owner may have moved it away in the meantime.
    let current = fs::symlink_metadata(directory)?;
    if (current.dev(), current.ino()) != (found.dev(), found.ino()) {
        return Err(io::Error::other("another directory took its place"));
    }
    Ok(())
}

/// Creates the whole store, unless another process was faster.
fn create(
    base: &Path,
    directory: &Path,
    fill: impl Fn(&Path) -> Result<(), NodeFault>,
) -> Result<(), NodeFault> {
    let draft = base.join(format!(".redsync-{:016x}", rand::random::<u64>()));
    if let Err(error) = DirBuilder::new().mode(0o700).create(&draft) {
        let is_denied = error.kind() == ErrorKind::PermissionDenied;
        let fault = fault(error, |error| {
            format!("{} cannot be created: {error}", directory.display())
        });
        return Err(if is_denied {
            fault.with_fix(
                "only root may create the store here: run `redsync status --machine NAME` as root \
                 after each start of the machine",
            )
        } else {
            fault
        });
    }

    let created = fill(&draft).and_then(|()| {
        fs::set_permissions(&draft, Permissions::from_mode(DIRECTORY_MODE))
            .and_then(|()| rename_no_replace(&draft, directory))
            .or_else(|error| match error.kind() {
                ErrorKind::AlreadyExists | ErrorKind::DirectoryNotEmpty => {
                    fs::remove_dir_all(&draft)
                }
                _ => Err(error),
            })
            .map_err(|error| {
                fault(error, |error| {
                    format!("{} cannot be created: {error}", directory.display())
                })
            })
    });

    if created.is_err() {
        let _ = fs::remove_dir_all(&draft);
    }
    created
}

fn refused(directory: &Path, reason: &str) -> NodeFault {
    unusable("CANTOPEN", format!("{} {reason}", directory.display()))
}

/// All users may enter. Only the owner may create and remove files.
const DIRECTORY_MODE: u32 = 0o755;

/// An attempt fails only if another process creates or removes the directory meanwhile.
const MAX_ATTEMPTS: u32 = 100;

/// The number of retries on a full disk. The worker thread waits for half a second in all.
const MAX_DISK_FULL_RETRIES: u32 = 20;

const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
