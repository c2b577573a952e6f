//! Defines the facts about a process that every system provides. `linux` reads them from /proc, and
//! `portable` gets them from `sysinfo`.

use rustix::process::Pid;

/// A snapshot of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) state: State,
    /// `None` if the parent is in another PID namespace, or if the system hides it.
    pub(crate) parent: Option<Pid>,
    pub(crate) group: Option<Pid>,
    /// The start time, in the system's own unit. It distinguishes processes that have had the same
    /// pid.
    pub(crate) started: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    /// Stopped by a signal or a debugger.
    Stopped,
    /// It has ended, and waits for its parent.
    Zombie,
}

/// The value of a start time that the system hides, as macOS does for the processes of other users.
pub(crate) const UNKNOWN_START: u64 = 0;
