//! Recognises files that are unfit as a store, although locks may work in them: another program's
//! database, and a file that is mounted without its directory.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::Connection;

use super::faults::unusable;
use crate::events;
use crate::node::NodeFault;
use crate::protocol::words::Message;
use crate::sys;

/// Whose database a file is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    /// A store, or a file without tables.
    Store,
    /// Another program's database, to which redsync can add its tables.
    Foreign,
    /// Another program's database with this `user_version`, which redsync would take for its format.
    ForeignWithVersion(i64),
}

impl Contents {
    pub(super) fn read(connection: &Connection) -> rusqlite::Result<Self> {
        // The version comes first, because another process may make the file a store meanwhile.
        let version = connection.pragma_query_value(None, "user_version", |row| row.get(0))?;
        let has_ours: Option<bool> = connection.query_row(
            "SELECT max(name = 'redsync_meta') FROM sqlite_schema WHERE type = 'table'",
            [],
            |row| row.get(0),
        )?;
        Ok(match (has_ours, version) {
            (None | Some(true), _) => Self::Store,
            (Some(false), ..=0) => Self::Foreign,
            (Some(false), 1..) => Self::ForeignWithVersion(version),
        })
    }
}

/// What a node knows of its file's risks.
#[derive(Default)]
pub(super) struct Risks {
    was_foreign: AtomicBool,
}

impl Risks {
    /// Warns that the node is about to change another program's database.
    pub(super) fn record_foreign(&self, path: &Path) {
        if !self.was_foreign.swap(true, Ordering::Relaxed) {
            warn(path, &foreign_warning());
        }
    }

    pub(super) fn health_warnings(&self, path: &Path) -> Vec<String> {
        let foreign = self
            .was_foreign
            .load(Ordering::Relaxed)
            .then(foreign_warning);
        foreign
            .iter()
            .chain(&mount_warning(path))
            .map(Message::to_string)
            .collect()
    }
}

pub(super) fn warn(path: &Path, risk: &Message) {
    events::unfit(&format!("sqlite://{}", path.display()), &risk.to_string());
}

/// SQLite keeps the log beside the file's name, so each mount gets its own.
pub(super) fn mount_warning(path: &Path) -> Option<Message> {
    let cause =
        "only its file is mounted, so its locks and run records are not shared with other mounts";
    (sys::is_mount_point(path) && path.is_file())
        .then(|| Message::new(cause).with_fix("mount its directory"))
}

pub(super) fn foreign_warning() -> Message {
    let cause = "it is another program's database; as a store, it gets redsync's tables, \
                 user_version 4, journal_mode WAL and the store's file mode";
    Message::new(cause).with_fix(OWN_FILE)
}

pub(super) fn foreign_fault(path: &Path, version: i64) -> NodeFault {
    let file = path.display();
    let cause = format!("{file} is another program's database (user_version {version})");
    unusable("SCHEMA", cause).with_fix(OWN_FILE)
}

const OWN_FILE: &str = "give redsync a file of its own";
