//! Stops the command's processes with SIGSTOP at the deadline. While the watchdog is busy with a
//! scan, a timer thread does it.
//!
//! SAFETY RULE (protocol §11): the first signal is SIGSTOP, because it can be sent without a scan,
//! and can be undone. SIGKILL has to wait for a scan: once a parent has ended, its children can no
//! longer be traced to the command.

use std::collections::HashSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;

use redsync::clock::{Clock, Instant, SystemClock};
use rustix::process::Signal;

use crate::process::descendants::DescendantScanner;
use crate::process::group::send_to_each;
use crate::process::process_table::{Identity, Process};

/// The processes that the watchdog has stopped, besides the group.
pub(crate) struct Stopped(Vec<Identity>);

impl Stopped {
    /// Stops the group and the known processes. Then scans, and stops new processes, until a scan
    /// finds none.
    pub(crate) fn stop_all(scanner: &DescendantScanner) -> Self {
        scanner.send(&[], Signal::STOP);

        let mut seen = HashSet::new();
        let mut stopped = Vec::new();
        let mut stop = |processes: Vec<Process>| {
            let new: Vec<Identity> = processes
                .iter()
                .map(Process::identity)
                .filter(|new| seen.insert(*new))
                .collect();
            for process in new.iter().filter_map(Process::if_alive) {
                send_to_each(&[process.identity()], Signal::STOP);
                // A process that was stopped already is not ours to continue.
                if !process.is_stopped() {
                    stopped.push(process.identity());
                }
            }
            !new.is_empty()
        };

        stop(scanner.processes());
        for _ in 0..MAX_SCANS {
            if !stop(scanner.scan()) {
                break;
            }
        }
        Self(stopped)
    }

    /// Continues the processes. Children come first, because some parents stop when they see a
    /// stopped child.
    pub(crate) fn resume(mut self, scanner: &DescendantScanner) {
        self.0.reverse();
        send_to_each(&self.0, Signal::CONT);
        scanner.send(&[], Signal::CONT);
    }
}

/// Runs `work` beside a timer thread. Unless `work` has returned by then, the thread calls
/// `request_scan` at `scan_at`, and stops the command at `deadline`.
pub(crate) fn with_stop_timer(
    deadline: Instant,
    scanner: &DescendantScanner,
    (scan_at, request_scan): (Instant, &(dyn Fn() + Sync)),
    work: impl FnOnce(),
) {
    thread::scope(|scope| {
        let (_cancel, cancelled) = mpsc::channel::<()>();
        // If the thread cannot start, the caller still sends its own signals after `work`.
        let _ = thread::Builder::new().spawn_scoped(scope, move || {
            let is_still_working_at = |moment: Instant| {
                cancelled.recv_timeout(moment.saturating_since(SystemClock.now()))
                    == Err(RecvTimeoutError::Timeout)
            };
            if is_still_working_at(scan_at) {
                request_scan();
            }
            if is_still_working_at(deadline) {
                Stopped::stop_all(scanner);
            }
        });

        work();
    });
}

/// The most scans of one [`Stopped::stop_all`]. A process that the watchdog may not stop can start
/// new ones forever.
const MAX_SCANS: usize = 20;

#[cfg(all(test, has_testkit))]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::time::Duration;

    use redsync_testkit::wait_until;
    use rustix::process::Pid;

    use super::*;
    use crate::process::descendants::NO_TOKEN;
    use crate::process::group::Group;

    #[test]
    fn the_group_and_known_processes_stop_while_the_caller_is_busy() {
        let mut child = Command::new("sh")
            .args(["-c", "setsid sleep 60 & wait"])
            .process_group(0)
            .spawn()
            .unwrap();
        let scanner = DescendantScanner::new(None, NO_TOKEN);
        scanner.set_group(Group::new(Pid::from_child(&child)));
        wait_until("one has left the group", Duration::from_secs(10), || {
            scanner
                .scan()
                .iter()
                .filter(|process| process.group == Some(process.pid))
                .count()
                == 2
        });

        with_stop_timer(
            SystemClock.now(),
            &scanner,
            (SystemClock.now(), &|| {}),
            || {
                wait_until("both stop", Duration::from_secs(10), || {
                    scanner
                        .processes()
                        .iter()
                        .all(|process| Process::from_pid(process.pid).unwrap().is_stopped())
                });
            },
        );

        scanner.send(&scanner.processes(), Signal::KILL);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
