//! Reserves disk space for renewals.
//!
//! A renewal appends pages to the log (`-wal`). SQLite copies them to the database later. Neither
//! file can grow on a full disk. So before a grant, the log has `wal::RESERVED_BYTES` bytes on
//! disk, and the database has free pages on disk. When the log reaches its end on a full disk, it
//! is copied to the database and overwritten from the start.
//!
//! This reserves nothing on file systems with copy-on-write (btrfs, ZFS), or without `fallocate`.
//! If blocks are smaller than 4 KiB, it does not reserve all of `-shm`.

use std::time::Duration;

use super::store::Store;
use super::wal::CHECKPOINT_PAGES;
use crate::node::NodeFault;

/// The minimum number of free pages.
const MIN_FREE_PAGES: i64 = 16;

/// The size of the text that is written and deleted to get more free pages.
const FILLER_BYTES: usize = 64 * 4_096;

impl Store {
    /// Runs a `request` that may grant a lease, and makes room for the lease's renewals. `timeout` is
    /// how long the caller is likely to wait, or zero if that is unknown.
    pub(super) fn grant<T>(
        &mut self,
        timeout: Duration,
        request: impl FnOnce(&mut Self) -> Result<T, NodeFault>,
    ) -> Result<T, NodeFault> {
        self.reserve_space()?;

        // A caller that times out during a copy may exit, and would leave its lease. So the grant
        // comes first only if the timeout is enough for a copy, but hardly for a restart too.
        if !(timeout / 2..timeout * 9 / 10).contains(&self.copy_time) {
            self.shorten_log(CHECKPOINT_PAGES);
            return request(self);
        }

        let is_copy_due = self.is_log_long(CHECKPOINT_PAGES);
        let reply = request(self)?;

        // After an earlier copy, the request's own write would have had to restart the log.
        if is_copy_due {
            self.copy_log();
        }
        Ok(reply)
    }

    /// Ensures that leases can be renewed on a full disk. Usually very cheap.
    pub(super) fn reserve_space(&mut self) -> Result<(), NodeFault> {
        let free: i64 = self.read(|connection| {
            connection
                .prepare_cached("PRAGMA freelist_count")?
                .query_row([], |row| row.get(0))
        })?;
        if free >= MIN_FREE_PAGES && self.has_reserved_space() {
            return Ok(());
        }

        self.reserve_log()?;
        if free < MIN_FREE_PAGES {
            // A page is on disk only after it was written. So the pages are filled, copied to the
            // database, and freed.
            self.change(|change| {
                let fill = "INSERT OR REPLACE INTO redsync_meta VALUES ('room', ?1)";
                change.transaction.execute(fill, [" ".repeat(FILLER_BYTES)])
            })?;
            self.checkpoint("PASSIVE")?;
            let delete = "DELETE FROM redsync_meta WHERE key = 'room'";
            self.change(|change| change.transaction.execute(delete, []))?;
        } else if !self.is_on_disk()? {
            self.checkpoint("PASSIVE")?;
        }

        self.set_space_reserved();
        Ok(())
    }

    /// Returns true if the database file contains all of its pages. Pages that are only in the log
    /// would have to be appended to it.
    fn is_on_disk(&mut self) -> Result<bool, NodeFault> {
        let needed: i64 = self.read(|connection| {
            let value =
                |pragma| connection.pragma_query_value(None, pragma, |row| row.get::<_, i64>(0));
            Ok(value("page_count")? * value("page_size")?)
        })?;

        Ok(std::fs::metadata(self.file()).is_ok_and(|file| file.len() >= needed.cast_unsigned()))
    }

    fn reserve_log(&mut self) -> Result<(), NodeFault> {
        let log = super::files::with_suffix(self.file(), "-wal");

        // SQLite ignores what follows the last change in the log. Its locks are on the other two
        // files, so closing this one drops none.
        crate::sys::reserve(&log, super::wal::RESERVED_BYTES).map_err(|error| {
            super::faults::fault(error, |error| match error.kind() {
                std::io::ErrorKind::StorageFull => {
                    format!("the disk that holds {} is full", log.display())
                }
                _ => format!("{} cannot be extended: {error}", log.display()),
            })
        })
    }
}
