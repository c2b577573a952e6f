//! Reports which signals a process ignores or has received, as far as that can be known without
//! /proc.
//!
//! The listener takes a signal in a handler, and writes its number to stdout. It does not use
//! sigwait(3): after Ctrl-Z and `fg`, macOS ends that wait with a false SIGHUP.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdout, Command, Stdio, exit};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{self, SigSet};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, getppid, kill_process};
use signal_hook::iterator::Signals;

use super::processes::{process_arguments, process_name};

pub(crate) fn was_ignored_at_start(signal: Signal) -> bool {
    static IGNORED: LazyLock<Vec<Signal>> =
        LazyLock::new(|| query_shell_for_ignored().unwrap_or_default());
    IGNORED.contains(&signal)
}

/// Finds the signals that this process ignores, without sigaction(2), which needs `unsafe`. A shell
/// inherits the ignored signals, and POSIX forbids it to trap them. So the signals whose traps do
/// not fire are the ignored ones.
fn query_shell_for_ignored() -> Option<Vec<Signal>> {
    const SCRIPT: &str =
        r#"for name; do trap "echo $name" $name; kill -s $name $$; done; echo end"#;
    const SIGNALS: [(Signal, &str); 8] = [
        (Signal::HUP, "HUP"),
        (Signal::INT, "INT"),
        (Signal::QUIT, "QUIT"),
        (Signal::TERM, "TERM"),
        (Signal::USR1, "USR1"),
        (Signal::USR2, "USR2"),
        (Signal::TSTP, "TSTP"),
        (Signal::WINCH, "WINCH"),
    ];

    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", SCRIPT, "sh"])
        .args(SIGNALS.map(|(_, name)| name))
        .env_clear()
        .process_group(0);
    let mut shell = shell
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;

    let trapped = shell.stdout.take().map(io::read_to_string);
    // Fails if this process ignores SIGCHLD.
    let _ = shell.wait();

    let trapped = trapped?.ok().filter(|trapped| trapped.ends_with("end\n"))?;
    let ignored = SIGNALS
        .into_iter()
        .filter(|(_, name)| !trapped.lines().any(|line| line == *name));
    Some(ignored.map(|(signal, _)| signal).collect())
}

/// Returns `None`, because macOS reports a signal from a key in the same way as one from kill(2).
pub(crate) const fn is_from_terminal(_code: i32) -> Option<bool> {
    None
}

pub(crate) const fn handles_sigterm(_pid: Pid) -> bool {
    false
}

/// Detects only signals that the command has inherited as ignored.
pub(crate) fn ignores(_command: Pid, signal: Signal) -> bool {
    was_ignored_at_start(signal)
}

/// Assumes that a shell without a script is interactive, and so has job control.
pub(crate) fn controls_jobs(pid: Pid) -> bool {
    const SHELLS: [&str; 8] = ["sh", "bash", "dash", "zsh", "ksh", "fish", "csh", "tcsh"];

    // A process that is just ending has no arguments at all.
    let words = process_arguments(pid);
    let Some((_, arguments)) = words.split_first() else {
        return false;
    };

    arguments
        .iter()
        .all(|word| word.as_encoded_bytes().starts_with(b"-"))
        && process_name(pid).is_some_and(|name| SHELLS.contains(&&*name))
}

/// Ends this process when stdin ends.
pub(crate) fn report_key(mut keys: SigSet) -> Option<()> {
    let end_with_stdin = || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        exit(0)
    };
    thread::Builder::new().spawn::<_, ()>(end_with_stdin).ok()?;

    keys.add(PROBE);
    let mut received = Signals::new(keys.iter().map(|key| key as i32)).ok()?;
    keys.thread_unblock().ok()?;

    let mut output = io::stdout();
    let number = u8::try_from(received.forever().next()?).ok()?;
    output.write_all(&[number]).ok()?;
    output.flush().ok()?;

    kill_process(getppid()?, Signal::CHILD).ok()
}

pub(crate) fn received_key(
    _listener: Pid,
    output: &ChildStdout,
    keys: &[Signal],
) -> Option<Signal> {
    let mut number = [0];
    let is_read =
        is_readable(output, Duration::ZERO) && rustix::io::read(output, &mut number) == Ok(1);
    keys.iter()
        .copied()
        .find(|key| is_read && key.as_raw() == i32::from(number[0]))
}

/// Makes the listener write a signal's number: that of a pending key, or else [`PROBE`]. It reports
/// nothing after that.
pub(crate) fn wait_for_listener(listener: Pid, output: &ChildStdout) {
    let _ = signal::kill(
        nix::unistd::Pid::from_raw(listener.as_raw_nonzero().get()),
        PROBE,
    );
    let _ = kill_process(listener, Signal::CONT);
    is_readable(output, REPLY_TIMEOUT);
}

fn is_readable(pipe: &ChildStdout, within: Duration) -> bool {
    let within = Timespec::try_from(within).unwrap_or_default();
    let mut events = [PollFd::new(pipe, PollFlags::IN)];
    rustix::io::retry_on_intr(|| poll(&mut events, Some(&within))) == Ok(1)
}

/// The listener reports the lowest of the signals that it has received, so any key comes before
/// this one.
const PROBE: signal::Signal = signal::Signal::SIGVTALRM;

const REPLY_TIMEOUT: Duration = Duration::from_millis(250);
