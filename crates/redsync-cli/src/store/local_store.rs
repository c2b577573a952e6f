//! Handles the SQLite store that redsync uses without nodes: one for each user, or one for all
//! users. This module finds its directory, creates it, and checks who owns it.

use std::env;
use std::fmt;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::unistd::{Uid, User};
use redsync::node::SqliteNode;
use redsync_proto::words::Message;
use serde_json::{Value, json};

use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::sys::network_file_system;

/// A store on this machine.
#[derive(Debug)]
pub(crate) struct LocalStore {
    pub(crate) path: PathBuf,
    pub(crate) scope: Scope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    User,
    Machine,
}

impl Scope {
    /// Returns the note that explains which processes such a store's locks exclude.
    pub(crate) fn note(self) -> String {
        match self {
            Self::User => format!(
                "locking for user {} on this machine only; use --machine for all users, or --node, REDSYNC_NODES or /etc/redsync/nodes for \
                 several machines",
                user_name(Uid::effective())
            ),
            Self::Machine => {
                "locking for all users on this machine only; use --node or REDSYNC_NODES for several machines"
                    .to_owned()
            }
        }
    }
}

impl LocalStore {
    /// Opens the store of this user, and creates its directory.
    pub(crate) fn for_this_user(report: &Report) -> Result<Self, Failure> {
        let me = Uid::effective();
        Self::in_state_home(&state_home(me, report)?, me)
    }

    fn in_state_home(state: &Path, me: Uid) -> Result<Self, Failure> {
        let directory = state.join("redsync");
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory);
        if let Err(error) = created {
            let owner = match nearest_existing(&directory) {
                Some((path, found)) if found.uid() != me.as_raw() => {
                    let user = user_name(Uid::from_raw(found.uid()));
                    format!(" ({} belongs to user {user})", path.display())
                }
                _ => String::new(),
            };
            return Err(cannot_use(format!(
                "cannot create {}: {error}{owner}",
                directory.display()
            ))
            .with_fix(INSTEAD));
        }

        restrict_access(&directory, me)?;
        Ok(Self {
            path: directory.join("locks.db"),
            scope: Scope::User,
        })
    }

    /// Returns the directory of this user's store, if it exists.
    pub(crate) fn existing_user_directory() -> Option<PathBuf> {
        let home = state_home(Uid::effective(), &Report::new(false, true)).ok()?;
        Some(home.join("redsync")).filter(|directory| directory.is_dir())
    }

    /// Returns this user's directory, and creates it if necessary.
    pub(crate) fn user_directory() -> Option<PathBuf> {
        Self::existing_user_directory().or_else(|| {
            let created = Self::for_this_user(&Report::new(false, true)).ok()?;
            Some(created.directory().to_owned())
        })
    }

    /// As [`user_directory`](Self::user_directory), also for a service that gets no HOME.
    pub(crate) fn directory_for_jobs() -> Option<PathBuf> {
        if absolute("XDG_STATE_HOME")
            .or_else(|| absolute("HOME"))
            .is_some()
        {
            return Self::user_directory();
        }
        let me = Uid::effective();
        let store = Self::in_state_home(&StateHome::of_user(me)?.state, me).ok()?;
        Some(store.directory().to_owned())
    }

    /// Returns where the directory of another `user` is by default. It may not exist.
    pub(crate) fn default_directory_of(user: Uid) -> Option<PathBuf> {
        let home = User::from_uid(user).ok()??.dir;
        Some(StateHome::in_home(home).state.join("redsync"))
    }

    /// Returns the file that says when servers were promoted.
    pub(crate) fn file_of_dates() -> Option<PathBuf> {
        Some(Self::user_directory()?.join("primaries"))
    }

    /// Returns the store shared by all users of this machine, and its node.
    pub(crate) fn for_this_machine() -> (Self, SqliteNode) {
        let node = SqliteNode::for_all_users();
        let store = Self {
            path: node.path().to_owned(),
            scope: Scope::Machine,
        };
        (store, node)
    }

    /// Returns the directory that contains the store.
    pub(crate) fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Returns a warning if the store is on a network file system.
    pub(crate) fn network_disk_warning(&self) -> Option<String> {
        let system = network_file_system(self.directory())?;
        Some(format!(
            "the local store {}; {ON_A_LOCAL_DISK}",
            on_a_network(&system)
        ))
    }

    /// Returns true if this is the store's first use. A stamp file beside the user's store records
    /// that. For the machine-wide store, the process that creates it prints the note.
    pub(crate) fn is_first_use(&self) -> bool {
        match self.scope {
            Scope::User => {
                let stamp = self.path.with_extension("db.noted");
                let stamped = OpenOptions::new()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(stamp);
                // If redsync cannot create the stamp, it prints the note each time.
                !stamped.is_err_and(|error| error.kind() == ErrorKind::AlreadyExists)
            }
            Scope::Machine => !self.path.exists(),
        }
    }

    /// Describes the store as part of a sentence.
    pub(crate) fn describe(&self) -> String {
        let path = self.path.display();
        match self.scope {
            Scope::User => {
                format!(
                    "the store of user {} on this machine ({path})",
                    user_name(Uid::effective())
                )
            }
            Scope::Machine => format!("the store of all users of this machine ({path})"),
        }
    }

    /// Describes the store for `status --json`.
    pub(crate) fn to_json(&self) -> Value {
        let scope = match self.scope {
            Scope::User => "user",
            Scope::Machine => "machine",
        };
        json!({ "path": self.path, "scope": scope, "uid": Uid::effective().as_raw() })
    }
}

/// The store in `status`.
impl fmt::Display for LocalStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match self.scope {
            Scope::User => write!(
                f,
                "store of user {} only: {path}",
                user_name(Uid::effective())
            ),
            Scope::Machine => write!(f, "store of all users of this machine: {path}"),
        }
    }
}

/// Returns the part of the network file system warning that follows the store's name.
pub(crate) fn on_a_network(system: &str) -> String {
    format!("is on a network file system ({system}), where two machines could hold the same lock")
}

pub(crate) const ON_A_LOCAL_DISK: &str = "set XDG_STATE_HOME to a directory on a local disk, or use --node or REDSYNC_NODES for several machines";

const INSTEAD: &str =
    "set XDG_STATE_HOME to a directory that this user owns, or use --machine or --node";

fn cannot_use(message: impl Into<Message>) -> Failure {
    Failure::new(Exit::NoStore, "store", message)
}

/// Returns the directory for this user's state, from XDG_STATE_HOME or HOME.
///
/// XDG Base Directory Specification: "All paths set in these environment variables must be
/// absolute. If an implementation encounters a relative path […] it should consider the path
/// invalid and ignore it."
///
/// redsync creates nothing in another user's home, as under a `sudo` that keeps HOME. Root-owned
/// directories there would lock out that user's own programs. redsync then uses the home from the
/// user database.
fn state_home(me: Uid, report: &Report) -> Result<PathBuf, Failure> {
    let (variable, candidate) = match (absolute("XDG_STATE_HOME"), absolute("HOME")) {
        (Some(state), _) => ("XDG_STATE_HOME", StateHome { home: None, state }),
        (None, Some(home)) => ("HOME", StateHome::in_home(home)),
        (None, None) => {
            return Err(cannot_use(
                "there is no directory for local locks: neither HOME nor XDG_STATE_HOME is an \
                 absolute path",
            )
            .with_fix(INSTEAD));
        }
    };

    let Err(reason) = candidate.check_usable(me) else {
        return Ok(candidate.state);
    };

    match StateHome::of_user(me).filter(|own| own.state != candidate.state) {
        Some(own) => {
            let state = own.state.display();
            report.note(
                "other_home",
                &format!("ignoring {variable}: {reason}; local locks are in {state}/redsync"),
            );
            Ok(own.state)
        }
        None => Err(cannot_use(format!("{variable} cannot be used: {reason}")).with_fix(INSTEAD)),
    }
}

fn absolute(variable: &str) -> Option<PathBuf> {
    let path = env::var_os(variable).map(PathBuf::from);
    path.filter(|path| path.is_absolute())
}

/// A directory for state, and the home that contains it.
struct StateHome {
    home: Option<PathBuf>,
    state: PathBuf,
}

impl StateHome {
    fn in_home(home: PathBuf) -> Self {
        Self {
            state: home.join(".local/state"),
            home: Some(home),
        }
    }

    /// Returns the one in the home that the user database has for `me`, if that is usable.
    fn of_user(me: Uid) -> Option<Self> {
        let own = Self::in_home(User::from_uid(me).ok()??.dir);
        own.check_usable(me).is_ok().then_some(own)
    }

    /// Fails if `me` should not create anything there.
    fn check_usable(&self, me: Uid) -> Result<(), String> {
        if let Some(home) = self.home.as_ref().filter(|home| !home.is_dir()) {
            return Err(format!("there is no directory {}", home.display()));
        }

        let home = self
            .home
            .as_deref()
            .and_then(|home| Some((home, fs::metadata(home).ok()?)));
        for (path, found) in home.into_iter().chain(nearest_existing(&self.state)) {
            let owner = Uid::from_raw(found.uid());
            // Accepts directories of root, because a container's user may have a home that root
            // created.
            if owner != me && !owner.is_root() {
                return Err(format!(
                    "{} belongs to user {}, but redsync runs as user {}",
                    path.display(),
                    user_name(owner),
                    user_name(me)
                ));
            }
        }
        Ok(())
    }
}

/// Returns `path` if it exists, or else its nearest ancestor that does.
fn nearest_existing(path: &Path) -> Option<(&Path, fs::Metadata)> {
    path.ancestors()
        .find_map(|path| Some((path, fs::metadata(path).ok()?)))
}

/// Fails for a directory of another user. Removes other users' write permission from this user's
/// directory.
fn restrict_access(directory: &Path, me: Uid) -> Result<(), Failure> {
    let shown = directory.display();
    let found = fs::metadata(directory)
        .map_err(|error| cannot_use(format!("cannot use {shown}: {error}")))?;

    let owner = Uid::from_raw(found.uid());
    if owner != me {
        let owner = user_name(owner);
        let me = user_name(me);
        return Err(cannot_use(format!(
            "{shown} belongs to user {owner}, but redsync runs as user {me}"
        ))
        .with_fix(INSTEAD));
    }

    if found.mode() & 0o022 == 0 {
        return Ok(());
    }
    fs::set_permissions(directory, Permissions::from_mode(0o700)).map_err(|error| {
        cannot_use(format!(
            "other users can write to {shown}, and redsync cannot change that: {error}"
        ))
    })
}

/// Returns the user's name, or the uid of a user without a name.
fn user_name(user: Uid) -> String {
    User::from_uid(user)
        .ok()
        .flatten()
        .map_or_else(|| user.to_string(), |found| found.name)
}
