//! Remembers in which store and with which prefix this user last took each lock. That shows a call that has lost
//! its REDSYNC_NODES or REDSYNC_PREFIX, as under cron or sudo.
//!
//! An option cannot get lost, so a place that comes from an option, of this call or of an enclosing one, is not
//! recorded.
//!
//! sudo changes the user as it drops the variables. So under sudo, the table of the user who called it counts for a
//! lock that this user's own table lacks.

use std::cell::Cell;
use std::path::PathBuf;
use std::{env, iter};

use nix::unistd::Uid;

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
    pub(crate) taken_by: Taker,
    /// The file that remembers the last time.
    pub(crate) file: PathBuf,
}

#[derive(Clone, Copy)]
pub(crate) enum Setting {
    Nodes,
    Prefix,
}

/// Who took a lock the last time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taker {
    ThisUser,
    SudoCaller,
}

impl Places {
    /// Looks up the locks `names`. Finds nothing if no table can be used.
    pub(crate) fn find(
        names: &[&str],
        client: &Client,
        settings: &Settings,
        given: &Global,
    ) -> Self {
        let is_user_store = client.store().is_some_and(|it| it.scope == Scope::User);
        let store = if is_user_store {
            DEFAULT
        } else {
            client.origin().as_number().max(DEFAULT + 1)
        };
        let inherits_nodes = Inherited::for_args(given).is_some();
        let lacks_nodes = is_user_store && !NodesFile::is_turned_off();
        let has_node_option = !given.nodes.is_empty() || given.machine;

        let table = own_table(client);
        // A call that inherits its nodes has not lost them to sudo.
        let caller = sudo_caller().filter(|_| !inherits_nodes);
        let callers_table = caller.and_then(table_of);
        let own = table.as_ref().map(|it| (it, Taker::ThisUser));
        let callers = callers_table.as_ref().map(|it| (it, Taker::SudoCaller));
        let both_tables = [own, callers];
        // The caller's prefix in the caller's own store says nothing about this user's store.
        let prefix_tables = if is_user_store {
            [own, None]
        } else {
            both_tables
        };

        let (mut entries, mut moves) = (Vec::new(), Vec::new());
        for name in names {
            let key = Key::new("nodes", name);
            let last = key.last_time(both_tables);
            let has_own_entry =
                last.is_some_and(|it| it.is_certain && it.taken_by == Taker::ThisUser);
            let would_hide_caller = caller.is_some() && is_user_store && !has_own_entry;
            if let Some(last) = last
                && last.place != store
                && (inherits_nodes || lacks_nodes)
            {
                moves.push(last.to_move(name, Setting::Nodes));
            } else if !inherits_nodes && !has_node_option && !would_hide_caller {
                entries.push((key, store));
            }

            let key = Key::new(&format!("prefix {store}"), name);
            let last = key.last_time(prefix_tables);
            if let Some(last) = last
                && last.place == WITH_PREFIX
                && settings.prefix.is_none()
            {
                moves.push(last.to_move(name, Setting::Prefix));
            } else if !prefix::is_from_option(given) {
                if !client.prefix.is_empty() {
                    entries.push((key, WITH_PREFIX));
                } else if last.is_some_and(|it| it.taken_by == Taker::ThisUser) {
                    entries.push((key, DEFAULT));
                }
            }
        }

        Self {
            table,
            entries: Cell::new(entries),
            moves,
            inherits_nodes,
        }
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

fn own_table(client: &Client) -> Option<Table<2>> {
    let directory = match client.store() {
        Some(_) => LocalStore::existing_user_directory(),
        None => LocalStore::user_directory(),
    };
    Table::open(directory?.join(FILE))
}

fn table_of(user: Uid) -> Option<Table<2>> {
    Table::of_other_user(LocalStore::default_directory_of(user)?.join(FILE), user)
}

/// Returns the user who has called sudo, if that is another than this one.
fn sudo_caller() -> Option<Uid> {
    let caller = env::var("SUDO_UID").ok()?.parse().ok()?;
    Some(Uid::from_raw(caller)).filter(|caller| *caller != Uid::effective())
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

    /// Returns the first entry that `tables` have for the name itself, or else for its family.
    fn last_time<'a>(&self, tables: [Option<(&'a Table<2>, Taker)>; 2]) -> Option<LastTime<'a>> {
        for key in iter::once(&self.own).chain(&self.family) {
            for (table, taken_by) in tables.into_iter().flatten() {
                if let Some(place) = table.get(key) {
                    return Some(LastTime {
                        place: u16::from_le_bytes(place),
                        is_certain: *key == self.own,
                        taken_by,
                        table,
                    });
                }
            }
        }
        None
    }
}

/// What a table remembers of a lock.
#[derive(Clone, Copy)]
struct LastTime<'a> {
    place: u16,
    is_certain: bool,
    taken_by: Taker,
    table: &'a Table<2>,
}

impl LastTime<'_> {
    fn to_move(self, name: &str, lost: Setting) -> Move {
        Move {
            name: name.to_owned(),
            lost,
            is_certain: self.is_certain,
            taken_by: self.taken_by,
            file: self.table.path().to_owned(),
        }
    }
}

const FILE: &str = "last-places";

/// The place that stands for this user's store, and for no prefix.
const DEFAULT: u16 = 0;
const WITH_PREFIX: u16 = 1;
