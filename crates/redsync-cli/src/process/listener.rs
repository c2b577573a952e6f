//! The listener: a process in the command's group that shows which signals the terminal has sent there.
//!
//! Ctrl-C goes to the foreground group, so redsync does not get it. A script may catch it and exit with any code, while its
//! worker goes on. The listener blocks all signals, so they stay pending, and /proc shows them as soon as they are sent. It wakes
//! redsync by SIGCHLD, and redsync replaces it to hear the next one.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Command, Stdio};

use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::process::group::Group;
use crate::process::processes::{Identity, Process};
use crate::process::program::this_program;
use crate::process::signals::SignalSet;

/// Ends the process when it is dropped.
pub(crate) struct Listener {
    process: Identity,
    /// The listener ends when this closes, so it does not outlive redsync.
    _pipe: Option<ChildStdin>,
}

impl Listener {
    /// Returns `None` without /proc, or if the group is gone.
    pub(crate) fn start(command: Group) -> Option<Self> {
        let mut child = Command::new(this_program().filter(|_| Process::are_any_shown())?)
            .arg0("redsync")
            .arg(WORD)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(command.leader.as_raw_nonzero().get())
            .spawn()
            .ok()?;
        Some(Self { process: Process::of(Pid::from_child(&child))?.identity(), _pipe: child.stdin.take() })
    }

    /// One of [`OF_TERMINAL`] that the group has got.
    pub(crate) fn heard(&self) -> Option<Signal> {
        let pending = SignalSet::of(Process::still(&self.process)?.pid.as_raw_nonzero(), "ShdPnd");
        OF_TERMINAL.into_iter().find(|signal| pending.contains(*signal))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(process) = Process::still(&self.process)
            && kill_process(process.pid, Signal::KILL).is_ok()
        {
            let _ = waitpid(Some(process.pid), WaitOptions::empty());
        }
    }
}

/// The listener's own side.
pub(crate) fn listen() {
    let _ = SigSet::all().thread_block();
    #[cfg(target_os = "linux")]
    let _ = wake_redsync();
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
}

/// Waits for a signal, and leaves it pending. Also returns when redsync dies.
#[cfg(target_os = "linux")]
fn wake_redsync() -> Option<()> {
    use rustix::event::{PollFd, PollFlags, poll};

    let _ = rustix::thread::set_name(c"redsync-keys");
    let keys: SigSet =
        OF_TERMINAL.iter().filter_map(|key| nix::sys::signal::Signal::try_from(key.as_raw()).ok()).collect();
    let (keys, pipe) = (nix::sys::signalfd::SignalFd::new(&keys).ok()?, io::stdin());
    let mut events = [PollFd::new(&keys, PollFlags::IN), PollFd::new(&pipe, PollFlags::IN)];
    rustix::io::retry_on_intr(|| poll(&mut events, None)).ok()?;
    kill_process(rustix::process::getppid()?, Signal::CHILD).ok()
}

/// The signals by which a terminal asks a job to end.
pub(crate) const OF_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::HUP];

/// The argument that makes this program a listener.
pub(crate) const WORD: &str = "__listen";
