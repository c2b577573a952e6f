//! Processes that a killed redsync leaves behind outside the command's group.
//!
//! While redsync runs, all processes of the command are its descendants. After its death, orphans belong to
//! init, among many others. The watcher recognises a process of the command by any of three signs:
//!
//! - It was a descendant of redsync at an earlier look.
//! - It has the lock's token in its environment.
//! - Its parent has one of these signs.
//!
//! The watcher misses an orphan that started with an empty environment (`su -`, `env -i`) after the last
//! look.

use std::fs;

use rustix::process::{Pid, getpid};

use crate::process::group::Group;
use crate::process::processes::{Identity, Process};

/// The digits that a token of `run` begins with. They tell it from all others.
pub(crate) type RandomDigits = [u8; 40];

/// Stands for a token without these digits.
pub(crate) const NO_TOKEN: RandomDigits = [0; 40];

/// What the watcher knows about processes outside the command's group.
#[derive(Debug)]
pub(crate) struct Remains {
    redsync: Option<Pid>,
    token: RandomDigits,
    pub(crate) known: Vec<Identity>,
}

impl Remains {
    pub(crate) const fn new(redsync: Option<Pid>, token: RandomDigits) -> Self {
        Self { redsync, token, known: Vec::new() }
    }

    /// Records the present descendants of redsync.
    pub(crate) fn look(&mut self, command: Group) {
        let all: Vec<Process> = Process::all().collect();
        // Older children do not belong to the command: the watcher, and children of a program that became
        // redsync by exec(2).
        let Some(leader) = all.iter().find(|process| process.pid == command.leader) else { return };
        let is_inherited = |process: &Process| process.parent == self.redsync && is_later(process, leader);
        // What it knows stays, because redsync may have died since it asked for this look.
        self.known = outside(command, &all, |process| {
            self.known.contains(&process.identity()) || self.redsync.is_some() && is_inherited(process)
        });
    }

    /// Finds the remaining processes after redsync's death.
    pub(crate) fn find(&mut self, command: Group) -> &[Identity] {
        let all: Vec<Process> = Process::all().collect();
        self.known = outside(command, &all, |process| {
            self.known.contains(&process.identity()) || has_in_environment(process.pid, &self.token)
        });
        &self.known
    }

    /// True if all processes that were found have ended.
    pub(crate) fn are_gone(&self) -> bool {
        self.known.iter().find_map(Process::still).is_none()
    }
}

/// True if `process` started after `other`. The kernel counts starts in hundredths of a second; within one,
/// the pids decide.
fn is_later(process: &Process, other: &Process) -> bool {
    let start = |process: &Process| (process.started, process.pid.as_raw_nonzero());
    start(process) > start(other)
}

/// The running descendants of the group and of the roots, without the group's members and this process.
fn outside(command: Group, all: &[Process], is_root: impl Fn(&Process) -> bool) -> Vec<Identity> {
    let is_member = |process: &Process| process.group == Some(command.leader);
    let found = Process::below(all, |process| is_member(process) || is_root(process));
    let left = found.iter().filter(|process| !is_member(process) && !process.is_zombie());
    left.filter(|process| process.pid != getpid()).map(Process::identity).collect()
}

fn has_in_environment(pid: Pid, token: &RandomDigits) -> bool {
    if *token == NO_TOKEN || pid == getpid() {
        return false;
    }
    let environment = fs::read(format!("/proc/{}/environ", pid.as_raw_nonzero())).unwrap_or_default();
    environment.windows(token.len()).any(|part| part == token)
}

/// True if the process runs with other rights than this one. The kernel then cancels the signal at the
/// parent's death, because the process has changed its user, group or capabilities. prctl(2),
/// PR_SET_PDEATHSIG.
pub(crate) fn has_other_rights(pid: Pid) -> bool {
    let rights = |who: &str| {
        let status = fs::read_to_string(format!("/proc/{who}/status")).ok()?;
        let is_right = |line: &&str| ["Uid:", "Gid:", "CapPrm:"].iter().any(|key| line.starts_with(key));
        Some(status.lines().filter(is_right).map(str::to_owned).collect::<Vec<_>>())
    };
    rights(&pid.as_raw_nonzero().to_string()).is_some_and(|others| rights("self") != Some(others))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_look_after_the_death_of_redsync_forgets_no_process() {
        let mut children =
            [(); 2].map(|()| Command::new("sleep").arg("60").process_group(0).spawn().unwrap());
        let [leader, orphan] = children.each_ref().map(Pid::from_child);
        let mut remains = Remains::new(None, NO_TOKEN);
        remains.known.push(Process::of(orphan).unwrap().identity());

        remains.look(Group { leader });

        let is_forgotten = remains.are_gone();
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert!(!is_forgotten);
    }

    #[test]
    fn the_larger_pid_is_later_within_one_clock_tick() {
        let own = Process::of(getpid()).expect("/proc shows this process");
        let other = |started, pid| {
            let mut process = own;
            (process.started, process.pid) = (started, Pid::from_raw(pid).expect("not 0"));
            process
        };
        let command = other(100, 40);
        assert!(is_later(&other(100, 41), &command));
        assert!(is_later(&other(101, 7), &command));
        assert!(!is_later(&other(100, 39), &command), "a child from before the command");
        assert!(!is_later(&command, &command));
    }
}
