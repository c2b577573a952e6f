//! The command's process group.
//!
//! kill(2) succeeds as soon as one member gets the signal. It returns EPERM only if redsync may signal none
//! of them. So members that run as another user (setuid, sudo) are found through proc(5).

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, kill_process, kill_process_group, test_kill_process, test_kill_process_group,
};

use crate::process::processes::{Identity, Process};

/// The process group that the command leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) leader: Pid,
}

impl Group {
    /// Sends a signal to all members that redsync may signal.
    pub(crate) fn send(self, signal: Signal) {
        // Fails if the group is empty, or if redsync may signal no member: see `out_of_reach`.
        let _ = kill_process_group(self.leader, signal);
    }

    /// Sends a signal to the members, and to processes `outside` that a search has found.
    pub(crate) fn send_with(self, outside: &[Identity], signal: Signal) {
        self.send(signal);
        send_to(outside, signal);
    }

    /// Does the same with SIGKILL. SIGCONT follows, because su and sudo stop when their child does, and may be immune to SIGKILL.
    pub(crate) fn kill_with(self, outside: &[Identity]) {
        self.send_with(outside, Signal::KILL);
        self.send_with(outside, Signal::CONT);
    }

    /// Sends a signal to all members but the leader.
    pub(crate) fn send_to_followers(self, signal: Signal) {
        for member in self.members().filter(|member| member.pid != self.leader) {
            let _ = kill_process(member.pid, signal);
        }
    }

    /// True if the group has no process and no zombie.
    ///
    /// EPERM means that redsync may not signal the remaining members.
    pub(crate) fn is_empty(self) -> bool {
        test_kill_process_group(self.leader) == Err(Errno::SRCH)
    }

    /// The members that run, without zombies.
    pub(crate) fn living(self) -> Vec<Pid> {
        self.or_leader(self.members().map(|member| member.pid).collect(), |tested| tested != Err(Errno::SRCH))
    }

    /// The running members that redsync may not signal.
    pub(crate) fn out_of_reach(self) -> Vec<Pid> {
        let pids = self.members().map(|member| member.pid).filter(|pid| is_forbidden(*pid)).collect();
        self.or_leader(pids, |tested| tested == Err(Errno::PERM))
    }

    /// The members that a stop signal did not stop, because redsync may not signal them.
    pub(crate) fn not_stopped(self) -> Vec<Pid> {
        let running = self.members().filter(|member| !matches!(member.state, 'T' | 't'));
        running.map(|member| member.pid).filter(|pid| is_forbidden(*pid)).collect()
    }

    /// Asks the kernel about the whole group if /proc shows no members: it may be missing, or hide other
    /// users' processes. The leader then stands for the group.
    fn or_leader(self, pids: Vec<Pid>, is_match: impl Fn(Result<(), Errno>) -> bool) -> Vec<Pid> {
        if pids.is_empty() && !Process::are_all_shown() && is_match(test_kill_process_group(self.leader)) {
            vec![self.leader]
        } else {
            pids
        }
    }

    fn members(self) -> impl Iterator<Item = Process> {
        Process::all().filter(move |process| process.group == Some(self.leader) && !process.is_zombie())
    }
}

/// Sends a signal to those of `processes` that still run.
pub(crate) fn send_to(processes: &[Identity], signal: Signal) {
    for process in processes.iter().filter_map(Process::still) {
        let _ = kill_process(process.pid, signal);
    }
}

/// The command in messages, with its process ids: `the command (pid 4711)`.
pub(crate) fn named(pids: &[Pid]) -> String {
    let numbers: Vec<String> = pids.iter().map(|pid| pid.as_raw_nonzero().to_string()).collect();
    let word = if pids.len() == 1 { "pid" } else { "pids" };
    format!("the command ({word} {})", numbers.join(", "))
}

pub(crate) fn is_forbidden(pid: Pid) -> bool {
    test_kill_process(pid) == Err(Errno::PERM)
}
