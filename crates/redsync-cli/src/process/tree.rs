//! All running processes that the command started, in any process group or session.
//!
//! su(1), setsid(1), a shell with job control and an inner redsync start processes outside the command's
//! group. On Linux, redsync becomes a subreaper before the command starts: a process that loses its parent
//! becomes a child of redsync. So all these processes are descendants of redsync. On other systems, or
//! without /proc, redsync only knows the group.

use rustix::process::{Pid, Signal, getpid};

use crate::process::forwarders::{name_of, without_forwarded};
use crate::process::group::{Group, is_forbidden, send_to};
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
pub(crate) struct Others {
    children: Vec<Identity>,
    /// False if redsync misses processes that have lost their parent.
    is_subreaper: bool,
}

impl Others {
    /// Makes redsync a subreaper, and records its present children. Call this before the command starts.
    pub(crate) fn before_command() -> Self {
        #[cfg(target_os = "linux")]
        let is_subreaper = rustix::process::set_child_subreaper(Some(getpid())).is_ok();
        #[cfg(not(target_os = "linux"))]
        let is_subreaper = false;
        Self { children: Process::own_children().iter().map(Process::identity).collect(), is_subreaper }
    }

    pub(crate) const fn with_command(self, group: Group) -> Tree {
        Tree { group, others: self }
    }
}

impl Tree {
    /// Sends a signal to all processes that redsync may signal, or to their forwarders. Returns those outside the group.
    pub(crate) fn send(&self, signal: Signal) -> Vec<Identity> {
        // Searches first, because what a process starts after the signal is its clean-up.
        let all: Vec<Process> = self.processes().collect();
        let outside = self.outside_among(&all);
        self.group.send_with(&self.addressees(all), signal);
        outside
    }

    /// Passes on a signal that the group has got already.
    pub(crate) fn pass_on(&self, signal: Signal) {
        send_to(&self.addressees(self.processes().collect()), signal);
    }

    fn addressees(&self, all: Vec<Process>) -> Vec<Identity> {
        self.outside_among(&without_forwarded(all, name_of(getpid()).as_deref()))
    }

    /// Sends SIGKILL to all processes that redsync may signal, among them those that it has `known` outside the group.
    pub(crate) fn kill(&self, known: &[Identity]) {
        self.group.kill_with(&[known, &self.outside()].concat());
    }

    /// True if no process is left. Zombies do not count.
    ///
    /// A process whose parent ends during the search may be missed. Ask twice to be sure.
    pub(crate) fn is_gone(&self) -> bool {
        self.roots().iter().all(Process::is_zombie) && (self.group.is_empty() || self.is_all_shown())
    }

    /// All running processes, without zombies.
    pub(crate) fn living(&self) -> Vec<Pid> {
        self.or_leader(self.processes().map(|process| process.pid).collect(), !self.group.is_empty())
    }

    /// The running processes that redsync may not signal.
    pub(crate) fn out_of_reach(&self) -> Vec<Pid> {
        let pids = self.processes().map(|process| process.pid).filter(|pid| is_forbidden(*pid));
        self.or_leader(pids.collect(), self.group.is_forbidden())
    }

    /// The processes that are not stopped, and that neither redsync nor its watcher may stop.
    pub(crate) fn unstoppable(&self) -> Vec<Pid> {
        let running = self.processes().filter(|process| !process.is_stopped());
        running.map(|process| process.pid).filter(|pid| is_forbidden(*pid)).collect()
    }

    /// The running processes outside the group.
    fn outside(&self) -> Vec<Identity> {
        self.outside_among(&self.processes().collect::<Vec<_>>())
    }

    fn outside_among(&self, processes: &[Process]) -> Vec<Identity> {
        processes
            .iter()
            .filter(|process| process.group != Some(self.group.leader))
            .map(Process::identity)
            .collect()
    }

    fn processes(&self) -> impl Iterator<Item = Process> {
        Process::families(|| self.roots()).into_iter()
    }

    /// The command, and the orphans that redsync has inherited from it.
    fn roots(&self) -> Vec<Process> {
        let mut children = Process::own_children();
        children.retain(|child| !self.others.children.contains(&child.identity()));
        children
    }

    /// Lets the leader stand for a group that `is_match`, if the search may have missed its members.
    fn or_leader(&self, pids: Vec<Pid>, is_match: bool) -> Vec<Pid> {
        if pids.is_empty() && is_match && !self.is_all_shown() { vec![self.group.leader] } else { pids }
    }

    /// False if /proc is missing or hides other users' processes, or if orphans go elsewhere.
    fn is_all_shown(&self) -> bool {
        self.others.is_subreaper && Process::are_all_shown()
    }
}
