//! Cleans up after a killed test process, which cannot run `Drop`.
//!
//! Each test process starts one `sh`, which reads from a pipe. When the test process ends, the
//! kernel closes the pipe. The watchdog then kills the remaining servers and removes their
//! directories. `watchdog.sh` is its script.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::place;

/// A message to the watchdog about a server's directory or process.
pub(crate) enum Notice<'a> {
    DirectoryMade(&'a Path),
    DirectoryRemoved(&'a Path),
    ProcessStarted(u32),
    /// This process cleans up after SIGQUIT.
    ProcessTidiesUp(u32),
    ProcessEnded(u32),
}

/// Sends a notice to the watchdog. Starts the watchdog at the first notice.
pub(crate) fn notify(notice: &Notice<'_>) {
    static PIPE: OnceLock<Mutex<ChildStdin>> = OnceLock::new();

    let line = match notice {
        Notice::DirectoryMade(directory) => format!("made {}\n", directory.display()),
        Notice::DirectoryRemoved(directory) => format!("removed {}\n", directory.display()),
        Notice::ProcessStarted(pid) => format!("started {pid}\n"),
        Notice::ProcessTidiesUp(pid) => format!("tidies {pid}\n"),
        Notice::ProcessEnded(pid) => format!("ended {pid}\n"),
    };
    let pipe = PIPE.get_or_init(|| Mutex::new(start()));
    // Ignores errors: the watchdog may have been killed, and `Drop` still works.
    let _ = pipe
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .write_all(line.as_bytes());
}

#[expect(
    clippy::zombie_processes,
    reason = "it outlives this process on purpose; init reaps it"
)]
fn start() -> ChildStdin {
    let mut watchdog = Command::new("sh")
        .args([
            "-c",
            include_str!("watchdog.sh"),
            "redsync-testkit-watchdog",
        ])
        .arg(place::prefix())
        .current_dir("/")
        .stdin(Stdio::piped())
        // The watchdog must not keep the output open, because a test runner waits for its end.
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // A separate process group, so that a runner that kills the tests' group does not kill the
        // watchdog.
        .process_group(0)
        .spawn()
        .unwrap_or_else(|error| panic!("cannot start the watchdog, `sh`: {error}"));
    watchdog
        .stdin
        .take()
        .expect("the watchdog's stdin was asked to be a pipe")
}
