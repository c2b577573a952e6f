//! The processes of this machine, from proc(5).

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use redsync::clock::Instant;
use rustix::param::clock_ticks_per_second;
use rustix::process::{Pid, getpid};

/// A snapshot of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) state: char,
    /// `None` if the parent is in another PID namespace.
    pub(crate) parent: Option<Pid>,
    pub(crate) group: Option<Pid>,
    /// In clock ticks since boot. Distinguishes processes that have had the same pid.
    pub(crate) started: u64,
    threads: u32,
}

/// Identifies a process even if its pid is reused.
pub(crate) type Identity = (Pid, u64);

impl Process {
    /// All visible processes. Empty if /proc is missing or shows another PID namespace.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let entries = shows_this_process().then(|| fs::read_dir("/proc")).and_then(Result::ok);
        entries
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| Self::of(Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?))
    }

    /// The children of this process, with zombies.
    ///
    /// Call this on the main thread, which starts, inherits and reaps them. The kernel lists them by thread. A kernel
    /// without these lists (`CONFIG_PROC_CHILDREN`) shows them among all processes, which takes milliseconds.
    pub(crate) fn own_children() -> Vec<Self> {
        let own = getpid();
        let number = own.as_raw_nonzero();
        match fs::read_to_string(format!("/proc/{number}/task/{number}/children")) {
            Ok(pids) if shows_this_process() => pids
                .split_ascii_whitespace()
                .filter_map(|pid| Self::of(Pid::from_raw(pid.parse().ok()?)?))
                .collect(),
            _ => Self::all().filter(|process| process.parent == Some(own)).collect(),
        }
    }

    /// The children of all threads of a process, with zombies.
    pub(crate) fn children_of(parent: Pid) -> Vec<Self> {
        match are_children_listed() {
            true => listed_children(parent),
            false => Self::all().filter(|process| process.parent == Some(parent)).collect(),
        }
    }

    /// The running processes among the roots and their descendants, parents first.
    ///
    /// Follows the kernel's lists of children, so the time does not depend on the other processes of the machine.
    pub(crate) fn families(roots: impl Fn() -> Vec<Self>) -> Vec<Self> {
        let mut found = Vec::new();
        if are_children_listed() {
            let (mut seen, mut next) = (HashSet::new(), 0);
            // Twice, because a process whose parent ends meanwhile moves to a list that was read already.
            for _ in 0..2 {
                found.extend(roots().into_iter().filter(|root| seen.insert(root.pid)));
                while let Some(parent) = found.get(next).map(|parent| parent.pid) {
                    found.extend(listed_children(parent).into_iter().filter(|child| seen.insert(child.pid)));
                    next += 1;
                }
            }
        } else {
            let (all, roots) = (Self::all().collect::<Vec<_>>(), roots());
            found = Self::below(&all, |process| roots.iter().any(|root| root.pid == process.pid));
        }
        found.retain(|process| !process.is_zombie());
        found
    }

    /// `None` if the process does not exist or is not visible.
    pub(crate) fn of(pid: Pid) -> Option<Self> {
        let mut stat = [0; LONGEST_STAT];
        let length = File::open(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?.read(&mut stat).ok()?;
        Self::parse(pid, &String::from_utf8_lossy(&stat[..length]))
    }

    /// The roots among `all`, and all their descendants.
    pub(crate) fn below(all: &[Self], is_root: impl Fn(&Self) -> bool) -> Vec<Self> {
        let mut found: Vec<Self> = all.iter().filter(|process| is_root(process)).copied().collect();
        let mut seen: HashSet<Pid> = found.iter().map(|process| process.pid).collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).copied() {
            let children = all.iter().filter(|process| process.parent == Some(parent.pid));
            found.extend(children.filter(|child| seen.insert(child.pid)));
            next += 1;
        }
        found
    }

    /// The process with this identity, if it still runs. Another one may have its pid by now.
    pub(crate) fn still(&(pid, started): &Identity) -> Option<Self> {
        Self::of(pid).filter(|process| process.started == started && !process.is_zombie())
    }

    pub(crate) fn identity(&self) -> Identity {
        (self.pid, self.started)
    }

    /// The value of [`started`](Self::started) for a process that starts at `moment`.
    pub(crate) fn ticks_at(moment: Instant) -> u64 {
        moment.as_nanos() / (1_000_000_000 / clock_ticks_per_second())
    }

    /// True if a signal or a debugger has stopped the process.
    pub(crate) const fn is_stopped(&self) -> bool {
        matches!(self.state, 'T' | 't')
    }

    /// True if /proc shows any process.
    pub(crate) fn are_any_shown() -> bool {
        shows_this_process()
    }

    /// True if /proc shows the processes of all users. The mount option `hidepid` hides them.
    pub(crate) fn are_all_shown() -> bool {
        shows_this_process() && fs::exists("/proc/1/stat").unwrap_or(false)
    }

    /// True if the process has ended and waits for its parent.
    pub(crate) fn is_zombie(&self) -> bool {
        // If only the first thread has ended, the process still runs, but its state reads `Z`.
        matches!(self.state, 'X' | 'x') || (self.state == 'Z' && self.threads <= 1)
    }

    /// proc_pid_stat(5).
    fn parse(pid: Pid, stat: &str) -> Option<Self> {
        // The second field is the program's name in parentheses, which may contain anything.
        let (_, after_name) = stat.rsplit_once(')')?;
        let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
        let field = |number: usize| fields.get(number - 3).copied();
        let state = field(3)?.chars().next()?;
        // The kernel shows the group of a process that is just ending as -1.
        let pid_in = |number: usize| Some(Pid::from_raw(field(number)?.parse::<i32>().ok()?.max(0)));
        let parent = pid_in(4)?;
        let group = pid_in(5)?;
        let threads = field(20)?.parse().ok()?;
        let started = field(22)?.parse().ok()?;
        Some(Self { pid, state, parent, group, started, threads })
    }
}

/// The kernel returns the whole line to one call that has room for it. `fs::read` would need ten, for each process of the machine.
const LONGEST_STAT: usize = 2048;

fn listed_children(parent: Pid) -> Vec<Process> {
    let threads =
        fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero())).into_iter().flatten().flatten();
    let lists: Vec<String> =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    let pids = lists.iter().flat_map(|list| list.split_ascii_whitespace());
    pids.filter_map(|pid| Process::of(Pid::from_raw(pid.parse().ok()?)?)).collect()
}

fn are_children_listed() -> bool {
    shows_this_process() && fs::exists("/proc/thread-self/children").unwrap_or(false)
}

fn shows_this_process() -> bool {
    let own = getpid().as_raw_nonzero().to_string();
    fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parser_accepts_any_program_name() {
        let pid = |number| Pid::from_raw(number).unwrap();
        let parse = |state: char, threads: u32| {
            let stat = format!(
                "42 (a) S 1) {state} 7 40 39 0 -1 4194304 0 0 0 0 0 0 0 0 20 0 {threads} 0 1234 0 0\n"
            );
            Process::parse(pid(42), &stat).unwrap()
        };
        let (parent, group) = (Some(pid(7)), Some(pid(40)));
        let sleeping = Process { pid: pid(42), state: 'S', parent, group, started: 1234, threads: 1 };
        assert_eq!(parse('S', 1), sleeping);
        assert!(!sleeping.is_zombie());
        assert!(parse('Z', 1).is_zombie());
        assert!(!parse('Z', 2).is_zombie(), "other threads still run");
        assert_eq!(Process::parse(pid(42), "42 (sh"), None);
    }

    #[test]
    fn the_parser_accepts_a_process_that_is_just_ending() {
        let pid = Pid::from_raw(42).unwrap();
        let stat = "42 (sh) X 0 -1 -1 0 -1 4194304 0 0 0 0 0 0 0 0 20 0 0 0 1234 0 0\n";
        let process = Process::parse(pid, stat).unwrap();
        assert_eq!((process.parent, process.group), (None, None));
    }

    #[test]
    fn below_finds_descendants_at_any_depth_and_in_any_order() {
        let process = |(number, parent)| Process {
            pid: Pid::from_raw(number).unwrap(),
            state: 'S',
            parent: Pid::from_raw(parent),
            group: None,
            started: 0,
            threads: 1,
        };
        let all = [(9, 8), (8, 7), (7, 1), (6, 1), (5, 6), (4, 7)].map(process);
        let below = Process::below(&all, |process| process.pid.as_raw_nonzero().get() == 7);
        let mut numbers: Vec<i32> = below.iter().map(|process| process.pid.as_raw_nonzero().get()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, [4, 7, 8, 9]);
    }

    #[test]
    fn all_includes_this_process() {
        let own = Process::all().find(|process| process.pid == getpid()).unwrap();
        assert!(own.threads >= 1 && !own.is_zombie(), "{own:?}");
    }
}
