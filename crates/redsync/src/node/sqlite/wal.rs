//! Manages SQLite's write-ahead log: the file `-wal`.
//!
//! Before 3.51.3, SQLite can lose a committed change if one connection copies the log while another
//! one writes: the "WAL-reset bug". A lost lease means two holders. A program's other dependencies
//! may select such a version. Then SQLite never copies the log by itself, and this file excludes
//! all writers during each copy.

use std::path::Path;
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

/// The log's smallest size on disk: far more than requests write during one expiry.
pub(super) const RESERVED_BYTES: u64 = 256 * (4_096 + 24) + 32;

/// After this many pages, the log is copied to the database. It is kept short because a process
/// that opens the file alone reads all of it.
const CHECKPOINT_PAGES: u32 = 128;

/// About this many changes write [`CHECKPOINT_PAGES`] pages.
const CHANGES_PER_CHECKPOINT: u32 = 24;

/// Lets SQLite copy the log by itself, if that is safe.
pub(super) fn set_up(connection: &Connection) -> rusqlite::Result<()> {
    let pages = if has_reset_bug() { 0 } else { CHECKPOINT_PAGES };
    connection.pragma_update(None, "wal_autocheckpoint", pages)
}

/// Keeps the log short if SQLite does not. It copies at random, because a short-lived process would
/// never reach a fixed count of changes.
pub(super) fn before_change(connection: &Connection, file: &Path) {
    if has_reset_bug() && rand::random_ratio(1, CHANGES_PER_CHECKPOINT) {
        // If this copy fails, the log grows until the next one.
        let _ = copy_without_writers(connection, file, Duration::from_millis(10));
    }
}

/// Copies the log to the database. RESTART waits for readers, and the next change starts at the
/// log's front. A version with the bug does not wait for readers.
pub(super) fn copy(connection: &Connection, file: &Path, how: &str) -> rusqlite::Result<()> {
    if has_reset_bug() {
        return copy_without_writers(connection, file, Duration::from_secs(2));
    }
    checkpoint(connection, how)
}

/// Copies the log while a second connection has the write lock. A FULL checkpoint is no substitute:
/// if the write lock is busy, it continues without it.
pub(super) fn copy_without_writers(
    connection: &Connection,
    file: &Path,
    wait: Duration,
) -> rusqlite::Result<()> {
    let writer = Connection::open_with_flags(
        file,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NOFOLLOW,
    )?;
    writer.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    writer.busy_timeout(wait)?;

    writer.execute_batch("BEGIN IMMEDIATE")?;
    checkpoint(connection, "PASSIVE")
}

fn has_reset_bug() -> bool {
    rusqlite::version_number() < 3_051_003
}

fn checkpoint(connection: &Connection, how: &str) -> rusqlite::Result<()> {
    connection.query_row(&format!("PRAGMA wal_checkpoint({how})"), [], |_| Ok(()))
}
