//! Manages the controlling terminal. redsync lends its foreground to the command's process group,
//! and takes it back when the command stops or ends.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal};

use nix::sys::signal::{SigSet, Signal};
use rustix::io::Errno;
use rustix::process::{Pid, getpgrp, test_kill_process_group};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

/// The controlling terminal. Its keys send signals to the foreground group, and only that group may
/// read from it. The kernel stops a command in another group (TTIN) when it reads.
///
/// So redsync puts the command's group into the foreground, as a shell does with its jobs:
///
/// - at the start, if stdin and stdout are both terminals, because the command is then the whole
///   job;
/// - otherwise when the command tries to read, and the kernel stops it. In `fzf | redsync run …`
///   and `redsync run … | less`, another program in redsync's group reads from the terminal. A
///   command that never reads must not take the terminal from it.
///
/// redsync's group gets the foreground back when the command stops or ends, and when this is
/// dropped.
pub(crate) struct Terminal {
    tty: File,
    command: Pid,
    /// True if the command has had the foreground. It gets it back when it continues.
    is_wanted: bool,
}

impl Terminal {
    /// Returns `None` if redsync has no controlling terminal.
    pub(crate) fn open(command: Pid) -> Option<Self> {
        let tty = OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/tty")
            .ok()?;

        // While the command has the foreground, the kernel would stop redsync (TTOU) when it writes
        // or takes the foreground back. Blocked only after the command's start, because the command
        // would inherit the mask.
        SigSet::from(Signal::SIGTTOU).thread_block().ok()?;

        let is_wanted = io::stdin().is_terminal() && io::stdout().is_terminal();
        let mut terminal = Self {
            tty,
            command,
            is_wanted,
        };
        terminal.lend_again();
        Some(terminal)
    }

    /// Gives the command the foreground if redsync's group has it. Returns true if the command has
    /// it now.
    pub(crate) fn lend(&mut self) -> bool {
        let is_in_foreground = match tcgetpgrp(&self.tty) {
            Ok(foreground) if foreground == self.command => true,
            Ok(foreground) if foreground == getpgrp() => tcsetpgrp(&self.tty, self.command).is_ok(),
            _ => false,
        };
        self.is_wanted |= is_in_foreground;
        is_in_foreground
    }

    /// Gives the command the foreground again if it had it before.
    pub(crate) fn lend_again(&mut self) {
        if self.is_wanted {
            self.lend();
        }
    }

    /// Takes the foreground back from the command. Returns false if another group had it: the shell
    /// may have given it to another job.
    pub(crate) fn take_back(&self) -> bool {
        // The command may be a shell whose own job had the foreground and has ended.
        let is_lent = |foreground: Pid| {
            foreground == self.command
                || (foreground != getpgrp()
                    && test_kill_process_group(foreground) == Err(Errno::SRCH))
        };
        tcgetpgrp(&self.tty).is_ok_and(is_lent) && tcsetpgrp(&self.tty, getpgrp()).is_ok()
    }
}

/// Undoes what [`Terminal::open`] did to the signal mask. Otherwise a second command would inherit
/// it.
pub(crate) fn restore_signal_mask() {
    let _ = SigSet::from(Signal::SIGTTOU).thread_unblock();
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.take_back();
    }
}
