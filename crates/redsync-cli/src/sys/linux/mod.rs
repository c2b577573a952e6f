//! Supports Linux, using /proc, subreapers and the parent-death signal.
//!
//! A process can request the parent-death signal only for itself. The request survives exec(2),
//! unless the program is setuid or changes its user, group or capabilities. The watchdog signals
//! such a program. Children of the command do not inherit the request. If redsync has died before
//! the request, the command does not start.

mod credentials;
mod exec_shim;
mod file_systems;
mod processes;
mod program;
mod signals;

use nix::sys::wait::{Id, WaitPidFlag, waitid};
use rustix::process::{Pid, getpid};

pub(crate) use self::credentials::*;
pub(crate) use self::exec_shim::*;
pub(crate) use self::file_systems::*;
pub(crate) use self::processes::*;
pub(crate) use self::program::*;
pub(crate) use self::signals::*;

/// Makes this process the parent of its descendants that lose theirs. Returns false if the system
/// refuses.
pub(crate) fn become_subreaper() -> bool {
    rustix::process::set_child_subreaper(Some(getpid())).is_ok()
}

/// Returns a child that has ended, without reaping it. It is the same child until that is reaped.
pub(crate) fn ended_child() -> Option<Pid> {
    let options = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    Pid::from_raw(waitid(Id::All, options).ok()?.pid()?.as_raw())
}

pub(crate) const HAS_SUBREAPERS: bool = true;

/// True if the kernel signals a command from [`spawn`] when redsync dies.
pub(crate) const SIGNALS_AT_DEATH: bool = true;
