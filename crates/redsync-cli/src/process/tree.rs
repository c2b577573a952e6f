//! Tracks all running processes that the command started, in any process group or session.
//!
//! su(1), setsid(1), a shell with job control and an inner redsync start processes outside the
//! command's group. On Linux, redsync becomes a subreaper before the command starts: an *orphan*, a
//! process whose parent has ended, then becomes a child of redsync instead of init. So all these
//! processes are descendants of redsync. Without /proc, it only knows the group.
//!
//! Other systems have no subreapers. There, redsync scans all processes as the watchdog does
//! (`descendants`). A thread also scans the command's descendants periodically, so that they are
//! known before they lose their parents.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use nix::unistd::{self, getsid};
use rustix::process::{Pid, Signal, getpid};
use tokio::time::sleep;

use crate::process::descendants::{DescendantScanner, RandomDigits};
use crate::process::forwarders::without_forwarded;
use crate::process::group::{Group, is_forbidden, send_to_each};
use crate::process::process_table::{Identity, Process};
use crate::sys::{self, process_name};

/// The command and all processes that it started.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub(crate) group: Group,
    search: Search,
    /// Children of redsync that do not count, and neither do their descendants.
    excluded: Rc<RefCell<Vec<Identity>>>,
}

/// How redsync finds the command's processes.
#[derive(Clone, Debug)]
pub(crate) enum Search {
    /// Among the descendants of its own children. `others` are children that do not belong to the
    /// command: the watchdog, and those of a program that became redsync by exec(2).
    Children { others: Vec<Identity> },
    /// Among all processes, because init adopts the orphans.
    Everywhere(Arc<DescendantScanner>),
}

impl Search {
    /// Makes redsync a subreaper if it can. Call this before starting the command, whose
    /// environment contains `token`.
    pub(crate) fn before_command(token: RandomDigits) -> Self {
        if !sys::become_subreaper() {
            return Self::Everywhere(Arc::new(DescendantScanner::new(None, token)));
        }

        let others = Process::own_children()
            .iter()
            .map(Process::identity)
            .collect();
        Self::Children { others }
    }

    pub(crate) fn with_command(self, group: Group) -> Tree {
        if let Self::Everywhere(scanner) = &self {
            scanner.set_group(group);
            let scanner = Arc::downgrade(scanner);
            // If the thread cannot start, scans still find processes by their group and their
            // token.
            let _ = thread::Builder::new().spawn(move || keep_scanning(&scanner));
        }

        Tree {
            group,
            search: self,
            excluded: Rc::default(),
        }
    }
}

/// Scans with backoff until the tree is dropped. Most commands start their workers early.
fn keep_scanning(scanner: &Weak<DescendantScanner>) {
    let mut pause = FIRST_PAUSE;
    loop {
        thread::sleep(pause);
        let Some(scanner) = scanner.upgrade() else {
            return;
        };

        let began = Instant::now();
        scanner.scan_descendants();
        // A scan reads all processes, so a slow one lengthens the pause.
        pause = (pause * 2)
            .min(LONGEST_PAUSE)
            .max(began.elapsed() * PAUSE_PER_SCAN);
    }
}

impl Tree {
    /// Returns this tree without the orphans that are in `excluded` at the time of a call, and
    /// their descendants.
    pub(crate) fn without(&self, excluded: Rc<RefCell<Vec<Identity>>>) -> Self {
        Self {
            excluded,
            ..self.clone()
        }
    }

    /// Returns the orphans that have left redsync's session. There are none without subreapers.
    ///
    /// Includes those of an inner redsync, because they become this one's when it ends.
    pub(crate) fn detached(&self) -> Vec<Identity> {
        let Search::Children { others } = &self.search else {
            return Vec::new();
        };

        // Through `nix`, because `rustix` panics if the session's leader is in another PID
        // namespace.
        let session = |pid: Pid| getsid(Some(unistd::Pid::from_raw(pid.as_raw_nonzero().get())));
        let differ = |one, other| session(one).is_ok_and(|its| Ok(its) != session(other));
        let mut found = Process::own_children_with(|child| {
            child != self.group.leader && differ(child, getpid())
        });
        found.retain(|child| !others.contains(&child.identity()));

        // Searches the processes nearest to the command for an inner redsync.
        let mut parents = vec![self.group.leader];
        for index in 0..INNER_SEARCH_LIMIT {
            let Some(&parent) = parents.get(index) else {
                break;
            };
            let children = sys::children_of_main_thread(parent).unwrap_or_default();
            let detached: Vec<Pid> = children
                .iter()
                .copied()
                .filter(|child| differ(*child, parent))
                .collect();
            if !detached.is_empty() && process_name(parent) == process_name(getpid()) {
                found.extend(detached.into_iter().filter_map(Process::from_pid));
            }
            parents.extend(children);
        }
        found.iter().map(Process::identity).collect()
    }

    /// Sends a signal to all processes that redsync may signal, or to their forwarders. Returns
    /// those outside the group.
    pub(crate) fn send(&self, signal: Signal) -> Vec<Identity> {
        // Scans first, because processes that start after the signal are part of the cleanup, and
        // must not get it.
        let all: Vec<Process> = self.processes().collect();
        let outside = self.filter_outside(&all);
        self.group.send_with(&self.recipients(all), signal);
        outside
    }

    /// Passes on a signal that the group has already received.
    pub(crate) fn pass_on(&self, signal: Signal) {
        send_to_each(&self.recipients(self.processes().collect()), signal);
    }

    fn recipients(&self, all: Vec<Process>) -> Vec<Identity> {
        self.filter_outside(&without_forwarded(all, process_name(getpid()).as_deref()))
    }

    /// Sends SIGKILL to all processes that redsync may signal. `known` are those that an earlier
    /// scan found outside the group.
    pub(crate) fn kill(&self, known: &[Identity]) {
        let outside = self.filter_outside(&self.processes().collect::<Vec<_>>());
        self.group.kill_with(&[known, &outside].concat());
    }

    /// Returns true if no process is left. Zombies do not count.
    ///
    /// The scan may miss a process whose parent ends meanwhile. Call this twice to be sure.
    pub(crate) fn is_gone(&self) -> bool {
        let (is_none_found, may_be_zombies) = match &self.search {
            Search::Children { others } => {
                (self.roots(others).iter().all(Process::is_zombie), true)
            }
            // A scan misses a member that forks and ends meanwhile, and its child. So kill(2) must
            // also report the group as empty.
            Search::Everywhere(scanner) => (
                scanner.are_gone() && scanner.scan_all().is_empty(),
                self.group.is_forbidden() || self.group.is_replaced(),
            ),
        };
        is_none_found && (self.group.is_empty() || may_be_zombies && sys::shows_all_processes())
    }

    /// Waits until no process is left. Call this after the command is reaped.
    pub(crate) async fn gone(&self) {
        let mut pause = POLL;
        let mut was_gone = false;
        loop {
            // Checks twice, because `is_gone` may miss a process.
            let is_gone = self.is_gone();
            if is_gone && was_gone {
                return;
            }

            was_gone = is_gone;
            sleep(pause).await;
            pause = (pause * 2).min(MAX_POLL);
        }
    }

    /// Returns false if a process outside the group can escape the scans.
    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.search, Search::Children { .. }) && sys::shows_any_process()
    }

    /// Returns all running processes, without zombies.
    pub(crate) fn living(&self) -> Vec<Pid> {
        let pids = self.processes().map(|process| process.pid).collect();
        self.or_leader(pids, !self.group.is_empty())
    }

    /// Returns the running processes that redsync may not signal.
    pub(crate) fn forbidden(&self) -> Vec<Pid> {
        let pids = self
            .processes()
            .map(|process| process.pid)
            .filter(|pid| is_forbidden(*pid));
        self.or_leader(pids.collect(), self.group.is_forbidden())
    }

    /// Returns the processes that are not stopped, and that neither redsync nor its watchdog may
    /// stop.
    pub(crate) fn unstoppable(&self) -> Vec<Pid> {
        let running = self.processes().filter(|process| !process.is_stopped());
        running
            .map(|process| process.pid)
            .filter(|pid| is_forbidden(*pid))
            .collect()
    }

    fn filter_outside(&self, processes: &[Process]) -> Vec<Identity> {
        processes
            .iter()
            .filter(|process| process.group != Some(self.group.leader))
            .map(Process::identity)
            .collect()
    }

    fn processes(&self) -> impl Iterator<Item = Process> {
        match &self.search {
            Search::Children { others } => Process::families(|| self.roots(others)).into_iter(),
            Search::Everywhere(scanner) => scanner.scan_all().into_iter(),
        }
    }

    /// Returns the command, and the orphans that redsync has inherited from it.
    fn roots(&self, others: &[Identity]) -> Vec<Process> {
        let mut children = Process::own_children();
        let excluded = self.excluded.borrow();
        children.retain(|child| {
            !others.contains(&child.identity()) && !excluded.contains(&child.identity())
        });
        children
    }

    /// Returns `pids`, the processes that a scan has found. Some systems hide processes from a
    /// scan. If the scan found none although the kernel says that the group has some, this returns
    /// the group's leader in their place.
    fn or_leader(&self, pids: Vec<Pid>, group_has_some: bool) -> Vec<Pid> {
        if pids.is_empty() && group_has_some && !sys::shows_all_processes() {
            vec![self.group.leader]
        } else {
            pids
        }
    }
}

/// The first interval to poll the processes, because the kernel reports no event for their end.
const POLL: Duration = Duration::from_millis(5);

/// The limit of the backoff between polls. The release can be late by this much.
pub(crate) const MAX_POLL: Duration = Duration::from_millis(40);

/// How many processes are searched for an inner redsync, which is near the command. Searching all
/// of them at each scan would cost too much.
const INNER_SEARCH_LIMIT: usize = 8;

const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// The manual states this value.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// A pause lasts at least this many times as long as the scan before it.
const PAUSE_PER_SCAN: u32 = 20;
