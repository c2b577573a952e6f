//! Decides where the locks are kept: on the nodes that the user names, or in a file on this
//! machine. `nodes` makes the choice.

mod ignored_variables;
pub(crate) mod inherited;
pub(crate) mod last_store;
pub(crate) mod local_store;
pub(crate) mod mistakes;
pub(crate) mod node_list;
pub(crate) mod nodes;
pub(crate) mod nodes_file;
pub(crate) mod origin;
pub(crate) mod password_files;
pub(crate) mod prefix;
pub(crate) mod risks;
pub(crate) mod settings;
mod settings_lookup;
pub(crate) mod watched_node;
