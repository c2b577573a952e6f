//! Supports macOS and every other Unix but Linux. Each item is documented in `linux`.
//!
//! Here, init adopts orphans, so redsync has to scan for them (`descendants`). There is no
//! parent-death signal, so the watchdog sends the command's SIGTERM.

mod file_systems;
mod processes;
mod signals;

use std::ffi::{CStr, OsStr};
use std::path::PathBuf;
use std::process::Command;
use std::{env, io};

use rustix::process::Pid;
use tokio::process::Child;

pub(crate) use self::file_systems::*;
pub(crate) use self::processes::*;
pub(crate) use self::signals::*;

pub(crate) fn spawn(
    command: Command,
    _name: &OsStr,
    _dies_with_redsync: bool,
) -> io::Result<Child> {
    tokio::process::Command::from(command).spawn()
}

pub(crate) const fn become_command_if_asked() {}

pub(crate) fn this_program() -> Option<PathBuf> {
    env::current_exe().ok()
}

pub(crate) const WHY_NO_PROGRAM: &str = "redsync cannot find its own program";

/// `ps` shows the arguments instead: `redsync __watch`.
pub(crate) const fn set_process_name(_name: &CStr) {}

pub(crate) const fn become_subreaper() -> bool {
    false
}

/// This process adopts no orphans.
pub(crate) const fn ended_child() -> Option<Pid> {
    None
}

pub(crate) const fn may_setuid_hinder_signals() -> bool {
    true
}

/// Matters only for the parent-death signal.
pub(crate) const fn has_other_credentials(_pid: Pid) -> bool {
    false
}

pub(crate) const HAS_SUBREAPERS: bool = false;

pub(crate) const SIGNALS_AT_DEATH: bool = false;
