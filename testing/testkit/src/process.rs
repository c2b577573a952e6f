//! A server process, from its start until it is reaped.

use std::fs::File;
use std::io::ErrorKind;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::directory::ServerDirectory;
use crate::system::{install_command, process_state};
use crate::wait::wait_until;
use crate::watchdog::{Notice, notify};

/// A child process that is killed and reaped on drop, or else killed by the watchdog.
#[derive(Debug)]
pub(crate) struct ServerProcess {
    child: Child,
}

impl ServerProcess {
    /// Runs `command` in `directory`, and writes its output there. `package` is the Debian package
    /// of the program.
    pub(crate) fn spawn(mut command: Command, directory: &ServerDirectory, package: &str) -> Self {
        let output = File::create(directory.output())
            .and_then(|output| Ok((output.try_clone()?, output)))
            .unwrap_or_else(|error| {
                panic!("cannot create {}: {error}", directory.output().display())
            });
        let child = command
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(output.0)
            .stderr(output.1)
            .spawn()
            .unwrap_or_else(|error| match error.kind() {
                ErrorKind::NotFound => panic!(
                    "there is no `{}` to run the tests against; install it with: {}",
                    command.get_program().display(),
                    install_command(package)
                ),
                _ => panic!("cannot run `{}`: {error}", command.get_program().display()),
            });
        notify(&Notice::ProcessStarted(child.id()));
        Self { child }
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if the process has ended.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child
            .try_wait()
            .unwrap_or_else(|error| panic!("cannot wait for {}: {error}", self.id()))
    }

    /// Stops the process, and returns when it has stopped: the kernel delivers signals with a
    /// delay.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        wait_until("the server is stopped by SIGSTOP", SIGNAL_DEADLINE, || {
            self.is_paused()
        });
    }

    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
        wait_until("the server goes on after SIGCONT", SIGNAL_DEADLINE, || {
            !self.is_paused()
        });
    }

    /// Asks the process to end with `signal`, and waits for it. Returns false at the deadline.
    pub(crate) fn end_in_order(&mut self, signal: Signal) -> bool {
        self.signal(signal);
        self.signal(Signal::CONT); // A paused process handles the first signal only after this one.
        let began = Instant::now();
        while self.exit_status().is_none() {
            if began.elapsed() > SHUTDOWN_DEADLINE {
                return false;
            }
            thread::sleep(Duration::from_millis(3));
        }
        true
    }

    fn signal(&self, signal: Signal) {
        // The pid is still valid, because only `&mut self` methods reap the child, and their
        // callers then drop it.
        kill_process(Pid::from_child(&self.child), signal)
            .unwrap_or_else(|error| panic!("cannot send {signal:?} to {}: {error}", self.id()));
    }

    pub(crate) fn is_paused(&self) -> bool {
        process_state(self.id()) == Some('T')
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // Both calls succeed for a child that is already reaped. SIGKILL also ends a stopped
        // process.
        let _ = self.child.kill();
        // Sent before `wait`, because another process may get the pid afterwards, and the watchdog
        // must not kill that one.
        notify(&Notice::ProcessEnded(self.id()));
        let _ = self.child.wait();
    }
}

const SIGNAL_DEADLINE: Duration = Duration::from_secs(10);

/// Redis itself gives its replicas ten seconds to synchronise.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(20);
