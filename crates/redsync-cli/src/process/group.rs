//! Manages the command's process group.
//!
//! kill(2) succeeds as soon as one member gets the signal. It returns EPERM only if redsync may
//! signal none of them. So members that run as another user (setuid, sudo) are found in the list of
//! processes.

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, kill_process, kill_process_group, test_kill_process, test_kill_process_group,
};

use crate::process::process_table::{Identity, Process};
use crate::sys::process_name;

/// The process group that the command leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) leader: Pid,
    /// When the leader started, if the system shows it.
    started: Option<u64>,
}

impl Group {
    pub(crate) fn new(leader: Pid) -> Self {
        Self {
            leader,
            started: Process::from_pid(leader).map(|leader| leader.started),
        }
    }

    /// Returns true if the group has ended, and its id was reused for another process. That can
    /// happen while redsync waits for processes outside the group.
    pub(crate) fn is_replaced(self) -> bool {
        self.started.is_some_and(|started| {
            Process::from_pid(self.leader).is_some_and(|now| !now.may_have_started_at(started))
        })
    }

    /// Sends a signal to all members that redsync may signal.
    pub(crate) fn send(self, signal: Signal) {
        // Fails if the group is empty, or if redsync may signal no member: see `Tree::forbidden`.
        if !self.is_replaced() {
            let _ = kill_process_group(self.leader, signal);
        }
    }

    /// Sends a signal to the members, and to the processes `outside` the group.
    pub(crate) fn send_with(self, outside: &[Identity], signal: Signal) {
        self.send(signal);
        send_to_each(outside, signal);
    }

    /// Sends SIGKILL to the members, and to the processes `outside` the group. SIGCONT follows,
    /// because su and sudo stop when their child does, and redsync may lack the permission to kill
    /// them.
    pub(crate) fn kill_with(self, outside: &[Identity]) {
        self.send_with(outside, Signal::KILL);
        self.send_with(outside, Signal::CONT);
    }

    /// Returns true if the group contains no process and no zombie.
    ///
    /// EPERM means that redsync may not signal the remaining members.
    pub(crate) fn is_empty(self) -> bool {
        test_kill_process_group(self.leader) == Err(Errno::SRCH)
    }

    /// Returns true if the group has members, and redsync may signal none of them. On macOS, also
    /// true for a group of zombies.
    pub(crate) fn is_forbidden(self) -> bool {
        test_kill_process_group(self.leader) == Err(Errno::PERM)
    }
}

/// Sends a signal to those of `processes` that still run.
pub(crate) fn send_to_each(processes: &[Identity], signal: Signal) {
    for process in processes.iter().filter_map(Process::if_alive) {
        let _ = kill_process(process.pid, signal);
    }
}

/// Describes the command for a message, with its process ids: `the command (pid 4711)`.
pub(crate) fn describe_command(pids: &[Pid]) -> String {
    let numbers: Vec<String> = pids
        .iter()
        .map(|pid| pid.as_raw_nonzero().to_string())
        .collect();
    let word = if pids.len() == 1 { "pid" } else { "pids" };
    format!("the command ({word} {})", numbers.join(", "))
}

/// Lists processes for a message, with their programs: `ssh-agent (pid 4711), sleep (pid 4712)`.
pub(crate) fn describe_processes(pids: &[Pid]) -> String {
    const MAX_LISTED: usize = 8;

    let describe = |pid: &Pid| match process_name(*pid) {
        Some(name) => format!("{name} (pid {})", pid.as_raw_nonzero()),
        None => format!("pid {}", pid.as_raw_nonzero()),
    };
    let more = (pids.len() > MAX_LISTED).then(|| format!("and {} more", pids.len() - MAX_LISTED));

    pids.iter()
        .take(MAX_LISTED)
        .map(describe)
        .chain(more)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns true if redsync may not signal the process.
pub(crate) fn is_forbidden(pid: Pid) -> bool {
    test_kill_process(pid) == Err(Errno::PERM)
}
