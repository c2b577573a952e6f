//! Remembers in which store and with which prefix this user last took each lock. That shows a call that has lost
//! its REDSYNC_NODES or REDSYNC_PREFIX, as under cron or sudo.
//!
//! An option cannot get lost, so a place that comes from an option, of this call or of an enclosing one, is not
//! recorded.

use std::cell::Cell;
use std::iter;
use std::path::Path;

use crate::cli::Global;
use crate::store::inherited::Inherited;
use crate::store::local_store::{LocalStore, Scope};
use crate::store::nodes::Client;
use crate::store::nodes_file::NodesFile;
use crate::store::prefix;
use crate::store::settings::Settings;
use crate::store::table::Table;
use crate::text::names::{without_date, without_long_number};

/// Where a call takes its locks, compared with the last time.
#[derive(Default)]
pub(crate) struct Places {
    table: Option<Table<2>>,
    /// What is not in the table yet.
    entries: Cell<Vec<(Key, u16)>>,
    pub(crate) moves: Vec<Move>,
    /// True if the nodes are those of an enclosing call.
    pub(crate) inherits_nodes: bool,
}

/// A lock that this call would take elsewhere than the last time.
pub(crate) struct Move {
    pub(crate) name: String,
    pub(crate) lost: Setting,
    /// False if the last time's name had another number, which may be a date, but also a port.
    pub(crate) is_certain: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum Setting {
    Nodes,
    Prefix,
}

impl Places {
    /// Looks up the locks `names`. Finds nothing if the table cannot be used.
    pub(crate) fn find(
        names: &[&str],
        client: &Client,
        settings: &Settings,
        given: &Global,
    ) -> Self {
        let directory = match client.store() {
            Some(_) => LocalStore::existing_user_directory(),
            None => LocalStore::user_directory(),
        };
        let Some(table) = directory.and_then(|it| Table::open(it.join("last-places"))) else {
            return Self::default();
        };

        let is_user_store = client.store().is_some_and(|it| it.scope == Scope::User);
        let store = if is_user_store {
            DEFAULT
        } else {
            client.origin().as_number().max(DEFAULT + 1)
        };
        let inherits_nodes = Inherited::for_args(given).is_some();
        let lacks_nodes = is_user_store && !NodesFile::is_turned_off();
        let has_node_option = !given.nodes.is_empty() || given.machine;

        let (mut entries, mut moves) = (Vec::new(), Vec::new());
        for name in names {
            let moved = |key: &Key, lost| Move {
                name: (*name).to_owned(),
                lost,
                is_certain: table.get(&key.own).is_some(),
            };

            let key = Key::new("nodes", name);
            let has_moved = key.last_place(&table).is_some_and(|last| last != store);
            if has_moved && (inherits_nodes || lacks_nodes) {
                moves.push(moved(&key, Setting::Nodes));
            } else if !inherits_nodes && !has_node_option {
                entries.push((key, store));
            }

            let key = Key::new(&format!("prefix {store}"), name);
            let last = key.last_place(&table);
            if last == Some(WITH_PREFIX) && settings.prefix.is_none() {
                moves.push(moved(&key, Setting::Prefix));
            } else if !prefix::is_from_option(given) {
                if !client.prefix.is_empty() {
                    entries.push((key, WITH_PREFIX));
                } else if last.is_some() {
                    entries.push((key, DEFAULT));
                }
            }
        }

        Self {
            table: Some(table),
            entries: Cell::new(entries),
            moves,
            inherits_nodes,
        }
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        self.table.as_ref().map(Table::path)
    }

    /// Records them, the first time. Call this only once the nodes have answered, so that a trial with
    /// a wrong address blocks no later call.
    pub(crate) fn record(&self) {
        let Some(table) = &self.table else { return };
        for (key, place) in self.entries.take() {
            for key in iter::once(key.own).chain(key.family) {
                table.set(&key, place.to_le_bytes());
            }
        }
    }
}

/// The keys under which the nodes or the prefix of a lock are recorded.
struct Key {
    own: String,
    /// Shared by names that differ only in a long number.
    family: Option<String>,
}

impl Key {
    fn new(kind: &str, name: &str) -> Self {
        let job = without_date(name);
        let family = without_long_number(&job);
        Self {
            own: format!("{kind} {job}"),
            family: (family != job).then(|| format!("family {kind} {family}")),
        }
    }

    fn last_place(&self, table: &Table<2>) -> Option<u16> {
        let place = table.get(&self.own);
        let place = place.or_else(|| table.get(self.family.as_ref()?));
        place.map(u16::from_le_bytes)
    }
}

/// The place that stands for this user's store, and for no prefix.
const DEFAULT: u16 = 0;
const WITH_PREFIX: u16 = 1;
