//! Implements the terminal signal listener: a process in the command's group that reports which
//! signals the terminal has sent to that group.
//!
//! Ctrl-C goes to the foreground group, so redsync does not get it. A script may catch it and exit
//! with any code, while its worker goes on. The listener blocks all signals, and wakes redsync with
//! SIGCHLD when one is pending. It reports only one signal, so redsync then replaces it.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::process::group::Group;
use crate::process::process_table::{Identity, Process};
use crate::sys;

/// redsync's handle of the listener. Dropping it ends the process.
pub(crate) struct TerminalSignalListener {
    process: Identity,
    /// The listener ends when this closes, so it does not outlive redsync.
    _pipe: Option<ChildStdin>,
    output: ChildStdout,
}

impl TerminalSignalListener {
    /// Returns `None` if the system shows no processes, or if the group is gone.
    pub(crate) fn start(command: Group) -> Option<Self> {
        let program = sys::this_program().filter(|_| sys::shows_any_process())?;
        let mut child = Command::new(program)
            .arg0("redsync")
            .arg(ARGUMENT)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(command.leader.as_raw_nonzero().get())
            .spawn()
            .ok()?;

        Some(Self {
            process: Process::from_pid(Pid::from_child(&child))?.identity(),
            _pipe: child.stdin.take(),
            output: child.stdout.take()?,
        })
    }

    /// Returns the one of [`TERMINAL_SIGNALS`] that the group has received, if any.
    pub(crate) fn received(&self) -> Option<Signal> {
        let listener = Process::if_alive(&self.process)?;
        sys::received_key(listener.pid, &self.output, &TERMINAL_SIGNALS)
    }

    /// Call this before the last [`received`](Self::received): the command may end before the
    /// listener has reported its key.
    pub(crate) fn catch_up(&self) {
        if let Some(process) = Process::if_alive(&self.process) {
            sys::wait_for_listener(process.pid, &self.output);
        }
    }
}

impl Drop for TerminalSignalListener {
    fn drop(&mut self) {
        if let Some(process) = Process::if_alive(&self.process)
            && kill_process(process.pid, Signal::KILL).is_ok()
        {
            let _ = waitpid(Some(process.pid), WaitOptions::empty());
        }
    }
}

/// The main function of the listener process.
pub(crate) fn listen() {
    let _ = SigSet::all().thread_block();
    sys::set_process_name(c"redsync-keys");

    let keys = TERMINAL_SIGNALS
        .iter()
        .filter_map(|key| nix::sys::signal::Signal::try_from(key.as_raw()).ok());
    sys::report_key(keys.collect());

    // Stays alive until redsync closes the pipe.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
}

/// The signals by which a terminal ends a job: Ctrl-C, Ctrl-\ and a hang-up.
pub(crate) const TERMINAL_SIGNALS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::HUP];

/// The argument that makes this program a listener.
pub(crate) const ARGUMENT: &str = "__listen";
