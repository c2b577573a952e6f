//! Stops the command's processes at their deadline, by SIGSTOP from a thread of its own.
//!
//! SAFETY RULE (protocol §11): SIGKILL has to wait for a search of /proc, because the descendants of a process lose their link when it
//! ends. Among thousands of processes, such a search can outlast the lock.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;

use redsync::clock::{Clock, Instant, SystemClock};
use rustix::process::Signal;

use crate::process::group::Group;
use crate::process::processes::Identity;

/// Does nothing if it is dropped before the deadline.
#[must_use]
pub(crate) struct Freezer {
    _cancel: mpsc::Sender<()>,
}

impl Freezer {
    pub(crate) fn at(deadline: Instant, group: Group, outside: &[Identity]) -> Self {
        let ((_cancel, cancelled), outside) = (mpsc::channel(), outside.to_vec());
        // Without a thread, the caller's own signals still follow.
        let _ = thread::Builder::new().spawn(move || {
            if cancelled.recv_timeout(deadline.saturating_since(SystemClock.now()))
                == Err(RecvTimeoutError::Timeout)
            {
                group.send_with(&outside, Signal::STOP);
            }
        });
        Self { _cancel }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::time::Duration;

    use redsync_testkit::wait_until;
    use rustix::process::Pid;

    use super::*;
    use crate::process::processes::Process;

    #[test]
    fn the_group_and_known_processes_stop_while_the_caller_is_busy() {
        let mut children =
            [(); 2].map(|()| Command::new("sleep").arg("60").process_group(0).spawn().unwrap());
        let [leader, outside] = children.each_ref().map(Pid::from_child);
        let _freezer =
            Freezer::at(SystemClock.now(), Group { leader }, &[Process::of(outside).unwrap().identity()]);

        wait_until("both stop", Duration::from_secs(10), || {
            [leader, outside].iter().all(|pid| Process::of(*pid).unwrap().state == 'T')
        });

        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}
