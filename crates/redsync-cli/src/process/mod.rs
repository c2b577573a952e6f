//! Runs the user's command under a lock, and makes sure that it does not outlast the lock.
//!
//! `child` starts it, the `supervisor` waits for it, and `job_control` forwards signals to it. If
//! renewal fails, `terminate` ends its whole `tree` of processes. If redsync itself stalls or dies,
//! a second process does that: the `watchdog`.

pub(crate) mod child;
pub(crate) mod daemons;
pub(crate) mod descendants;
pub(crate) mod environment;
pub(crate) mod forwarders;
pub(crate) mod group;
pub(crate) mod job_control;
pub(crate) mod process_table;
pub(crate) mod reaper;
pub(crate) mod run_lock;
pub(crate) mod search_path;
pub(crate) mod setuid;
pub(crate) mod shell_text;
pub(crate) mod signals;
pub(crate) mod start_failure;
pub(crate) mod stop_timer;
pub(crate) mod supervisor;
pub(crate) mod terminal;
pub(crate) mod terminal_signals;
pub(crate) mod terminate;
pub(crate) mod tree;
pub(crate) mod watchdog;
