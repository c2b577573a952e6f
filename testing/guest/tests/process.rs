//! A running `redsync-guest`.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

/// Dropping it kills the process.
pub(crate) struct Process {
    child: Child,
    answers: Receiver<String>,
}

impl Process {
    /// Starts a process of the other system.
    #[track_caller]
    pub(crate) fn guest(url: &str, expiry: Duration) -> Self {
        let program = env::var_os("REDSYNC_TEST_GUEST").unwrap_or_else(|| HOST_PROGRAM.into());
        let command = match env::var_os("REDSYNC_TEST_EMULATOR") {
            Some(emulator) => {
                let mut command = Command::new(emulator);
                command.arg(program);
                command
            }
            None => Command::new(program),
        };
        Self::start(command, url, expiry)
    }

    /// Starts a process of the system that runs the tests.
    #[cfg(unix)]
    #[track_caller]
    pub(crate) fn host(url: &str, expiry: Duration) -> Self {
        Self::start(Command::new(HOST_PROGRAM), url, expiry)
    }

    #[track_caller]
    fn start(mut command: Command, url: &str, expiry: Duration) -> Self {
        command
            .arg(url)
            .arg(expiry.as_millis().to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        // Under emulation, a backtrace takes many seconds.
        command.env("RUST_BACKTRACE", "0");
        let mut child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, answers) = mpsc::channel();
        thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        let process = Self { child, answers };
        assert_eq!(process.answer(), "ready");
        process
    }

    #[track_caller]
    pub(crate) fn ask(&mut self, request: &str) -> String {
        self.send(request);
        self.answer()
    }

    /// Lets this process wait for the lock that `holder` has. Returns when it is in the queue.
    #[track_caller]
    pub(crate) fn queue_behind(&mut self, holder: &mut Self) {
        self.send("lock");
        let began = Instant::now();
        while holder.ask("waiters") != "1" {
            assert!(
                began.elapsed() < DEADLINE,
                "the waiter did not join the queue"
            );
        }
        assert_eq!(
            self.answers.try_recv().ok(),
            None,
            "the waiter did not wait"
        );
    }

    #[track_caller]
    pub(crate) fn answer(&self) -> String {
        self.answers
            .recv_timeout(DEADLINE)
            .expect("the process answers")
    }

    /// Sends a line, and returns whether the process then exits with success.
    #[cfg(unix)]
    pub(crate) fn exits(&mut self) -> bool {
        self.send("");
        self.child.wait().unwrap().success()
    }

    fn send(&mut self, request: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{request}").unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// An expiry that a test can outlast.
pub(crate) const SHORT: Duration = Duration::from_secs(3);
/// A waiter asks again every expiry/3. With this expiry, only a push reaches it before the deadline
/// of an answer.
pub(crate) const LONG: Duration = Duration::from_secs(120);
const DEADLINE: Duration = Duration::from_secs(30);
const HOST_PROGRAM: &str = env!("CARGO_BIN_EXE_redsync-guest");
