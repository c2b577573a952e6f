//! Finds the command's processes by scanning, including those that have left its process group or
//! lost their parent.
//!
//! While redsync runs on Linux, all processes of the command are its descendants. After its death,
//! and always on other systems, init adopts the orphans. A process outside the command's group then
//! counts as the command's if one of these holds:
//!
//! - It was a descendant of redsync at an earlier scan.
//! - It has the lock's token in its environment.
//! - Its parent counts as the command's.
//!
//! A scan misses an orphan that started after the last scan, if its environment is empty (`su -`,
//! `env -i`) or hidden.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redsync::Token;
use rustix::process::{Pid, Signal, getpid};

use crate::process::group::{Group, send_to_each};
use crate::process::process_table::Process;
use crate::sys;

/// The random digits at the start of a `run` token. They are unique to that token.
pub(crate) type RandomDigits = [u8; 40];

/// Stands for a token without these digits.
pub(crate) const NO_TOKEN: RandomDigits = [0; 40];

pub(crate) fn random_digits(token: &Token) -> RandomDigits {
    *token.as_str().as_bytes().first_chunk().unwrap_or(&NO_TOKEN)
}

/// What the scans have found out about the command's processes. Threads share it, and none holds
/// its mutex during a scan.
#[derive(Debug)]
pub(crate) struct DescendantScanner {
    redsync: Option<Pid>,
    token: RandomDigits,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// `None` until the command's pid is known.
    group: Option<Group>,
    /// True once the group was seen empty. From then on, an unrelated process may reuse its id.
    has_group_ended: bool,
    /// Parents first.
    processes: Vec<Process>,
}

impl DescendantScanner {
    pub(crate) fn new(redsync: Option<Pid>, token: RandomDigits) -> Self {
        Self {
            redsync,
            token,
            known: Mutex::default(),
        }
    }

    pub(crate) fn group(&self) -> Option<Group> {
        self.known().group
    }

    pub(crate) fn set_group(&self, group: Group) {
        self.known().group = Some(group);
    }

    /// Returns the processes that the scans have found. Some may have ended.
    pub(crate) fn processes(&self) -> Vec<Process> {
        self.known().processes.clone()
    }

    /// Finds the processes while redsync runs, with the cheapest scan that the system allows.
    pub(crate) fn scan(&self) -> Vec<Process> {
        if sys::HAS_SUBREAPERS {
            self.scan_descendants()
        } else {
            self.scan_all()
        }
    }

    /// Finds the descendants of redsync, of the command and of known processes. On Linux, reads
    /// nothing about other processes.
    pub(crate) fn scan_descendants(&self) -> Vec<Process> {
        let own = Process::from_pid(getpid());
        let group = self.living_group();
        let known = self.processes();

        self.record(Process::families(|| {
            let mut roots = self.living_redsync().map_or_default(Process::children);
            // Children that are older than the watchdog belong to a program that became redsync by
            // exec(2).
            roots.retain(|child| own.is_some_and(|own| is_later(child, &own)));
            roots.extend(group.and_then(|group| Process::from_pid(group.leader)));
            roots.extend(known.iter().filter_map(Process::refreshed));
            roots
        }))
    }

    /// Scans all processes of the machine. That can take longer than the lock has left.
    pub(crate) fn scan_all(&self) -> Vec<Process> {
        let known = if sys::HAS_SUBREAPERS {
            self.scan_descendants()
        } else {
            self.processes()
        };
        let group = self.living_group();
        let (all, has_token) = sys::processes_with_environments(&self.token);
        let redsync = self.living_redsync();
        let own = all.iter().find(|process| process.pid == getpid());

        let mut found = Process::subtrees(&all, |process| {
            group.is_some_and(|group| process.group == Some(group.leader))
                || known.iter().any(|known| process.is_same_as(known))
                || (redsync.is_some()
                    && process.parent == redsync
                    && own.is_some_and(|own| is_later(process, own)))
                || (Some(process) != own && self.token != NO_TOKEN && has_token(process.pid))
        });
        found.retain(|process| !process.is_zombie());
        self.record(found)
    }

    /// Sends a signal to the group, and to those of `processes` that are outside it.
    pub(crate) fn send(&self, processes: &[Process], signal: Signal) {
        let group = self.group();
        if let Some(group) = group {
            group.send(signal);
        }

        let outside = processes
            .iter()
            .filter(|process| group.is_none_or(|group| process.group != Some(group.leader)));
        send_to_each(&outside.map(Process::identity).collect::<Vec<_>>(), signal);
    }

    /// Returns true if all processes that were found have ended.
    pub(crate) fn are_gone(&self) -> bool {
        self.processes()
            .iter()
            .all(|process| process.refreshed().is_none())
    }

    /// Stores the result of a scan, merged with what other threads have found meanwhile.
    fn record(&self, mut found: Vec<Process>) -> Vec<Process> {
        found.retain(|process| process.pid != getpid());

        let pids: HashSet<Pid> = found.iter().map(|process| process.pid).collect();
        let others = self
            .processes()
            .into_iter()
            .filter(|process| !pids.contains(&process.pid));
        found.extend(others.filter_map(|process| process.refreshed()));

        self.known().processes.clone_from(&found);
        found
    }

    fn living_group(&self) -> Option<Group> {
        let group = self.group()?;
        let has_ended = group.is_empty() || group.is_replaced();

        let mut known = self.known();
        known.has_group_ended |= has_ended;
        (!known.has_group_ended).then_some(group)
    }

    /// Returns redsync's pid, or `None` after its death, when another process may reuse the pid.
    fn living_redsync(&self) -> Option<Pid> {
        self.redsync
            .filter(|redsync| rustix::process::getppid() == Some(*redsync))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if `process` started after `other`. Linux counts start times in hundredths of a
/// second, other systems in seconds. If they are equal, the pids decide.
fn is_later(process: &Process, other: &Process) -> bool {
    let start = |process: &Process| (process.started, process.pid.as_raw_nonzero());
    start(process) > start(other)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_scan_after_the_death_of_redsync_forgets_no_process() {
        let mut children = [(); 2].map(|()| {
            Command::new("sleep")
                .arg("60")
                .process_group(0)
                .spawn()
                .unwrap()
        });
        let [leader, orphan] = children.each_ref().map(Pid::from_child);
        let scanner = DescendantScanner::new(None, NO_TOKEN);
        scanner.set_group(Group::new(leader));
        scanner.record(vec![Process::from_pid(orphan).unwrap()]);

        let found = scanner.scan();

        let is_forgotten = !found.iter().any(|process| process.pid == orphan);
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert!(!is_forgotten);
    }

    #[test]
    fn the_larger_pid_is_later_within_one_clock_tick() {
        let own = Process::from_pid(getpid()).expect("the system shows this process");
        let other = |started, pid| {
            let mut process = own;
            (process.started, process.pid) = (started, Pid::from_raw(pid).expect("not 0"));
            process
        };
        let command = other(100, 40);
        assert!(is_later(&other(100, 41), &command));
        assert!(is_later(&other(101, 7), &command));
        assert!(
            !is_later(&other(100, 39), &command),
            "a child from before the command"
        );
        assert!(!is_later(&command, &command));
    }
}
