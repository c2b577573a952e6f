//! All running processes that the command started, in any process group or session.
//!
//! su(1), setsid(1), a shell with job control and an inner redsync start processes outside the command's
//! group. On Linux, redsync becomes a subreaper before the command starts: a process that loses its parent
//! becomes a child of redsync. So all these processes are descendants of redsync. On other systems, or
//! without /proc, redsync only knows the group.

use rustix::process::{Pid, getpid};

use crate::process::group::{Group, is_forbidden};
use crate::process::processes::{Identity, Process};

/// The command and all processes that it started.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub(crate) group: Group,
    others: Others,
}

/// Children of redsync that the command did not start: the watcher, and children of a program that became
/// redsync by exec(2).
#[derive(Clone, Debug)]
pub(crate) struct Others(Vec<Identity>);

impl Others {
    /// Makes redsync a subreaper, and records its present children. Call this before the command starts.
    pub(crate) fn before_command() -> Self {
        // If this fails, redsync misses processes that left the group and lost their parent.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(getpid()));
        Self(Process::own_children().iter().map(Process::identity).collect())
    }

    pub(crate) const fn with_command(self, group: Group) -> Tree {
        Tree { group, others: self }
    }
}

impl Tree {
    /// Sends SIGKILL to all processes that redsync may signal, among them those that it has `known` outside the group.
    pub(crate) fn kill(&self, known: &[Identity]) {
        // Searches first, because the descendants of a group member lose their link when it ends.
        self.group.kill_with(&[known, &self.outside()].concat());
    }

    /// True if no process is left.
    ///
    /// A process whose parent ends during the search may be missed. Ask twice to be sure.
    pub(crate) fn is_gone(&self) -> bool {
        // Ignores zombies, because the process that inherits them may never reap them.
        (self.group.is_empty() || self.group.living().is_empty()) && self.outside().is_empty()
    }

    /// All running processes, without zombies.
    pub(crate) fn living(&self) -> Vec<Pid> {
        let outside = self.outside();
        self.group.living().into_iter().chain(outside.iter().map(|(pid, _)| *pid)).collect()
    }

    /// The running processes that redsync may not signal.
    pub(crate) fn out_of_reach(&self) -> Vec<Pid> {
        let outside = self.outside().into_iter().map(|(pid, _)| pid).filter(|pid| is_forbidden(*pid));
        self.group.out_of_reach().into_iter().chain(outside).collect()
    }

    /// The running processes outside the group.
    pub(crate) fn outside(&self) -> Vec<Identity> {
        let all: Vec<Process> = Process::all().collect();
        let is_root = |process: &Process| {
            process.group == Some(self.group.leader)
                || (is_own_child(process) && !self.others.0.contains(&process.identity()))
        };
        let mut found = Process::below(&all, is_root);
        found.retain(|process| process.group != Some(self.group.leader) && !process.is_zombie());
        found.iter().map(Process::identity).collect()
    }
}

fn is_own_child(process: &Process) -> bool {
    process.parent == Some(getpid())
}
