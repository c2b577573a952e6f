//! Queries the system's process table for children, descendants, and whether a process still runs.
//! Pids are reused, so a process is identified by its pid and its start time.

use std::collections::HashSet;

use rustix::process::{Pid, getpid};

pub(crate) use crate::sys::Process;
use crate::sys::{self, State, UNKNOWN_START, are_children_listed, listed_children};

/// Identifies a process even if its pid is reused.
pub(crate) type Identity = (Pid, u64);

impl Process {
    /// Returns the children of this process. Call this on the main thread, which starts, inherits
    /// and reaps them.
    pub(crate) fn own_children() -> Vec<Self> {
        Self::own_children_with(|_| true)
    }

    /// Like [`own_children`](Self::own_children), but reads only the children whose pid
    /// `is_wanted`.
    pub(crate) fn own_children_with(is_wanted: impl Fn(Pid) -> bool) -> Vec<Self> {
        let own = Some(getpid());
        match sys::children_of_main_thread(getpid()) {
            Some(pids) => pids
                .into_iter()
                .filter(|pid| is_wanted(*pid))
                .filter_map(Self::from_pid)
                .collect(),
            None => sys::all_processes()
                .filter(|other| other.parent == own && is_wanted(other.pid))
                .collect(),
        }
    }

    /// Returns the children of all threads of a process, including zombies.
    pub(crate) fn children(parent: Pid) -> Vec<Self> {
        if are_children_listed() {
            listed_children(parent)
        } else {
            sys::all_processes()
                .filter(|process| process.parent == Some(parent))
                .collect()
        }
    }

    /// Returns the running processes among the roots and their descendants, parents first.
    ///
    /// Follows the kernel's lists of children if it has any. Then the time does not depend on the
    /// other processes of the machine.
    pub(crate) fn families(roots: impl Fn() -> Vec<Self>) -> Vec<Self> {
        let mut found = Vec::new();
        if are_children_listed() {
            let mut seen = HashSet::new();
            let mut next = 0;

            // Two passes, because a process whose parent ends during the scan moves to a list that
            // was already read.
            for _ in 0..2 {
                found.extend(roots().into_iter().filter(|root| seen.insert(root.pid)));
                while let Some(parent) = found.get(next).map(|parent| parent.pid) {
                    let children = listed_children(parent).into_iter();
                    found.extend(children.filter(|child| seen.insert(child.pid)));
                    next += 1;
                }
            }
        } else {
            let all: Vec<_> = sys::all_processes().collect();
            let roots = roots();
            found = Self::subtrees(&all, |process| {
                roots.iter().any(|root| root.pid == process.pid)
            });
        }

        found.retain(|process| !process.is_zombie());
        found
    }

    /// Reads a process. Returns `None` if it does not exist or is not visible.
    pub(crate) fn from_pid(pid: Pid) -> Option<Self> {
        sys::process(pid)
    }

    /// Returns the roots among `all`, and all their descendants.
    pub(crate) fn subtrees(all: &[Self], is_root: impl Fn(&Self) -> bool) -> Vec<Self> {
        let mut found: Vec<Self> = all
            .iter()
            .filter(|process| is_root(process))
            .copied()
            .collect();
        let mut seen: HashSet<Pid> = found.iter().map(|process| process.pid).collect();

        let mut next = 0;
        while let Some(parent) = found.get(next).copied() {
            let children = all
                .iter()
                .filter(|process| process.parent == Some(parent.pid));
            found.extend(children.filter(|child| seen.insert(child.pid)));
            next += 1;
        }
        found
    }

    /// Returns the process with this identity, if it still runs. Its pid may have been reused.
    pub(crate) fn if_alive(&(pid, started): &Identity) -> Option<Self> {
        Self::from_pid(pid)
            .filter(|process| process.may_have_started_at(started) && !process.is_zombie())
    }

    /// Returns a new snapshot of this process, if it still runs.
    pub(crate) fn refreshed(&self) -> Option<Self> {
        Self::from_pid(self.pid).filter(|now| now.is_same_as(self) && !now.is_zombie())
    }

    /// Returns true if `earlier` is a snapshot of this process. If the system hides a start time,
    /// the groups must match, because another user's process may have reused the pid.
    pub(crate) fn is_same_as(&self, earlier: &Self) -> bool {
        if self.pid != earlier.pid {
            return false;
        }

        let is_hidden = [self.started, earlier.started].contains(&UNKNOWN_START);
        if is_hidden {
            self.group == earlier.group
        } else {
            self.started == earlier.started
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        (self.pid, self.started)
    }

    /// Returns false if this process certainly did not start at `started`, which means that its pid
    /// was reused.
    pub(crate) fn may_have_started_at(&self, started: u64) -> bool {
        self.started == started || [self.started, started].contains(&UNKNOWN_START)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state == State::Stopped
    }

    pub(crate) fn is_zombie(&self) -> bool {
        self.state == State::Zombie
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn below_finds_descendants_at_any_depth_and_in_any_order() {
        let process = |(number, parent)| Process {
            pid: Pid::from_raw(number).unwrap(),
            state: State::Running,
            parent: Pid::from_raw(parent),
            group: None,
            started: 0,
        };
        let all = [(9, 8), (8, 7), (7, 1), (6, 1), (5, 6), (4, 7)].map(process);
        let below = Process::subtrees(&all, |process| process.pid.as_raw_nonzero().get() == 7);
        let mut numbers: Vec<i32> = below
            .iter()
            .map(|process| process.pid.as_raw_nonzero().get())
            .collect();
        numbers.sort_unstable();
        assert_eq!(numbers, [4, 7, 8, 9]);
    }

    fn with_hidden_start(mut process: Process) -> Process {
        process.started = UNKNOWN_START;
        process
    }

    #[test]
    fn a_hidden_start_does_not_make_a_process_another_one() {
        let own = Process::from_pid(getpid()).unwrap();
        assert!(with_hidden_start(own).may_have_started_at(own.started));
        assert!(own.may_have_started_at(UNKNOWN_START));
        assert!(!own.may_have_started_at(own.started + 1));
    }

    #[test]
    fn a_process_with_a_hidden_start_in_another_group_is_another_process() {
        let own = Process::from_pid(getpid()).unwrap();
        let hidden = with_hidden_start(own);
        assert!(hidden.is_same_as(&own) && own.is_same_as(&hidden));
        let moved = Process { group: None, ..own };
        assert!(!with_hidden_start(moved).is_same_as(&own));
        assert!(moved.is_same_as(&own));
    }

    #[test]
    fn all_includes_this_process() {
        let own = sys::all_processes()
            .find(|process| process.pid == getpid())
            .unwrap();
        assert!(
            !own.is_zombie() && own.group == Some(rustix::process::getpgrp()),
            "{own:?}"
        );
    }
}
