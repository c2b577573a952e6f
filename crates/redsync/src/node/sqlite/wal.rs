//! Manages SQLite's write-ahead log: the file `-wal`.
//!
//! SQLite would copy a long log to the database within a commit. On a busy disk, its fsyncs would
//! make a renewal fail. So the store does that itself: with a grant, and after a renewal's reply.
//!
//! A copy takes two fsyncs, and the restart of the log that follows it takes one. If a grant has no
//! time for all three, its reply is sent between the two.
//!
//! Before 3.51.3, SQLite can lose a committed change if one connection copies the log while another
//! one writes: the "WAL-reset bug". A lost lease means two holders. A program's other dependencies
//! may select such a version. Then this file excludes all writers during each copy.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, ffi};

use super::files::with_suffix;
use super::open_files::OpenFiles;
use crate::clock::Clock;
use crate::sys;

/// The log's smallest size on disk: far more than requests write during one expiry.
pub(super) const RESERVED_BYTES: u64 = 256 * (4_096 + 24) + 32;

/// After this many pages, the log is copied to the database. It is kept short because a process
/// that opens the file alone reads all of it.
pub(super) const CHECKPOINT_PAGES: u32 = 128;

/// SQLite reuses the log only after a copy that no write has overlapped. If the log gets this long,
/// there was no such copy, so writers must wait during the next one.
pub(super) const OVERDUE_PAGES: u32 = 192;

/// About this many grants and their releases write half of [`CHECKPOINT_PAGES`].
const GRANTS_PER_CHECKPOINT: u32 = 12;

/// Keeps SQLite from copying the log by itself.
pub(super) fn set_up(connection: &Connection) -> rusqlite::Result<()> {
    connection.pragma_update(None, "wal_autocheckpoint", 0)
}

/// Copies the log for one connection.
#[derive(Default)]
pub(super) struct Copier {
    /// A connection's first copy has one more fsync, for the directory. Other processes' renewals
    /// cannot wait that long.
    has_copied: bool,
    /// Present between a complete copy and the restart.
    copied: Option<Copied>,
}

/// The locks of a copy, which are kept until the log is restarted.
struct Copied {
    writer: Option<Connection>,
    _only_copy: Option<File>,
}

/// Returns true if the log has at least `pages` pages.
pub(super) fn is_long(connection: &Connection, pages: u32) -> rusqlite::Result<bool> {
    if has_reset_bug() {
        // Such a version may not tell the length without a copy. It copies at random, because a
        // short-lived process would never reach a fixed count.
        return Ok(rand::random_ratio(1, GRANTS_PER_CHECKPOINT));
    }
    Ok(checkpoint(connection, "NOOP")?.pages >= pages.into())
}

impl Copier {
    /// Copies a log that [`is_long`]. Call [`restart`](Self::restart) before the next write.
    /// Returns how long a further copy would take, or `None` if this one is incomplete.
    pub(super) fn copy(
        &mut self,
        connection: &Connection,
        files: &OpenFiles,
        clock: &dyn Clock,
    ) -> rusqlite::Result<Option<Duration>> {
        let must_exclude_writers = if has_reset_bug() {
            true
        } else {
            let length = checkpoint(connection, "NOOP")?.pages;
            // A write has restarted the log meanwhile.
            if length < CHECKPOINT_PAGES.into() {
                return Ok(None);
            }
            self.has_copied && length >= OVERDUE_PAGES.into()
        };

        let only_copy = lock_for_copy(&files.path);
        if matches!(only_copy, Err(TryLockError::WouldBlock)) || files.is_stale() {
            return Ok(None);
        }

        let writer = must_exclude_writers
            .then(|| take_write_lock(&files.path, Duration::from_millis(10)))
            .transpose()?;
        let began = clock.now();
        let log = checkpoint(connection, "PASSIVE")?;
        let fsyncs = if self.has_copied { 2 } else { 3 };
        let time = clock.now().saturating_since(began) * 2 / fsyncs;

        self.has_copied |= log.copied > 0;
        if log.pages > 0 && log.copied >= log.pages {
            self.copied = Some(Copied {
                writer,
                _only_copy: only_copy.ok(),
            });
            // SQLite skips an fsync if a write has overlapped the copy.
            if must_exclude_writers || checkpoint(connection, "NOOP")?.pages == log.pages {
                return Ok(Some(time));
            }
        }
        Ok(None)
    }

    /// Starts the log anew if it has just been copied, and nobody wrote meanwhile.
    pub(super) fn restart(&mut self, files: &OpenFiles) -> rusqlite::Result<()> {
        let Some(copied) = self.copied.take().filter(|_| !files.is_stale()) else {
            return Ok(());
        };

        // The next write restarts the log, with fsyncs. It should not be a renewal that has waited
        // already, so this one follows the write lock as closely as it can.
        files.with(|connection| {
            let mut restart = connection.prepare(
                "REPLACE INTO redsync_meta SELECT * FROM redsync_meta WHERE key = 'identity'",
            )?;
            if let Some(writer) = &copied.writer {
                writer.execute_batch("ROLLBACK")?;
            }
            restart.execute([]).map(drop)
        })
    }
}

/// Copies the log to the database, unless another connection is doing so. RESTART waits for readers,
/// and the next change starts at the log's front. A version with the bug waits for other copies and
/// for writers instead.
pub(super) fn copy(connection: &Connection, file: &Path, how: &str) -> rusqlite::Result<()> {
    if has_reset_bug() {
        return copy_without_writers(connection, file, Duration::from_secs(2));
    }

    let only_copy = lock_for_copy(file);
    if matches!(only_copy, Err(TryLockError::WouldBlock)) {
        return Ok(());
    }
    checkpoint(connection, how).map(drop)
}

/// Copies the log while a second connection has the write lock. A FULL checkpoint is no substitute:
/// if the write lock is busy, it continues without it.
pub(super) fn copy_without_writers(
    connection: &Connection,
    file: &Path,
    mut wait: Duration,
) -> rusqlite::Result<()> {
    const PAUSE: Duration = Duration::from_millis(2);

    let _only_copy = loop {
        match lock_for_copy(file) {
            Err(TryLockError::WouldBlock) => {
                let busy = rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None);
                wait = wait.checked_sub(PAUSE).ok_or(busy)?;
                std::thread::sleep(PAUSE);
            }
            lock => break lock,
        }
    };
    let _writer = take_write_lock(file, wait)?;
    checkpoint(connection, "PASSIVE").map(drop)
}

/// Keeps other copies out. SQLite's own lock is in `-shm`. If that is removed during a copy, a second
/// copy would restart the log under the first, which then writes the wrong pages.
fn lock_for_copy(file: &Path) -> Result<File, TryLockError> {
    sys::lock_advisory(&with_suffix(file, "-wal"))
}

fn take_write_lock(file: &Path, wait: Duration) -> rusqlite::Result<Connection> {
    let writer = Connection::open_with_flags(
        file,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NOFOLLOW,
    )?;
    writer.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    writer.busy_timeout(wait)?;

    writer.execute_batch("BEGIN IMMEDIATE")?;
    Ok(writer)
}

pub(super) fn has_reset_bug() -> bool {
    rusqlite::version_number() < 3_051_003
}

fn checkpoint(connection: &Connection, how: &str) -> rusqlite::Result<Log> {
    connection.query_row(&format!("PRAGMA wal_checkpoint({how})"), [], |row| {
        Ok(Log {
            pages: row.get(1)?,
            copied: row.get(2)?,
        })
    })
}

/// The state of the log. Both numbers are -1 if another connection is copying it.
struct Log {
    pages: i64,
    copied: i64,
}
