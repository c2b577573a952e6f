//! Reads which signals a process ignores, handles or has pending, from proc_pid_status(5).
//!
//! The listener leaves the terminal's signals pending, and /proc shows them as soon as they are
//! sent.

use std::fmt::Display;
use std::process::ChildStdout;
use std::sync::LazyLock;
use std::{fs, io};

use nix::sys::signal::SigSet;
use nix::sys::signalfd::SignalFd;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, Signal, getppid, kill_process};

/// Returns true if this process ignored the signal at the first call.
pub(crate) fn was_ignored_at_start(signal: Signal) -> bool {
    static IGNORED: LazyLock<SignalSet> = LazyLock::new(|| SignalSet::read("self", "SigIgn"));
    IGNORED.contains(signal)
}

/// Returns whether a SIGINT with this `si_code` comes from a key, and not from kill(2), or `None`
/// if that is unknown.
#[expect(clippy::unnecessary_wraps, reason = "other systems cannot tell")]
pub(crate) const fn is_from_terminal(code: i32) -> Option<bool> {
    Some(code == nix::libc::SI_KERNEL)
}

/// Returns true if the process is known to have a handler for SIGTERM.
pub(crate) fn handles_sigterm(pid: Pid) -> bool {
    SignalSet::read(pid.as_raw_nonzero(), "SigCgt").contains(Signal::TERM)
}

/// Returns true if the process is known to ignore the signal.
pub(crate) fn ignores(pid: Pid, signal: Signal) -> bool {
    SignalSet::read(pid.as_raw_nonzero(), "SigIgn").contains(signal)
}

/// Returns true if the process is a shell with job control. Such a shell ignores TTOU.
pub(crate) fn controls_jobs(pid: Pid) -> bool {
    ignores(pid, Signal::TTOU)
}

/// Runs in the listener: waits for one of the blocked `keys`, and wakes redsync. Also returns
/// when stdin ends.
pub(crate) fn report_key(keys: SigSet) -> Option<()> {
    let keys = SignalFd::new(&keys).ok()?;
    let pipe = io::stdin();
    let mut events = [
        PollFd::new(&keys, PollFlags::IN),
        PollFd::new(&pipe, PollFlags::IN),
    ];

    rustix::io::retry_on_intr(|| poll(&mut events, None)).ok()?;
    kill_process(getppid()?, Signal::CHILD).ok()
}

/// Runs in redsync: returns the one of `keys` that is pending in the listener.
pub(crate) fn received_key(
    listener: Pid,
    _output: &ChildStdout,
    keys: &[Signal],
) -> Option<Signal> {
    let pending = SignalSet::read(listener.as_raw_nonzero(), "ShdPnd");
    keys.iter().copied().find(|key| pending.contains(*key))
}

/// Does nothing, because [`received_key`] sees a signal as soon as it is sent.
pub(crate) const fn wait_for_listener(_listener: Pid, _output: &ChildStdout) {}

/// A set of signals in the kernel's format: bit S - 1 stands for signal S.
struct SignalSet(u64);

impl SignalSet {
    /// Reads a field of the process's status file. The set is empty if there is no such file.
    fn read(process: impl Display, field: &str) -> Self {
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
        let mask = status
            .lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let bits = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        Self(bits.unwrap_or(0))
    }

    fn contains(&self, signal: Signal) -> bool {
        self.0 >> (signal.as_raw() - 1) & 1 == 1
    }
}
