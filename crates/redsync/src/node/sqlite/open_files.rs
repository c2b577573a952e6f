//! Ties a connection to the three files that it has opened, and notices when one is removed or
//! replaced.
//!
//! Such a connection is *stale*: other processes no longer see its leases, and a checkpoint through
//! it can destroy the store. All connections of a process share one mapping of `-shm`, so a new
//! connection would be stale too, until all the old ones are closed.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use rusqlite::{Connection, ffi};

use super::files::store_files;
use crate::sync::Mutex;
use crate::sys::{FileId, file_id};

pub(super) struct OpenFiles {
    /// The database's path, without symbolic links.
    pub(super) path: PathBuf,
    ids: FileIds,
    /// `None` once it is closed, which another node of this process may do.
    connection: Mutex<Option<Connection>>,
}

impl OpenFiles {
    /// Takes a connection that has read the database. `before` are the files from before it was
    /// opened. It has created those that were missing.
    pub(super) fn new(connection: Connection, path: PathBuf, before: FileIds) -> Arc<Self> {
        let now = file_ids(&path);
        let files = Arc::new(Self {
            path,
            ids: std::array::from_fn(|index| before[index].or(now[index])),
            connection: Mutex::new(Some(connection)),
        });

        let mut all = ALL.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&files));
        files
    }

    /// Closes all of this process's stale connections to the database at `path`.
    pub(super) fn close_all_stale(path: &Path) {
        let all: Vec<_> = ALL.lock().iter().filter_map(Weak::upgrade).collect();
        let database = file_id(path);
        for files in all {
            if files.path == path || files.ids[0] == database {
                files.close_if_stale();
            }
        }
    }

    /// Closes the connection if it is stale. That writes nothing, because no connection of a store
    /// runs a checkpoint when it closes.
    pub(super) fn close_if_stale(&self) {
        if self.is_stale() {
            *self.connection.lock() = None;
        }
    }

    pub(super) fn is_stale(&self) -> bool {
        self.ids != file_ids(&self.path)
    }

    pub(super) fn is_open(&self) -> bool {
        self.connection.lock().is_some()
    }

    /// Calls `step` with the connection. If another node has just closed it, the error is a
    /// temporary one.
    pub(super) fn with<T>(
        &self,
        step: impl FnOnce(&mut Connection) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        match &mut *self.connection.lock() {
            Some(connection) => step(connection),
            None => Err(rusqlite::Error::SqliteFailure(
                ffi::Error::new(ffi::SQLITE_ABORT),
                Some("one of its files has just been replaced".to_owned()),
            )),
        }
    }
}

pub(super) type FileIds = [Option<FileId>; 3];

/// Identifies a store's files without opening them, because closing a descriptor would drop
/// SQLite's locks.
pub(super) fn file_ids(path: &Path) -> FileIds {
    store_files(path).map(|file| file_id(&file))
}

static ALL: Mutex<Vec<Weak<OpenFiles>>> = Mutex::new(Vec::new());
