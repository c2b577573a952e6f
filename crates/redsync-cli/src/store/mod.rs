//! Decides where the locks are kept: on the nodes that the user names, or in a file on this
//! machine. `nodes` makes the choice.

mod former_records;
pub(crate) mod inherited;
pub(crate) mod job_files;
pub(crate) mod local_store;
pub(crate) mod node_list;
pub(crate) mod nodes;
pub(crate) mod nodes_file;
pub(crate) mod origin;
pub(crate) mod password_files;
pub(crate) mod places;
pub(crate) mod prefix;
pub(crate) mod risks;
pub(crate) mod settings;
mod settings_lookup;
mod table;
pub(crate) mod watched_node;

/// When to make a correction that moves the keys. A job's record stays under its former key.
pub(crate) const WHEN_TO_MOVE: &str =
    "on all machines while no lock is held (for `once`, just before the next scheduled time)";
